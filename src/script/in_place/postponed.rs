//! Postpones an index that the file creates until after the file's last write to the indexed columns. Otherwise each
//! row of a batch would dirty a different leaf of that index.
//!
//! The postponed `CREATE INDEX` counts as done, and [`Owed::postponed`](crate::statement::ledger::Owed::postponed)
//! holds that statement's position until the index exists. Its undo record is written only when the index is built. An
//! index waits only for statements that are known to run in the same way without it.

use rusqlite::Connection;

use super::plain;
use crate::analyse::fallible::index_may_fail;
use crate::analyse::rehearse::{How, Step, statements};
use crate::analyse::{Batched, Verb, settings};
use crate::cutover::needs_small_batches;
use crate::db::foreign_keys::references_to;
use crate::db::schema::{Object, Objects};
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::btree;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::thresholds::thresholds;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::runner::Runner;
use crate::runner::replicated;
use crate::statement::ledger::Ledger;
use crate::text::index::CreateIndex;
use crate::text::name::SqlName;

/// The most statements for which an index waits.
const STATEMENTS_MAX: usize = 256;

/// The table-valued functions whose rows depend only on their arguments.
pub(crate) const ROW_FUNCTIONS: [&str; 5] =
    ["json_each", "json_tree", "jsonb_each", "jsonb_tree", "generate_series"];

/// An index that is not unique, and so cannot make a write fail.
struct Index {
    name: SqlName,
    table: SqlName,
    /// The indexed terms and the `WHERE` clause of the index.
    body: ParsedSql,
    first_column: Option<String>,
}

impl Index {
    fn created_by(step: &Step) -> Option<Self> {
        let Ddl::Create { .. } = step.ddl()? else { return None };
        let form = CreateIndex::parse(&step.sql)?;
        let is_plain = !form.is_unique && !index_may_fail(&step.sql);
        (is_plain && step.is_effective && step.rebuild.is_none()).then(|| Self {
            body: ParsedSql::new(form.body),
            first_column: form.first_column().map(ToString::to_string),
            name: form.name,
            table: form.table,
        })
    }

    fn is_on(&self, table: &str) -> bool {
        self.table == table
    }

    fn has_any<'c>(&self, columns: impl IntoIterator<Item = &'c String>) -> bool {
        columns.into_iter().any(|column| self.body.mentions(&[column]))
    }

    /// Whether `batched` changes entries of the index.
    fn is_written_by(&self, batched: &Batched) -> bool {
        let Some(table) = batched.target.as_ref().filter(|table| self.is_on(&table.name)) else {
            return false;
        };
        let names = table.columns.iter().map(|column| column.name.to_string());
        let indexed: Vec<String> = names.filter(|name| self.has_any([name])).collect();
        batched.verb == Verb::Insert
            || table.with_bases(&indexed).iter().any(|name| batched.query.sets.contains(name))
    }

    /// Whether `step` has the same cost and the same result without the index.
    fn is_unused_by(&self, step: &Step) -> bool {
        let batched = match (&step.how, step.ddl()) {
            _ if step.rebuild.is_some() => return false,
            (How::Batched { batched, .. }, _) => batched,
            (How::Plain { .. }, Some(Ddl::Create { kind, .. })) => {
                return kind == "table" || kind == "index" || !step.sql.mentions(&[&self.table]);
            }
            (How::Plain { .. }, Some(Ddl::AddColumn { .. })) => return true,
            (How::Plain { effects, reads }, None) => {
                return matches!(step.statement.action, Action::Header(_))
                    || step.statement.action == Action::Rows
                        && step.sql.inserts_values()
                        && effects.triggers.is_empty()
                        && !step.sql.clauses().replaces()
                        && !reads.keys().any(|table| self.is_on(table));
            }
            _ => return false,
        };
        // A statement that scans its table in ranges of keys uses no index of that table. Any other read may get its
        // rows in the index's order, even if it reads only the key.
        let is_walk = !batched.query.is_ordered()
            && !batched.query.follows_plan
            && !batched.moves_rows()
            && !self.has_any(&batched.join_keys)
            && (batched.verb == Verb::Update || !self.has_any(&batched.own_reads));
        let reads = if is_walk { batched.other_reads.clone() } else { batched.reads() };
        batched.verb != Verb::Delete
            && !reads.keys().any(|table| self.is_on(table))
            && !batched.looks_up_in_upsert()
            && !batched.may_replace()
            && batched.writes().all(|(table, _)| table == batched.clauses.table)
    }

    /// How many of the `later` statements run before the index is built. `counts` says whether a statement writes
    /// enough rows to justify the wait.
    fn delay(&self, later: &[Step], counts: &dyn Fn(usize, &Batched) -> bool) -> usize {
        let mut of_file = later.split_inclusive(|step| step.statement.settings.ends_member);
        let near = of_file.next().unwrap_or_default().iter().take(STATEMENTS_MAX);
        let mut passed = near.take_while(|step| self.is_unused_by(step)).count();
        // The `INSERT`s just before a `DELETE` may run in that `DELETE`'s batches, so the index cannot wait for them
        // either.
        let has_verb = |position: usize, verb| {
            later.get(position).and_then(Step::batched).is_some_and(|batched| batched.verb == verb)
        };
        if has_verb(passed, Verb::Delete) {
            while passed > 0 && has_verb(passed - 1, Verb::Insert) {
                passed -= 1;
            }
        }
        let is_write = |position: &usize| {
            later[*position]
                .batched()
                .is_some_and(|batched| self.is_written_by(batched) && counts(*position, batched))
        };
        let Some(last) = (0..passed).rfind(is_write) else { return 0 };
        // Do not postpone the index if a later statement names it. A run that continues the migration would check that
        // statement against a schema without the index.
        if later.iter().any(|step| step.sql.mentions(&[&self.name])) { 0 } else { last + 1 }
    }
}

/// Whether the finished statement `done`, at position `at`, forbids further postponing of the index at `position`. An
/// earlier `DROP INDEX` does, because the application may need the new index as a replacement. So does the last
/// statement of one of several migrations that run together, because each of those is recorded as soon as it is done.
fn ends_wait(position: usize, (at, done): (usize, &Statement)) -> bool {
    if at < position {
        return matches!(&done.action, Action::Schema(Ddl::Drop { kind, .. }) if kind == "index");
    }
    done.settings.ends_member
}

/// The names of the indexes that earlier `steps` create, and that do not exist yet while `steps[at]` writes many rows.
pub(crate) fn list_waiting(steps: &[Step], at: usize) -> Vec<SqlName> {
    let waiting = (at.saturating_sub(STATEMENTS_MAX)..at).filter_map(|position| {
        let index = Index::created_by(&steps[position])?;
        let mut done = steps[..=position].iter().map(|step| &step.statement).enumerate();
        let waits = position + index.delay(&steps[position + 1..], &|_, _| true) >= at;
        (waits && !done.any(|done| ends_wait(position, done))).then_some(index.name)
    });
    waiting.collect()
}

/// Whether the index that `step` creates should wait at least until the first of the `later` statements has run.
fn should_wait(runner: &Runner<'_, '_>, step: &Step, later: &[Step]) -> Result<bool> {
    let (conn, migration) = (runner.job.conn(), runner.job.migration);
    let Some(index) = Index::created_by(step) else { return Ok(false) };
    let is_large = |name: &str| {
        let rows = thresholds().postponing_rows;
        let table = Table::read_to_index(conn, name);
        table.and_then(|table| table.count_rows_up_to(conn, rows)).is_ok_and(|count| count >= rows)
    };
    let is_new = runner
        .ledger
        .undo
        .created
        .iter()
        .any(|created| created.until.is_none() && index.is_on(&created.table));
    let options = runner.job.options;
    let fills_its_table = |batched: &Batched| {
        batched.verb == Verb::Insert
            && index.is_on(&batched.clauses.table)
            && batched.sources.iter().any(|name| is_large(name))
    };
    let counts = |position: usize, batched: &Batched| {
        // The table may be empty now, and be filled by an earlier statement.
        let follows_fill = is_new
            && batched.verb == Verb::Update
            && later[..position].iter().any(|step| step.batched().is_some_and(fills_its_table));
        // Without an index on a foreign key, `SQLite` scans the whole table whenever the application deletes a parent
        // row. So such an index does not wait for batches that may take long.
        let may_take_long =
            batched.verb == Verb::Insert || follows_fill || needs_small_batches(&options.tuning);
        (follows_fill || batched.sources.iter().any(|name| is_large(name)))
            && (!may_take_long || finds_children(conn, &index).is_ok_and(|finds| !finds))
    };
    let delay = index.delay(later, &counts);
    if delay == 0 || is_named_in_schema(conn, &index)? {
        return Ok(false);
    }
    for (at, passed) in later[..delay].iter().enumerate() {
        if !reads_only_rows(conn, passed, &later[..at])?
            || replicated::begins_unit(conn, passed)?
            || replicated::written(conn, passed)?.is_some()
            || changes_parent_key(conn, &index, passed)?
            || is_searched_by_trigger(conn, &index, passed)?
        {
            return Ok(false);
        }
    }
    let done = statements(migration).iter().enumerate();
    Ok(!done.take(later[0].position).any(|done| ends_wait(step.position, done)))
}

/// Whether a view or a trigger may name `index` in an `INDEXED BY` clause.
fn is_named_in_schema(conn: &Connection, index: &Index) -> Result<bool, DbError> {
    let users = Objects::of(conn).kinds(&["trigger", "view"]).mentioning("indexed");
    Ok(users.definitions()?.into_iter().any(|sql| ParsedSql::new(sql).mentions(&[&index.name])))
}

/// Whether `step` reads only ordinary tables, views and [`ROW_FUNCTIONS`]. `sqlite_schema`, pragma functions and other
/// virtual tables could reveal that an index is missing. The `earlier` steps have not run yet, and may create tables
/// that `step` reads.
fn reads_only_rows(conn: &Connection, step: &Step, earlier: &[Step]) -> Result<bool, DbError> {
    for name in step.reads().keys() {
        let creator = earlier
            .iter()
            .find(|earlier_step| earlier_step.given_name().is_some_and(|given| given == name));
        let is_ordinary = match (db::relation(conn, name)?, creator) {
            (Some([kind, ..]), _) => kind == "table" || kind == "view",
            (None, Some(creator)) => !creator.sql.creates_virtual_table(),
            (None, None) => ROW_FUNCTIONS.iter().any(|it| it.eq_ignore_ascii_case(name)),
        };
        if !is_ordinary || name.starts_with("sqlite_") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether `index` begins with a column of a foreign key.
fn finds_children(conn: &Connection, index: &Index) -> Result<bool, DbError> {
    let sql = "SELECT 1 FROM pragma_foreign_key_list(?1) WHERE \"from\" = ?2 COLLATE NOCASE";
    conn.has("list foreign keys", sql, (&index.table, &index.first_column))
}

/// Whether `SQLite` may search `index` for the children of the rows that `step` updates.
fn changes_parent_key(conn: &Connection, index: &Index, step: &Step) -> Result<bool, DbError> {
    let Some(batched) = step.batched() else { return Ok(false) };
    let Ok(table) = Table::read_to_index(conn, &batched.clauses.table) else { return Ok(false) };
    let unique = db::replace::Collisions::all(conn, &table)?;
    let mut updated = batched.writes().flat_map(|(_, writes)| &writes.updates);
    Ok(updated.any(|column| unique.columns().contains(column))
        && references_to(conn, &table.name)?.iter().any(|key| index.is_on(&key.child)))
}

/// Whether a trigger that `step` fires may use `index`, because the trigger has a query or names one of the indexed
/// columns.
fn is_searched_by_trigger(conn: &Connection, index: &Index, step: &Step) -> Result<bool, DbError> {
    let Some(effects) = step.effects().filter(|effects| !effects.triggers.is_empty()) else {
        return Ok(false);
    };
    let Ok(table) = Table::read_to_index(conn, &index.table) else { return Ok(true) };
    let indexed = table.columns.iter().filter(|column| index.body.mentions(&[&column.name]));
    let indexed: Vec<&str> = indexed.map(|column| column.name.as_str()).collect();
    for name in effects.triggers.keys() {
        // The trigger may not exist yet, because an earlier statement has yet to create it.
        let Some(sql) = db::definition(conn, "trigger", name)? else { return Ok(true) };
        let sql = ParsedSql::new(sql);
        if sql.reads_table() || sql.mentions(&indexed) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Postpones the first of `steps` if it creates an index that should wait. Returns true if it was postponed.
pub(crate) fn postpone(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<bool> {
    let step = &steps[0];
    let Some(Ddl::Create { name, .. }) = step.ddl() else { return Ok(false) };
    if !should_wait(runner, step, &steps[1..])?
        || btree::is_building(runner.job.conn(), runner.job.id(), name)?
    {
        return Ok(false);
    }
    runner.transact(|_, ledger| {
        ledger.done.push(step.statement.digest.clone());
        ledger.owed.postponed.push(step.position);
        Ok(())
    })?;
    Ok(true)
}

/// Analyses the `CREATE INDEX` statements that are still postponed, against the database of `conn`.
fn list_steps(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &Ledger,
) -> Result<Vec<Step>, DbError> {
    let mut steps = Vec::new();
    for position in ledger.owed.postponed.iter().copied() {
        let Some(statement) = statements(migration).get(position) else { continue };
        let statement = settings::resolve(statement, ledger.start(), options);
        let sql = statement.text.clone();
        let mut step = Step::new(position, statement, sql, How::default());
        // The application may have created the index meanwhile.
        step.is_effective = Object::named(conn, &step.given_name().unwrap_or_default())?.is_none();
        steps.push(step);
    }
    Ok(steps)
}

/// Creates the postponed indexes in `scratch`, an empty copy of the schema, so that the rest of the migration is
/// planned as in its first run.
pub(crate) fn rehearse(runner: &Runner<'_, '_>, scratch: &Connection) -> Result<(), DbError> {
    let file = (runner.job.migration, runner.job.options);
    for step in list_steps(scratch, file, &runner.ledger)?.iter().filter(|step| step.is_effective) {
        match scratch.execute_batch(&step.sql) {
            // The error is reported later, when the index is built.
            Err(error) if db::is_statement_error(&error) => {}
            created => created.doing("copy the schema")?,
        }
    }
    Ok(())
}

/// Builds each postponed index that the remaining statements, `later`, give no further reason to postpone.
pub(crate) fn build_due(runner: &mut Runner<'_, '_>, later: &[Step]) -> Result<()> {
    if runner.ledger.current().is_some() && !later.is_empty() {
        return Ok(());
    }
    let file = (runner.job.migration, runner.job.options);
    for step in list_steps(runner.job.conn(), file, &runner.ledger)? {
        if !should_wait(runner, &step, later)? {
            runner.route(false)?;
            // Only the index is created. The later steps are passed so that their tables stay tracked.
            plain::run_neighbours(runner, &[&[step], later].concat())?;
        }
    }
    Ok(())
}
