//! A rebuild that leaves the stored records as they are: its table is checked, and not copied.
//!
//! The plan still has a copy for that table, with its lineage and its logs, but the copy stays empty. Its new indexes are
//! built on the application's table, and the switch hands that table's b-tree over like an inherited index.
//!
//! | module | what it does |
//! |---|---|
//! | [`matching`] | decides from the statements and the definitions whether the records can stay |
//! | [`conditions`] | writes the SQL that finds a row which would change or fail |
//! | [`check`] | applies that to all rows, and to those that the application writes |
//!
//! Only slices report a failure, so errors are those of a copy. If a row would change, the cut-over begins again with copies.

mod check;
mod conditions;
mod matching;

use rusqlite::Connection;

pub(crate) use self::check::{check_all, confirm_keys};
pub(crate) use self::matching::{KeptRecords, mark};
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::storage::Heir;
use crate::db::DbError;
use crate::job::btree::NewIndex;
use crate::job::btree::schema::{self, Object};
use crate::job::btree::twin::{Index, swapped};

impl Plan {
    /// Whether its tables keep their records. Either all of them do or none, because the proof needs all copies.
    pub(crate) fn keeps_records(&self) -> bool {
        self.copies.iter().any(|copy| copy.kept.is_some())
    }

    /// The application's table that has the rows of `copy` until the switch, if it keeps its records.
    pub(crate) fn kept_table(&self, copy: &CopyPlan) -> Option<&str> {
        copy.kept.as_ref().map(|_| self.root_table(copy).name.as_str())
    }
}

/// Adds all other indexes of the tables to the inherited `heirs`, because an index must stay with its rows. One that the
/// file does not create again becomes a helper, which the clean-up drops.
pub(crate) fn add_heirs(
    conn: &Connection,
    plan: &Plan,
    tables: &CutoverTables<'_>,
    heirs: &mut Vec<Heir>,
) -> Result<(), DbError> {
    for copy_table in &tables.copies {
        let Some(table) = plan.kept_table(copy_table.copy) else { continue };
        for index in Object::of_table(conn, table)? {
            if index.kind != "index" || heirs.iter().any(|heir| heir.rowid == index.rowid) {
                continue;
            }
            let is_built = |twin: &NewIndex| built_name(twin) == index.name;
            let helper = format!("{}helper_former{}", tables.prefix, index.rowid);
            let becomes = match copy_table.indexes().into_iter().find(is_built) {
                Some(twin) => twin,
                None => Index::read(conn, table, &index)?.twin(&helper, &copy_table.name),
            };
            heirs.push(Heir { rowid: index.rowid, becomes });
        }
    }
    Ok(())
}

/// The name that an index of a copy has while it is on the application's table.
pub(crate) fn built_name(twin: &NewIndex) -> String {
    format!("{}new", twin.name)
}

/// Gives each empty copy the rows of the table that the switch has retired.
pub(crate) fn hand_over(conn: &Connection, tables: &CutoverTables<'_>) -> Result<(), DbError> {
    let mut rows = Vec::new();
    for copy_table in &tables.copies {
        let Some(kept) = &copy_table.copy.kept else { continue };
        let retired = format!("{}old{}", tables.prefix, kept.former);
        rows.extend(swapped(conn, &retired, &copy_table.name)?);
    }
    if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows) }
}
