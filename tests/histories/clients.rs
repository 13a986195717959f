//! The transactions of old and new clients, in the SQL of the manual, and the check of which ones are refused.

use crate::common::versions;
use crate::form::{Elements, Form, Key, decode, quote};
use crate::history::{Client, Edit, Save, Step, Storage};
use crate::model::Dot;
use crate::node::{Database, Role, Stage};
use crate::world::{Checked, World, fail};

/// A write to the new form.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    Add(&'a str),
    Remove(&'a str),
}

impl World {
    pub fn insert_object(&mut self, key: Key) -> Checked {
        self.transact(0, key, |world| world.save_list(0, key, &decode("p q"), Save::Update))
    }

    pub fn write(&mut self, at: usize, key: Key, edit: Edit) -> Checked {
        self.transact(at, key, |world| world.edit(at, key, edit))
    }

    /// Runs a client's reads and writes in one transaction, and tells the sync layer of them.
    pub fn transact(
        &mut self,
        at: usize,
        key: Key,
        work: impl FnOnce(&mut Self) -> Checked,
    ) -> Checked {
        self.time += 1;
        self.nodes[at].begin();
        let read = |world: &Self| {
            let node = &world.nodes[at];
            let children = node.query(&format!("SELECT tag FROM tags WHERE project = {key}"));
            let children: Elements = children.into_iter().map(|(tag,)| tag).collect();
            ((node.object(key), node.read_cell(key)), children)
        };
        let (version, (row_before, children_before)) = (self.read_version(at), read(self));
        work(self)?;
        let (row, children) = read(self);
        self.nodes[at].execute("COMMIT");
        let (latest, node) = (self.read_version(at), &mut self.nodes[at]);
        node.needs_run = true;
        if latest != version {
            node.latest = latest.zip(Some(row.0));
        }
        node.stamps.stamp_children(key, self.time, &children_before, &children);
        if row != row_before {
            node.stamps.stamp_cell(row.0, self.time, row.1);
        }
        Ok(())
    }

    fn read_version(&self, at: usize) -> Option<i64> {
        let Database::CrSqlite(replica) = &self.nodes[at].database else { return None };
        versions(replica).remove(&replica.site_id())
    }

    fn edit(&mut self, at: usize, key: Key, edit: Edit) -> Checked {
        let allows_new = self.stage() >= Stage::WriteBoth && self.nodes[at].role != Role::Laptop;
        let allow = |client| match client {
            Client::New | Client::Careless if !allows_new => Client::Old(Save::Update),
            client => client,
        };
        let pick = |all: Elements, choice: usize| all.iter().cycle().nth(choice).cloned();
        let (fresh, node) = (format!("e{}", self.time), &mut self.nodes[at]);
        let (object, list) = (node.object(key), node.read_list(key));
        node.lists_read.entry(object).or_default().push(list.clone());
        match edit {
            Edit::Add(client) => self.change(at, key, allow(client), Change::Add(&fresh)),
            Edit::AddAgain(client, choice) => {
                let element = pick(self.model.find_elements(key), choice).unwrap_or(fresh);
                self.change(at, key, allow(client), Change::Add(&element))
            }
            _ if !node.has_object(key) => Ok(()),
            Edit::Remove(client, choice) => {
                let is_old = matches!(allow(client), Client::Old(_));
                let element = pick(if is_old { list } else { node.read_set(key) }, choice);
                element
                    .map_or(Ok(()), |it| self.change(at, key, allow(client), Change::Remove(&it)))
            }
            Edit::SaveStale(choice) => {
                let earlier = &node.lists_read[&object];
                let stale = earlier[choice % earlier.len()].clone();
                self.save_list(at, key, &stale, Save::Update)
            }
            Edit::Rename(save) => self.save_list(at, key, &list, save),
            Edit::Clear(save) => self.save_list(at, key, &Elements::new(), save),
            Edit::Delete => self.delete(at, key),
            Edit::ChangeKey => self.change_key(at, key, &list),
        }
    }

    pub fn change(&mut self, at: usize, key: Key, client: Client, change: Change<'_>) -> Checked {
        let mut list = self.nodes[at].read_list(key);
        match change {
            Change::Add(element) => list.insert(element.to_owned()),
            Change::Remove(element) => list.remove(element),
        };
        if let Client::Old(save) = client {
            return self.save_list(at, key, &list, save);
        }
        if client == Client::New && self.nodes[at].stage < Stage::WriteNew {
            self.save_list(at, key, &list, Save::Update)?;
        }
        if !self.nodes[at].has_object(key) {
            self.save_list(at, key, &Elements::new(), Save::Update)?;
        }
        let object = self.nodes[at].object(key);
        let (sql, dots) = match change {
            Change::Add(element) => {
                let dot = format!("{:016}", self.time);
                self.model.record_add(object, element, dot.clone().into());
                (format!("INSERT INTO adds VALUES ({key}, '{element}', CAST('{dot}' AS BLOB))"), 1)
            }
            Change::Remove(element) => {
                let select = format!(
                    "SELECT dot FROM adds WHERE id = {key} AND element = '{element}' AND dot NOT IN removes"
                );
                let dots: Vec<Dot> =
                    self.nodes[at].query(&select).into_iter().map(|(dot,)| dot).collect();
                let count = dots.len();
                self.model.record_remove(object, element, dots);
                (format!("INSERT INTO removes {select}"), count)
            }
        };
        self.tell(key, format!("{}: {object:?} {change:?}, dots: {dots}", self.nodes[at].name));
        self.attempt(at, key, &sql, Some(false)).map(drop)
    }

    /// Writes an object's row and its whole list, unless a guard refuses that.
    fn save_list(&mut self, at: usize, key: Key, list: &Elements, save: Save) -> Checked {
        let node = &self.nodes[at];
        let (before, exists) = (node.read_list(key), node.has_object(key));
        let sql = self.format_save(at, key, list, save);
        let replaces_cell = save == Save::Replace && node.read_cell(key).is_some();
        let must_refuse = if replaces_cell && node.stage >= Stage::Closed {
            // A list that has arrived since `close` can be cleared, but not repeated.
            Some(!list.is_empty())
        } else if before == *list {
            Some(false)
        } else {
            self.is_guarded(at, key)
        };
        if !self.attempt(at, key, &sql, must_refuse)? {
            return Ok(());
        }
        let node = &mut self.nodes[at];
        // Without dotfill, cr-sqlite records the REPLACE of a row that was once deleted as a delete and an insert.
        // With recursive triggers, it records every REPLACE so.
        let is_unprotected = node.stage == Stage::NotRun && self.setup.storage != Storage::Plain;
        let life = node.lives.entry(key).or_default();
        if !exists {
            *life += 1;
        } else if save == Save::Replace
            && (*life > 1 || node.has_recursive_triggers)
            && is_unprotected
        {
            *life += 2;
        }
        let (name, object, stored) = (node.name, node.object(key), node.read_list(key));
        self.tell(key, format!("{name}: {object:?} {save:?} list {stored:?}"));
        self.record_save(at, object, &before, &stored);
        Ok(())
    }

    fn format_save(&self, at: usize, key: Key, list: &Elements, save: Save) -> String {
        let (node, time) = (&self.nodes[at], self.time);
        let before = node.read_list(key);
        let cell = if before == *list { node.read_cell(key) } else { self.setup.form.encode(list) };
        let cell = quote(cell.as_deref());
        let row = format!("INTO projects VALUES ({key}, 'n{time}', {cell})");
        let set = format!("SET name = 'n{time}', tags = {cell}");
        let mut statements = vec![match save {
            Save::Update if node.has_object(key) => {
                format!("UPDATE projects {set} WHERE id = {key}")
            }
            Save::Update => format!("INSERT {row}"),
            Save::Upsert => format!("INSERT {row} ON CONFLICT (id) DO UPDATE {set}"),
            Save::Replace => format!("REPLACE {row}"),
        }];
        if self.setup.form == Form::ChildTable {
            if !node.has_object(key) {
                statements.insert(0, format!("DELETE FROM tags WHERE project = {key}"));
            }
            let delete = |tag| format!("DELETE FROM tags WHERE project = {key} AND tag = '{tag}'");
            statements.extend(before.difference(list).map(delete));
            let insert = |tag| format!("INSERT INTO tags VALUES ({key}, '{tag}')");
            statements.extend(list.difference(&before).map(insert));
        }
        statements.join("; ")
    }

    fn delete(&mut self, at: usize, key: Key) -> Checked {
        let sql = format!(
            "DELETE FROM projects WHERE id = {key}; DELETE FROM tags WHERE project = {key}"
        );
        self.attempt(at, key, &sql, Some(false))?;
        self.tell(key, format!("{}: {:?} Delete", self.nodes[at].name, self.nodes[at].object(key)));
        *self.nodes[at].lives.entry(key).or_default() += 1;
        Ok(())
    }

    /// Moves a row to an unused key, which ends one object and creates another.
    fn change_key(&mut self, at: usize, key: Key, list: &Elements) -> Checked {
        if self.setup.form == Form::ChildTable {
            return Ok(());
        }
        let moved = (100 + self.time, 1);
        let has_set = || !self.nodes[at].read_set(key).is_empty();
        let must_refuse = self.is_guarded(at, key).filter(|is_guarded| !is_guarded || has_set());
        let sql = format!("UPDATE projects SET id = {} WHERE id = {key}", moved.0);
        if self.attempt(at, key, &sql, must_refuse)? {
            let node = &mut self.nodes[at];
            *node.lives.entry(key).or_default() += 1;
            node.lives.insert(moved.0, moved.1);
            let cell = node.read_cell(moved.0);
            node.stamps.stamp_cell(moved, self.time, cell);
            self.tell(0, format!("{}: {sql}", self.nodes[at].name));
            self.record_save(at, moved, &Elements::new(), list);
        }
        Ok(())
    }

    /// Returns whether a replica refuses old writes of an object, if the operator can know that.
    fn is_guarded(&self, at: usize, key: Key) -> Option<bool> {
        let node = &self.nodes[at];
        match self.partial {
            _ if node.role == Role::Laptop => Some(false),
            _ if node.stage >= Stage::WriteNew => Some(true),
            _ if self.ordered == Some(Stage::WriteNew) => None,
            Some(Step::Canary(named)) if named != key || node.object(key).1 == 1 => {
                Some(named == key)
            }
            Some(_) => None,
            None => Some(false),
        }
    }

    /// Returns whether a replica refuses an old write of an object. Writes nothing.
    pub fn probe_guard(&mut self, at: usize, key: Key) -> bool {
        self.nodes[at].begin();
        let sql = self.format_save(at, key, &decode("probe"), Save::Update);
        let is_refused = self.nodes[at].conn().execute_batch(&sql).is_err();
        self.nodes[at].execute("ROLLBACK");
        is_refused
    }

    /// Runs statements. If a guard refuses one, starts the transaction again and returns false.
    fn attempt(
        &mut self,
        at: usize,
        key: Key,
        sql: &str,
        must_refuse: Option<bool>,
    ) -> Checked<bool> {
        let node = &mut self.nodes[at];
        let details = format!("{}: {sql}", node.name);
        match node.conn().execute_batch(sql) {
            Ok(()) if must_refuse == Some(true) => fail("an old write is accepted", key, details),
            Ok(()) => Ok(true),
            Err(error)
                if must_refuse != Some(false) && error.to_string().contains(" rejected: ") =>
            {
                node.execute("ROLLBACK");
                node.begin();
                self.count("refused writes");
                Ok(false)
            }
            Err(error) => fail("a valid write fails", key, format!("{details}: {error}")),
        }
    }
}
