//! The triggers that apply each entry of the logs to the losses, and that note the writes which have no old form.
//!
//! They keep a loss under the key that its row has now. A new row gets none, even if it has the key of a deleted one.
//!
//! `stops(table_name, key, kind, reason)` has one row for each row and [`Stop`], with the key as SQL literals.
//!
//! A write has no old form if no down file handles its converted or new column or table, if the
//! file has made its row or changed that row's key, or if it has removed a parent that restored
//! rows need.

use std::fmt::Write;

use super::behaviour::{NewAction, stop_for_triggers};
use super::down::{Down, Pairing};
use super::log::{DELETE, INSERT, Log, Side, UPDATE, is_unchanged};
use super::loss::{Loss, MADE, Match};
use super::references::Reference;
use crate::db::quote::{all, ident, list, text};
use crate::db::{self, Affinity};

/// What is noted about a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// A mark that a later entry may look for, such as a key that is free. That stops nothing.
    Freed = 0,
    /// The down file drops what was written. That is listed, and stops nothing.
    Dropped = 1,
    /// What was written has no old form. Deleting the row removes this.
    Cell = 2,
    /// It is missing as a parent. Inserting it again removes this.
    Parent = 3,
    Row = 4,
    /// It has a unique value of a restored row.
    Taken = 5,
}

/// The statements that create the table `name` of stops.
pub(super) fn create_stops(name: &str) -> String {
    let log =
        crate::job::track::declare_log(name, "table_name TEXT, key TEXT, kind INT, reason TEXT");
    format!(
        "{log};
         CREATE INDEX {name}_key ON {name} (table_name, key); CREATE INDEX {name}_kind ON {name} (kind)"
    )
}

/// Notes stops about the row that a trigger sees.
pub(super) struct Stops<'s> {
    name: String,
    table: &'s str,
    /// The text of the row's key after the write, or before a deletion.
    key: String,
}

impl Stops<'_> {
    /// The statement that notes a stop if `when` holds.
    pub fn add(&self, stop: Stop, reason: &str, when: &str) -> String {
        self.add_at(&self.key, stop, reason, when)
    }

    /// The statement that leaves a mark, which is the SQL of a text, for the triggers of all logs.
    pub fn mark(&self, mark: &str, when: &str) -> String {
        self.of_marks().add_at(mark, Stop::Freed, "", when)
    }

    pub fn has_mark(&self, mark: &str) -> String {
        self.of_marks().exists(mark, Stop::Freed)
    }

    fn of_marks(&self) -> Self {
        Self { name: self.name.clone(), table: "", key: String::new() }
    }

    fn add_at(&self, key: &str, stop: Stop, reason: &str, when: &str) -> String {
        format!(
            "INSERT INTO {} SELECT {}, {key}, {}, {} WHERE {when} AND NOT {};\n",
            self.name,
            text(self.table),
            stop as u8,
            text(reason),
            self.exists(key, stop)
        )
    }

    fn exists(&self, key: &str, stop: Stop) -> String {
        format!(
            "EXISTS (SELECT 1 FROM {} WHERE {} AND +kind = {})",
            self.name,
            self.is_at(key),
            stop as u8
        )
    }

    fn is_at(&self, key: &str) -> String {
        format!("table_name = {} AND key = {key}", text(self.table))
    }
}

/// The text of a key, from the SQL of its values.
pub(super) fn key_text(values: impl Iterator<Item = String>) -> String {
    format!(
        "({})",
        values.map(|value| format!("quote({value})")).collect::<Vec<_>>().join(" || ', ' || ")
    )
}

impl Log {
    pub(super) fn key_text(&self, side: Side) -> String {
        key_text(self.key.iter().map(|at| side.value(*at)))
    }

    /// The condition that an entry gives its row another key.
    pub(super) fn is_moved(&self) -> String {
        let is_kept = all(self.key.iter().map(|at| is_unchanged(*at)));
        format!("NEW.op = {UPDATE} AND NOT ({is_kept})")
    }

    /// The value that column number `at` has if nobody writes it.
    pub fn default(&self, at: usize) -> db::Datum {
        let column = self.table.column(&self.columns[at]);
        let value = column.and_then(|one| {
            db::default_value(
                Affinity::of(&one.type_name, self.table.strict),
                one.default.as_deref(),
            )
        });
        value.unwrap_or(db::Datum::Null)
    }

    /// The condition that `value` is the default of column number `at`.
    pub fn is_default(&self, at: usize, value: &str) -> String {
        format!("({})", self.affinity(at).identical_sql(value, &self.default(at).to_string()))
    }
}

/// Writes the triggers of one rollback.
pub(super) struct Follower<'f> {
    pub down: &'f Down<'f>,
    pub losses: &'f [Loss],
    pub references: &'f [Reference],
    pub actions: &'f [NewAction],
    /// For each new table, whether each column had values at the switch.
    pub filled: &'f [Vec<bool>],
}

impl Follower<'_> {
    fn stops<'s>(&self, table: &'s str, key: String) -> Stops<'s> {
        Stops { name: self.down.names.work("stops"), table, key }
    }

    pub fn tables(&self) -> impl Iterator<Item = (&Pairing<'_>, &Loss)> {
        self.down.old.iter().zip(self.losses)
    }

    /// The body of the trigger on the log of new table number `at`; empty if it needs none.
    pub fn on_entry(&self, at: usize) -> String {
        let (new, log) = (&self.down.new[at], &self.down.new[at].log);
        let (old_key, new_key) = (log.key_text(Side::Old), log.key_text(Side::New));
        let stops = self.stops(
            &log.table.name,
            format!("CASE NEW.op WHEN {DELETE} THEN {old_key} ELSE {new_key} END"),
        );
        let mut body = self.unexplained(at, &stops) + &stop_for_triggers(self.down, at, &stops);
        body.extend(self.actions.iter().map(|action| action.on_entry(self.down, at, &stops)));
        body.extend(
            self.references.iter().map(|one| one.on_entry(self.down, self.losses, at, &stops)),
        );
        for (pairing, loss) in self.tables() {
            if pairing.carrier == Some(at) && matches!(loss.matching, Match::ByKey | Match::Patched)
            {
                body += &require_values(pairing, &stops);
            }
            if pairing.carrier == Some(at) {
                body += &super::rowids::give_way(self.down, at, loss);
            }
            if loss.tracker == Some(at) {
                body += &track(log, loss, &stops);
            } else if loss.tracker.is_none()
                && pairing.source.is_some()
                && (new.read.is_some() || pairing.carrier == Some(at))
            {
                body += &guard(log, pairing, loss, &stops);
            }
        }
        if body.is_empty() {
            return body;
        }
        let (name, cells) =
            (&stops.name, format!("+kind IN ({}, {})", Stop::Dropped as u8, Stop::Cell as u8));
        format!(
            "DELETE FROM {name} WHERE NEW.op = {DELETE} AND {0} AND {cells};\n\
             UPDATE {name} SET key = {new_key} WHERE {1} AND {0} AND {cells};\n\
             DELETE FROM {name} WHERE NEW.op = {INSERT} AND {2} AND +kind = {3};\n{body}",
            stops.is_at(&old_key),
            log.is_moved(),
            stops.is_at(&new_key),
            Stop::Parent as u8
        )
    }

    /// The body of the trigger on the deletion of a restored row of former table number `at`.
    pub fn on_cascade(&self, at: usize) -> String {
        let pairing = &self.down.old[at];
        let stops = self.stops(
            &pairing.table.name,
            key_text(pairing.key().iter().map(|at| format!("OLD.a{at}"))),
        );
        let own = self.references.iter().filter(|one| one.parent == at);
        own.map(|one| one.on_cascade(self.down, self.losses, &stops)).collect()
    }
}

/// Notes the new rows if the former table has a required column for which nothing gives a value.
fn require_values(pairing: &Pairing<'_>, stops: &Stops<'_>) -> String {
    let mut columns = pairing.table.stored_columns().zip(&pairing.cells);
    let missing =
        columns.find(|(one, cell)| cell.is_none() && one.not_null && one.default.is_none());
    missing.map_or_else(String::new, |(column, _)| {
        let why =
            format!("it is new, and has no value for the NOT NULL column {}", ident(&column.name));
        stops.add(Stop::Cell, &why, &format!("NEW.op = {INSERT}"))
    })
}

/// Keeps the cells of a loss under the present keys of their rows.
fn track(log: &Log, loss: &Loss, stops: &Stops<'_>) -> String {
    let Some((cells, _)) = &loss.cells else { return String::new() };
    let is_at = |side: Side| {
        all(log.key.iter().enumerate().map(|(n, at)| format!("k{n} = {}", side.value(*at))))
    };
    let (is_old, is_new, is_moved) = (is_at(Side::Old), is_at(Side::New), log.is_moved());
    let has =
        |condition: &str| format!("EXISTS (SELECT 1 FROM {cells} WHERE {is_old} AND {condition})");
    let (is_made, mut body) = (has(&format!("fate = {MADE}")), String::new());
    let unknown = "it was written since, and the file may have changed its key, so its former self is unknown";
    if loss.is_doubtful {
        body += &stops.add(Stop::Row, unknown, &format!("NEW.op <> {INSERT} AND {}", has("1")));
    } else if loss.made > 0 && loss.destroyed > 0 {
        body += &stops.add(Stop::Row, unknown, &format!("NEW.op <> {INSERT} AND {is_made}"));
    } else if loss.made > 0 {
        body += &stops.add(
            Stop::Cell,
            "it was written since, and the file has made it",
            &format!("NEW.op = {UPDATE} AND {is_made}"),
        );
    }
    body += &stops.add_at(
        &log.key_text(Side::Old),
        Stop::Row,
        "its key was set to NULL since, so its former values cannot follow it",
        &format!("{is_moved} AND {} AND {}", log.has_null_key("NEW.", Side::New), has("1")),
    );
    // `b<x>` is the value that a cell had at the switch, once it has changed. If it returns to that, the down file gives what
    // it gave then, although the application has written the cell.
    for (at, dependents) in &loss.dependents {
        let rows = format!("NEW.op = {UPDATE} AND NOT {} AND {is_old}", is_unchanged(*at));
        let forget = list(dependents.iter().map(|lost| format!("a{lost} = t{lost}")));
        let _ = writeln!(
            body,
            "UPDATE {cells} SET {forget} WHERE {rows} AND b{at} = quote(NEW.n{at});"
        );
        let _ = writeln!(
            body,
            "UPDATE {cells} SET b{at} = quote(NEW.o{at}) WHERE {rows} AND b{at} IS NULL;"
        );
    }
    let moves = list(log.key.iter().enumerate().map(|(n, at)| format!("k{n} = NEW.n{at}")));
    let stays = format!("NOT ({is_old})");
    let _ = write!(
        body,
        "DELETE FROM {cells} WHERE NEW.op = {DELETE} AND {is_old};\n\
         DELETE FROM {cells} WHERE (NEW.op = {INSERT} OR {is_moved} AND {stays}) AND {is_new};\n\
         UPDATE {cells} SET {moves} WHERE {is_moved} AND {is_old};\n"
    );
    body
}

/// Stops the writes to a table after which a loss without a tracker could go to another row.
fn guard(log: &Log, pairing: &Pairing<'_>, loss: &Loss, stops: &Stops<'_>) -> String {
    let why = format!(
        "it was written since, and nothing tells which former row of {} that concerns",
        pairing.table.sql()
    );
    if loss.matching == Match::Unknown {
        return stops.add(Stop::Row, &why, "1");
    }
    if loss.is_doubtful || loss.made > 0 && loss.destroyed > 0 {
        return stops.add(Stop::Row, &why, &format!("NEW.op <> {INSERT}"));
    }
    if loss.cells.is_some()
        && pairing.table.is_keyless()
        && log.table.key_kind == db::KeyKind::Rowid
    {
        let [freed, taken] = [Side::Old, Side::New]
            .map(|side| format!("'{} ' || {}", log.name, side.value(log.scan_columns()[0])));
        let is_reused = format!("({freed} <> {taken} OR {})", stops.has_mark(&taken));
        return stops.add(Stop::Row, &why, &is_reused)
            + &stops.mark(&freed, &format!("NEW.op = {DELETE}"));
    }
    if loss.changed == 0 || log.key.len() != pairing.key().len() {
        return String::new();
    }
    let is_reused = format!("NEW.op = {INSERT} AND {}", stops.exists(&stops.key, Stop::Freed));
    stops.add(Stop::Row, &why, &format!("({} OR {is_reused})", log.is_moved()))
        + &stops.add(Stop::Freed, "", &format!("NEW.op = {DELETE}"))
}
