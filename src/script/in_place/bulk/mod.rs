//! Fills a table that the file has created as one batch, so that the table and its indexes are written about once.
//!
//! ```text
//! one snapshot --load--> workspace --place--> twin --index builder--> twin with indexes
//!                        the application's writes --hand_over--> twin <== exchange ==> table
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | [`load`] | evaluates the statement, or reads its stored proposals |
//! | [`workspace`] | a temporary database in which `SQLite` inserts them: it assigns rowids, checks constraints and resolves conflicts |
//! | [`place`] | copies the resulting rows as finished pages to a *twin* of the table, with their undo records |
//! | [`removals`] | logs the parents and the source rows that the application removes |
//! | [`untracked_writes`] | notices writes to the table that no trigger records |
//! | [`hand_over`] | takes out what the application's writes have overtaken, and exchanges the b-trees |
//!
//! The batch commits with that exchange, and the rules of any batch hold at that moment. A source row that has changed
//! since the snapshot becomes a straggler. It is left if the statement is evaluated whole, or if its rows compete.
//!
//! A fill is *declined* if a row fails, or if the application writes to the table in any way. Nothing has taken
//! effect then, and the statement runs in ordinary batches, which name the failing row. After a stop, the next run
//! [discards](crate::runner::aside) the twin and begins again.

mod conflicts;
mod hand_over;
mod keyless;
mod load;
mod place;
mod removals;
mod rows;
mod untracked_writes;
mod workspace;

use rusqlite::{Connection, ErrorCode};

use self::removals::Removals;
use super::method::Method;
use super::write::{Source, Writer};
use super::{postponed, staged};
use crate::analyse::rehearse::{Step, place as place_of};
use crate::analyse::{Batched, Verb};
use crate::cutover::{Storage, Twin, needs_small_batches};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, KeyKind, Sql, Table};
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::thresholds::thresholds;
use crate::job::throttle::Tuning;
use crate::lineage::TableShape;
use crate::migration::script::Ddl;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::reading::Reading;
use crate::runner::{Runner, aside};
use crate::statement::ledger::Ledger;

/// How often one statement is begun in bulk. Batches keep their progress, however often a run is stopped.
const ATTEMPTS_MAX: u32 = 3;

const NEEDS_SMALL_BATCHES: &str =
    "a rate, --stage, --batch-rows-max or --bytes-written-max needs small batches";
const IS_WRITTEN: &str = "the application has written to it";

/// The b-trees that a statement with many rows does not change batch by batch. `plan` and the choice of a way ask this.
#[derive(Debug, Default)]
pub(crate) struct InBulk {
    /// Whether it fills its table in bulk, unless the database or the application prevents that.
    pub fills_table: bool,
    /// The indexes that are [postponed] until after it.
    pub indexes: Vec<String>,
}

impl InBulk {
    /// That of `steps[at]`. `steps` are the statements that `ledger` has not done.
    pub fn of(file: (&Ledger, &RunOptions), steps: &[Step], at: usize) -> Self {
        if steps[at].batched().is_none() {
            return Self::default();
        }
        let indexes = postponed::list_waiting(file, steps, at);
        Self { fills_table: is_expected(file, steps, at), indexes }
    }

    pub fn has_index(&self, name: &str) -> bool {
        self.indexes.iter().any(|index| index.eq_ignore_ascii_case(name))
    }
}

/// See [`InBulk::fills_table`].
pub(super) fn is_expected(file: (&Ledger, &RunOptions), steps: &[Step], at: usize) -> bool {
    Method::foresee(file, (steps, at), false) == Method::Bulk(None)
}

/// Whether the statements that `ledger` has done have created `table`.
pub(super) fn has_created(ledger: &Ledger, table: &str) -> bool {
    ledger
        .undo
        .created
        .iter()
        .any(|one| one.until.is_none() && one.table.eq_ignore_ascii_case(table))
}

/// Whether `steps[at]` will insert into a table that the file has created, and by itself.
pub(super) fn fills_new_table(ledger: &Ledger, steps: &[Step], at: usize) -> bool {
    let Some(batched) = steps[at].batched() else { return false };
    let is_its = |name: &str| name.eq_ignore_ascii_case(&batched.clauses.table);
    let creates_it = |step: &Step| match step.schema_change() {
        Some(Ddl::Create { kind, name }) => step.is_effective && kind == "table" && is_its(&name),
        _ => false,
    };
    let is_new = has_created(ledger, &batched.clauses.table) || steps[..=at].iter().any(creates_it);
    // A purge inserts in the batches of its DELETE.
    let mut verbs = steps[at..].iter().map(|step| step.batched().map(|one| one.verb));
    let may_be_purge = verbs.find(|verb| *verb != Some(Verb::Insert)) == Some(Some(Verb::Delete));
    is_new && !may_be_purge
}

/// Why the file or the flags need batches, as a clause that follows "because".
pub(super) fn find_obstacle(
    (step, batched): (&Step, &Batched),
    options: &RunOptions,
    tuning: &Tuning,
) -> Option<&'static str> {
    // The workspace cannot ignore them, because it has `CHECK` constraints of its own.
    let ignores_checks = step.statement.settings.is_on("ignore_check_constraints");
    obstacle_in_file(batched, options, tuning)
        .or(ignores_checks.then_some("the file ignores CHECK constraints"))
}

/// Whether the statement and the flags allow a bulk fill, if the file has created the table.
pub(super) fn is_allowed(batched: &Batched, options: &RunOptions) -> bool {
    batched.verb == Verb::Insert
        && batched.target.is_some()
        && obstacle_in_file(batched, options, &options.tuning).is_none()
}

/// Why the statement or the flags need batches, as a clause that follows "because".
fn obstacle_in_file(
    batched: &Batched,
    options: &RunOptions,
    tuning: &Tuning,
) -> Option<&'static str> {
    Some(if options.sql.no_pages {
        "--no-pages asks for that"
    } else if needs_small_batches(tuning) || options.sql.bytes_written_max.is_some() {
        NEEDS_SMALL_BATCHES
    } else if !batched.effects.triggers.is_empty() || batched.writes().count() > 1 {
        "the statement fires triggers or foreign key actions"
    } else if batched.defers_foreign_keys {
        "its rows refer to each other"
    } else if batched.looks_up_in_upsert() {
        "its ON CONFLICT clause has a subquery"
    } else if !batched.query.calls.is_empty() {
        "the statement calls your functions"
    } else {
        return None;
    })
}

/// The same for the database as it is.
fn obstacle_in_database(runner: &Runner<'_, '_>, table: &Table) -> Result<Option<&'static str>> {
    let (conn, ledger) = (runner.job.conn(), &runner.ledger);
    let own = format!("_dotfill_watch_{}_", ledger.n);
    let of_others = Objects::triggers(conn).on_table(&table.name).prefixed("_dotfill_");
    let is_stopped_often = ledger
        .fill_attempts
        .is_some_and(|(position, count)| position == ledger.done.len() && count >= ATTEMPTS_MAX);
    Ok(Some(if is_stopped_often {
        "earlier runs have not finished it in one piece"
    } else if of_others.not_prefixed(&own).exists()? {
        "another migration tracks it"
    } else if load::is_written(conn, RowStates::of(&runner.marks, &table.name))? {
        IS_WRITTEN
    } else {
        return Ok(obstacle_in_format(conn)?);
    }))
}

/// The same for the format of its file.
pub(crate) fn obstacle_in_format(conn: &Connection) -> Result<Option<&'static str>, DbError> {
    if conn.setting::<String>("encoding")? != "UTF-8" {
        return Ok(Some("the database is in UTF-16"));
    }
    crate::pages::obstacle(conn)
}

/// The error that ends a fill and rolls its open transaction back. `why` follows "because".
fn declined(why: &str) -> RunError {
    RunError::TakenBack { message: why.to_owned() }
}

/// Why batches should take over after `error`. They meet it again if it is more than a limit of this module.
fn reason_to_decline(error: RunError) -> Result<String> {
    match error {
        RunError::TakenBack { message } => Ok(message),
        RunError::Index { .. } => Ok("one of its indexes refuses a row".to_owned()),
        RunError::Db(DbError::Sql { source, .. })
            if db::is_statement_error(&source)
                || source.sqlite_error_code() == Some(ErrorCode::DiskFull) =>
        {
            Ok(format!("building it aside has failed: {}", db::expr::plain(&source)))
        }
        error => Err(error),
    }
}

/// What the stages of one fill share.
struct Fill {
    table: Table,
    /// The same under the name of the twin.
    twin: Table,
    storage: Storage,
    removals: Vec<Removals>,
}

/// Stores all rows of the statement of `writer` in bulk and moves its checkpoint to their end, or leaves them to batches.
pub(super) fn run(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
) -> Result<()> {
    let batched = writer.batched;
    let (Some(table), Method::Bulk(why)) = (&batched.target, writer.method.decided.clone()) else {
        return Ok(());
    };
    let has_begun = writer.change.counters.rows_passed > 0
        || runner.ledger.verified < runner.ledger.last_record(runner.job.conn())?;
    if has_begun {
        return Ok(());
    }
    let why = if why.is_some() { why } else { obstacle_in_database(runner, table)? };
    let (monitor, at) =
        (runner.job.monitor, place_of(runner.job.migration, &writer.step.statement));
    // Batches that only append their rows write no more than a bulk fill.
    let may_scatter = table.key_kind == KeyKind::WithoutRowid
        || Objects::indexes(runner.job.conn())
            .on_table(&table.name)
            .not_prefixed("_dotfill")
            .exists()?;
    let explain = |why: &str| {
        let line = format!("{at}: table {} is filled in batches, because {why}", table.sql());
        monitor.note(&line);
        if may_scatter {
            monitor.slow(&line);
        }
    };
    if let Some(why) = why {
        if writer.change.rows_total >= thresholds().bulk_rows {
            explain(why);
        }
        return Ok(());
    }
    let is_staged = runner.ledger.current().is_some_and(|one| one.staged.is_some());
    if writer.source == Source::Staged && !is_staged {
        staged::stage(runner, writer, reading)?;
    }
    let checkpointer = runner.job.pace.wal.checkpointer();
    if let Err(error) = checkpointer.beside(|| fill(runner, writer, reading, &table.name)) {
        explain(&reason_to_decline(error)?);
    }
    aside::discard(runner)
}

fn fill(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
    name: &str,
) -> Result<()> {
    let shape = TableShape::read(runner.job.conn(), name)?;
    if !load::is_worthwhile(runner, writer, reading, &shape.table)? {
        return Ok(());
    }
    let fill = Fill::begin(runner, writer, &shape)?;
    let loaded = load::run(runner, writer, reading, &fill)?;
    place::store_rows(runner, reading, &fill, &loaded)?;
    db::release_free_memory();
    btree::build(runner.job, &fill.indexes(), Writers::Nobody)?;
    place::store_blocks(runner, writer.step, &loaded.workspace)?;
    hand_over::run(runner, writer, reading, &fill, loaded)
}

impl Fill {
    /// Creates the empty twin and the logs.
    fn begin(runner: &mut Runner<'_, '_>, writer: &Writer<'_>, shape: &TableShape) -> Result<Self> {
        let (conn, table) = (runner.job.conn(), shape.table.clone());
        let storage = Storage::read(conn, shape)?;
        if !storage.has_twin(shape) {
            return Err(declined("its key descends, and it has a UNIQUE constraint"));
        }
        let mut twin = table.clone();
        twin.name = aside::twin(&runner.ledger);
        let removals = Removals::all(conn, writer.batched, &table, &twin.name)?;
        let fill = Self { table, twin, storage, removals };
        runner.commit(None, |conn, ledger| {
            let position = ledger.done.len();
            let earlier = ledger.fill_attempts.filter(|(at, _)| *at == position);
            ledger.fill_attempts = Some((position, earlier.map_or(0, |(_, count)| count) + 1));
            ledger.begin_aside(ledger.last_record(conn)?)?;
            Ok(fill.create(conn)?)
        })?;
        for (index, own) in fill.indexes().iter().zip(&fill.storage.indexes) {
            if !btree::can_build(runner.job, index)? {
                return Err(declined(&format!(
                    "index {} cannot be built online",
                    ident(&own.name)
                )));
            }
        }
        Ok(fill)
    }

    fn create(&self, conn: &Connection) -> Result<(), DbError> {
        self.storage.create(conn, &self.twin.name, Twin::TableOnly)?;
        self.removals.iter().try_for_each(|removals| removals.create(conn))
    }

    /// The indexes of the twin. Building them is what finds duplicates.
    fn indexes(&self) -> Vec<NewIndex> {
        let mut twins = self.storage.twins(&self.twin.name);
        for (twin, _) in twins.iter_mut().zip(&self.storage.indexes).filter(|(_, of)| of.is_unique)
        {
            twin.sql = twin.sql.replacen("CREATE INDEX", "CREATE UNIQUE INDEX", 1);
        }
        twins
    }
}
