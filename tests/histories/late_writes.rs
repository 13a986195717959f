//! Which lists are in time and which are late; `admit` and the quarantine, which handle the late ones.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::form::{Elements, Form, Key};
use crate::history::LAPTOP;
use crate::model::{Late, Object};
use crate::node::{Role, Stage};
use crate::world::{Checked, World, fail};

/// The state of the old epoch, as the operator knows it.
pub enum Epoch {
    Open,
    /// A server may refuse old writes, but the fleet has not settled since all do. A list that a server accepts
    /// counts. One from the laptop may or may not be in time.
    Closing {
        /// The elements that have entered or left a server's list meanwhile.
        changed: BTreeMap<Object, Elements>,
        from_laptop: BTreeSet<Object>,
    },
    Closed,
}

impl World {
    pub fn begin_closing(&mut self) {
        if matches!(self.epoch, Epoch::Open) {
            self.epoch = Epoch::Closing { changed: BTreeMap::new(), from_laptop: BTreeSet::new() };
        }
    }

    /// Tells the model of a list that a client has saved.
    pub fn record_save(&mut self, at: usize, object: Object, before: &Elements, list: &Elements) {
        let is_member = self.nodes[at].role != Role::Laptop;
        if is_member && let Epoch::Closing { changed, .. } = &mut self.epoch {
            changed.entry(object).or_default().extend(before ^ list);
        }
        for element in list {
            // cr-sqlite leaves the former list in a recreated row until the insert arrives. The client resends it.
            let is_former = !self.model.find_lives(object.0, element).contains(&object.1);
            if is_former && self.nodes[at].stage >= Stage::WriteNew {
                self.model.record_late(object, element, Late::Ambiguous);
            }
        }
        self.model.record_list(object, list);
    }

    /// Tells the model of a list that has won its merge on a server.
    pub fn record_arrival(
        &mut self,
        from: usize,
        object: Object,
        before: &Elements,
        list: &Elements,
    ) {
        let is_laptop = self.nodes[from].role == Role::Laptop;
        let is_handled = self.stage() < Stage::Closed;
        match &mut self.epoch {
            Epoch::Closing { changed, from_laptop } => {
                changed.entry(object).or_default().extend(before ^ list);
                from_laptop.extend(is_laptop.then_some(object));
            }
            Epoch::Closed if is_handled => {
                let late =
                    if self.setup.policy == "translate" { Late::Accepted } else { Late::Held };
                for element in list - before {
                    let lives = self.model.find_lives(object.0, &element);
                    // A child row does not say for which life of its parent it was written.
                    if self.setup.form == Form::ChildTable && lives != [object.1].into() {
                        self.model.record_late(object, &element, Late::Ambiguous);
                    } else if is_laptop && lives.contains(&object.1) {
                        self.model.record_late(object, &element, late);
                    }
                }
            }
            Epoch::Open | Epoch::Closed => {}
        }
    }

    /// Tells the model which lists count, now that all servers have the same ones.
    pub fn record_agreement(&mut self) {
        if matches!(self.epoch, Epoch::Closed) {
            return;
        }
        for (key, list) in self.nodes[0].read_lists() {
            let object = self.nodes[0].object(key);
            let ambiguous = match &self.epoch {
                Epoch::Closing { changed, from_laptop } if from_laptop.contains(&object) => {
                    changed[&object].clone()
                }
                _ => Elements::new(),
            };
            self.model.agree_on_list(object, &list - &ambiguous);
            for element in ambiguous {
                self.model.record_late(object, &element, Late::Ambiguous);
            }
        }
        if self.stage() >= Stage::WriteNew {
            self.epoch = Epoch::Closed;
            self.model.close_epoch();
        }
    }

    fn handles_late_writes(&self) -> bool {
        matches!(self.epoch, Epoch::Closed) && self.stage() < Stage::Closed
    }

    /// Passes the laptop's list to `admit`, whether or not it would win its merge, and applies the decision.
    pub fn admit(&mut self, at: usize, key: Key) -> Checked {
        let laptop = &self.nodes[LAPTOP];
        let (object, list) = (laptop.object(key), laptop.read_list(key));
        let is_current = laptop.role == Role::Laptop && self.nodes[at].object(key) == object;
        if !self.handles_late_writes() || !is_current || list.is_empty() {
            return Ok(());
        }
        self.time += 1;
        let operation = json!({
            "op_id": format!("laptop-{}", self.time), "object": {"table": "projects", "key": [key]},
            "kind": "tags.set", "schema_version": 1, "effect": {"elements": list},
        });
        std::fs::write(self.folder.path().join("ops.jsonl"), format!("{operation}\n")).unwrap();
        let answer = self.call(at, "admit --ops ops.jsonl")?;
        self.tell(key, format!("{} admits {object:?} {list:?}", self.nodes[at].name));
        self.count("admitted operations");
        let policy = self.setup.policy;
        if answer["decision"] != if policy == "quarantine" { "buffer" } else { policy } {
            return fail("admit ignores the policy", key, answer.to_string());
        }
        for element in list.iter().filter(|_| policy == "translate") {
            self.model.record_late(object, element, Late::Accepted);
        }
        self.transact(at, key, |world| {
            for add in answer["operations"].as_array().into_iter().flatten() {
                let values =
                    (key, add["effect"]["element"].as_str(), add["effect"]["dot"].as_str());
                let sql = "INSERT OR IGNORE INTO adds VALUES (?1, ?2, unhex(?3))";
                world.nodes[at].conn().execute(sql, values).unwrap();
            }
            Ok(())
        })
    }

    pub fn read_quarantine(&self, at: usize) -> Checked<Vec<Entry>> {
        let listed = self.call(at, "quarantine list --all --limit 1000 --json")?;
        Ok(listed["rows"].as_array().unwrap().iter().map(Entry::parse).collect())
    }

    /// Replays two of three writes that wait in a server's quarantine, and drops the others.
    pub fn decide(&mut self, at: usize) -> Checked {
        if !self.handles_late_writes() || self.setup.policy == "translate" {
            return Ok(());
        }
        let (mut replayed, mut dropped) = (Vec::new(), Vec::new());
        for entry in self.read_quarantine(at)?.into_iter().filter(|entry| entry.is_waiting) {
            if entry.new.is_empty() || entry.id.is_multiple_of(3) {
                dropped.push(entry.id.to_string());
                continue;
            }
            replayed.push(entry.id.to_string());
            let object = self.nodes[at].object(entry.key);
            self.tell(entry.key, format!("{} replays {:?}", self.nodes[at].name, entry.new));
            self.count("replayed writes");
            for element in &entry.new {
                let lives = self.model.find_lives(entry.key, element);
                if lives.contains(&object.1) {
                    let late = if lives.len() == 1 { Late::Accepted } else { Late::Ambiguous };
                    self.model.record_late(object, element, late);
                }
            }
        }
        for (verb, ids) in [("replay", replayed), ("drop", dropped)] {
            if !ids.is_empty() {
                self.call(at, &format!("quarantine {verb} {}", ids.join(" ")))?;
                self.nodes[at].needs_run = true;
            }
        }
        Ok(())
    }
}

/// One row of `quarantine list`.
pub struct Entry {
    id: u64,
    is_waiting: bool,
    pub key: Key,
    /// The elements that a replay would add. An operation lists none.
    pub new: Elements,
}

impl Entry {
    fn parse(row: &Value) -> Self {
        Self {
            id: row["id"].as_u64().unwrap(),
            is_waiting: row["status"] == "waiting",
            key: serde_json::from_value(row["object"]["key"][0].clone()).unwrap(),
            new: serde_json::from_value(row["detail"]["new"].clone()).unwrap_or_default(),
        }
    }
}
