//! Finding objects by the keys that an operator types, and describing their epochs. Only reads.

use std::path::Path;

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;
use serde_json::{Value, json};

use super::cohort::{Cohort, fits};
use super::forms::Forms;
use super::{check_has_sets, parameters, sets_in};
use crate::db::crdt::reader;
use crate::db::keys::same;
use crate::db::quote::list;
use crate::db::{Datum, Doing, Sql, cells, rows_of};
use crate::derived::kind::Kind;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::job::error::{Result, RunError};
use crate::job::known::check_known;
use crate::job::state::{ClosedObjects, CohortRule, ObjectKey, QuarantineRow};
use crate::migration::Migration;

words! {
    /// Why an object is in the new epoch.
    pub enum Cause {
        /// Every object is.
        Mode = "mode",
        /// An operator has named it.
        Named = "named",
        /// It joined with a share, or was guarded when the rollout continued.
        Share = "share",
        /// Its forms differ after a rollback.
        Guarded = "guarded",
    }
}

/// One set of one object.
#[derive(Debug, Serialize)]
pub struct ObjectState {
    #[serde(flatten)]
    pub object: ObjectKey,
    pub set: String,
    /// The name of the new epoch; `None` for an object in the old one.
    pub epoch: Option<String>,
    pub cause: Option<Cause>,
    /// `None` if any client may write the object.
    pub minimum_client: Option<String>,
    /// `None` if the row does not exist.
    pub old_form: Option<Vec<Datum>>,
    pub new_form: Vec<Datum>,
    pub(crate) forms_agree: bool,
    /// Whether a write of the old form has yet to be derived.
    pub is_dirty: bool,
}

/// The objects of one migration, in one snapshot of a database.
pub struct Objects<'m> {
    conn: Connection,
    migration: &'m Migration,
    sets: Vec<EpochSet>,
    rule: CohortRule,
}

impl<'m> Objects<'m> {
    pub fn open(db: &Path, migration: &'m Migration) -> Result<Self> {
        check_has_sets(migration)?;
        let conn = reader(db)?;
        check_known(&conn, db, migration)?;

        conn.execute_batch("BEGIN").doing("begin a snapshot")?;
        let sets = sets_in(&conn, migration)?;
        let rule = CohortRule::read(&conn, migration.id.as_str())?;
        Ok(Self { conn, migration, sets, rule })
    }

    /// The object that `text` names, with its key as the table stores it. An object without a row
    /// is found if it has writes in quarantine.
    pub fn find(&self, text: &str) -> Result<ObjectKey> {
        let mut found: Vec<ObjectKey> = Vec::new();
        for set in &self.sets {
            let object = self.find_in(set, text)?;
            found.extend(object.filter(|object| !found.contains(object)));
        }

        let id = self.migration.id.as_str();
        match &found[..] {
            [object] => Ok(object.clone()),
            [] => Err(RunError::refused(
                id,
                format!("this database has no object with the key {text:?}"),
                "give the key's value, or a JSON array with a value for each key column",
            )),
            [first, second, ..] => Err(RunError::refused(
                id,
                format!("the key {text:?} names both {first} and {second}"),
                format!("name the table too: {}", json!(first)),
            )),
        }
    }

    fn find_in(&self, set: &EpochSet, text: &str) -> Result<Option<ObjectKey>> {
        let (table, keys) = (&set.target.table, set.target.keys());
        let is_key = same(&keys, &parameters(keys.len()));
        let sql = format!("SELECT {} FROM {} WHERE {is_key}", list(keys), table.sql());

        for object in readings(&table.name, text).filter(|object| fits(set, object)) {
            let key = params_from_iter(object.values());
            if let Some(key) = self.conn.first("look for an object", &sql, key, cells)? {
                return Ok(Some(ObjectKey::new(&table.name, &key)));
            }
            if !self.quarantined(&object)?.is_empty() {
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    /// The state of each set of an object.
    pub fn describe(&self, object: &ObjectKey) -> Result<Vec<ObjectState>> {
        let sets = self.sets.iter().filter(|set| fits(set, object));
        sets.map(|set| self.state(set, &object.values())).collect()
    }

    /// The first `limit` objects of the cohort, and the number of all.
    pub fn cohort(&self, limit: usize) -> Result<(Vec<ObjectState>, u64)> {
        let (mut listed, mut total) = (Vec::new(), 0);
        for set in self.sets.iter().filter(|set| set.target.closed == ClosedObjects::Cohort) {
            total += rows_of(&self.conn, &set.target.cohort_table())?;
            for key in Cohort::of(&set.target).page(&self.conn, &[], limit - listed.len())? {
                listed.push(self.state(set, &key)?);
            }
        }
        Ok((listed, total))
    }

    /// Whether every object is in the new epoch.
    pub fn are_all_closed(&self) -> bool {
        self.sets.iter().all(|set| set.target.closed == ClosedObjects::All)
    }

    fn state(&self, set: &EpochSet, key: &[Datum]) -> Result<ObjectState> {
        let (conn, target) = (&self.conn, &set.target);
        let object = ObjectKey::new(&target.table.name, key);
        let cause = match target.closed {
            ClosedObjects::None => None,
            ClosedObjects::All => Some(Cause::Mode),
            ClosedObjects::Cohort if !Cohort::of(target).contains(conn, key)? => None,
            ClosedObjects::Cohort if self.rule.keeps_guards => Some(Cause::Guarded),
            ClosedObjects::Cohort if self.rule.named.contains(&object) => Some(Cause::Named),
            ClosedObjects::Cohort => Some(Cause::Share),
        };

        let forms = Forms::new(set, true);
        let (old_form, new_form) = (forms.old_form(conn, key)?, forms.new_form(conn, key)?);
        let store = SetStore::new(target);
        let is_noted = &store.sql().is_noted;
        let is_dirty = rows_of(conn, &target.dirty_table())? > 0
            && conn.has("look for a dirty object", is_noted, params_from_iter(key))?;

        Ok(ObjectState {
            object,
            set: target.name().to_owned(),
            epoch: cause.map(|_| self.migration.epoch.as_ref().unwrap_or(&set.migration).clone()),
            cause,
            minimum_client: cause.and_then(|_| self.migration.minimum_client.clone()),
            forms_agree: old_form.as_deref().unwrap_or_default() == new_form,
            old_form,
            new_form,
            is_dirty,
        })
    }

    /// The numbers of an object's writes and operations that wait in quarantine.
    pub fn quarantined(&self, object: &ObjectKey) -> Result<Vec<i64>> {
        let Some(set) = self.sets.iter().find(|set| fits(set, object)) else { return Ok(vec![]) };
        let is_key = set.target.table.key.iter().enumerate().map(|(i, column)| {
            format!(" AND object ->> '$.key[{i}]' = (?3 ->> '$[{i}]') COLLATE {}", column.collation)
        });
        let sql = format!(
            "SELECT id FROM _dotfill_quarantine WHERE status = 'waiting' AND migration = ?1 \
             AND object ->> 'table' = ?2 COLLATE NOCASE{} ORDER BY id",
            is_key.collect::<String>()
        );
        let values = (&set.migration, &object.table, json!(object.key).to_string());
        Ok(self.conn.all("read the quarantine", &sql, values, |row| row.get(0))?)
    }

    /// The rows of the quarantine with these numbers.
    pub fn quarantine_rows(&self, numbers: &[i64]) -> Result<Vec<QuarantineRow>> {
        let rows = numbers.iter().filter_map(|id| QuarantineRow::read(&self.conn, *id).transpose());
        Ok(rows.collect::<Result<_, _>>()?)
    }
}

/// The objects that `text` may mean: first the text itself, then what it says as JSON.
fn readings(table: &str, text: &str) -> impl Iterator<Item = ObjectKey> {
    let of_table = |key| literal!(ObjectKey { table: table.to_owned(), key });
    let parsed = serde_json::from_str(text).ok().map(|json| match json {
        Value::Array(key) => of_table(key),
        json => serde_json::from_value(json.clone()).unwrap_or_else(|_| of_table(vec![json])),
    });
    std::iter::once(of_table(vec![json!(text)])).chain(parsed)
}

/// Finds the objects that an operator has typed. Without any, the database is not opened.
pub fn find_objects(db: &Path, file: &Migration, keys: &[String]) -> Result<Vec<ObjectKey>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let objects = Objects::open(db, file)?;
    keys.iter().map(|key| objects.find(key)).collect()
}
