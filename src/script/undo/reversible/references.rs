//! Applies the former foreign keys to the rows and cells that a rollback restores: the application has deleted and renumbered
//! parents while those were missing.

use std::fmt::Write;

use super::down::Down;
use super::follow::{Stop, Stops};
use super::is_same;
use super::log::{DELETE, INSERT, Side, UPDATE};
use super::loss::{Loss, MADE, ORPHANED};
use super::scratch::WHAT;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, Sql};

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
            let table = |name: &str| down.old.iter().position(|one| is_same(&one.table.name, name));
            let (Some(child), Some(parent)) = (table(&key.child), table(&key.parent)) else {
                continue;
            };
            let column = |table: usize, name: &str| {
                down.old[table].columns.iter().position(|one| is_same(one, name))
            };
            let columns =
                key.columns.iter().map(|(from, to)| column(child, from).zip(column(parent, to)));
            let Some(columns) = columns.collect::<Option<Vec<_>>>() else { continue };
            let heir = |table: usize| {
                down.old[table].heir.map_or("", |at| down.new[at].log.table.name.as_str())
            };
            let is_enforced = present
                .iter()
                .any(|one| is_same(&one.child, heir(child)) && is_same(&one.parent, heir(parent)));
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
            let key = parent.table.key.iter().find(|key| key.name == parent.columns[*theirs]);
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
                columns.into_iter().map(|at| table.in_heir(down, &table.columns[at])).collect()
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
            for (when, new) in [(is_deleted, None), (is_moved, Some(values(Side::New)))] {
                let old = values(Side::Old);
                let when = self.unless_restored(losses, when, &old);
                body += &self.act(down, losses, stops, &Event { when, old, new });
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
                .map(|at| format!("NEW.o{at} IS NOT NEW.n{at}"))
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

    fn act(&self, down: &Down<'_>, losses: &[Loss], stops: &Stops<'_>, event: &Event) -> String {
        let (child, mut body) = (&down.old[self.child], String::new());
        let refers = all(self
            .terms(down)
            .iter()
            .zip(&event.old)
            .map(|(term, old)| format!("{term} = {old}")));
        let set = |values: &mut dyn Iterator<Item = String>| {
            list(
                self.columns
                    .iter()
                    .zip(values)
                    .map(|((own, _), value)| format!("a{own} = {value}")),
            )
        };
        let action = if event.new.is_some() { self.on_update } else { self.on_delete };
        // A trigger does not fire itself, so it cannot follow a cascade within one table.
        let is_nested = self.child == self.parent && event.when == "1";
        for (table, counts) in self.holders(&losses[self.child]) {
            let rows = format!("{} AND {refers} AND {counts}", event.when);
            let is_row = counts == "1";
            let has_children = || {
                ForeignKey::all(&down.former_schema).map_or(true, |all| {
                    all.iter().any(|key| is_same(&key.parent, &child.table.name))
                })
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
