//! What the short way derives from a schema. Most of many files have the same schema, so it is derived once.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rusqlite::Connection;

use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql};
use crate::derived::kind::Subject;
use crate::derived::kind::resolve::{At, ResolvedChange};
use crate::derived::pipeline::check::{Purpose, check};
use crate::derived::pipeline::order::Order;
use crate::derived::pipeline::prepare::{Prepared, create};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::state::{self, ChangeRow, MigrationRow};
use crate::job::track;
use crate::migration::Migration;

/// What a database holds before the migration.
pub(super) struct Found {
    /// Whether the migration has begun.
    pub is_known: bool,
    pub schema_version: i64,
    /// The whole schema, unless it has tables of dotfill: what they hold counts too.
    schema: Option<String>,
}

impl Found {
    pub fn read(conn: &Connection, migration: &Migration) -> Result<Self, DbError> {
        let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
        let objects = Objects::of(&conn).all()?;
        let lines = objects
            .iter()
            .map(|object| format!("{} {} {}", object.kind, object.name, object.definition()));
        let schema = lines.collect::<Vec<_>>().join("\n");
        let schema = Some(schema).filter(|schema| !schema.contains("_dotfill"));
        let is_known = schema.is_none()
            && state::exists(&conn)?
            && MigrationRow::read(&conn, migration.id.as_str())?.is_some();
        Ok(Self { is_known, schema_version: conn.setting("schema_version")?, schema })
    }
}

/// The changes of a migration as they fit a schema.
pub(super) struct Fit {
    pub resolved: Vec<ResolvedChange>,
    pub subjects: Vec<Subject>,
    pub order: Order,
    /// For each change: how it began in the first database, and the statements that changed the schema there.
    begun: Vec<OnceLock<(Prepared, Vec<String>)>>,
}

impl Fit {
    /// What [`check`] finds.
    pub fn of(
        (conn, db): (&mut Connection, &Path),
        found: &Found,
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Arc<Self>> {
        static LAST: Mutex<Option<(blake3::Hash, Arc<Fit>)>> = Mutex::new(None);
        let look = |conn: &mut Connection| -> Result<Arc<Self>> {
            track::drop_broken(conn)?;
            let (resolved, order) = check(conn, db, migration, Purpose::Derive, options)?;
            let subjects = resolved.iter().filter_map(ResolvedChange::values).cloned().collect();
            let begun = resolved.iter().map(|_| OnceLock::new()).collect();
            Ok(Arc::new(Self { resolved, subjects, order, begun }))
        };
        let Some(schema) = &found.schema else { return look(conn) };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&migration.digest).update(&[u8::from(options.user_triggers_allowed)]);
        let hash = hasher.update(migration.id.as_str().as_bytes()).update(schema.as_bytes());
        let hash = hash.finalize();
        if let Some((last, fit)) = &*LAST.lock()
            && *last == hash
        {
            return Ok(Arc::clone(fit));
        }
        let fit = look(conn)?;
        // The version was read with the schema: another one means that the check saw another schema.
        if conn.setting::<i64>("schema_version")? == found.schema_version {
            *LAST.lock() = Some((hash, Arc::clone(&fit)));
        }
        Ok(fit)
    }

    /// Begins change number `index`, as [`create`] does. The changes before it in the order have begun.
    pub fn begin(
        &self,
        conn: &Connection,
        migration: &Migration,
        index: usize,
    ) -> Result<(Subject, ChangeRow)> {
        let what = "add a column and its triggers";
        if let Some((Prepared { subject, change }, statements)) = self.begun[index].get() {
            statements.iter().try_for_each(|sql| conn.execute_batch(sql)).doing(what)?;
            change.insert(conn)?;
            return Ok((subject.clone(), change.clone()));
        }
        let mut subject = self.subjects[index].clone();
        let last = Objects::of(conn).all()?.last().map_or(0, |object| object.rowid);
        let (change, _) = create(conn, &mut subject, At(migration, index), true)?;
        let added = subject.as_column().filter(|_| change.column_added);
        let add = added.map(|target| target.add_sql() + &migration.column_constraints(index));
        let mut statements = Vec::from_iter(add);
        statements.extend(Objects::of(conn).created_after(last).definitions()?);
        let prepared = Prepared { subject: subject.clone(), change: change.clone() };
        self.begun[index].get_or_init(|| (prepared, statements));
        Ok((subject, change))
    }
}
