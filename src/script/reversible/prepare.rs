//! Prepares a rollback: finds the losses, stores them, and has triggers keep them current. The application's tables stay
//! as they are, and an interrupted preparation begins again.

use rusqlite::config::DbConfig;
use rusqlite::types::ToSqlOutput;

use super::behaviour::NewAction;
use super::down::{Down, intact_logs};
use super::follow::{Follower, create_stops};
use super::log::Log;
use super::loss::{Comparison, Loss};
use super::references::Reference;
use super::scratch::Scratch;
use super::script::Script;
use super::switch::check_stops;
use super::{
    Names, Rollback, blocked, intact, kept_of, patch, probe, rowids, schema, sums, untouched,
};
use crate::db::keys::parameters;
use crate::db::quote::{ident, list, shown};
use crate::db::{Doing, Sql};
use crate::job::Job;
use crate::job::budget::TransactionBudget;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::options::RunOptions;
use crate::job::track::{self, Triggers};
use crate::runner::Runner;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way_back::RULES;
use crate::text::table::CreateVirtualTable;

const WHAT: &str = "store what the down file cannot restore";

/// Reads the ledger again: the migration that goes back changes it, and the schema, on another connection.
pub(crate) fn runner<'r, 'a>(job: &'r mut Job<'a>) -> Result<Runner<'r, 'a>> {
    job.session.accept_schema()?;
    job.session.accept_triggers()?;
    let ledger = Ledger::read(job.conn(), job.id())?;
    let ledger = ledger.ok_or_else(|| RunError::never_run(job.id(), &job.db))?;
    Runner::new(job, ledger)
}

fn down_digest(job: &Job<'_>) -> Option<String> {
    job.options.sql.down.as_ref().map(|file| crate::db::hex(&file.digest))
}

/// The rollback that an earlier command has prepared, if it has switched or still fits the schema and the down file.
pub fn prepared(job: &mut Job<'_>) -> Result<Option<Rollback>> {
    let mut runner = runner(job)?;
    let names = Names(runner.ledger.n);
    let rollback = kept_of(&runner.ledger).rollback.clone();
    if rollback.as_ref().is_some_and(|one| one.has_switched) {
        return Ok(rollback);
    }
    crate::statement::history::check_roll_back(runner.job)?;
    intact_logs(runner.job.conn(), runner.job.id(), &runner.ledger)?;
    let (down, schema) = (down_digest(runner.job), schema::digest(runner.job.conn(), names)?);
    let rules = (RULES, runner.job.options.sql.assume_foreign_keys);
    let is_current = |one: &Rollback| {
        (&one.down, &one.schema) == (&down, &schema)
            && (one.rules, one.foreign_keys) == rules
            && one.sums.is_some()
    };
    let Some(rollback) = rollback.filter(is_current) else {
        return Ok(None);
    };
    if patch::has_mismatch(runner.job.conn(), names, kept_of(&runner.ledger))? {
        return Ok(None);
    }
    let accepts_loss = runner.job.options.sql.drop_anyway;
    runner
        .retry_on_schema_change(|runner| {
            store(runner, Rollback { accepts_loss, ..rollback.clone() })
        })
        .map(Some)
}

/// Prepares the rollback of a file that has none.
///
/// # Errors
/// [`RunError::Blocked`] if it has no known right answer.
pub fn prepare(job: &mut Job<'_>) -> Result<Rollback> {
    job.pace.stage(Stage::Preparing, 0, 0);
    let options = job.options;
    let done = runner(job)?.retry_on_schema_change(|runner| {
        // Each further round copies one more table.
        let mut copied = Vec::new();
        loop {
            super::end::drop_work(runner)?;
            match runner.job.pace.wal.checkpointer().beside(|| build(runner, &copied))? {
                Built::Complete(rollback) => return store(runner, *rollback),
                Built::MustCopy(table) => copied.push(table),
            }
        }
    });
    interruptible(options, done)
}

/// Reports a statement that the operator has interrupted as a stop.
pub(super) fn interruptible<T>(options: &RunOptions, done: Result<T>) -> Result<T> {
    match done {
        Err(RunError::Db(_)) if options.cancel.load(std::sync::atomic::Ordering::Relaxed) => {
            Err(RunError::Stopped(crate::job::error::Stop::Interrupted))
        }
        done => done,
    }
}

/// Saves `rollback`, and returns it unless a write stops it.
fn store(runner: &mut Runner<'_, '_>, rollback: Rollback) -> Result<Rollback> {
    runner.transact(|_, ledger| {
        ledger.undo.way_back.iter_mut().for_each(|kept| kept.rollback = Some(rollback.clone()));
        Ok(())
    })?;
    check_stops(runner.job.conn(), runner.job.id(), Names(runner.ledger.n), &rollback)?;
    sums::check_complete(runner.job.id(), kept_of(&runner.ledger), rollback.accepts_loss)?;
    Ok(rollback)
}

enum Built {
    Complete(Box<Rollback>),
    /// The writes do not fit the former rows of the table with this number.
    MustCopy(usize),
}

/// The former tables with the numbers `copied` are not patched.
fn build(runner: &mut Runner<'_, '_>, copied: &[usize]) -> Result<Built> {
    let (ledger, id, options) = (runner.ledger.clone(), runner.job.id(), runner.job.options);
    let schema = schema::digest(runner.job.conn(), Names(ledger.n))?;
    let mut down = Down::new(runner.job.conn(), id, &ledger, options)?;
    let sums = sums::check(runner, &down, options.sql.drop_anyway)?;
    let references = Reference::all(runner.job.conn(), &down)?;
    let patches = intact::compare(runner.job, &mut down, &references, copied)?;
    let (scratch, filled) = Scratch::after_down(runner.job, &down)?;
    let losses = compare(runner.job, &ledger, &scratch, &down, &references)?;
    if !options.sql.drop_anyway {
        untouched::check_rows(&down, &losses)?;
    }
    scratch.execute("DETACH live")?;
    let actions = NewAction::all(runner.job.conn(), &down)?;
    let follower = Follower {
        down: &down,
        actions: &actions,
        losses: &losses,
        references: &references,
        filled: &filled,
    };
    store_losses(runner, &scratch, &follower)?;
    let Script { sql, rebuilt, redefined } = Script::write(&down, &losses, &references)?;
    let rollback = Rollback {
        rules: RULES,
        foreign_keys: options.sql.assume_foreign_keys,
        down: down_digest(runner.job),
        schema,
        sql,
        now: down.equipment.now.clone(),
        double_quoted_text: ledger.settings.double_quoted_text || options.sql.double_quoted_text,
        returned: rowids::list_returned(&down, &losses, |name| rebuilt.contains_key(name)),
        rebuilt,
        redefined,
        patched: patches.iter().map(|patch| patch.stored.clone()).collect(),
        rows: losses.iter().map(|loss| loss.changed + loss.made + loss.destroyed).sum(),
        notes: notes(&down),
        accepts_loss: options.sql.drop_anyway,
        has_switched: false,
        sums: Some(sums),
    };
    for patch in &patches {
        // A rollback that stops leaves the former rows alone.
        check_stops(runner.job.conn(), id, down.names, &rollback)?;
        sums::check_complete(id, down.kept, rollback.accepts_loss)?;
        if !patch.apply(runner, &down)? {
            return Ok(Built::MustCopy(patch.number));
        }
    }
    Ok(Built::Complete(Box::new(rollback)))
}

/// Moves the losses to the application's database, and applies the logs to them.
fn store_losses(
    runner: &mut Runner<'_, '_>,
    scratch: &Scratch<'_>,
    follower: &Follower<'_>,
) -> Result<()> {
    let Follower { down, losses, references, .. } = *follower;
    let mut statements = vec![create_stops(&down.names.work("stops"))];
    statements.extend(
        down.old
            .iter()
            .zip(losses)
            .flat_map(|(pairing, loss)| create_tables(pairing.key().len(), loss)),
    );
    statements
        .extend(references.iter().enumerate().flat_map(|(at, one)| one.indexes(down, losses, at)));
    let mut triggers = Triggers::new(down.names.trigger("follow_"));
    for (at, loss) in losses.iter().enumerate() {
        if let Some(((rows, _), body)) =
            loss.rows.as_ref().zip(Some(follower.on_cascade(at)).filter(|body| !body.is_empty()))
        {
            triggers.add(&format!("rows{at}"), "AFTER DELETE", rows, &[], &body);
        }
    }
    statements.push(triggers.sql());
    runner
        .commit(None, |conn, _| Ok(conn.execute_batch(&statements.join(";\n")).doing(WHAT)?))?;
    for (name, _) in losses.iter().flat_map(|loss| loss.cells.iter().chain(&loss.rows)) {
        load(runner, &scratch.conn, name)?;
    }
    for (at, new) in down.new.iter().enumerate() {
        follow_log(runner, &new.log, &format!("log{at}"), &follower.on_entry(at))?;
    }
    Ok(())
}

/// The loss of each former table.
fn compare(
    job: &Job<'_>,
    ledger: &Ledger,
    scratch: &Scratch<'_>,
    down: &Down<'_>,
    references: &[Reference],
) -> Result<Vec<Loss>> {
    let was_renumbered = schema::was_renumbered(job.conn(), down.names)?;
    let (mut losses, mut sample) = (Vec::new(), None::<Scratch<'_>>);
    for (number, pairing) in down.old.iter().enumerate() {
        let wants_rowids = pairing.table.is_keyless()
            && pairing.old.may_move_rows
            && super::end::count_writes(job.conn(), ledger)? == 0
            && !ledger.list_readers(job.conn(), &pairing.table.name)?.is_empty();
        let mut loss =
            Comparison { scratch, down, number, references, was_renumbered, wants_rowids }.run()?;
        if loss.cells.is_some() {
            let sample = match &mut sample {
                Some(sample) => sample,
                None => sample.insert(Scratch::sample(job, down)?),
            };
            probe::probe(sample, down, pairing, &mut loss)?;
            if loss.tracker.is_none()
                && down.steps.iter().any(|step| step.sql.has_any("row_number rank dense_rank"))
            {
                let problem = format!(
                    "the down file numbers rows, so the rows of {} could get each other's former values",
                    pairing.table.sql()
                );
                return Err(blocked(down.id, problem, "compute each key from its row"));
            }
        }
        losses.push(loss);
    }
    Ok(losses)
}

/// The statements that create the tables of a loss, whose key has so many columns.
fn create_tables(key: usize, loss: &Loss) -> Vec<String> {
    let mut statements = Vec::new();
    if let Some((name, declared)) = &loss.cells {
        let columns = list(
            [declared.clone()].into_iter().chain(loss.dependents.keys().map(|at| format!("b{at}"))),
        );
        let key = list((0..key).map(|n| format!("k{n}")));
        statements.push(track::declare_log(name, &columns));
        statements.push(format!("CREATE UNIQUE INDEX {name}_key ON {name} ({key})"));
    }
    if let Some((name, declared)) = &loss.rows {
        statements.push(track::declare_log(name, declared));
        let index = format!("CREATE INDEX {name}_place ON {name} (place)");
        statements.extend(loss.highest_rowid.map(|_| index));
    }
    statements
}

/// Runs `step`, which does up to so many rows, in short transactions until it does fewer.
pub(super) fn in_batches(
    runner: &mut Runner<'_, '_>,
    step: &mut dyn FnMut(&rusqlite::Connection, u64) -> Result<u64>,
) -> Result<()> {
    let mut is_done = false;
    while !is_done {
        runner.job.turn()?;
        let budget = TransactionBudget { rows: u64::MAX, ..runner.job.pace.budget() };
        let done = runner.job.session.transact(|conn| {
            budget.spend(|rows| step(conn, rows).inspect(|did| is_done = *did < rows))
        })?;
        runner.job.pace.after_commit(done, None);
    }
    Ok(())
}

/// Copies the rows of a table from the private database to the application's. The query runs under the write lock, so
/// it must not sort.
pub(super) fn load(
    runner: &mut Runner<'_, '_>,
    scratch: &rusqlite::Connection,
    table: &str,
) -> Result<()> {
    let mut select = scratch.prepare(&format!("SELECT * FROM {table}")).doing(WHAT)?;
    let count = select.column_count();
    let insert = format!(
        "INSERT INTO {table} ({}) VALUES ({})",
        list(select.column_names().map(str::to_owned)),
        parameters(count)
    );
    let mut rows = select.raw_query();
    in_batches(runner, &mut |conn, limit| {
        let (mut insert, mut copied) = (conn.prepare_cached(&insert).doing(WHAT)?, 0);
        while copied < limit
            && let Some(row) = rows.next().doing(WHAT)?
        {
            (0..count)
                .try_for_each(|at| {
                    insert.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(row.get_ref(at)?))
                })
                .doing(WHAT)?;
            copied += insert.raw_execute().doing(WHAT)? as u64;
        }
        Ok(copied)
    })
}

/// Runs `body` for each entry of a log, and with the last one creates the trigger that runs it for all later ones.
pub(super) fn follow_log(
    runner: &mut Runner<'_, '_>,
    log: &Log,
    name: &str,
    body: &str,
) -> Result<()> {
    if body.is_empty() {
        return Ok(());
    }
    let mut later = Triggers::new(Names(runner.ledger.n).trigger("follow_"));
    later.add(name, "AFTER INSERT", &log.name, &[], body);
    let (conn, log) = (runner.job.conn(), &log.name);
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true).doing(WHAT)?;
    let replay = format!(
        "DROP TRIGGER IF EXISTS temp._dotfill_replay; CREATE TEMP TRIGGER _dotfill_replay AFTER UPDATE ON main.{log} BEGIN {body} END"
    );
    conn.execute_batch(&replay).doing(WHAT)?;
    // No entry is ever deleted, so the rowids have no gaps.
    let (sql, mut done) =
        (format!("UPDATE main.{log} SET op = op WHERE rowid > ?1 AND rowid <= ?1 + ?2"), 0);
    in_batches(runner, &mut |conn, limit| {
        let rows = conn.run(WHAT, &sql, (done, limit))?;
        done += rows;
        if rows < limit {
            later.create(conn)?;
        }
        Ok(rows)
    })?;
    Ok(runner.job.conn().execute_batch("DROP TRIGGER temp._dotfill_replay").doing(WHAT)?)
}

/// What a rollback cannot know, and does not stop for.
fn notes(down: &Down<'_>) -> Vec<String> {
    let (before, after) = (&down.kept.before, &down.kept.after);
    let missing = before.iter().filter(|one| {
        one.kind == "trigger" && !after.iter().any(|other| other.is("trigger", &one.name))
    });
    let missing = missing.map(|one| {
        format!("{} is back, and has not fired for the writes since the switch", one.title())
    });
    let read = down.unlogged.iter().map(|name| {
        format!(
            "the down file has read table {}, whose writes since the switch are unknown",
            ident(name)
        )
    });
    let is_standalone = |one: &&crate::db::application::Definition| {
        CreateVirtualTable::parse(&one.sql).is_some_and(|table| table.content().is_none())
    };
    let dropped = after.iter().filter(is_standalone).map(|one| {
        format!("the virtual {} is dropped, with all that was written to it", one.title())
    });
    missing.chain(read).chain(dropped).map(|note| shown(&note)).collect()
}
