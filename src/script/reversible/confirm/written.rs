//! The rows of one table that the application has written since the switch.
//!
//! `_dotfill_written<i>(id, key, is_deleted, v0, .., w0, ..)` has the present value `v<j>` of each
//! column, and in `w<j>` how that cell was last written: [`INSERT`], [`UPDATE`], or 0 if it was
//! not. A deleted row has only its key. Rows whose key is NULL are left out.

use super::trial::Trial;
use crate::db::DbError;
use crate::db::quote::{all, ident, list};
use crate::reversible::follow::key_text;
use crate::reversible::log::{DELETE, INSERT, Log, Side, UPDATE, is_unchanged};
use crate::reversible::loss::declaration;

pub(super) struct Written<'w> {
    pub log: &'w Log,
    /// The name of the temporary table.
    pub name: String,
}

impl<'w> Written<'w> {
    pub fn new(log: &'w Log, number: usize) -> Self {
        Self { log, name: format!("_dotfill_written{number}") }
    }

    fn each_column(&self, sql: impl Fn(usize) -> String) -> String {
        list((0..self.log.columns.len()).map(sql))
    }

    fn key(&self, prefix: &str) -> String {
        list(self.log.distinct_key().iter().map(|at| format!("{prefix}{at}")))
    }

    /// Creates and fills the table.
    pub fn find(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let (Self { log, name }, table) = (self, self.log.table.sql());
        let declared =
            self.each_column(|at| format!("v{at} {}", declaration(&log.table, &log.columns[at])));
        let values = self.each_column(|at| format!("d.{}", ident(&log.columns[at])));
        let [marks, own_marks] = ["w", "m.w"].map(|it| self.each_column(|at| format!("{it}{at}")));
        let key = key_text(log.key.iter().map(|at| format!("m.o{at}")));
        let has_key = log.has_key("d.", &|at| format!("m.o{at}"));
        let is_null = log.has_null_key("m.", Side::Old);

        trial.scratch.execute(&self.replay_log(&trial.entries(log)))?;
        trial.scratch.execute(&format!(
            "CREATE TEMP TABLE {name} (id INTEGER PRIMARY KEY, key, is_deleted, {declared}, {marks});
             INSERT INTO {name} SELECT NULL, {key}, 0, {values}, {own_marks}
               FROM _dotfill_marks AS m CROSS JOIN live.{table} AS d ON {has_key} WHERE NOT {is_null};
             INSERT INTO {name} (key, is_deleted, {}) SELECT DISTINCT {key}, 1, {} FROM {} AS m
               WHERE NOT {is_null} AND NOT EXISTS (SELECT 1 FROM live.{table} AS d WHERE {has_key});
             DROP TABLE _dotfill_marks",
            self.key("v"),
            self.key("m.o"),
            trial.entries(log)
        ))
    }

    /// The statements that collect the marks of each row under its present key.
    fn replay_log(&self, entries: &str) -> String {
        let (log, key) = (self.log, self.key("o"));
        let (old, new) = (self.key("NEW.o"), self.key("NEW.n"));
        let is_old = all(log.key.iter().map(|at| format!("o{at} = NEW.o{at}")));
        let marks = self.each_column(|at| format!("w{at} DEFAULT 0"));
        let inserted = self.each_column(|_| INSERT.to_string());
        let updated =
            self.each_column(|at| format!("w{at} = iif({}, w{at}, {UPDATE})", is_unchanged(at)));

        format!(
            "CREATE TEMP TABLE _dotfill_marks ({key}, {marks}, UNIQUE ({key}));
             CREATE TEMP VIEW _dotfill_entries AS SELECT * FROM {entries};
             CREATE TEMP TRIGGER _dotfill_mark INSTEAD OF INSERT ON _dotfill_entries BEGIN
               DELETE FROM _dotfill_marks WHERE NEW.op = {DELETE} AND {is_old};
               REPLACE INTO _dotfill_marks SELECT {new}, {inserted} WHERE NEW.op = {INSERT};
               INSERT OR IGNORE INTO _dotfill_marks ({key}) SELECT {old} WHERE NEW.op = {UPDATE};
               UPDATE OR REPLACE _dotfill_marks SET ({key}) = ({new}), {updated}
                 WHERE NEW.op = {UPDATE} AND {is_old};
             END;
             INSERT INTO _dotfill_entries SELECT * FROM {entries} ORDER BY entry;
             DROP VIEW _dotfill_entries"
        )
    }

    /// The condition that a row of the present table is among them.
    pub fn selection(&self) -> String {
        let (log, scan) = (self.log, &self.log.table.scan);
        format!(
            "({}) IN (SELECT {} FROM {} AS w CROSS JOIN live.{} AS d ON {})",
            scan.columns(),
            scan.qualified("d").columns(),
            self.name,
            log.table.sql(),
            log.has_key("d.", &|at| format!("+w.v{at}"))
        )
    }
}
