//! The triggers that apply each entry of the logs to the losses, and that note the writes which have no old form.
//!
//! They keep a loss under the key that its row has now. A new row gets none, even if it has the key of a deleted one.
//!
//! `stops(table_name, key, kind, reason)` has one row for each row and [`Stop`], with the key as SQL literals.

use std::fmt::Write;

use super::behaviour::{NewAction, stop_for_triggers};
use super::down::{Down, Pairing};
use super::flow::Value;
use super::log::{DELETE, INSERT, Log, Side, UPDATE};
use super::loss::{Loss, MADE, Match};
use super::meaning::Meaning;
use super::references::Reference;
use super::schema::is_keyless;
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
    format!(
        "CREATE TABLE {name} (table_name TEXT, key TEXT, kind INT, reason TEXT);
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
    fn key_text(&self, side: Side) -> String {
        key_text(self.key.iter().map(|at| side.value(*at)))
    }

    /// The condition that an entry gives its row another key.
    fn is_moved(&self) -> String {
        let is_kept = all(self.key.iter().map(|at| format!("NEW.o{at} IS NEW.n{at}")));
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

    /// The condition that an entry writes column number `at`. An insert writes every cell.
    fn writes(at: usize) -> String {
        format!("(NEW.op = {INSERT} OR NEW.op = {UPDATE} AND NEW.o{at} IS NOT NEW.n{at})")
    }

    /// The same without an inserted default.
    fn writes_value(&self, at: usize) -> String {
        let default = self.default(at);
        format!("{} AND (NEW.op = {UPDATE} OR NEW.n{at} IS NOT {default})", Self::writes(at))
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

    fn tables(&self) -> impl Iterator<Item = (&Pairing<'_>, &Loss)> {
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

    /// Whether the file has computed rows from values that the down file cannot give back.
    fn has_consumed_values(&self) -> bool {
        self.tables().any(|(pairing, loss)| {
            let Some(read) = self.down.kept.read.get(&pairing.table.name.to_ascii_lowercase())
            else {
                return false;
            };
            let is_lost = |at: &usize| loss.converted.contains(at) || pairing.cells[*at].is_none();
            pairing.heir.is_none() && loss.destroyed > 0
                || loss
                    .columns
                    .iter()
                    .filter(|at| is_lost(at))
                    .any(|at| read.contains(&pairing.columns[*at].to_ascii_lowercase()))
        })
    }

    /// Notes the writes to new table number `number` that reach no former table, or reach it in the new form.
    fn unexplained(&self, number: usize, stops: &Stops<'_>) -> String {
        let new = &self.down.new[number];
        let (log, has_consumed) = (&new.log, self.has_consumed_values());
        let is_used =
            new.read.is_some() || self.down.old.iter().any(|one| one.carrier == Some(number));
        let is_heir = self.down.old.iter().any(|one| one.heir == Some(number));
        if !is_used {
            let replaces =
                |at| self.down.replaces_dropped_column(&self.down.meaning(number, at).value);
            let has_values = is_heir
                || (0..log.columns.len()).any(replaces)
                || has_consumed && self.filled[number].contains(&true);
            let is_dropped = new.successor.is_none() && !has_values;
            let when = if has_values { "1".to_owned() } else { format!("NEW.op <> {DELETE}") };
            let (stop, reason) = match () {
                () if is_dropped => {
                    (Stop::Dropped, "it was written since, and the down file drops its table")
                }
                () if has_values => (
                    Stop::Row,
                    "it was written since, and nothing says what that means in the former tables",
                ),
                () => (Stop::Cell, "it was written since, and its table is new"),
            };
            return stops.add(stop, reason, &when);
        }
        let columns = log.table.stored_columns().enumerate().filter_map(|(at, column)| {
            let meaning = self.down.meaning(number, at);
            let (stop, problem, when) = match self.conversion((number, at), &meaning) {
                Some(when) => (Stop::Cell, "the file has converted it", when),
                None => self.lost_write((number, at), &meaning, has_consumed)?,
            };
            let why = format!("column {} was written since, and {problem}", ident(&column.name));
            Some(stops.add(stop, &why, &when))
        });
        columns.collect()
    }

    /// The condition that an entry writes a value that the file has given a new form, if the down
    /// file does not set that column.
    fn conversion(&self, (number, at): (usize, usize), meaning: &Meaning<'_>) -> Option<String> {
        let ((table, _), (_, old)) = (self.down.predecessor(number)?, meaning.former?);
        if !meaning.is_copied_down() || self.down.accepts_new_forms() {
            return None;
        }

        // Only the rows show what a trigger, an affinity or a cascade has changed.
        let refers = |key: &Reference| key.child == table && key.has_column(old);
        let has_changed = self.losses[table].converted.contains(&old)
            && (self.down.file.is_none()
                || meaning.is_copied_up() && self.references.iter().any(refers));
        match meaning.new_form_condition(&Side::New.value(at)) {
            Some(is_new_form) if !has_changed => {
                Some(format!("{} AND {is_new_form}", Log::writes(at)))
            }
            _ => (has_changed || !meaning.is_copied_up()).then(|| Log::writes(at)),
        }
    }

    /// For a column whose values may reach no former one: the stop, its reason and its condition.
    fn lost_write(
        &self,
        (number, at): (usize, usize),
        meaning: &Meaning<'_>,
        has_consumed: bool,
    ) -> Option<(Stop, &'static str, String)> {
        let (new, log) = (&self.down.new[number], &self.down.new[number].log);
        let now = new.successor.as_ref().and_then(|one| one.columns.get(&log.columns[at]));
        // A key that only numbers the rows means nothing by itself.
        let is_id = log.table.key_kind == db::KeyKind::Integer && log.key == [at];
        if is_id || self.is_carried(number, now) {
            return None;
        }

        // A column that no statement sets gets its default again when the file runs again.
        let is_unset = meaning.value == Value::Unset && meaning.former.is_none();
        let (always, unless_default) = (Log::writes(at), log.writes_value(at));
        let when = if is_unset { unless_default.clone() } else { always };
        let unread = "the down file drops it unread";
        match () {
            () if self.down.uses_column(number, at) => is_unset.then_some((
                Stop::Dropped,
                "only what the down file makes of it stays",
                when,
            )),
            () if now.is_some() => Some((Stop::Cell, "is new", when)),
            () if meaning.former.is_some() || self.down.replaces_dropped_column(&meaning.value) => {
                Some((Stop::Cell, unread, when))
            }
            () if has_consumed && self.filled[number][at] => {
                Some((Stop::Cell, unread, unless_default))
            }
            () => Some((Stop::Dropped, "the down file drops it", when)),
        }
    }

    /// Whether a column of new table `number` becomes a former one. `now` is its name after the down file.
    fn is_carried(&self, number: usize, now: Option<&String>) -> bool {
        let carried = self.down.old.iter().filter(|pairing| pairing.carrier == Some(number));
        let mut cells = carried.flat_map(|pairing| pairing.cells.iter().flatten());
        cells.any(|cell| now.is_some_and(|now| cell.eq_ignore_ascii_case(now)))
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
        let rows = format!("NEW.op = {UPDATE} AND NEW.o{at} IS NOT NEW.n{at} AND {is_old}");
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
        && is_keyless(&pairing.table)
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
