//! What a pass over the clock table does for one column. [`crate::derived::pipeline::clocks`] runs it.
//!
//! A reader finds the key numbers of a slice that need the step. The writer checks each again,
//! without reading the application's table: the side tables say whose a cell is.

use rusqlite::Connection;

use super::Target;
use super::sql::or_fail;
use crate::db::absent::has_compared;
use crate::db::crdt::Layout;
use crate::db::crdt::crsqlite::numbers::{KeySlice, MARKS_DELETED, json_array};
use crate::db::crdt::crsqlite::{ClockWrites, CrTable};
use crate::db::keys::{same, side_keys};
use crate::db::quote::text;
use crate::db::{DbError, Sql};
use crate::job::state::{ChangeRow, Strategy};

/// One of so many cells is evaluated to see whether all of them get a value. It is a prime, so that
/// a condition such as `id % 10 = 0` cannot match the sample.
const SAMPLE_EVERY: usize = 127;
/// Fewer cells than this are all evaluated.
const SAMPLED_MIN: usize = 16 * SAMPLE_EVERY;

/// The statements of one step.
#[derive(Debug)]
pub(crate) struct ClockStep {
    /// Selects the key numbers of a slice that may need it.
    find: String,
    /// Selects those of an array whose cell gets a value, if the others are to be left out.
    with_value: Option<String>,
    /// Whether a sample may stand for all cells. The fill removes the spare clock rows of empty
    /// cells. If the column has a default, it could not tell them from withdrawn records.
    may_sample: bool,
    /// Each has the array of key numbers as its parameter.
    writes: Vec<String>,
    /// Selects a deleted row of an array, and takes the writes back for all such rows. `None` if the
    /// writes check that themselves.
    correction: Option<[String; 2]>,
    /// The column, if the step only adds its clock rows.
    added: Option<String>,
}

/// The key numbers of a slice that need a step.
#[derive(Debug)]
pub(crate) struct Needed {
    pub keys: Vec<i64>,
    /// Whether some of them may not need it after all.
    pub is_sampled: bool,
}

impl Target {
    /// The tables of cr-sqlite, if the column is derived in one of its tables.
    pub(crate) fn derived_in(&self) -> Option<&CrTable> {
        self.layout.crsqlite().filter(|_| self.strategy == Strategy::Derive)
    }

    /// Returns a copy whose fill and rollback leave the clock rows to a pass.
    pub(crate) fn with_clock_pass(&self, is_sampled: bool) -> Self {
        let mut copy = self.clone();
        if let (Layout::CrSqlite(cr), Strategy::Derive) = (&mut copy.layout, self.strategy) {
            let has_spare_rows = is_sampled && cr.alter_stamps && self.default.is_none();
            cr.clock_writes =
                if has_spare_rows { ClockWrites::InSampledPass } else { ClockWrites::InPass };
        }
        copy
    }

    /// The steps that do what [`CrTable::keep_managed`] does, before the cells are filled.
    pub(crate) fn steps_before_fill(&self, change: &ChangeRow) -> Vec<ClockStep> {
        let Some(cr) = self.derived_in() else { return Vec::new() };
        let lower = change.null_clocks.then(|| {
            let is_raised = "(col_version = 1 OR col_version = 0 AND db_version <> 0)";
            ClockStep::new(cr, &self.has_managed_row(cr, is_raised), |keys| {
                vec![cr.lower(&self.column, "__crsql_key", keys)]
            })
        });
        lower.into_iter().chain(cr.alter_stamps.then(|| self.step_of_adding(cr))).collect()
    }

    /// The step that does what [`CrTable::give_back`] does, after the cells were emptied.
    pub(crate) fn step_after_clearing(&self) -> Option<ClockStep> {
        let cr = self.derived_in()?;
        Some(ClockStep::new(cr, &self.has_managed_row(cr, "col_version = 0"), |keys| {
            cr.give_back(&self.column, "__crsql_key", keys).into()
        }))
    }

    /// Its insert does not read the clock table: `SQLite` would first copy the rows to a temporary one.
    fn step_of_adding(&self, cr: &CrTable) -> ClockStep {
        let (clock, column) = (&cr.clock, text(&self.column));
        // The first term rejects the rows of other columns with one read of their name.
        let missing = cr.keys_in_slice_without(&format!(
            "+col_name IN ({column}, '-1') AND (col_name = {column} OR {MARKS_DELETED})"
        ));
        let insert = cr.add_managed(&self.column, "value", "json_each(?1)");
        let deleted = format!(
            "json_each(?1) CROSS JOIN {clock} AS life ON life.key = value WHERE {MARKS_DELETED}"
        );

        let table = self.table.sql();
        let with_value = format!(
            "SELECT __crsql_key FROM {} AND (SELECT NOT ({}) FROM {table} WHERE {})",
            cr.keys_in_array(),
            self.is_unwritten(&format!("+({})", self.derived())),
            self.table.has_key_of(&table, &self.table.keys_of(&cr.pks)),
        );
        ClockStep {
            find: format!("SELECT __crsql_key FROM {missing}"),
            with_value: Some(with_value),
            may_sample: self.default.is_none(),
            writes: vec![insert.replacen("INSERT", "INSERT OR IGNORE", 1)],
            added: Some(self.column.clone()),
            correction: Some([
                format!("SELECT 1 FROM {deleted}"),
                cr.remove_managed(&self.column, "value", &deleted),
            ]),
        }
    }

    /// The condition, over the table of keys, that a cell is managed and not noted, and that its
    /// clock row fulfils `condition`.
    fn has_managed_row(&self, cr: &CrTable, condition: &str) -> String {
        let is_absent = |side: String| {
            let sides = side_keys(&self.table).into_iter().map(|key| format!("{side}.{key}"));
            let keys = self.table.keys_of(&format!("+{}", cr.pks));
            let is_key = same(&sides.collect::<Vec<_>>(), &keys);
            format!("NOT EXISTS (SELECT 1 FROM {side} WHERE {is_key})")
        };
        format!(
            "{} AND {} AND {}",
            cr.has_clock_row(&format!("col_name = {} AND {condition}", text(&self.column))),
            is_absent(self.user_table()),
            is_absent(self.dirty_table()),
        )
    }
}

impl ClockStep {
    /// `writes` is given what follows `FROM` to select the keys that still fulfil `condition`.
    fn new(cr: &CrTable, condition: &str, writes: impl Fn(&str) -> Vec<String>) -> Self {
        let writes = writes(&format!("{} AND {condition}", cr.keys_in_array()));
        Self {
            find: format!("SELECT __crsql_key FROM {} AND {condition}", cr.keys_in_slice()),
            with_value: None,
            may_sample: false,
            writes: writes.iter().map(|sql| or_fail(sql)).collect(),
            correction: None,
            added: None,
        }
    }

    pub fn added_column(&self) -> Option<&str> {
        self.added.as_deref()
    }

    pub fn find(&self, conn: &Connection, slice: KeySlice) -> Result<Needed, DbError> {
        self.narrow(conn, conn.all("read the clock table", &self.find, slice, |row| row.get(0))?)
    }

    /// Takes the key numbers whose clock rows need the step, and leaves out those whose cells do not.
    pub fn narrow(&self, conn: &Connection, keys: Vec<i64>) -> Result<Needed, DbError> {
        let Some(sql) = &self.with_value else { return Ok(Needed { keys, is_sampled: false }) };
        if self.may_sample && keys.len() >= SAMPLED_MIN {
            let sample: Vec<i64> = keys.iter().copied().step_by(SAMPLE_EVERY).collect();
            if select_with_value(conn, sql, &sample)?.len() == sample.len() {
                return Ok(Needed { keys, is_sampled: true });
            }
        }
        Ok(Needed { keys: select_with_value(conn, sql, &keys)?, is_sampled: false })
    }

    /// Whether [`Self::write`] can do without a correction for this [`json_array`] of key numbers.
    pub fn are_alive(&self, conn: &Connection, keys: &str) -> Result<bool, DbError> {
        let Some([find, _]) = &self.correction else { return Ok(true) };
        Ok(!conn.has("look for deleted rows", find, [keys])?)
    }

    /// Takes the step for a [`json_array`] of key numbers, in the caller's transaction, and returns how
    /// many clock rows it wrote. `are_alive` says that none of their rows is deleted.
    pub fn write(&self, conn: &Connection, keys: &str, are_alive: bool) -> Result<u64, DbError> {
        let run = |sql: &String| conn.run("write clock rows", sql, [keys]);
        let written = self.writes.iter().map(run).sum::<Result<u64, _>>()?;
        if let Some([_, correct]) = self.correction.as_ref().filter(|_| !are_alive) {
            run(correct)?;
        }
        Ok(written)
    }
}

/// A row whose expression fails counts as one with a value: the fill decides what becomes of it.
fn select_with_value(conn: &Connection, sql: &str, keys: &[i64]) -> Result<Vec<i64>, DbError> {
    let array = json_array(keys);
    match conn.all("look for cells that get a value", sql, [array], |row| row.get(0)) {
        Err(error) if error.is_row_error() || has_compared() => {
            if keys.len() < 2 {
                return Ok(keys.to_vec());
            }
            let (first, rest) = keys.split_at(keys.len() / 2);
            Ok([select_with_value(conn, sql, first)?, select_with_value(conn, sql, rest)?].concat())
        }
        found => found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derived::kind::column::plans::places;

    #[test]
    fn every_statement_seeks() {
        for mut place in places() {
            let Layout::CrSqlite(cr) = &mut place.target.layout else { continue };
            (cr.alter_stamps, place.target.strategy) = (true, Strategy::Derive);
            let change = ChangeRow { null_clocks: true, ..ChangeRow::new(1, "m", 0, "t", "c") };
            let mut steps = place.target.steps_before_fill(&change);
            steps.extend(place.target.step_after_clearing());
            assert_eq!(steps.len(), 3);
            for step in steps {
                let reads = step.with_value.iter().chain([&step.find]);
                for sql in step.writes.iter().chain(step.correction.iter().flatten()).chain(reads) {
                    let sql = sql.replace("(SELECT value FROM json_each(?1))", "(1, 2)");
                    place.assert_seeks(&sql.replace("json_each(?1)", "(SELECT ?1 AS value)"));
                }
            }
        }
    }
}
