//! What is refused, and what gets a warning, when a SQL file meets replicated tables.

use rusqlite::Connection;

use super::once::{Claim, ForeignClaims};
use super::{
    ReplicatedTables, Stamping, consent, corrosion, cost, derive, records_per_row, trial, way,
};
use crate::analyse::rehearse::{Step, refused};
use crate::analyse::{Batched, Refusal};
use crate::db::crdt::crsqlite::damage::{self, Damage, UNIQUE_STOPS_MERGES};
use crate::db::crdt::crsqlite::{CrTable, misfit};
use crate::db::crdt::{Environment, environment};
use crate::db::quote::{ident, text};
use crate::db::{DbError, Table};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::report::planned::Warning;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::migration::script::crsql::Control;
use crate::text::name::SqlName;
use crate::warning::{self, Concern};

/// What a key and a value are taken to need where no sample has measured them.
const ASSUMED_BYTES: u64 = 8;

const SCHEMA_FIRST: &str = "; they need the schema changes of this file before they can merge it";

const OFFER: &str = "with --derive, each replica computes the values itself, without change \
                     records, and users' writes win";

/// Refuses a statement that would escape replication or break it, and adds warnings to `steps`.
/// `schema` has the schema that they find, if that is not the one of `conn`.
pub(crate) fn check(
    (conn, schema): (&Connection, Option<&Connection>),
    migration: &Migration,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<()> {
    derive::check_is_not_marked(conn, migration)?;
    let environment = environment(conn)?;
    if !environment.crsqlite && !steps.iter().any(|step| step.statement.needs_crsqlite()) {
        return Ok(());
    }

    let mut checker = Checker {
        conn,
        migration,
        options,
        may_replicate: consent::is_given(conn, migration, options)?,
        misfit: misfit(conn, &environment)?,
        environment,
        tables: ReplicatedTables::read(conn)?,
        repaired: Vec::new(),
        claims: ForeignClaims::read(conn, migration, options)?,
        is_derivable: derive::is_derivable(conn, migration),
        has_altered: false,
    };
    let (allowed, mut unit_start) = (warning::allowed(migration), 0);
    let mut stamping = Stamping::new(conn)?;
    for at in 0..steps.len() {
        let stamped = stamping.pass(conn, &steps[at..]);
        let step = &mut steps[at];
        if checker.tables.open_alter().is_none() {
            unit_start = at;
        }
        checker.check(step).map_err(|refusal| refused(migration, &step.statement, refusal))?;
        let warning = checker.warning(step)?.or(stamp_warning(conn, step, &stamped)?);
        step.warnings.extend(warning.filter(|one| !allowed.contains(&one.name.as_str())));
        checker.tables.follow(&step.statement);
    }

    if let Some(table) = checker.tables.open_alter() {
        let problem = format!(
            "this alter is never committed, so the table would stop replicating; add \
             SELECT crsql_commit_alter({})",
            text(table)
        );
        return Err(refused(migration, &steps[unit_start].statement, Refusal(problem)));
    }
    trial::rehearse((conn, schema), migration, steps, options)
}

struct Checker<'c> {
    conn: &'c Connection,
    migration: &'c Migration,
    options: &'c RunOptions,
    may_replicate: bool,
    environment: Environment,
    /// How cr-sqlite's tables differ from the layouts that are known.
    misfit: Option<String>,
    tables: ReplicatedTables,
    /// The tables that have got new triggers from earlier statements, in lower case.
    repaired: Vec<String>,
    claims: ForeignClaims,
    is_derivable: bool,
    /// Whether an earlier statement has changed the replicated schema.
    has_altered: bool,
}

impl Checker<'_> {
    fn check(&mut self, step: &Step) -> Result<(), Refusal> {
        let altered = self.tables.altered_without_call(step);
        for table in step
            .written_tables()
            .chain(step.ddl().and_then(Ddl::changed_table).map(SqlName::as_str))
        {
            self.check_is_intact(table)?;
        }

        if let Some(Ddl::Drop { name, .. }) = step.ddl()
            && name.to_ascii_lowercase().contains("__crsql_")
        {
            let name = ident(name);
            return Err(Refusal(format!("{name} belongs to cr-sqlite; use crsql_as_table")));
        }
        if self.environment.corrosion {
            corrosion::check(self.conn, &self.tables, step, self.options)?;
        }
        if altered.is_some() || step.statement.needs_crsqlite() {
            self.check_has_extension(altered.map(SqlName::as_str))?;
            self.check_calls(step)?;
            self.has_altered |= altered.is_some() || !self.repaired.is_empty();
        }
        if let (Some(table), Some(Ddl::Drop { .. } | Ddl::RenameTable { .. })) =
            (altered, step.ddl())
        {
            return Err(Refusal(format!(
                "table {} is replicated, and this would leave its clock table behind; put a \
                 rebuild between crsql_begin_alter and crsql_commit_alter, or first end its \
                 replication with SELECT crsql_as_table({})",
                ident(table),
                text(table)
            )));
        }

        let is_locked = self.tables.open_alter().is_some() || step.statement.needs_crsqlite();
        if is_locked && (step.calls_functions || step.upkeep().is_some()) {
            let problem = "this would run in cr-sqlite's transaction, where maintenance and your \
                           functions cannot; move it into a statement after the alter";
            return Err(Refusal(problem.to_owned()));
        }

        // The refusal for another replica's claim comes below.
        if !self.may_replicate
            && self.claims.at(step.position).is_none()
            && let Some(table) = consent::needed_for(&self.tables, self.migration, step)
        {
            let (file, records) = ((self.migration, self.options), self.describe_records(step)?);
            return Err(consent::refusal(self.conn, file, table, &records));
        }
        let Some(table) = step.written_tables().find(|one| self.tables.is_recording(one)) else {
            return Ok(());
        };
        self.check_write(step).map_err(|Refusal(problem)| {
            Refusal(format!("table {} is replicated: {problem}", ident(table)))
        })
    }

    /// Refuses a table whose layout is unknown, or whose writes are not recorded.
    fn check_is_intact(&self, table: &str) -> Result<(), Refusal> {
        if let Some(problem) = &self.misfit
            && (self.tables.contains(table) || damage::has_triggers(self.conn, table)?)
        {
            return Err(unknown_layout(problem));
        }
        if self.repaired.contains(&table.to_ascii_lowercase())
            || !CrTable::exists(self.conn, table)?
        {
            return Ok(());
        }

        match damage::unrecorded_writes(self.conn, table)? {
            Some(Damage { problem, remedy }) => Err(Refusal(format!("{problem}; first, {remedy}"))),
            None => Ok(()),
        }
    }

    fn check_has_extension(&self, altered: Option<&str>) -> Result<(), Refusal> {
        let subject = altered.map_or_else(
            || "this statement uses cr-sqlite".to_owned(),
            |table| format!("table {} is replicated", ident(table)),
        );
        if let Some(problem) = &self.misfit {
            return Err(unknown_layout(problem));
        }
        if self.environment.corrosion {
            return Err(Refusal(format!(
                "{subject}, and the Corrosion agent owns the schema, to which it can only add; \
                 for a new column, first `dotfill fleet start MIGRATION --rolling --nodes NAMES --db \
                 FILE`, so that no merge fails between the reloads; then put what `dotfill schema \
                 MIGRATION --db FILE` prints into the schema files of every node, and reload the \
                 agents; without that order, repeat the command afterwards"
            )));
        }

        if trial::has_extension(self.options)? {
            return Ok(());
        }
        let offer = if self.is_derivable { format!("; or, {OFFER}") } else { String::new() };
        Err(Refusal(format!("{subject}; name the extension with --crsqlite PATH{offer}")))
    }

    fn check_calls(&mut self, step: &Step) -> Result<(), Refusal> {
        let calls = step.statement.control_calls();
        let control = step.statement.crsql_functions().into_iter().find_map(Control::named);
        if let Some(control) = control.filter(|_| calls.is_empty()) {
            return Err(Refusal(format!(
                "dotfill must know the table of {control} in advance; write \
                 SELECT {control}('TABLE') as a statement of its own"
            )));
        }

        for call in calls {
            let problem = match (call.control, self.tables.is_altering(&call.table)) {
                (Control::CommitAlter, false) => "no crsql_begin_alter comes before this; add it",
                (Control::BeginAlter, true) => "this table's alter has begun already; commit it",
                (Control::AsOrdered | Control::Finalize, _) => continue,
                _ => {
                    self.repaired.push(call.table.to_ascii_lowercase());
                    continue;
                }
            };
            return Err(Refusal(problem.to_owned()));
        }
        Ok(())
    }

    /// Refuses a write that this process cannot have replicated, or that another replica has made.
    fn check_write(&self, step: &Step) -> Result<(), Refusal> {
        if self.options.user_triggers_skipped {
            let problem = "its change records come from triggers; leave out --user-triggers skip";
            return Err(Refusal(problem.to_owned()));
        }
        if let Some(Claim { site, .. }) = self.claims.at(step.position) {
            return Err(Refusal(format!(
                "replica {site} has run a file of this name, so this statement may change its rows \
                 a second time; run the file there, or pass --run-again"
            )));
        }

        way(self.conn, self.options).map(drop).map_err(|Refusal(problem)| {
            Refusal(if self.is_derivable { format!("{problem}; or, {OFFER}") } else { problem })
        })
    }

    fn warning(&self, step: &Step) -> Result<Option<Warning>, DbError> {
        let line = step.statement.line;
        if let Some(table) = step.indexed_table().filter(|table| self.tables.contains(table))
            && step.is_effective
            && step.sql.creates_unique_index()
        {
            let message = format!("table {} is replicated: {UNIQUE_STOPS_MERGES}", ident(&table));
            let remedy = "leave out UNIQUE";
            return Ok(Some(Concern::ReplicatedUnique.warning(line, message, remedy)));
        }

        let Some(table) = step.written_tables().find(|one| self.tables.contains(one)) else {
            return Ok(None);
        };
        let message = if self.tables.is_altering(table) {
            "inside the alter, cr-sqlite does not record this write, so rows that are on their way \
             from other replicas miss it"
                .to_owned()
        } else {
            format!(
                "this write belongs on one replica only; it sends {} to each other replica, and \
                 can overwrite writes that are still on their way from there{}",
                self.describe_records(step)?,
                if self.has_altered { SCHEMA_FIRST } else { "" }
            )
        };
        let remedy = match consent::needed_for(&self.tables, self.migration, step) {
            Some(_) if self.is_derivable => &format!("it runs only with --replicate; {OFFER}"),
            Some(_) => "it runs only with --replicate; see `dotfill guide replicas`",
            None => "see `dotfill guide replicas`",
        };
        Ok(Some(Concern::ReplicatedWrite.warning(line, message, remedy)))
    }

    fn describe_records(&self, step: &Step) -> Result<String, DbError> {
        let driver = step.batched().and_then(Batched::driver);
        let live = driver.and_then(|table| Table::read_to_index(self.conn, &table.name).ok());
        let Some((batched, table)) = step.batched().zip(live) else {
            return Ok("change records".to_owned());
        };

        let bytes = (ASSUMED_BYTES, ASSUMED_BYTES * records_per_row(batched));
        let cost = cost(batched, table.count_rows(self.conn)?, bytes);
        Ok(format!(
            "up to {} change records (about {} KiB with short values)",
            cost.change_records,
            cost.wire_bytes_per_replica.div_ceil(1024)
        ))
    }
}

/// The warning about the first table with rows among those that `step` has `stamped`.
fn stamp_warning(
    conn: &Connection,
    step: &Step,
    stamped: &[String],
) -> Result<Option<Warning>, DbError> {
    for table in stamped.iter().filter_map(|name| Table::read_to_index(conn, name).ok()) {
        if table.count_rows_up_to(conn, 1)? > 0 {
            let message = format!(
                "cr-sqlite makes a change record for each value of table {} that has none yet, on \
                 every replica that runs this",
                table.sql()
            );
            let remedy = "`dotfill plan` counts them";
            return Ok(Some(Concern::ReplicatedWrite.warning(
                step.statement.line,
                message,
                remedy,
            )));
        }
    }
    Ok(None)
}

pub(super) fn unknown_layout(problem: &str) -> Refusal {
    Refusal(format!(
        "the tables of cr-sqlite are neither those of 0.16 nor of 0.17: {problem}; use a replica \
         with one of these versions"
    ))
}
