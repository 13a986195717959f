//! Decides which writes to a new table have no old form, because no down file converts or keeps them.

use super::flow::Value;
use super::follow::{Follower, Stop, Stops};
use super::log::{DELETE, INSERT, Log, Side, UPDATE, is_unchanged};
use super::meaning::Meaning;
use super::references::Reference;
use super::untouched::Selection;
use crate::db;
use crate::db::quote::{all, ident};

impl Log {
    /// The condition that an entry writes column number `at`. An insert writes every cell.
    pub(super) fn writes(at: usize) -> String {
        format!("(NEW.op = {INSERT} OR NEW.op = {UPDATE} AND NOT {})", is_unchanged(at))
    }

    /// The same without an inserted default.
    fn writes_value(&self, at: usize) -> String {
        let is_default = self.is_default(at, &Side::New.value(at));
        format!("{} AND (NEW.op = {UPDATE} OR NOT {is_default})", Self::writes(at))
    }
}

impl Selection {
    /// Notes a stop for a write to column number `at` that meets `when`, unless the file never selects its row.
    ///
    /// An entry may be applied long after its write, when the row has other values. So a spared write leaves a mark, and
    /// a later entry that may move its row into or out of the selection is a stop.
    fn stop_inside(
        &self,
        (log, at): (&Log, usize),
        stops: &Stops<'_>,
        why: &str,
        when: &str,
    ) -> String {
        let is_outside = format!(
            "EXISTS (SELECT 1 FROM {} WHERE {} AND ({}) IS NOT TRUE)",
            log.table.sql(),
            log.has_key("", &|at| Side::New.value(at)),
            self.condition
        );
        let mark = |side: Side| format!("'{} {at} outside ' || {}", log.name, log.key_text(side));
        let stays = all(self.columns.iter().chain(&log.key).map(|at| is_unchanged(*at)));
        let may_move = format!("NEW.op = {UPDATE} AND NOT ({stays})");
        stops.add(Stop::Cell, why, &format!("{may_move} AND {}", stops.has_mark(&mark(Side::Old))))
            + &stops.add(Stop::Cell, why, &format!("{when} AND ({may_move} OR NOT {is_outside})"))
            + &stops.mark(&mark(Side::New), &format!("{when} AND {is_outside}"))
    }
}

impl Follower<'_> {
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
    pub fn unexplained(&self, number: usize, stops: &Stops<'_>) -> String {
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
            let why = |problem: &str| {
                format!("column {} was written since, and {problem}", ident(&column.name))
            };
            let Some(when) = self.conversion((number, at), &meaning) else {
                let (stop, problem, when) =
                    self.lost_write((number, at), &meaning, has_consumed)?;
                return Some(stops.add(stop, &why(problem), &when));
            };
            let why = why("the file has converted it");
            let selection = meaning.former.and_then(|(old, at)| Selection::of(self.down, old, at));
            Some(match selection {
                Some(selection) => selection.stop_inside((log, at), stops, &why, &when),
                None => stops.add(Stop::Cell, &why, &when),
            })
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

        let refers = |key: &Reference| key.child == table && key.has_column(old);
        let is_redirected =
            |key: &Reference| refers(key) && key.has_merged_parents(self.down, self.losses);
        if matches!(meaning.value, Value::Computed(_))
            && self.down.file.is_some()
            && self.references.iter().any(is_redirected)
        {
            return None;
        }

        // Only the rows show what a trigger, an affinity or a cascade has changed.
        let has_changed = self.losses[table].converted.contains(&old)
            && (self.down.file.is_none()
                || meaning.is_copied_up()
                    && (self.references.iter().any(refers) || self.down.converts_by_triggers()));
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
            () if now.is_some() => {
                Some((Stop::Cell, "is new: the former table has no place for it", when))
            }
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
