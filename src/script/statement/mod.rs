//! What the database keeps of a file: its ledger, its row in a tool's history, and the keys of rows.

pub mod history;
pub(super) mod key;
pub(super) mod ledger;
