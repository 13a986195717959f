//! The first stage: decides what is copied, and how each copy is cut into slices. It writes nothing.
//!
//! | module | what it decides |
//! |---|---|
//! | [`lineage`] | on which source rows each row of the result depends |
//! | [`computed`], [`layout`] | which tables get a copy, and what each copy stores |
//! | [`flow`], [`matching`] | how a copy is partitioned, and the SQL that follows the lineage in both directions |
//! | [`drivers`] | from which table of a join the rows of a copy are found |
//! | [`checks`] | which statements must also run to see whether they fail |
//! | [`fragile`] | which writes would keep the copies from catching up |
//! | [`guards`] | which statements would have another meaning in a cut-over |
//! | [`refills`] | whether an existing search index gets a copy in place of its triggers |
//! | [`unused`] | which columns a slice need not load |
//! | [`unread`] | which columns affect no other value, so that their writes need no slice |
//! | [`groups`] | which tables a slice need not create |
//!
//! The result is a [`plan::Plan`]. [`survey`] adds its cost, and is what the rest of dotfill asks.
//! `constructs.md` in this folder lists the outcome for each rare construct.

mod carried;
pub(super) mod checks;
mod computed;
pub(super) mod disk;
mod drivers;
pub(super) mod file;
pub(super) mod flow;
pub(super) mod fragile;
pub(super) mod groups;
pub(super) mod guards;
pub(super) mod layout;
pub(super) mod matching;
pub(super) mod plan;
pub(super) mod refills;
pub(super) mod survey;
pub(super) mod unread;
pub(super) mod unused;
mod variant;
