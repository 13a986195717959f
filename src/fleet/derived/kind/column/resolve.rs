//! A change of the file, resolved against one database: every refusal that can be known before
//! anything is written is found here.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::added::{add_planned, read_planned};
use super::strategy::Question;
use super::triggers::{UserTrigger, refusal, user_triggers};
use super::{Target, default_of};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::{Environment, Layout, crsqlite, environment};
use crate::db::expr::{self, never_fails};
use crate::db::quote::ident;
use crate::db::{Affinity, Datum, DbError, Table, clock};
use crate::derived::kind::resolve::{At, Origin, known_environment};
use crate::job::error::Result;
use crate::job::retired::is_retired;
use crate::job::state::{Phase, Strategy};
use crate::migration::{Change, ColumnChange, Migration, OnError};

/// The remedy for a value that a `column` change cannot express.
const USE_SQL_FILE: &str = "a column change can read only the other columns of its own row: write an \
                            UPDATE statement in a .sql file instead, and run that file";

/// A change that fits its database.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// What is filled, from what, and where. Its number is 0 until it is recorded.
    pub target: Target,
    /// Whether the column is there already.
    pub column_exists: bool,
    /// Why this strategy was chosen, for people.
    pub why: String,
    /// The strategies that cannot be had here, and why.
    pub refused: Vec<(Strategy, String)>,

    /// Changes that add columns from which it is derived.
    pub planned: Vec<ColumnChange>,
    /// What the database belongs to.
    pub environment: Environment,
}

/// Resolves a column. The expression of values that come from deltas is neither judged nor evaluated.
pub fn resolve_column(
    conn: &mut Connection,
    at: At<'_>,
    change: &ColumnChange,
    origin: Origin,
) -> Result<Resolved> {
    let environment = known_environment(conn)?;
    let table = at.table("table", Table::read(conn, &change.table))?;
    let layout = Layout::of(conn, &table)?;
    let exists = check_target(&table, change, at)?;
    if !layout.is_plain() {
        check_replicated(conn, &table, change, at, environment.corrosion)?;
    }
    let target = Target {
        n: 0,
        column: table.column(&change.column).map_or(&*change.column, |c| &c.name).to_owned(),
        type_name: change.type_name.clone(),
        value: "NULL".to_owned(),
        filter: None,
        sources: Vec::new(),
        constant: None,
        default: default_of(&with_new_column(&table, change, at), &change.column),
        fill_null: change.fill_null,
        fill_default: change.fill_default,
        skip_errors: change.on_error == OnError::Skip,
        overwrite: if layout.is_plain() { change.overwrite } else { exists },
        is_fed: false,
        strategy: Strategy::Derive,
        triggers: Vec::new(),
        layout,
        table,
    };
    let mut resolved = Resolved {
        target,
        column_exists: exists,
        why: String::new(),
        refused: Vec::new(),
        planned: Vec::new(),
        environment,
    };
    match origin {
        Origin::Rows => resolved.derive_here(change, at)?,
        Origin::Deltas => {
            check_shipped(&resolved.target.table, change, at)?;
            // A comparison of values then treats the default like NULL: it does not ask whose an empty cell is.
            if let Some(default) = resolved.target.default.as_ref().filter(|_| change.fill_default)
            {
                resolved.target.value = default.to_string();
            }
        }
    }
    if resolved.target.strategy.writes_cells() {
        resolved.target.triggers = triggers(conn, &resolved.target.table, change, at)?;
    }
    Ok(resolved)
}

/// `table` with the column that `change` adds, if that has constraints.
fn with_new_column(table: &Table, change: &ColumnChange, at: At<'_>) -> Table {
    let (mut table, constraints) = (table.clone(), at.0.column_constraints(at.1));
    if !constraints.is_empty() && table.column(&change.column).is_none() {
        let definition = format!("{} {}{constraints}", ident(&change.column), change.type_name);
        table.columns.extend(crsqlite::column::declared_column(&definition));
    }
    table
}

impl Resolved {
    /// Judges the expressions, and chooses the strategy.
    fn derive_here(&mut self, change: &ColumnChange, at: At<'_>) -> Result<()> {
        let target = &mut self.target;
        let mut whole = target.table.clone();
        let added = add_planned(&mut whole, at.0, at.1);
        let Expressions { sources, constant, fallible } = Expressions::judge(&whole, change, at)?;
        self.planned = read_planned(&whole, &sources, &added);
        let question = Question {
            change,
            table: &target.table,
            layout: &target.layout,
            environment: &self.environment,
            constant: constant.as_ref(),
            fallible: fallible.as_deref(),
            at,
        };
        self.refused = question.refused();
        (target.strategy, self.why) = question.choose()?;
        (target.sources, target.constant) = (sources, constant);
        target.filter = change.filter.as_deref().map(clock::guarded);
        match &change.value {
            Some(value) => target.value = clock::guarded(value),
            // Without a value no row is to be changed: the default stays.
            None if target.default.is_some() => target.filter = Some("0".to_owned()),
            None => {}
        }
        Ok(())
    }
}

/// Refuses a column that cannot get its values from deltas.
fn check_shipped(table: &Table, change: &ColumnChange, at: At<'_>) -> Result<()> {
    if let Some(column) = table.column(&change.column).filter(|column| column.generated) {
        let name = ident(&column.name);
        let problem = format!("column {name} is a generated column here, which is read-only");
        return Err(at.refused(
            "column",
            problem,
            "a replica that computes the column needs no deltas",
        ));
    }
    if change.overwrite && change.filter.is_some() {
        let problem = "overwrite = true with a \"where\" can only be evaluated on the source rows";
        return Err(at.refused("overwrite", problem, "run the migration on this replica instead"));
    }
    Ok(())
}

/// Refuses what a table of cr-sqlite does not allow.
fn check_replicated(
    conn: &Connection,
    table: &Table,
    change: &ColumnChange,
    at: At<'_>,
    corrosion: bool,
) -> Result<()> {
    if change.overwrite {
        return Err(at.refused(
            "overwrite",
            format!(
                "overwrite = true would change what users wrote in table {}, which cr-sqlite \
                 replicates, on this replica alone",
                table.sql()
            ),
            "remove overwrite: cells that the application has not written are recomputed without \
             it; to change the others, use UPDATE",
        ));
    }
    match (corrosion, table.column(&change.column).is_some()) {
        (true, true) => check_corrosion(conn, table, change, at),
        (false, false) => Ok(crsqlite::check_triggers(conn, table)?),
        (false, true) | (true, false) => Ok(()),
    }
}

/// The triggers of the application that fire on the column; refuses one that cannot be written here,
/// whatever the value.
fn triggers(
    conn: &mut Connection,
    table: &Table,
    change: &ColumnChange,
    at: At<'_>,
) -> Result<Vec<UserTrigger>> {
    user_triggers(conn, table, &change.column).map_err(|error| match refusal(&error) {
        Some(says) => at.refused(
            "column",
            format!(
                "column {} of table {} cannot be written here: {says}",
                ident(&change.column),
                table.sql(),
            ),
            "an index or a constraint needs a function or collation that only the application \
             has: let the application fill the column, or drop that index during the backfill",
        ),
        None => error.into(),
    })
}

/// Refuses a column of a replicated table that the Corrosion agent does not know of: it gets
/// columns from its schema files only, and a change that names one which it lacks fails there until
/// it restarts. Tables that Corrosion does not replicate are nothing to it.
pub(crate) fn check_agent_has_columns(conn: &Connection, migration: &Migration) -> Result<()> {
    if !environment(conn)?.corrosion {
        return Ok(());
    }
    for (position, change) in migration.changes.iter().enumerate() {
        let Change::Column(change) = change else { continue };
        let at = At(migration, position);
        let table = at.table("table", Table::read(conn, &change.table))?;
        if Phase::of(conn, migration.id.as_str())?.is_none() {
            check_is_not_retired(conn, &table, change, at)?;
        }
        if CrTable::exists(conn, &table.name)? && table.column(&change.column).is_none() {
            let problem = format!(
                "column {} of table {} is missing on this node, and the database belongs to a \
                 Corrosion agent, which would not know a column that dotfill adds",
                ident(&change.column),
                table.sql()
            );
            return Err(at.refused("column", problem, how_to_add(&table, change, at)));
        }
    }
    Ok(())
}

/// Refuses to derive from the emptied cells of a retired column, or to fill them.
fn check_is_not_retired(
    conn: &Connection,
    table: &Table,
    change: &ColumnChange,
    at: At<'_>,
) -> Result<()> {
    let judge = |sql: &String| expr::judge(table, &change.column, sql).ok();
    let judged = change.value.iter().chain(&change.filter).filter_map(judge);
    for column in judged.flat_map(|it| it.sources).chain([change.column.clone()]) {
        if is_retired(conn, &table.name, &column)? {
            let problem = format!("column {} is retired, and empty", ident(&column));
            return Err(at.refused("value", problem, "use another column"));
        }
    }
    Ok(())
}

/// How a Corrosion cluster gets the column.
fn how_to_add(table: &Table, change: &ColumnChange, at: At<'_>) -> String {
    format!(
        "first `dotfill fleet start MIGRATION --rolling --nodes NAMES --db FILE`, so that no merge \
         fails meanwhile; then add `{}` to table {} in the schema files of every node and reload \
         every agent (`corrosion reload`); without services, run dotfill on each node afterwards",
        format!("{} {}{}", change.column, change.type_name, at.0.column_constraints(at.1))
            .trim_end(),
        table.name
    )
}

/// Refuses a column that was added without the knowledge of the Corrosion agent.
fn check_corrosion(
    conn: &Connection,
    table: &Table,
    change: &ColumnChange,
    at: At<'_>,
) -> Result<()> {
    let column = ident(&change.column);
    let reload = how_to_add(table, change, at);
    match crsqlite::check_triggers(conn, table) {
        Err(DbError::Unusable { problem, .. }) => Err(at.refused(
            "column",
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

/// True if the target column exists and can be filled; false if it is absent.
fn check_target(table: &Table, change: &ColumnChange, at: At<'_>) -> Result<bool> {
    let Some(column) = table.column(&change.column) else {
        return Ok(false);
    };
    let name = ident(&column.name);
    let refused = |key: &str, problem: String, remedy: &str| Err(at.refused(key, problem, remedy));
    let in_key = column.key_position > 0 || table.key.iter().any(|key| key.name == column.name);
    if in_key {
        return refused(
            "column",
            format!("column {name} is part of the key of table {}", table.sql()),
            "a key cannot be backfilled: choose another column",
        );
    }
    if !stores_alike(&column.type_name, &change.type_name, table.strict) {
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
            format!("column {name} is a generated column, which is read-only"),
            "set writable = false and strategy = \"generated\", or choose another column",
        );
    }
    Ok(true)
}

/// Whether columns of two declared types store every value in the same way, as `varchar(200)` and
/// `TEXT` do.
fn stores_alike(one: &str, other: &str, strict: bool) -> bool {
    let storage = |name: &str| match Affinity::of(name, strict) {
        // These two differ only in CAST.
        Affinity::Numeric => (Affinity::Integer, false),
        affinity => (affinity, strict && name.eq_ignore_ascii_case("ANY")),
    };
    storage(one) == storage(other)
}

struct Expressions {
    sources: Vec<String>,
    constant: Option<Datum>,
    /// A function that may fail for a row.
    fallible: Option<String>,
}

impl Expressions {
    fn judge(table: &Table, change: &ColumnChange, at: At<'_>) -> Result<Self> {
        let judge = |key: &str, sql: &str| {
            expr::judge(table, &change.column, sql).map_err(|problem| {
                let remedy = if matches!(problem, expr::Rejection::Reads(_)) {
                    USE_SQL_FILE
                } else {
                    "write deterministic SQL over the columns of the same row"
                };
                at.refused(key, format!("{key} = {sql:?} is refused: {problem}"), remedy)
            })
        };
        let value = change.value.as_deref().map(|sql| judge("value", sql)).transpose()?;
        let filter = change.filter.as_deref().map(|sql| judge("where", sql)).transpose()?;
        let mut sources = value.as_ref().map_or_default(|v| v.sources.clone());
        for name in filter.iter().flat_map(|f| &f.sources) {
            if !sources.contains(name) {
                sources.push(name.clone());
            }
        }
        let bases = table.with_bases(&sources);
        if let Some(own) = bases.iter().find(|name| name.eq_ignore_ascii_case(&change.column)) {
            let by = sources.iter().find(|name| table.with_bases(&[(*name).clone()]).contains(own));
            let (own, by) = (ident(own), ident(by.unwrap_or(own)));
            return Err(at.refused(
                "value",
                format!(
                    "it reads {own}, the column that it fills, through the generated column {by}"
                ),
                USE_SQL_FILE,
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
