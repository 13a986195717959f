//! Refuses to switch while rows refer to a table that the file drops.
//!
//! A search for such rows reads the whole child table if it has none. So a large child first gets a partial index of
//! exactly those rows, which `SQLite` keeps current. The switch reads that index, and drops it if it is empty.

use rusqlite::Connection;

use crate::analyse::references::{Dangling, refers};
use crate::analyse::rehearse::{Step, place};
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::matching::indexed_by;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::tables::CutoverTables;
use crate::cutover::verify::drift;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, Doing, Sql};
use crate::job::Job;
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::{CopyId, StepId};
use crate::text::name::SqlName;

const WHAT: &str = "look for rows that refer to a dropped table";

/// A foreign key to a table that the file drops with foreign keys on.
#[derive(Debug)]
pub(crate) struct Reference {
    /// The number of the step that drops the parent.
    step: StepId,
    key: Dangling,
    child: Child,
}

/// Where the rows of a child table are before the switch.
#[derive(Debug)]
enum Child {
    /// In the copy with this number.
    Copied(CopyId),
    /// In a large table of the application, which has these names before the file.
    Large { table: String, columns: Vec<String> },
    /// Anywhere else: they are few, or the switch creates the table or the column.
    Other,
}

impl Reference {
    pub fn all(plan: &Plan, live: &Connection, steps: &[Step]) -> Vec<Self> {
        let enforcing = StepId::enumerate(steps).filter(|(_, step)| step.statement.foreign_keys);
        let keys = enforcing.flat_map(|(at, step)| step.dangling.iter().map(move |key| (at, key)));
        keys.map(|(step, key)| Self { step, key: key.clone(), child: Child::of(plan, live, key) })
            .collect()
    }

    /// Whether the switch can search the child without an index.
    pub fn is_cheap(&self) -> bool {
        matches!(self.child, Child::Other)
    }

    /// The index of the rows that refer to the parent.
    fn index(&self, tables: &CutoverTables<'_>) -> Option<(NewIndex, Writers)> {
        let (table, columns, writers) = match &self.child {
            Child::Copied(at) => (&tables.copies[*at].name, &self.key.columns, Writers::Nobody),
            Child::Large { table, columns } => (table, columns, Writers::Application),
            Child::Other => return None,
        };
        let terms = list(columns.iter().map(|column| ident(column)));
        let on = format!("{} ({terms}) WHERE {}", ident(table), refers(columns, ""));
        let name =
            format!("{}refers_{}", tables.prefix, &blake3::hash(on.as_bytes()).to_hex()[..12]);
        let sql = format!("CREATE INDEX {name} ON {on}");
        Some((NewIndex { name: name.into(), table: table.clone().into(), sql }, writers))
    }
}

impl Child {
    fn of(plan: &Plan, live: &Connection, key: &Dangling) -> Self {
        let is_child = |name: &str| name == key.child;
        if let Some(at) = plan.copies.position(|copy| is_child(&copy.name)) {
            return Self::Copied(at);
        }
        let former = match plan.objects.iter().find(|one| one.lasts() && is_child(&one.name)) {
            None => Some((key.child.clone(), key.columns.clone())),
            Some(object) => object.source.zip(object.shape.as_ref()).and_then(|(source, shape)| {
                let source = &plan.sources[source];
                let former_name = |name: &String| {
                    let at =
                        shape.columns.iter().position(|one| one.name.eq_ignore_ascii_case(name));
                    Some(source.columns[(*object.origins.get(at?)?)?].name.clone())
                };
                let columns = key.columns.iter().map(former_name).collect::<Option<_>>()?;
                Some((source.table.name.clone(), columns))
            }),
        };
        // In a preview of a folder, an earlier file may create the table or the column.
        let is_large = |(table, columns): &(SqlName, Vec<String>)| {
            let (table, refers) = (ident(table), refers(columns, "t."));
            let sql = format!(
                "SELECT {refers} FROM main.{table} AS t LIMIT 1 OFFSET {}",
                thresholds().shared_rows
            );
            live.has(WHAT, &sql, []).unwrap_or(false)
        };
        former
            .filter(is_large)
            .map_or(Self::Other, |(table, columns)| Self::Large { table: table.into(), columns })
    }
}

/// Builds the indexes of referring rows, and drops those that an earlier run with other options has built.
pub(crate) fn build_indexes(
    job: &mut Job<'_>,
    plan: &Plan,
    tables: &CutoverTables<'_>,
) -> Result<()> {
    let references = plan.references.iter();
    let wanted: Vec<_> = references.filter_map(|one| one.index(tables)).collect();
    for name in reference_indexes(tables, job.conn())? {
        if wanted.iter().all(|(index, _)| index.name != name) {
            btree::drop_index(job, &name)?;
        }
    }
    for (index, writers) in wanted {
        if drift::has_moved(job.conn(), &index)? {
            btree::drop_index(job, &index.name)?;
        }
        if db::definition(job.conn(), "index", &index.name)?.is_none() {
            btree::build(job, &[index], writers)?;
        }
    }
    Ok(())
}

fn reference_indexes(tables: &CutoverTables<'_>, conn: &Connection) -> Result<Vec<String>> {
    Ok(Objects::indexes(conn).prefixed(&format!("{}refers_", tables.prefix)).names()?)
}

/// Fails if a row refers to a dropped table; else drops the indexes. The switch calls it after the file's statements,
/// while the copies still have their rows.
pub(crate) fn check_references(
    tables: &CutoverTables<'_>,
    conn: &Connection,
    file: PlannedFile<'_>,
) -> Result<()> {
    for reference in &file.plan.references {
        let Reference { step, key, child } = reference;
        let table = match child {
            Child::Copied(at) => tables.copies[*at].name.as_str(),
            Child::Large { .. } | Child::Other => &key.child,
        };
        let (table, condition) =
            (format!("main.{} AS t", ident(table)), refers(&key.columns, "t."));
        let by = reference
            .index(tables)
            .map(|(index, _)| indexed_by(conn, &table, &index.name, &condition));
        let sql = format!("SELECT 1 FROM {table} {} WHERE {condition}", by.unwrap_or_default());
        let is_found = match conn.has(WHAT, &sql, []) {
            // In a file that runs in place, a statement after this switch creates the table or the column.
            Err(error) if reference.is_cheap() && error.is_statement_error() => false,
            found => found?,
        };
        if is_found {
            let step = &file.steps[*step];
            let at = place(file.migration, &step.statement);
            return Err(RunError::Blocked { at, problem: key.refusal(step).0 });
        }
    }
    for name in reference_indexes(tables, conn)? {
        conn.execute_batch(&format!("DROP INDEX main.{name}")).doing(WHAT)?;
    }
    Ok(())
}
