//! Keeps what the way back needs, in the switch of a reversible file.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::log::Log;
use super::schema::{definitions, is_ordinary_table};
use super::{Names, sums};
use crate::analyse::rehearse::Step;
use crate::db::application::Definition;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::migration::script::{Action, Ddl};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::anchors::list_keyless;
use crate::statement::ledger::way_back::{Kept, OldTable, Successor, VERSION};
use crate::text::name::SqlName;

const WHAT: &str = "keep the former tables";

/// A table that exists before the file, and that the file uses.
pub(crate) struct Touched {
    pub name: String,
    pub former: Former,
    /// Whether the file may give its rows other keys.
    pub may_move_rows: bool,
}

/// What the switch does to the rows of a table.
pub(crate) enum Former {
    /// It leaves them as they are.
    Unchanged,
    /// It moves them to this table of ours.
    Retired(String),
    /// It changes them, and they are few.
    Small,
}

/// The database as the switch has found it.
pub(crate) struct Keeper {
    names: Names,
    schema: Vec<Definition>,
    kept: Kept,
}

impl Keeper {
    /// Called at the beginning of the switch of `steps`. `bytes` is about the size of the former rows.
    pub(crate) fn begin(
        conn: &Connection,
        ledger: &Ledger,
        steps: &[Step],
        mut touched: Vec<Touched>,
        bytes: u64,
    ) -> Result<Self, DbError> {
        let (names, schema) = (Names(ledger.n), definitions(conn)?);
        add_neighbours(conn, &schema, steps, &mut touched)?;
        let keyless = list_keyless(conn, touched.iter().map(|one| one.name.as_str()))?;
        ledger.remember_rebuilds(conn, &keyless)?;
        let mut tables = Vec::new();
        for (at, Touched { name, former, may_move_rows }) in touched.into_iter().enumerate() {
            let table = Table::read_to_index(conn, &name)?;
            let rows = match former {
                Former::Unchanged => None,
                Former::Retired(twin) => Some(twin),
                Former::Small => Some(copy(conn, &table, names.kept(&format!("old{at}")))?),
            };
            let mut changes = steps.iter().filter(|step| step.is_effective).filter_map(Step::ddl);
            let successor = changes.try_fold(Successor::of(&table), Successor::after);
            tables.push(OldTable { name: table.name, rows, successor, may_move_rows });
        }
        let (mut header, mut read) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<_>>::new());
        for step in steps {
            if let Action::Header(field) = step.statement.action {
                header.insert(field.to_owned(), conn.setting(field)?);
            }
            for (table, columns) in step.reads() {
                let columns = columns.iter().map(|name| name.to_ascii_lowercase());
                read.entry(table.to_ascii_lowercase()).or_default().extend(columns);
            }
        }
        let kept = Kept {
            version: 1,
            bytes,
            before: Vec::new(),
            after: Vec::new(),
            statistics: statistics(conn, &tables)?,
            tables,
            logged: Vec::new(),
            read,
            adds_no_column: !steps
                .iter()
                .any(|step| matches!(step.ddl(), Some(Ddl::AddColumn { .. }))),
            counters_before: counters(conn)?,
            counters_after: BTreeMap::new(),
            header,
            sums: None,
            unsummed: Vec::new(),
            rollback: None,
        };
        Ok(Self { names, schema, kept })
    }

    /// Called at the end of the switch: starts the logs, and stores the rest in `ledger`.
    pub(crate) fn finish(self, conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
        let (Self { names, schema: before, mut kept }, after) = (self, definitions(conn)?);
        for old in &kept.tables {
            if !old.rows.as_ref().map_or(Ok(true), |twin| db::has_table(conn, twin))? {
                return Err(DbError::unusable(
                    conn.path().unwrap_or_default(),
                    format!(
                        "the rows of table {} cannot be kept; nothing has changed",
                        ident(&old.name)
                    ),
                    "roll the file back, make a backup, and run it without --reversible",
                ));
            }
        }
        let is_old = |name: &str| kept.tables.iter().any(|old| old.name == name);
        let is_successor = |name: &str| {
            kept.tables.iter().flat_map(|old| &old.successor).any(|one| one.table == name)
        };
        // All triggers of a table are created again, so that they fire in their former order.
        let changed = |all: &[Definition], others: &[Definition]| -> Vec<Definition> {
            let is_changed = |one: &&Definition| {
                !others.contains(one) || one.kind == "trigger" && is_old(&one.table)
            };
            all.iter().filter(is_changed).cloned().collect()
        };
        let is_logged = |one: &&Definition| {
            is_ordinary_table(one)
                && (is_old(&one.name) || is_successor(&one.name) || !before.contains(one))
        };
        let logged: Vec<SqlName> =
            after.iter().filter(is_logged).map(|one| one.name.clone()).collect();
        (kept.before, kept.after) = (changed(&before, &after), changed(&after, &before));
        let logs = Log::read_all(conn, names, &logged)?;
        logs.iter().try_for_each(|log| log.create(conn))?;
        sums::add_small_tables(conn, &mut kept, &logs)?;
        let keyless = list_keyless(conn, logged.iter().map(SqlName::as_str))?;
        if !keyless.is_empty() {
            ledger.anchor(conn, &keyless)?;
            kept.version = VERSION;
        }
        db::witness::create(conn, &names.kept("witness"), true)?;
        ledger.undo.way_back = Some(Kept { logged, counters_after: counters(conn)?, ..kept });
        Ok(())
    }
}

/// Adds the parents and children of the tables that the file changes: their writes decide which rows return, and a rename
/// changes the text of a child.
fn add_neighbours(
    conn: &Connection,
    schema: &[Definition],
    steps: &[Step],
    touched: &mut Vec<Touched>,
) -> Result<(), DbError> {
    let is_changed = |name: &SqlName| {
        steps.iter().any(|step| step.changes(name))
            || touched
                .iter()
                .any(|one| one.name == name && !matches!(one.former, Former::Unchanged))
    };
    let (keys, mut found) = (ForeignKey::all(conn)?, Vec::new());
    for table in schema.iter().filter(|one| is_ordinary_table(one)).map(|one| &one.name) {
        let joins = |key: &ForeignKey| {
            key.child == table && is_changed(&key.parent)
                || key.parent == table && is_changed(&key.child)
        };
        if !touched.iter().any(|one| one.name == table)
            && (keys.iter().any(joins)
                || is_changed(table)
                || changes_behaviour(schema, steps, table))
        {
            found.push(Touched {
                name: table.to_string(),
                former: Former::Unchanged,
                may_move_rows: false,
            });
        }
    }
    touched.extend(found);
    Ok(())
}

/// Whether the file creates or drops a trigger on `table`, creates one on a view that may write it,
/// or declares a foreign key to it that may have an action.
fn changes_behaviour(schema: &[Definition], steps: &[Step], table: &str) -> bool {
    steps.iter().any(|step| match step.ddl() {
        Some(Ddl::Create { kind, .. }) if kind == "trigger" => {
            step.sql.owning_table().is_some_and(|owner| owner == table)
                || step.sql.has_phrase("instead of") && step.sql.mentions(&[table])
        }
        Some(Ddl::Drop { kind, name }) if kind == "trigger" => {
            schema.iter().any(|trigger| trigger.is(kind, name) && trigger.table == table)
        }
        Some(Ddl::Create { .. } | Ddl::AddColumn { .. }) => {
            step.sql.refers_to(table) && step.sql.has_any("cascade set")
        }
        _ => false,
    })
}

/// Copies the rows of a small table to the new table `name`, and returns that name.
fn copy(conn: &Connection, table: &Table, name: String) -> Result<String, DbError> {
    let columns = Log::columns_of(table);
    let declared = columns.iter().map(|one| {
        let affinity = table.column(one).map(|it| db::Affinity::of(&it.type_name, table.strict));
        format!("{} {}", ident(one), affinity.map_or("INT", db::Affinity::declaration))
    });
    // Without a key, the rowid is one of the columns.
    let has_rowid = table.key_kind == db::KeyKind::Rowid && !table.is_keyless();
    let names = columns.iter().map(|one| ident(one));
    let names = list(names.chain(has_rowid.then(|| table.scan.columns())));
    let sql = format!(
        "CREATE TABLE main.{name} ({}); INSERT INTO main.{name} ({names}) SELECT {names} FROM main.{}",
        list(declared),
        table.sql()
    );
    conn.execute_batch(&sql).doing(WHAT).map(|()| name)
}

/// The rows of `sqlite_sequence`.
pub(super) fn counters(conn: &Connection) -> Result<BTreeMap<String, i64>, DbError> {
    if !db::has_table(conn, "sqlite_sequence")? {
        return Ok(BTreeMap::new());
    }
    let sql = "SELECT name, coalesce(CAST(seq AS INTEGER), 0) FROM main.sqlite_sequence WHERE typeof(name) = 'text'";
    Ok(conn.all(WHAT, sql, [], |row| <(String, i64)>::try_from(row))?.into_iter().collect())
}

fn statistics(
    conn: &Connection,
    tables: &[OldTable],
) -> Result<Vec<(String, Option<String>, String)>, DbError> {
    let mut rows = Vec::new();
    if db::has_table(conn, "sqlite_stat1")? {
        let sql = "SELECT tbl, idx, CAST(stat AS TEXT) FROM main.sqlite_stat1 WHERE tbl = ?1 AND stat NOT NULL";
        for table in tables {
            rows.append(&mut conn.all(WHAT, sql, [&table.name], |row| row.try_into())?);
        }
    }
    Ok(rows)
}
