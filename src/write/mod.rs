//! The single writer: each batch, its checkpoint and the fencing token in one transaction, in order.
//! Decides nothing about speed: it is told which range to write, and tells how long it held the
//! lock and whether anybody else wrote meanwhile.

mod alarm;
mod apply;
mod drain;
mod fill;
mod index;
pub mod or_set;
mod prepare;
mod reship;
mod seed;
mod session;
mod share;
mod whole;

pub(crate) use alarm::watch;
pub use apply::{AppliedCount, Applier, ShippedProof, key, orphans};
pub use drain::{Drained, Drainer, Then, any_dirty, rows_dirty};
pub use fill::{Filler, Input};
pub use index::{PreparedIndex, build_index, drop_index, prepare_index};
pub(crate) use prepare::replace_view;
pub use prepare::{Prepared, prepare, prepare_set};
pub use reship::Reship;
pub use seed::Seeder;
pub use session::{Committed, Session, connect, give_up_soon, wal_pages};
pub use share::Share;
pub(crate) use whole::{ALL_ROWS, fill_whole};
