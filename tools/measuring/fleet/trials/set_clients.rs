//! Clients that edit sets through the agents, and a model of the sets that knows only their acknowledged writes.
//!
//! Random writes of one object always go to the same node, so the model needs no rule for conflicts.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::scene::Random;
use crate::api::Api;
use crate::failed::{Failed, Outcome};
use crate::schema;

/// Random writes go to the rows below this number.
pub const BUSY_ROWS: u64 = 120;

pub type Elements = BTreeSet<String>;

/// The version of the application that is deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    OldForm,
    BothForms,
    /// Repeats a refused write without the old form.
    BothOrNewForm,
    NewForm,
}

#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    Add(&'a str),
    Remove(&'a str),
    /// Deletes the object, and inserts it again.
    Recreate,
    /// Saves the row with `REPLACE`, and keeps its list.
    Replace,
}

#[derive(Clone, Default)]
pub struct Object {
    pub set: Elements,
    list: Elements,
    /// The elements with a client's dot, which old code cannot remove.
    dotted: Elements,
}

pub struct Clients {
    pub release: Release,
    pub objects: BTreeMap<u64, Object>,
    pub accepted: u64,
    pub refused: u64,
    apis: Vec<Api>,
    random: Random,
}

impl Clients {
    pub fn new(apis: Vec<Api>, rows: u64, seed: u64) -> Self {
        let load = |row| {
            let list = Elements::from([schema::app_and_region(row).1.to_owned()]);
            (row, Object { set: list.clone(), list, dotted: Elements::new() })
        };
        let objects = (0..rows).map(load).collect();
        Self {
            release: Release::OldForm,
            objects,
            accepted: 0,
            refused: 0,
            apis,
            random: Random(seed),
        }
    }

    pub fn write_at_random(&mut self) -> Outcome<()> {
        let row = self.random.below(BUSY_ROWS);
        let (object, fresh) = (self.objects[&row].clone(), format!("e{}", self.accepted));
        let is_old = self.release == Release::OldForm;
        let removable = if is_old { &object.list - &object.dotted } else { object.set };
        let edit = match (self.random.below(12), removable.first()) {
            (0, _) => Edit::Recreate,
            (1, _) => Edit::Replace,
            (2..6, Some(element)) => Edit::Remove(element),
            _ => Edit::Add(&fresh),
        };
        self.write(usize::try_from(row)? % self.apis.len(), row, edit).map(drop)
    }

    /// Returns whether the node has accepted the write.
    pub fn write(&mut self, node: usize, row: u64, edit: Edit<'_>) -> Outcome<bool> {
        let may_repeat = self.release == Release::BothOrNewForm;
        Ok(self.send(node, row, edit, self.release)?
            || may_repeat && self.send(node, row, edit, Release::NewForm)?)
    }

    fn send(&mut self, node: usize, row: u64, edit: Edit<'_>, release: Release) -> Outcome<bool> {
        let mut object = self.objects[&row].clone();
        let statements = object.apply(&schema::key(row), edit, release);
        let writes_list =
            release != Release::NewForm && matches!(edit, Edit::Add(_) | Edit::Remove(_));
        match self.apis[node].transact(&statements.into_iter().map(Value::from).collect::<Vec<_>>())
        {
            Ok(()) => {
                self.objects.insert(row, object);
                self.accepted += 1;
                Ok(true)
            }
            Err(Failed(why)) if writes_list && why.contains("write rejected") => {
                self.refused += 1;
                Ok(false)
            }
            Err(Failed(why)) => Err(Failed(format!("{edit:?} of row {row} by {release:?}: {why}"))),
        }
    }
}

impl Object {
    /// Applies an edit to the model, and returns its statements.
    fn apply(&mut self, id: &str, edit: Edit<'_>, release: Release) -> Vec<String> {
        let mut list = self.list.clone();
        let new_form = match edit {
            Edit::Add(element) => {
                self.set.insert(element.to_owned());
                list.insert(element.to_owned());
                self.dotted.extend((release != Release::OldForm).then(|| element.to_owned()));
                format!("INSERT INTO region_adds VALUES ('{id}', '{element}', randomblob(16))")
            }
            Edit::Remove(element) => {
                self.set.remove(element);
                list.remove(element);
                format!(
                    "INSERT OR IGNORE INTO region_removes SELECT dot FROM region_adds \
                     WHERE id = '{id}' AND element = '{element}'"
                )
            }
            Edit::Recreate => {
                *self = Self::default();
                return vec![
                    format!("DELETE FROM machines WHERE id = '{id}'"),
                    format!("INSERT INTO machines (id) VALUES ('{id}')"),
                ];
            }
            Edit::Replace => {
                let row = format!("SELECT id, region FROM machines WHERE id = '{id}'");
                return vec![format!("REPLACE INTO machines (id, region) {row}")];
            }
        };
        let mut statements = Vec::new();
        if release != Release::NewForm {
            let text = list.iter().cloned().collect::<Vec<_>>().join(",");
            statements.push(format!("UPDATE machines SET region = '{text}' WHERE id = '{id}'"));
            self.list = list;
        }
        statements.extend((release != Release::OldForm).then_some(new_form));
        statements
    }
}
