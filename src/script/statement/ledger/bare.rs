//! The ledger of a closed file, which needs no table beside `_dotfill_scripts`. It has no undo log, and its row has the
//! little that remains of its other records.

use std::collections::BTreeSet;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::note::earlier::IS_OF_STATEMENT;
use super::{Ledger, Records, stored};
use crate::analyse::rehearse::Step;
use crate::db::{DbError, Sql};

/// A file that has left more rows alone keeps its list in a table.
const LEFT_MAX: usize = 1000;

/// A row of `_dotfill_left_<n>`.
pub(crate) type Left = (i64, i64, String, String, String, Option<bool>);

/// What a closed file still has of its row in a tool's history, and of its statements.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Remains {
    pub history: Option<WrittenRow>,
    /// Whether `forget` may withdraw its claim in a fleet. That follows from statements which are gone.
    pub is_safe_to_repeat: bool,
}

/// How the file's row in a tool's history is deleted and found; dotfill has written that row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WrittenRow {
    pub delete: Option<String>,
    pub exists: Option<String>,
}

/// What the statements of a file have done that their text does not tell.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Footprint {
    /// The positions of those that `IF EXISTS` or `IF NOT EXISTS` has made void.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub void: BTreeSet<usize>,
    /// What their triggers may have written: a position, a table, and a column unless it was whole rows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub triggered: BTreeSet<(usize, String, Option<String>)>,
}

/// A subquery that reads like the table `what` of file `n`.
pub(super) fn source(what: &str, n: i64) -> String {
    match what {
        "left" => format!(
            "(SELECT value ->> 0 AS position, value ->> 1 AS line, value ->> 2 AS table_name, value ->> 3 AS key, \
             value ->> 4 AS reason, value ->> 5 AS matches FROM {})",
            stored::left_rows_sql(n)
        ),
        _ => "(SELECT NULL AS id, NULL AS position, NULL AS kind, NULL AS foreign_keys, NULL AS undone, \
              NULL AS hash, NULL AS data WHERE 0)"
            .to_owned(),
    }
}

impl Ledger {
    /// Adds `steps`, which are about to run, to its footprint.
    pub fn note_footprint(&mut self, steps: &[Step]) {
        let begun = self.done.len() + self.running().len();
        let Some(footprint) = &mut self.undo.footprint else { return };
        footprint.void.retain(|position| *position < begun);
        footprint.triggered.retain(|(position, ..)| *position < begun);
        for step in steps.iter().filter(|step| step.position >= begun) {
            let is_conditional =
                ["if exists", "if not exists"].iter().any(|words| step.sql.has_phrase(words));
            footprint.void.extend((is_conditional && !step.is_effective).then_some(step.position));
            let triggers = step.effects().into_iter().flat_map(|effects| effects.triggers.values());
            for (table, writes) in triggers.flatten() {
                let rows = (writes.inserts || writes.deletes).then_some(None);
                let columns = writes.updates.iter().cloned().map(Some).chain(rows);
                footprint
                    .triggered
                    .extend(columns.map(|column| (step.position, table.clone(), column)));
            }
        }
    }

    /// The rows that the file has left alone, unless they are too many for its own row.
    pub fn read_few_left(&self, conn: &Connection) -> Result<Option<Vec<Left>>, DbError> {
        let sql = format!(
            "SELECT position, line, table_name, key, reason, matches FROM {} WHERE {IS_OF_STATEMENT} LIMIT {}",
            self.table("left"),
            LEFT_MAX + 1
        );
        let left =
            conn.all("list the rows that were left alone", &sql, [], |row| row.try_into())?;
        Ok(Some(left).filter(|left| left.len() <= LEFT_MAX))
    }

    /// Gives up its tables, of which the undo log is empty. The caller holds a write transaction, and saves the ledger.
    pub fn make_bare(&mut self, conn: &Connection) -> Result<(), DbError> {
        if self.is_bare() || self.has_former_rows_or_copies() {
            return Ok(());
        }
        self.drop_notes(conn)?;
        let Some(left) = self.read_few_left(conn)? else {
            return if self.can_pack(conn)? { self.pack(conn) } else { Ok(()) };
        };
        self.drop_records(conn)?;
        self.finish(Records::Bare(left))
    }
}
