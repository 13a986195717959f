//! The rowids that `SQLite` assigns. Each depends on all rows before it, so a slice finds other ones than the whole file.
//!
//! [`assigned`] marks such values, and refuses to trace a statement whose result depends on them. [`numbering`] then tries to
//! make them the same in every slice, and the statement is traced again. [`hidden`] avoids them for a plain copy of a table.

mod assigned;
mod counter;
mod hidden;
mod numbering;

pub(super) use self::assigned::{
    check_id_conflicts, check_id_read, check_id_update, is_from_assigned, is_insertion_order,
    mark_assigned, note_inserted_ids,
};
pub(super) use self::counter::{copied_source, counter_of, has_counter};
pub(super) use self::hidden::keep_hidden_rowids;
pub(super) use self::numbering::{Assigning, Numberings};
pub use self::numbering::{IdPolicy, Numbering};
