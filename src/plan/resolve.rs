//! A change of the file, resolved against one database: every refusal that can be known before
//! anything is written is found here.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::pending::{add_pending, read_pending};
use super::resolve_index::{never_fails, resolve_index};
use super::triggers::{UserTrigger, refusal, user_triggers};
use super::{ResolvedIndex, ResolvedSet, choose, resolve_set, resolve_shipped_set};
use crate::db::quote::ident;
use crate::db::{Datum, DbError, Environment, Table, clock, environment, expr};
use crate::error::{Result, RunError};
use crate::layout::crsqlite::{self, CrTable};
use crate::layout::{Layout, Strategy, Target, default_of};
use crate::migration::{Change, ColumnChange, Migration, OnError};

/// A change that fits its database, of either kind.
#[derive(Clone, Debug)]
pub enum ResolvedChange {
    /// A column to fill.
    Column(Box<Resolved>),
    /// A set to translate.
    OrSet(Box<ResolvedSet>),
    /// An index to build.
    Index(Box<ResolvedIndex>),
    /// One that was begun here and has nothing left to work on: only a rollback meets it.
    Gone,
}

impl ResolvedChange {
    /// The column to fill, where it is one.
    pub fn column(&self) -> Option<&Resolved> {
        match self {
            Self::Column(column) => Some(column),
            Self::OrSet(_) | Self::Index(_) | Self::Gone => None,
        }
    }
}

/// Resolves change number `index` of the migration, of whatever kind.
pub fn resolve_change(
    conn: &mut Connection,
    migration: &Migration,
    index: usize,
) -> Result<ResolvedChange> {
    match &migration.changes[index] {
        Change::Column(_) => Ok(ResolvedChange::Column(Box::new(resolve(conn, migration, index)?))),
        Change::OrSet(change) => {
            let set = resolve_set(conn, migration, index, change)?;
            Ok(ResolvedChange::OrSet(Box::new(set)))
        }
        Change::Index(change) => {
            let index = resolve_index(conn, migration, index, change)?;
            Ok(ResolvedChange::Index(Box::new(index)))
        }
    }
}

/// A change that fits its database.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// What is filled, from what, and where. Its number is 0 until it is recorded.
    pub target: Target,
    /// True where the column is there already.
    pub column_exists: bool,
    /// Why this strategy was chosen, for people.
    pub why: String,
    /// The application's triggers that fire on the target column.
    pub triggers: Vec<UserTrigger>,
    /// Changes that add columns from which it is derived.
    pub pending: Vec<ColumnChange>,
    /// What the database belongs to.
    pub environment: Environment,
}

/// Resolves change number `index` of the migration.
pub fn resolve(conn: &mut Connection, migration: &Migration, index: usize) -> Result<Resolved> {
    let at = |key: &str| migration.at(index, key);
    let Site { change, environment, table, existing, layout } = site(conn, migration, index)?;
    let mut whole = table.clone();
    let added = add_pending(&mut whole, migration, index);
    let expressions = Expressions::judge(&whole, change, &at)?;
    let pending = read_pending(&whole, &expressions.sources, &added);
    let strategy = choose::choose(&choose::Question {
        change,
        table: &table,
        layout: &layout,
        environment: &environment,
        constant: expressions.constant.as_ref(),
        fallible: expressions.fallible.as_deref(),
        at: &at,
    })?;
    let triggers = if strategy.strategy.writes_cells() {
        triggers(conn, &table, change, &at)?
    } else {
        Vec::new()
    };
    if let (Layout::CrSqlite(_), false) = (&layout, existing) {
        crsqlite::check_triggers(conn, &table)?;
    }
    let overwrite = match layout {
        Layout::Plain => change.overwrite,
        Layout::CrSqlite(_) => existing,
    };
    let column = table.column(&change.column).map_or(&change.column, |c| &c.name).clone();
    let default = default_of(&table, &change.column);
    // Without a value no row is to be changed: the default stays.
    let nothing = (change.value.is_none() && default.is_some()).then(|| "0".to_owned());
    let target = Target {
        n: 0,
        column,
        type_name: change.type_name.clone(),
        value: change.value.as_deref().map_or_else(|| "NULL".to_owned(), clock::guarded),
        filter: nothing.or_else(|| change.filter.as_deref().map(clock::guarded)),
        sources: expressions.sources,
        constant: expressions.constant,
        default,
        fill_null: change.fill_null,
        fill_default: change.fill_default,
        skip_errors: matches!(change.on_error, OnError::Skip),
        overwrite,
        strategy: strategy.strategy,
        layout,
        table,
    };
    let (column_exists, why) = (existing, strategy.why);
    Ok(Resolved { target, column_exists, why, triggers, pending, environment })
}

/// The triggers of the application that fire on the column; refuses one that cannot be written here,
/// whatever the value.
fn triggers(
    conn: &mut Connection,
    table: &Table,
    change: &ColumnChange,
    at: &dyn Fn(&str) -> String,
) -> Result<Vec<UserTrigger>> {
    user_triggers(conn, table, &change.column).map_err(|error| match refusal(&error) {
        Some(says) => RunError::unfit(
            at("column"),
            format!(
                "column {} of table {} cannot be written here: {says}",
                ident(&change.column),
                table.sql(),
            ),
            "a trigger is broken, or needs something that only the application has: let the \
             application fill the column, or drop what stands in the way for the time of the \
             backfill",
        ),
        None => error.into(),
    })
}

/// Resolves change number `index` of the migration, of whatever kind, for values that come from
/// elsewhere.
pub fn resolve_shipped_change(
    conn: &mut Connection,
    migration: &Migration,
    index: usize,
) -> Result<ResolvedChange> {
    match &migration.changes[index] {
        Change::Column(_) => {
            Ok(ResolvedChange::Column(Box::new(resolve_shipped(conn, migration, index)?)))
        }
        Change::OrSet(_) => {
            Ok(ResolvedChange::OrSet(Box::new(resolve_shipped_set(conn, migration, index)?)))
        }
        Change::Index(_) => resolve_change(conn, migration, index),
    }
}

/// Resolves change number `index` for values that come from elsewhere: the expression is neither
/// judged nor evaluated, since this replica may lack what it reads.
pub fn resolve_shipped(
    conn: &mut Connection,
    migration: &Migration,
    index: usize,
) -> Result<Resolved> {
    let Site { change, environment, table, existing, layout } = site(conn, migration, index)?;
    if let Some(column) = table.column(&change.column).filter(|column| column.generated) {
        return Err(RunError::unfit(
            migration.at(index, "column"),
            format!(
                "column {} is a generated column here, which nobody can write",
                ident(&column.name)
            ),
            "a replica that computes the column needs no deltas",
        ));
    }
    if change.overwrite && change.filter.is_some() {
        return Err(RunError::unfit(
            migration.at(index, "overwrite"),
            "overwrite = true with a \"where\" can only be judged from the rows themselves",
            "run the migration on this replica instead",
        ));
    }
    let triggers = triggers(conn, &table, change, &|key| migration.at(index, key))?;
    if let (Layout::CrSqlite(_), false) = (&layout, existing) {
        crsqlite::check_triggers(conn, &table)?;
    }
    let target = Target {
        n: 0,
        column: table.column(&change.column).map_or(&change.column, |c| &c.name).clone(),
        type_name: change.type_name.clone(),
        value: "NULL".to_owned(),
        filter: None,
        sources: Vec::new(),
        constant: None,
        default: default_of(&table, &change.column),
        fill_null: change.fill_null,
        fill_default: change.fill_default,
        skip_errors: matches!(change.on_error, OnError::Skip),
        overwrite: match layout {
            Layout::Plain => change.overwrite,
            Layout::CrSqlite(_) => existing,
        },
        strategy: Strategy::Derive,
        layout,
        table,
    };
    let why = "the values come from a replica that has derived them".to_owned();
    let (column_exists, pending) = (existing, Vec::new());
    Ok(Resolved { target, column_exists, why, triggers, pending, environment })
}

/// Where a change is made.
struct Site<'m> {
    change: &'m ColumnChange,
    environment: Environment,
    table: Table,
    /// True where the column is there.
    existing: bool,
    layout: Layout,
}

fn site<'m>(conn: &Connection, migration: &'m Migration, index: usize) -> Result<Site<'m>> {
    let change = match &migration.changes[index] {
        Change::Column(change) => change,
        Change::OrSet(_) | Change::Index(_) => return Err(no_values(migration, index)),
    };
    let at = |key: &str| migration.at(index, key);
    let environment = environment(conn)?;
    check_version(conn, &environment)?;
    let table = read_table(conn, change, &at("table"))?;
    let existing = check_target(&table, change, migration, index)?;
    let layout = match CrTable::find(conn, &table)? {
        Some(cr) => Layout::CrSqlite(cr),
        None => Layout::Plain,
    };
    if change.overwrite && matches!(layout, Layout::CrSqlite(_)) {
        return Err(RunError::unfit(
            at("overwrite"),
            format!(
                "overwrite = true would change what users wrote in table {}, which cr-sqlite \
                 replicates, on this replica alone",
                table.sql()
            ),
            "remove overwrite: cells that nobody has written are recomputed without it; to change \
             the others, write them as a user",
        ));
    }
    if environment.corrosion && matches!(layout, Layout::CrSqlite(_)) {
        check_corrosion(conn, &table, change, existing, &at("column"))?;
    }
    Ok(Site { change, environment, table, existing, layout })
}

/// Refuses what is done with values only, of a change that has none: an index; or of another kind
/// than the caller takes.
pub fn no_values(migration: &Migration, index: usize) -> RunError {
    RunError::unfit(
        migration.at(index, "kind"),
        "kind = \"index\" has no column values that could be exported or applied",
        "each replica makes it for itself: run the migration on every one; give it a migration of \
         its own if columns or sets are to be exported",
    )
}

pub(super) fn check_version(conn: &Connection, environment: &Environment) -> Result<()> {
    match environment.crsqlite_version {
        None | Some(crsqlite::VERSION) => Ok(()),
        Some(found) => Err(RunError::unfit(
            conn.path().unwrap_or_default(),
            format!("its tables were made by cr-sqlite version {found}"),
            format!(
                "use a replica with cr-sqlite 0.17 ({}), the version that dotfill knows",
                crsqlite::VERSION
            ),
        )),
    }
}

/// Refuses a column of a replicated table that the Corrosion agent does not know of: it gets
/// columns from its schema files only, and a change that names one which it lacks fails there until
/// it restarts. Tables that Corrosion does not replicate are nothing to it.
fn check_corrosion(
    conn: &Connection,
    table: &Table,
    change: &ColumnChange,
    existing: bool,
    at: &str,
) -> Result<()> {
    let column = ident(&change.column);
    let reload = format!(
        "add `{}` to table {} in the schema files of every node and reload every agent \
         (`corrosion reload`), then run dotfill on each node",
        format!("{} {}", change.column, change.type_name).trim_end(),
        table.name
    );
    if !existing {
        let problem = format!(
            "column {column} of table {} is missing on this node, and the database belongs to a \
             Corrosion agent, which would not know a column that dotfill adds",
            table.sql()
        );
        return Err(RunError::unfit(at, problem, reload));
    }
    match crsqlite::check_triggers(conn, table) {
        Err(DbError::Unusable { problem, .. }) => Err(RunError::unfit(
            at,
            format!(
                "the Corrosion agent would not send what users write to column {column}: {problem}"
            ),
            format!(
                "stop the agent, drop the column that was added behind its back (ALTER TABLE {} \
                 DROP COLUMN {column}), start the agent; then {reload}",
                table.sql()
            ),
        )),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(()),
    }
}

fn read_table(conn: &Connection, change: &ColumnChange, at: &str) -> Result<Table> {
    Table::read(conn, &change.table).map_err(|error| match error {
        DbError::Unusable { problem, remedy, path } => {
            RunError::unfit(at, format!("{}: {problem}", path.display()), remedy)
        }
        other => other.into(),
    })
}

/// True where the target column exists and can be filled; false where it is absent.
fn check_target(
    table: &Table,
    change: &ColumnChange,
    migration: &Migration,
    index: usize,
) -> Result<bool> {
    let Some(column) = table.column(&change.column) else {
        return Ok(false);
    };
    let name = ident(&column.name);
    let refused = |key: &str, problem: String, remedy: &str| {
        Err(RunError::unfit(migration.at(index, key), problem, remedy))
    };
    let in_key = column.key_position > 0 || table.key.iter().any(|key| key.name == column.name);
    if in_key {
        return refused(
            "column",
            format!("column {name} is part of the key of table {}", table.sql()),
            "a key cannot be backfilled: choose another column",
        );
    }
    if !column.type_name.eq_ignore_ascii_case(&change.type_name) {
        return refused(
            "type",
            format!(
                "column {name} exists with type {}, not {}",
                if column.type_name.is_empty() { "(none)" } else { &column.type_name },
                change.type_name
            ),
            "write the column's own type in the migration file, or choose another column",
        );
    }
    if column.generated && change.writable {
        return refused(
            "column",
            format!("column {name} is a generated column, which nobody can write"),
            "set writable = false and strategy = \"generated\", or choose another column",
        );
    }
    Ok(true)
}

struct Expressions {
    sources: Vec<String>,
    constant: Option<Datum>,
    /// A function that may fail for a row.
    fallible: Option<String>,
}

impl Expressions {
    fn judge(table: &Table, change: &ColumnChange, at: &dyn Fn(&str) -> String) -> Result<Self> {
        let judge = |key: &str, sql: &str| {
            expr::judge(table, &change.column, sql).map_err(|problem| {
                RunError::unfit(
                    at(key),
                    format!("{key} = {sql:?} is refused: {problem}"),
                    "write deterministic SQL over the columns of the same row",
                )
            })
        };
        let value = change.value.as_deref().map(|sql| judge("value", sql)).transpose()?;
        let filter = change.filter.as_deref().map(|sql| judge("where", sql)).transpose()?;
        let mut sources = value.as_ref().map(|v| v.sources.clone()).unwrap_or_default();
        for name in filter.iter().flat_map(|f| &f.sources) {
            if !sources.contains(name) {
                sources.push(name.clone());
            }
        }
        let bases = table.with_bases(&sources);
        if let Some(own) = bases.iter().find(|name| name.eq_ignore_ascii_case(&change.column)) {
            let by = sources.iter().find(|name| table.with_bases(&[(*name).clone()]).contains(own));
            let (own, by) = (ident(own), ident(by.unwrap_or(own)));
            return Err(RunError::unfit(
                at("value"),
                format!(
                    "it reads {own}, the column that it fills, through the generated column {by}"
                ),
                "use columns that are not computed from it: a value that reads itself has no end",
            ));
        }
        sources
            .extend(bases.into_iter().filter(|name| !sources.contains(name)).collect::<Vec<_>>());
        let constant = match (&value, &filter) {
            (None, _) => Some(Datum::Null),
            (Some(value), None) => value.constant.as_ref().map(|v| Datum::from(ValueRef::from(v))),
            (Some(_), Some(_)) => None,
        };
        let functions = value.iter().chain(&filter).flat_map(|judged| &judged.functions);
        let fallible = functions.into_iter().find(|name| !never_fails(name)).cloned();
        Ok(Self { sources, constant, fallible })
    }
}
