//! Rebuilds a table without locking the application out.
//!
//! ```text
//! table --copy in batches--> shadow      triggers note the keys that the application writes;
//!       --copy noted rows--> shadow      those rows are copied again
//!       <------compare-----> shadow      every row, on another thread
//!       <-------swap-------> shadow      one short transaction; then the old rows are deleted in batches
//! ```
//! The shadow has the new definition and its indexes, but no foreign keys, so a stale row in it never makes a statement of
//! the application fail. Until the swap the application's table is not written, and a rollback only drops what is ours.
//!
//! # State (version 1)
//! `_dotfill_rebuilds(n, migration, source, digest, checkpoint, rows_passed, stage)` has one row for each migration that
//! is rebuilding a table. `digest` covers both definitions and the copy: if one of them changes, the copy begins again.
//! `stage` is `copying`, `copied` or `ending`. `n` names the tables `_dotfill_shadow_<n>`, `_dotfill_changed_<n>` (noted
//! keys), `_dotfill_mapped_<n>` (each row's key in the shadow, unless that is its own), `_dotfill_retired_<n>` (the old
//! rows, after the swap) and `_dotfill_witness_<n>` (one row with rowid 2, which a `VACUUM` renumbers). Only some rebuilds have
//! `_dotfill_parents_<n>` ([`parents`]) and `_dotfill_ignored_<n>` ([`ignored`]).

mod compare;
mod copy;
mod definition;
mod ignored;
mod parents;
mod plan;
mod shadow;
mod state;
mod swap;

pub(crate) use copy::copy;
pub(crate) use plan::{Conflicts, Rebuild, Selection, check, has_blobs};
pub(crate) use state::{clean_up, forget, rebuilt_by_other};
