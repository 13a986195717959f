//! Replication: cr-sqlite's change records, or for plain tables the sync layer that the manual describes.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::params;

use crate::common::{ChangeRecord, Records, Replica, try_apply, versions};
use crate::form::{Elements, Key, quote};
use crate::history::{LAPTOP, Steering};
use crate::model::{Dot, Life};
use crate::node::{Database, Node, Role, Stage};
use crate::world::{Checked, World, fail};

type Add = (Key, String, Dot);

/// The last-writer-wins state of plain tables. The greater tuple wins.
#[derive(Default)]
pub struct Stamps {
    /// The life, the time and the list's column of each key.
    cells: BTreeMap<Key, (Life, u32, Option<String>)>,
    /// The time of each child row, and whether it exists.
    children: BTreeMap<(Key, String), (u32, bool)>,
    /// The adds that each peer had when it last sent. It sends an inserted row once.
    adds: BTreeMap<&'static str, BTreeSet<Add>>,
}

impl Stamps {
    pub fn stamp_cell(&mut self, (key, life): (Key, Life), time: u32, cell: Option<String>) {
        self.cells.insert(key, (life, time, cell));
    }

    pub fn stamp_children(&mut self, key: Key, time: u32, before: &Elements, after: &Elements) {
        for element in before.symmetric_difference(after) {
            self.children.insert((key, element.clone()), (time, after.contains(element)));
        }
    }
}

impl World {
    /// Merges all records of `from` into `to`. Returns whether any was new.
    pub fn send(&mut self, from: usize, to: usize) -> Checked<bool> {
        if self.setup.steering == Steering::Orders && to == LAPTOP {
            // The laptop relays only some tables, which would falsify a server's replication position.
            self.send(from, 1 - from)?;
        }
        self.merge(from, to, |from, to| {
            let is_new = match (&from.database, &to.database) {
                (Database::CrSqlite(sender), Database::CrSqlite(receiver)) => {
                    merge_records(&Records::of(sender), receiver, &to.read_tables())?
                }
                _ => merge_plain(from, to)?,
            };
            from.lives.iter().for_each(|(key, life)| raise_life(to, (*key, *life)));
            Ok(is_new)
        })
    }

    /// Merges only the latest transaction of a server's clients into the other server.
    pub fn send_latest(&mut self, from: usize) -> Checked {
        let sender = &self.nodes[from];
        let (Database::CrSqlite(replica), Some((version, object))) =
            (&sender.database, sender.latest)
        else {
            return Ok(());
        };
        // Without an agent, a replication position cannot express a gap.
        if self.setup.steering == Steering::Orders {
            return Ok(());
        }
        let (mut records, site) = (Records::of(replica), replica.site_id());
        records.changes.retain(|it| it.site_id == site && it.db_version == version);
        records.versions.clear();
        let has_row = records.changes.iter().any(|record| record.table == "projects");
        self.tell(object.0, format!("{} sends only its latest transaction", sender.name));
        self.merge(from, 1 - from, |_, to| {
            if has_row {
                raise_life(to, object);
            }
            let Database::CrSqlite(receiver) = &to.database else { unreachable!("one storage") };
            merge_records(&records, receiver, &to.read_tables())
        })?;
        Ok(())
    }

    /// Exchanges everything among all replicas but the laptop. Returns whether anything was new.
    pub fn exchange(&mut self) -> Checked<bool> {
        let (others, mut is_new) = (self.members().split_off(1), false);
        for other in &others {
            is_new |= self.send(*other, 0)?;
        }
        for other in others {
            is_new |= self.send(0, other)?;
        }
        Ok(is_new)
    }

    fn merge(
        &mut self,
        from: usize,
        to: usize,
        apply: impl FnOnce(&Node, &mut Node) -> rusqlite::Result<bool>,
    ) -> Checked<bool> {
        let [sender, receiver] = self.nodes.get_disjoint_mut([from, to]).unwrap();
        receiver.begin();
        let read = |node: &Node| -> BTreeMap<_, _> {
            node.read_lists().into_iter().map(|(key, list)| (node.object(key), list)).collect()
        };
        let (before, orphans) = (read(receiver), read_late_orphans(receiver));
        let is_new = apply(sender, receiver)
            .or_else(|error| fail("a merge fails", 0, format!("{}: {error}", receiver.name)))?;
        let after = read(receiver);
        receiver.execute("COMMIT");
        receiver.needs_run |= is_new;
        if receiver.role == Role::Server {
            for (key, element) in orphans.into_iter().chain(read_late_orphans(receiver)) {
                // The object that this merge has inserted, or else the next one.
                self.model.record_orphan((key, receiver.object(key).1 | 1), element);
            }
            for (object, list) in after {
                let before = before.get(&object).cloned().unwrap_or_default();
                if before != list {
                    self.record_arrival(from, object, &before, &list);
                }
            }
        }
        Ok(is_new)
    }
}

/// Reads the child rows without an object, on a server that refuses old writes.
fn read_late_orphans(node: &Node) -> Vec<(Key, String)> {
    if node.role != Role::Server || node.stage < Stage::WriteNew {
        return Vec::new();
    }
    node.query("SELECT project, tag FROM tags WHERE project NOT IN (SELECT id FROM projects)")
}

fn raise_life(node: &mut Node, (key, life): (Key, Life)) {
    node.lives.insert(key, node.object(key).1.max(life));
}

fn merge_records(records: &Records, to: &Replica, tables: &[String]) -> rusqlite::Result<bool> {
    let is_known = |record: &&ChangeRecord| tables.contains(&record.table);
    for record in records.changes.iter().filter(is_known) {
        try_apply(to, record)?;
    }
    let (own, seen) = (to.site_id(), versions(to));
    for (site, version) in &records.versions {
        if *site != own && seen.get(site) < Some(version) {
            to.try_run("SELECT crsql_set_db_version(?1, ?2)", params![site, version])?;
        }
    }
    Ok(to.value("SELECT crsql_rows_impacted() > 0", []))
}

fn merge_plain(from: &Node, to: &mut Node) -> rusqlite::Result<bool> {
    let is_marked = to.has_table("_dotfill_merging");
    if is_marked {
        to.execute("INSERT INTO _dotfill_merging VALUES (1)");
    }
    let statements = merge_stamps(&from.stamps, &mut to.stamps);
    to.conn().execute_batch(&statements.join(";"))?;
    let mut rows = statements.len();
    if from.has_table("adds") && to.has_table("adds") {
        let adds: BTreeSet<Add> =
            from.query("SELECT id, element, dot FROM adds").into_iter().collect();
        let received = to.stamps.adds.insert(from.name, adds.clone()).unwrap_or_default();
        for add in &adds - &received {
            rows += to.conn().execute("INSERT OR IGNORE INTO adds VALUES (?1, ?2, ?3)", add)?;
        }
    }
    // A rollback drops each of the two tables if it is empty.
    if from.has_table("removes") && to.has_table("removes") {
        for remove in from.query::<(Dot,)>("SELECT dot FROM removes") {
            rows += to.conn().execute("INSERT OR IGNORE INTO removes VALUES (?1)", remove)?;
        }
    }
    if is_marked {
        to.execute("DELETE FROM _dotfill_merging");
    }
    Ok(rows > 0)
}

/// Takes over the newer stamps, and returns the statements that write their values.
fn merge_stamps(from: &Stamps, to: &mut Stamps) -> Vec<String> {
    let mut statements = Vec::new();
    for (key, theirs @ (life, _, cell)) in &from.cells {
        if to.cells.get(key) >= Some(theirs) {
            continue;
        }
        let cell = quote(cell.as_deref());
        if to.cells.insert(*key, theirs.clone()).is_some_and(|ours| ours.0 == *life) {
            statements.push(format!("UPDATE projects SET tags = {cell} WHERE id = {key}"));
            continue;
        }
        statements.push(format!("DELETE FROM projects WHERE id = {key}"));
        if life % 2 == 1 {
            statements.push(format!("INSERT INTO projects VALUES ({key}, '', {cell})"));
        }
    }
    for (child @ (key, tag), theirs @ (_, exists)) in &from.children {
        if to.children.get(child) < Some(theirs) {
            to.children.insert(child.clone(), *theirs);
            statements.push(if *exists {
                format!("INSERT OR IGNORE INTO tags VALUES ({key}, '{tag}')")
            } else {
                format!("DELETE FROM tags WHERE project = {key} AND tag = '{tag}'")
            });
        }
    }
    statements
}
