//! Applies the former foreign keys to the rows and cells that a rollback restores: the application has deleted and renumbered
//! parents while those were missing.

use std::fmt::Write;

use super::down::Down;
use super::follow::{Stop, Stops, key_text};

use super::log::{DELETE, INSERT, Log, Side, UPDATE, is_unchanged};
use super::loss::{Loss, MADE, ORPHANED};
use super::scratch::WHAT;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{all, ident, list, text};
use crate::db::{DbError, Sql};
use crate::job::options::RunOptions;
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// The most rows that one `REPLACE` is expected to delete, one for each unique key.
const REPLACED_MAX: u32 = 8;

/// Whether the application enforces foreign keys. The logs do not tell.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Enforcement {
    On,
    Off,
    /// Actions apply to the children of a parent that is gone, but a replaced parent is a stop.
    Likely,
    /// The user has run the file without foreign keys, so every action is a stop.
    Doubtful,
}

impl Enforcement {
    pub fn of(ledger: &Ledger, options: &RunOptions) -> Self {
        match options.sql.assume_foreign_keys {
            Some(true) => Self::On,
            Some(false) => Self::Off,
            // The setting of a folder's tool says nothing about the application.
            None if ledger.settings.foreign_keys == Some(false)
                && options.sql.engine.folder.is_none() =>
            {
                Self::Doubtful
            }
            None => Self::Likely,
        }
    }
}

/// A foreign key between two former tables.
pub(super) struct Reference {
    /// The numbers of the tables, and of their columns in pairs.
    pub child: usize,
    pub parent: usize,
    columns: Vec<(usize, usize)>,
    on_delete: Action,
    on_update: Action,
    /// Whether an action sets defaults instead of NULL, which only `SQLite` can check against the parents.
    sets_default: bool,
    /// Whether the file has removed it, so that no action has reached the child since.
    pub is_unenforced: bool,
}

/// A write to a parent, as a trigger sees it.
struct Event {
    /// The condition that it has happened, and the key that it has taken away.
    when: String,
    old: Vec<String>,
    /// The parent's new key, unless it was deleted.
    new: Option<Vec<String>>,
}

impl Reference {
    /// `live` has the schema after the file.
    pub fn all(live: &rusqlite::Connection, down: &Down<'_>) -> Result<Vec<Self>, DbError> {
        let (present, mut found) = (ForeignKey::all(live)?, Vec::new());
        for key in ForeignKey::all(&down.former_schema)? {
            let table = |name: &str| down.old.iter().position(|one| one.table.name == name);
            let (Some(child), Some(parent)) = (table(&key.child), table(&key.parent)) else {
                continue;
            };
            let column = |table: usize, name: &SqlName| {
                down.old[table].columns.iter().position(|one| one == name)
            };
            let columns =
                key.columns.iter().map(|(from, to)| column(child, from).zip(column(parent, to)));
            let Some(columns) = columns.collect::<Option<Vec<_>>>() else { continue };
            let heir = |table: usize| {
                down.old[table].heir.map_or("", |at| down.new[at].log.table.name.as_str())
            };
            let is_enforced = present.iter().any(|now| down.continues_key(&key, now));
            let sql = "SELECT 1 FROM pragma_foreign_key_list(?1) WHERE \"from\" = ?2 AND 'SET DEFAULT' IN (on_update, on_delete)";
            found.push(Self {
                child,
                parent,
                columns,
                on_delete: key.on_delete,
                on_update: key.on_update,
                sets_default: down.former_schema.has(WHAT, sql, (&key.child, &key.columns[0].0))?,
                is_unenforced: !is_enforced && !heir(parent).is_empty(),
            });
        }
        Ok(found)
    }

    pub fn has_column(&self, column: usize) -> bool {
        self.columns.iter().any(|(own, _)| *own == column)
    }

    /// Whether the file has deleted some parents, and has left the others as they were. A reference
    /// to one of those means the same in both versions, even if the file has redirected others to it.
    pub fn has_merged_parents(&self, down: &Down<'_>, losses: &[Loss]) -> bool {
        let (parent, loss) = (&down.old[self.parent], &losses[self.parent]);
        let is_carried = |at: usize| parent.carried_in_heir(down, &parent.columns[at]).is_some();
        !self.is_unenforced
            && loss.uses_result()
            && loss.destroyed > 0
            && loss.converted.is_empty()
            && self.columns.iter().all(|(_, theirs)| is_carried(*theirs))
    }

    /// The tables of the child's loss that have this reference, each with the condition that a row of it counts.
    fn holders<'l>(&self, loss: &'l Loss) -> Vec<(&'l String, &'static str)> {
        let is_lost = self.columns.iter().all(|(own, _)| loss.columns.contains(own));
        let cells = loss.cells.iter().filter(|_| is_lost).map(|(name, _)| (name, "fate = 0"));
        loss.rows.iter().map(|(name, _)| (name, "1")).chain(cells).collect()
    }

    /// The child's columns in a table of its loss, each with the parent's collation.
    fn terms(&self, down: &Down<'_>) -> Vec<String> {
        let parent = &down.old[self.parent];
        let term = |(own, theirs): &(usize, usize)| {
            let key =
                parent.table.key.iter().find(|key| key.name.as_str() == parent.columns[*theirs]);
            let known = key
                .map(|key| key.collation.as_str())
                .filter(|name| ["NOCASE", "RTRIM"].contains(name));
            format!("a{own} COLLATE {}", known.unwrap_or("BINARY"))
        };
        self.columns.iter().map(term).collect()
    }

    /// The statements that let its triggers find the restored children and parents.
    pub fn indexes(&self, down: &Down<'_>, losses: &[Loss], number: usize) -> Vec<String> {
        let index = |(name, _): (&String, _)| {
            format!("CREATE INDEX {name}_parent{number} ON {name} ({})", list(self.terms(down)))
        };
        let holders = self.holders(&losses[self.child]);
        let parents = losses[self.parent].rows.iter().filter(|_| !holders.is_empty());
        let key = list(self.columns.iter().map(|(_, theirs)| format!("a{theirs}")));
        let by_key =
            parents.map(|(name, _)| format!("CREATE INDEX {name}_key{number} ON {name} ({key})"));
        holders.iter().copied().map(index).chain(by_key).collect()
    }

    /// `when`, unless a restored parent has the key `old`. The application has then only borrowed that key for another row.
    fn unless_restored(&self, losses: &[Loss], when: String, old: &[String]) -> String {
        let Some((rows, _)) = &losses[self.parent].rows else { return when };
        let has_key = self.columns.iter().zip(old).map(|((_, at), old)| format!("p.a{at} = {old}"));
        format!("{when} AND NOT EXISTS (SELECT 1 FROM {rows} AS p WHERE {})", all(has_key))
    }

    /// What the trigger on the log of new table number `new` does for it.
    pub fn on_entry(
        &self,
        down: &Down<'_>,
        losses: &[Loss],
        new: usize,
        stops: &Stops<'_>,
    ) -> String {
        let (parent, child, mut body) =
            (&down.old[self.parent], &down.old[self.child], String::new());
        let logged =
            |table: &super::down::Pairing<'_>, columns: Vec<usize>| -> Option<Vec<usize>> {
                table.heir.filter(|heir| *heir == new)?;
                columns.into_iter().map(|at| table.in_heir(&table.columns[at])).collect()
            };
        if let Some(key) = logged(parent, self.columns.iter().map(|pair| pair.1).collect()) {
            let values = |side: Side| key.iter().map(|at| side.value(*at)).collect::<Vec<_>>();
            let is_moved = format!(
                "NEW.op = {UPDATE} AND ({}) IS NOT ({})",
                list(values(Side::Old)),
                list(values(Side::New))
            );
            let is_deleted = format!("NEW.op = {DELETE}");
            let holders = self.holders(&losses[self.child]);
            if parent.old.may_move_rows && !holders.is_empty() {
                let why = format!(
                    "the file has changed its key, and restored rows of {} may refer to it",
                    child.table.sql()
                );
                return stops.add(Stop::Row, &why, &format!("({is_deleted} OR {is_moved})"));
            }
            // An entry has only the changed columns of a key that is not the table's own.
            let is_whole =
                key.len() == 1 || key.iter().all(|at| down.new[new].log.key.contains(at));
            if !is_whole && !holders.is_empty() {
                body += &stops.add(
                    Stop::Row,
                    &format!("restored rows of {} may refer to it", child.table.sql()),
                    &is_moved,
                );
            }
            let log = &down.new[new].log;
            for (when, new) in [(is_deleted, None), (is_moved, Some(values(Side::New)))] {
                let old = values(Side::Old);
                let when = self.unless_restored(losses, when, &old);
                let event = Event { when, old, new };
                body += &self.stop_in_doubt(down, losses, stops, (log, &key), &event);
                body += &self.act(down, losses, stops, &event);
            }
        }
        let made = losses[self.parent].cells.as_ref().filter(|_| losses[self.parent].made > 0);
        if let Some(((cells, _), own)) =
            made.zip(logged(child, self.columns.iter().map(|pair| pair.0).collect()))
            && self.columns.iter().map(|pair| pair.1).eq(parent.key())
        {
            let refers = all(own
                .iter()
                .enumerate()
                .map(|(n, at)| format!("k{n} = {}", Side::New.value(*at))));
            let is_set = own
                .iter()
                .map(|at| format!("NOT {}", is_unchanged(*at)))
                .collect::<Vec<_>>()
                .join(" OR ");
            let when = format!(
                "NEW.op IN ({INSERT}, {UPDATE}) AND ({is_set}) AND EXISTS (SELECT 1 FROM {cells} WHERE {refers} AND fate = {MADE})"
            );
            body += &stops.add(
                Stop::Cell,
                &format!("it refers to a row of {} that the file has made", parent.table.sql()),
                &when,
            );
        }
        body
    }

    /// What a trigger does after a cascade has deleted a restored row of the parent.
    pub fn on_cascade(&self, down: &Down<'_>, losses: &[Loss], stops: &Stops<'_>) -> String {
        let old = self.columns.iter().map(|(_, theirs)| format!("OLD.a{theirs}")).collect();
        self.act(down, losses, stops, &Event { when: "1".to_owned(), old, new: None })
    }

    /// The condition that a row of the child's loss refers to the key that `event` takes away.
    fn refers(&self, down: &Down<'_>, event: &Event) -> String {
        all(self.terms(down).iter().zip(&event.old).map(|(term, old)| format!("{term} = {old}")))
    }

    fn action(&self, event: &Event) -> Action {
        if event.new.is_some() { self.on_update } else { self.on_delete }
    }

    /// Notes an `event` whose action reaches restored rows only if the application enforces foreign
    /// keys. `key` has the numbers of the parent's columns in its `log`.
    fn stop_in_doubt(
        &self,
        down: &Down<'_>,
        losses: &[Loss],
        stops: &Stops<'_>,
        (log, key): (&Log, &[usize]),
        event: &Event,
    ) -> String {
        let child = down.old[self.child].table.sql();
        let why = format!(
            "it was replaced, deleted or renumbered, and --assume-foreign-keys on|off must say \
             whether that has reached the restored rows of {child}"
        );
        let [freed, taken] = [Side::Old, Side::New].map(|side| {
            format!("'{} parent ' || {}", log.name, key_text(key.iter().map(|at| side.value(*at))))
        });
        // `REPLACE` logs its deletions directly before its insertion.
        let is_replaced = format!(
            "NEW.op = {INSERT} AND {1} AND (SELECT op = {DELETE} FROM {0} \
             WHERE rowid BETWEEN NEW.rowid - {REPLACED_MAX} AND NEW.rowid - 1 AND (op <> {DELETE} OR {2}) \
             ORDER BY rowid DESC LIMIT 1)",
            log.name,
            stops.has_mark(&taken),
            all(key.iter().map(|at| format!("o{at} = NEW.n{at}")))
        );

        let (when, refers) = (&event.when, self.refers(down, event));
        let note = |(table, counts): (&String, &str)| {
            let acts =
                format!("{when} AND EXISTS (SELECT 1 FROM {table} WHERE {refers} AND {counts})");
            match down.enforcement {
                _ if self.action(event) == Action::Check => String::new(),
                Enforcement::Doubtful => stops.add(Stop::Row, &why, &acts),
                Enforcement::Likely if event.new.is_none() => {
                    stops.mark(&freed, &acts) + &stops.add(Stop::Row, &why, &is_replaced)
                }
                _ => String::new(),
            }
        };
        self.holders(&losses[self.child]).into_iter().map(note).collect()
    }

    /// If the file has removed it and kept its columns: notes the `rows` of `cells`, which the
    /// application has kept although their parent is gone.
    fn stop_for_removed(&self, down: &Down<'_>, cells: &str, rows: &str) -> Option<String> {
        let child = &down.old[self.child];
        let has_columns = self.columns.iter().all(|(own, _)| child.heir_columns[*own].is_some());
        let heir = child.heir.filter(|_| self.is_unenforced && has_columns)?;
        Some(format!(
            "INSERT INTO {} SELECT {}, {}, {}, {} FROM {cells} WHERE {rows};\n",
            down.names.work("stops"),
            text(&down.kept.logged[heir]),
            key_text((0..child.key().len()).map(|n| format!("k{n}"))),
            Stop::Cell as u8,
            text(
                "its parent is gone, and the file has removed the foreign key that would have acted"
            )
        ))
    }

    fn act(&self, down: &Down<'_>, losses: &[Loss], stops: &Stops<'_>, event: &Event) -> String {
        let (child, mut body) = (&down.old[self.child], String::new());
        if down.enforcement == Enforcement::Off {
            return body;
        }
        let refers = self.refers(down, event);
        let set = |values: &mut dyn Iterator<Item = String>| {
            list(
                self.columns
                    .iter()
                    .zip(values)
                    .map(|((own, _), value)| format!("a{own} = {value}")),
            )
        };
        let action = self.action(event);
        // A trigger does not fire itself, so it cannot follow a cascade within one table.
        let is_nested = self.child == self.parent && event.when == "1";
        for (table, counts) in self.holders(&losses[self.child]) {
            let rows = format!("{} AND {refers} AND {counts}", event.when);
            let is_row = counts == "1";
            if !is_row && action != Action::Check {
                body.extend(self.stop_for_removed(down, table, &rows));
            }
            let has_children = || {
                ForeignKey::all(&down.former_schema)
                    .map_or(true, |all| all.iter().any(|key| key.parent == child.table.name))
            };
            let _ = match (action, &event.new) {
                (Action::Cascade, Some(new)) => writeln!(
                    body,
                    "UPDATE {table} SET {} WHERE {rows};",
                    set(&mut new.iter().cloned())
                ),
                (Action::Cascade, None) if is_row && !is_nested => {
                    writeln!(body, "DELETE FROM {table} WHERE {rows};")
                }
                (Action::Cascade, None) if !is_row && !has_children() => {
                    writeln!(body, "UPDATE {table} SET fate = {ORPHANED} WHERE {rows};")
                }
                (Action::Set, _) if !self.sets_default => {
                    writeln!(
                        body,
                        "UPDATE {table} SET {} WHERE {rows};",
                        set(&mut std::iter::repeat("NULL".to_owned()))
                    )
                }
                _ => {
                    let why = format!(
                        "its key is gone, and restored rows of {} refer to it",
                        ident(&child.table.name)
                    );
                    let stop = if action == Action::Check { Stop::Parent } else { Stop::Row };
                    write!(
                        body,
                        "{}",
                        stops.add(
                            stop,
                            &why,
                            &format!("EXISTS (SELECT 1 FROM {table} WHERE {rows})")
                        )
                    )
                }
            };
        }
        body
    }
}
