//! Runs the statements of a file on an empty copy of the schema. So `SQLite` checks each statement before anything is
//! written, against the tables as the earlier statements leave them. This trial run is the *rehearsal*, and `scratch`
//! is the connection to the copy.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::attached::{self, Attached};
use super::calls;
use super::constants::with_one_instant;
use super::counts;
use super::creation::Creation;
use super::doubts::Doubts;
use super::explain::{explained, faulty_line};
use super::schema_edits::SchemaEdits;
pub use super::step::{AlterCost, How, Step};
use super::{Refusal, analyse, nested_json, quotes, reads, references, rolled_back, settings};
use crate::connection::Equipment;
use crate::db::application::quoted_text;
use crate::db::crdt::crsqlite;
use crate::db::effects::{Effects, is_application_trigger};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::function::{Functions, restore_names};
use crate::job::error::{Result, RunError};
use crate::job::lasting::set_views;
use crate::job::options::RunOptions;
use crate::migration::script::{Action, ParsedSql, Statement, Temporary, Upkeep};
use crate::migration::{Migration, MigrationError};
use crate::text::clauses::Body;

/// Returns the statements of a SQL migration. For any other kind of migration, the slice is empty.
pub fn statements(migration: &Migration) -> &[Statement] {
    migration.script().map_or(&[], |script| &script.statements)
}

/// Returns the location of a statement for messages, as `FILE:LINE`.
pub fn place(migration: &Migration, statement: &Statement) -> String {
    let (file, line) = migration.locate(statement.line);
    format!("{}:{line}", file.path.display())
}

/// The error for a statement that cannot run.
pub fn refused(
    migration: &Migration,
    statement: &Statement,
    Refusal(problem): Refusal,
) -> RunError {
    MigrationError { at: place(migration, statement), problem }.into()
}

/// An empty database with the application's schema.
pub fn copy_schema(conn: &Connection, equipment: &Equipment) -> Result<Connection, DbError> {
    let scratch = crate::db::open_private(":memory:").doing("copy the schema")?;
    copy_schema_to(conn, &scratch, equipment).map(|()| scratch)
}

/// Creates the application's schema in the new database `scratch`.
pub fn copy_schema_to(
    conn: &Connection,
    scratch: &Connection,
    equipment: &Equipment,
) -> Result<(), DbError> {
    let what = "copy the schema";
    crsqlite::register(scratch)?;
    equipment.equip(scratch)?;
    copy_objects(conn, scratch, equipment).map_err(|error| Objects::of(conn).explain(error))?;
    if db::has_table(conn, "sqlite_sequence")? {
        let counted = "CREATE TABLE _dotfill_counted (n INTEGER PRIMARY KEY AUTOINCREMENT)";
        scratch.execute_batch(counted).doing(what)?;
    }
    copy_statistics(conn, scratch)?;
    // A misspelt name in double quotes must be an error, and not be read as a string.
    scratch.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false).doing(what)?;
    quoted_text::accept_for_views(scratch)
}

/// Creates the tables, indexes, views and triggers. If one cannot be created, a statement that uses it is refused
/// later.
fn copy_objects(
    conn: &Connection,
    scratch: &Connection,
    equipment: &Equipment,
) -> Result<(), DbError> {
    let what = "copy the schema";
    let mut all = Objects::of(conn).not_prefixed("sqlite_").all()?;
    all.sort_by_key(|object| {
        (object.kind != "table", object.root_page != 0, object.kind == "trigger")
    });
    let mut objects: Vec<_> =
        all.into_iter().filter_map(|object| Some((object.name.to_string(), object.sql?))).collect();
    // A set migration stores its elements in tables of dotfill's own, and offers a view on them. Those tables must be
    // copied too, because `ALTER TABLE` checks that every view still compiles.
    let views = set_views(conn).definitions()?.concat();
    objects.retain(|(name, sql)| {
        let is_of_clocks = name.contains("__crsql_") && !sql.starts_with("CREATE TRIGGER");
        is_application_trigger(name)
            || is_of_clocks && equipment.has_clock_tables
            || sql.starts_with("CREATE TABLE") && views.contains(name)
    });
    let imitate = |(name, sql): &(String, String)| {
        if let Err(error) = db::absent::imitate(scratch, sql) {
            super::explain::note_missing_module(scratch, name, &error).doing(what)?;
            super::explain::imitate_tokenizer(scratch, sql);
        }
        Ok::<_, DbError>(())
    };
    // Virtual tables come first. Each creates the ordinary tables that hold its data, unless it needs a module that
    // only the application has.
    let virtual_tables =
        objects.iter().take_while(|(_, sql)| sql.starts_with("CREATE VIRTUAL")).count();
    let mut others = objects.split_off(virtual_tables);
    objects.iter().try_for_each(imitate)?;
    let inner = Objects::tables(scratch).names()?;
    others.retain(|(name, sql)| !(sql.starts_with("CREATE TABLE") && inner.contains(name)));
    if !others.is_empty() {
        db::absent::imitate_collations(scratch).doing(what)?;
    }
    db::bulk_create::create_all(scratch, others.iter().map(|(_, sql)| sql.as_str()), |position| {
        imitate(&others[position])
    })
}

/// Gives `scratch` the statistics by which `SQLite` chooses its plans on `conn`.
fn copy_statistics(conn: &Connection, scratch: &Connection) -> Result<(), DbError> {
    let what = "copy the statistics";
    if !db::has_table(conn, "sqlite_stat1")? {
        return Ok(());
    }
    let load = || scratch.execute_batch("ANALYZE sqlite_schema").doing(what);
    load()?;
    for row in conn.all(what, "SELECT tbl, idx, stat FROM sqlite_stat1", [], db::cells)? {
        scratch.run(
            what,
            "INSERT INTO sqlite_stat1 VALUES (?, ?, ?)",
            rusqlite::params_from_iter(row),
        )?;
    }
    load()
}

/// The statement at which a rehearsal begins, and the settings that an earlier, unfinished run of the file has stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Start {
    /// The position of the first statement that is not done.
    pub position: usize,
    pub has_begun: bool,
    pub foreign_keys: Option<bool>,
    pub double_quoted_text: bool,
    pub sqlite: Option<db::SqliteVersion>,
}

/// Rehearses the statements from `start.position` on, and returns what each will do. Afterwards, `scratch` has the
/// schema that they leave.
pub fn rehearse(
    scratch: &mut Connection,
    migration: &Migration,
    start: Start,
    options: &RunOptions,
) -> Result<Vec<Step>> {
    let (first, has_begun, all) = (start.position, start.has_begun, statements(migration));
    let functions = &options.functions;
    let (mut steps, mut edits, mut deferred) = (Vec::new(), SchemaEdits::default(), Vec::new());
    let unreadable = |steps: &[Step], error: DbError| {
        let last = steps.iter().rfind(|step| step.is_locked_only());
        match last {
            Some(step) => refused(migration, &step.statement, error.into()),
            None => error.into(),
        }
    };
    let (mut cascades, missing) = (Vec::new(), super::explain::missing_tables(scratch)?);
    let (mut has_temporary, mut attached) = (false, Attached::default());
    let mut doubts = Doubts::default();
    for position in first..all.len() {
        let mut statement = prepared(scratch, (all, position), start, options)?;
        mark_search_merge(scratch, &mut statement, &all[position + 1..])?;
        if !statement.settings.writable_schema {
            edits.finish(scratch).map_err(|error| unreadable(&steps, error))?;
        }
        cascades.push(references::cascading_children(scratch, &statement)?);
        let mut rehearse = |scratch: &mut Connection, statement: &Statement| {
            let step = attached.follow(scratch, statement, options).and_then(|reads_attached| {
                let step =
                    Step::new(position, statement.clone(), statement.text.clone(), How::default());
                let has_begun = has_begun && position == first;
                super::crsql::with_stand_ins(scratch, statement, |scratch| {
                    rehearse_one(scratch, functions, Step { reads_attached, ..step }, has_begun)
                })
            });
            step.and_then(|step| check_has_modules(step, &missing)).map_err(|refusal| {
                let line = faulty_line(scratch, functions, statement, &refusal);
                let statement =
                    Statement { line: line.unwrap_or(statement.line), ..statement.clone() };
                refused(migration, &statement, explained(scratch, functions, refusal))
            })
        };
        let mut step = match statement.rolled_back() {
            Some(marked) => rolled_back::rehearse(
                scratch,
                (migration, &statement, marked),
                (start, options),
                &mut rehearse,
            )?,
            None => rehearse(scratch, &statement)?,
        };
        step.not_in_place =
            step.not_in_place.take().or_else(|| why_not_in_place(step.as_run(), all));
        has_temporary |= statement.temporary == Temporary::Target;
        if has_temporary {
            step.hides = super::hidden::hidden_names(scratch)?;
        }
        step.prefers_one_transaction = references::may_repair(&step, &deferred);
        step.doubts = doubts.about(scratch, &step)?;
        deferred.extend(references::deferred_keys(scratch, &step)?);
        edits.note(&step);
        steps.push(step);
    }
    steps.last().map_or(Ok(()), |last| settings::restore(scratch, &last.statement))?;
    edits.finish(scratch).map_err(|error| unreadable(&steps, error))?;
    settings::drop_temporary_objects(scratch)?;
    attached::detach_all(scratch)?;
    references::mark_dangling(scratch, &mut steps)?;
    super::present::mark_comparisons(&mut steps);
    for (step, children) in steps.iter_mut().zip(cascades) {
        references::warn_of_cascade(scratch, step, &children)?;
    }
    super::rebuild::mark(&mut steps, has_begun);
    Ok(steps)
}

/// Returns the statement at `position` of `all` with the settings under which it will run (such as whether foreign keys
/// are enforced), and applies those settings to `scratch`.
pub fn prepared(
    scratch: &Connection,
    (all, position): (&[Statement], usize),
    start: Start,
    options: &RunOptions,
) -> Result<Statement, DbError> {
    let mut statement = settings::resolve(&all[position], start, options);
    statement.foreign_keys &= !references::is_renamed_away(&all[position..]);
    settings::set_up(scratch, &statement)?;
    db::fire_triggers(scratch, false)?;
    if (options.sql.double_quoted_text || start.double_quoted_text)
        && matches!(statement.action, Action::Rows | Action::Other)
    {
        let compiled = |sql: &ParsedSql| {
            let strict = quoted_text::with_strict_names(scratch, sql);
            calls::find(scratch, &options.functions, &strict)
                .map_or(strict, |with_calls| with_calls.0)
        };
        statement.text = quotes::with_single_quotes(scratch, &statement.text, compiled);
    }
    if statement.action == Action::Rows && start.sqlite.is_some_and(nested_json::differs_in) {
        statement.text = nested_json::with_json_calls(&statement.text).unwrap_or(statement.text);
    }
    Ok(statement)
}

/// If `statement` is the `'optimize'` command of an FTS5 table, reclassifies it from a write of rows to maintenance:
/// work that changes no row, and can run in short transactions of its own.
///
/// It stays an ordinary write if a `later` statement drops or renames the table or a part of it, or calls `changes()`,
/// `total_changes()` or `last_insert_rowid()`, whose results the command affects.
fn mark_search_merge(
    scratch: &Connection,
    statement: &mut Statement,
    later: &[Statement],
) -> Result<(), DbError> {
    let is_plain = statement.action == Action::Rows && statement.temporary == Temporary::No;
    let Some(table) = statement.text.optimized_table().filter(|_| is_plain) else { return Ok(()) };
    let notices = |later_statement: &Statement| match &later_statement.action {
        Action::Schema(ddl) => ddl.removes_from().is_some_and(|name| name == table),
        _ => counts::first_call(&later_statement.text).is_some(),
    };
    if !later.iter().any(notices) && !db::full_text::fts5_tables(scratch, &table)?.is_empty() {
        statement.action = Action::Afterwards(Upkeep::MergeSearchIndex(table.into()));
    }
    Ok(())
}

fn rehearse_one(
    scratch: &mut Connection,
    functions: &Functions,
    mut step: Step,
    has_begun: bool,
) -> Result<Step, Refusal> {
    let statement = &step.statement.clone();
    check_names(statement)?;
    let is_temporary = statement.temporary == Temporary::Target;
    let version = if is_temporary { "temp.schema_version" } else { "schema_version" };
    let before: i64 = scratch.setting(version)?;
    match &statement.action {
        Action::Afterwards(upkeep) => {
            // These pragmas are not compiled, because `SQLite` acts on them while it compiles them.
            if !matches!(upkeep, Upkeep::Keeps(..) | Upkeep::AutoVacuum(_)) {
                scratch.prepare(&step.sql)?;
            }
            step.how = How::Afterwards;
        }
        // `ANALYZE` must really run, because it creates the tables of statistics.
        Action::Other if step.begins_with("analyze") => run_to_end(scratch, &step.sql)?,
        Action::Header(_) | Action::Other => drop(scratch.prepare(&step.sql)?),
        Action::RolledBack(_) | Action::Attach(_) | Action::Detach(_) => {}
        Action::Schema(_) => rehearse_definition(scratch, statement)?,
        Action::Rows => {
            let written = quoted_text::with_strict_names(scratch, &step.sql);
            step.sql = with_one_instant(&written);
            rehearse_rows(scratch, functions, (&mut step, &written), has_begun)?;
            counts::check_definitions(scratch, &step)?;
        }
    }
    step.is_effective = scratch.setting::<i64>(version)? != before;
    Ok(step)
}

fn rehearse_definition(scratch: &Connection, statement: &Statement) -> Result<(), Refusal> {
    db::fire_triggers(scratch, true)?;
    let done = run_to_end(scratch, &statement.text);
    db::fire_triggers(scratch, false)?;
    quoted_text::accept_for_views(scratch)?;
    Ok(done?)
}

/// Refuses a statement that uses one of the `missing` virtual tables. Only the application has their modules, so the
/// schema copy has a placeholder for each.
fn check_has_modules(step: Step, missing: &[String]) -> Result<Step, Refusal> {
    let is_used = |table: &&String| step.changes(table) || step.reads().contains_key(*table);
    match missing.iter().filter(|_| step.statement.action == Action::Rows).find(is_used) {
        Some(table) => Err(Refusal(format!("no such table: {table}; correct the statement"))),
        None => Ok(step),
    }
}

/// Returns the reason why `step` can run only if the whole file is one transaction, or `None` if it can run in place.
/// `all` holds the file's statements.
fn why_not_in_place(step: &Step, all: &[Statement]) -> Option<Refusal> {
    let statement = &step.statement;
    let is_upkeep = |later: &Statement| matches!(later.action, Action::Afterwards(_));
    let mut of_readers = ["case_sensitive_like", "reverse_unordered_selects"].into_iter();
    let counter = counts::first_call(&step.sql).filter(|_| statement.action == Action::Rows);
    let problem = if statement.temporary != Temporary::No {
        "a temporary table, view or trigger would not survive a restart".to_owned()
    } else if step.attaches() {
        "an attached database is only read under the write lock".to_owned()
    } else if step.is_locked_only() {
        "edits of sqlite_schema must take effect together".to_owned()
    } else if let Some(name) = counter {
        format!(
            "{name}() depends on the order of all writes on one connection, which batches and restarts change"
        )
    } else if let Some(name) =
        of_readers.find(|name| step.batched().is_some() && statement.settings.is_on(name))
    {
        format!("PRAGMA {name} does not apply to a statement that runs in batches")
    } else if step.upkeep() == Some(&Upkeep::Vacuum) && !all[step.position..].iter().all(is_upkeep)
    {
        "VACUUM may renumber rows that later statements keep track of".to_owned()
    } else {
        return None;
    };
    Some(Refusal(format!("{problem}; this file cannot run in place")))
}

/// Runs a statement, whether or not it returns rows.
pub fn run_to_end(conn: &Connection, sql: &str) -> rusqlite::Result<()> {
    let mut statement = conn.prepare(sql)?;
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

fn rehearse_rows(
    scratch: &mut Connection,
    functions: &Functions,
    (step, written): (&mut Step, &ParsedSql),
    has_begun: bool,
) -> Result<(), Refusal> {
    let (written, calls) = &calls::find(scratch, functions, written)?;
    let (is_create, is_temporary) =
        (step.begins_with("create"), step.statement.temporary == Temporary::Target);
    step.calls_functions = !calls.is_empty();
    if !(is_create && has_begun) {
        check_compiles(scratch, written)?;
    }
    let mut create = None;
    if is_create && !has_begun {
        let Creation { table, create: empty, .. } = Creation::of(written)
            .ok_or_else(|| Refusal("syntax error; correct the statement".to_owned()))?;
        if !is_temporary && db::relation(scratch, &table)?.is_some() {
            return Ok(());
        }
        run_to_end(scratch, &empty)?;
        create = Some(if calls.is_empty() || is_temporary {
            empty
        } else {
            without_calls(scratch, &table)?
        });
    }
    if !is_temporary && !step.reads_attached && !step.statement.needs_crsqlite() {
        match analyse(scratch, functions, &step.sql) {
            Ok(Some(batched)) => {
                step.how = How::Batched { batched: Box::new(batched), create };
                return Ok(());
            }
            Ok(None) => {}
            Err(refusal) => step.not_in_place = Some(refusal),
        }
    }
    let (sql, _) = calls::find(scratch, functions, &step.sql)?;
    let sql = Creation::of(&sql).map_or(sql, |creation| creation.fill);
    // A statement that `SQLite` cannot compile as it is written cannot run in any way.
    let effects = Effects::of(scratch, &sql);
    let effects =
        effects.map_err(|error| step.not_in_place.clone().unwrap_or_else(|| error.into()))?;
    step.how = How::Plain { effects, reads: reads(scratch, &sql).unwrap_or_default() };
    if step.is_locked_only() {
        run_to_end(scratch, &sql)?;
    }
    Ok(())
}

/// Drops and recreates the empty `table` that a `CREATE TABLE .. AS` has made. dotfill rewrites calls of the user's
/// functions, and `SQLite` has named the columns after the rewritten calls; this restores the author's names. Returns
/// the new `CREATE TABLE` statement, which calls no function.
fn without_calls(scratch: &Connection, table: &str) -> Result<String, Refusal> {
    let create = restore_names(Objects::tables(scratch).named(table).one()?.definition());
    scratch.execute_batch(&format!("DROP TABLE {}; {create}", ident(table)))?;
    Ok(create)
}

/// Checks that `SQLite` compiles the statement as it is written.
fn check_compiles(scratch: &mut Connection, written: &ParsedSql) -> Result<(), Refusal> {
    let Err(error) = scratch.prepare(written).map(drop) else { return Ok(()) };
    let message = db::expr::plain(&error);
    // A view is writable only while its triggers are on.
    if message.ends_with("because it is a view") {
        return Ok(Effects::of(scratch, written).map(drop)?);
    }
    // This build of `SQLite` has no `ORDER BY` and `LIMIT` on `UPDATE` and `DELETE`. dotfill moves those clauses into a
    // `SELECT` that chooses the rows, so the statement is compiled here without them.
    let order = match &written.clauses().body {
        Body::Update { filter, .. } | Body::Delete(filter) => filter.order.as_str(),
        Body::Insert { .. } | Body::Values => "",
    };
    match written.strip_suffix(order).filter(|_| !order.is_empty()) {
        Some(unordered) => Ok(scratch.prepare(unordered).map(drop)?),
        None => Err(error.into()),
    }
}

/// Refuses a statement that uses a name which is reserved for dotfill.
fn check_names(statement: &Statement) -> Result<(), Refusal> {
    let tokens = statement.text.tokens();
    for at in tokens.all().filter(|position| !tokens.is_literal(*position)) {
        let name = tokens.name(at).to_ascii_lowercase();
        if name.starts_with("_dotfill") {
            return Err(Refusal(format!(
                "names such as {} are dotfill's own; use another",
                ident(&name)
            )));
        }
    }
    Ok(())
}
