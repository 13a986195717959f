//! A statement that `SQLite` has checked, with what it reads and writes, and the ways in which it can run.
//!
//! Such a statement is a *step*. A step runs *in place* if it writes the application's table directly, and not a copy.
//!
//! An *online alter* is a schema change of a table that cr-sqlite replicates. It runs as a cut-over, so that the write
//! lock is not held while cr-sqlite rewrites its bookkeeping tables.

use std::time::Duration;

use rusqlite::Connection;

use super::creation::Creation;
use super::doubts::Doubt;
use super::query::Rows;
use super::rebuild::{Part, REBUILD};
use super::references::Dangling;
use super::rolled_back::Trial;
use super::{Batched, Reads, Refusal};
use crate::db::effects::{Effects, TableWrites};
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::job::state::ChangeRow;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement, Temporary, Upkeep};
use crate::text::clauses::Body;
use crate::text::name::SqlName;

/// One statement of a SQL file, with everything that the analysis has found out about it.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Step {
    /// The statement's position in the file, from 0.
    pub position: usize,
    /// The parsed statement, with the settings under which it runs, such as whether foreign keys are enforced.
    pub statement: Statement,
    /// The statement's text, rewritten so that every call for the current time gives one instant, fixed for the whole
    /// file.
    pub sql: ParsedSql,
    pub how: How,
    /// False for a change of the schema that does nothing because of `IF EXISTS` or `IF NOT EXISTS`.
    pub is_effective: bool,
    /// If the statement cannot run in place: the reason. It can then run only if the whole file is one transaction.
    pub not_in_place: Option<Refusal>,
    /// Whether the statement may repair a deferred foreign key that an earlier statement violates. In place, each
    /// statement commits separately, so the earlier one would fail.
    pub prefers_one_transaction: bool,
    /// The reasons why running the statement in batches may differ from running it at once. For example, the
    /// application could see a half-filled table.
    pub doubts: Vec<Doubt>,
    /// Whether the statement calls an SQL function that the user has supplied to dotfill.
    pub calls_functions: bool,
    /// Whether the statement compares values with the present time: see [`super::present`].
    pub compares_now: bool,
    /// Whether the statement reads an attached database. [`Self::reads`] lists that database's tables without their
    /// columns.
    pub reads_attached: bool,
    /// Whether the statement is an `UPDATE` or `DELETE` of a virtual table that [`crate::in_place::virtual_rows`] runs
    /// in batches of rowids. Its `how` is still [`How::Plain`].
    pub walks_virtual_table: bool,
    /// Set if the file's own `ROLLBACK` undoes the statement. It describes what the statement does before that
    /// `ROLLBACK`.
    pub trial: Option<Box<Trial>>,
    /// If the statement drops a table: the foreign keys that still refer to that table when the file ends.
    pub dangling: Vec<Dangling>,
    /// The names that belong to both a temporary and an ordinary object after the statement.
    pub hides: Vec<String>,
    /// Set if the statement is one of those that rebuild a table: create a new table, copy the rows, drop the old
    /// table, and rename the new one. It says which of them this is, and is used only if the file runs in place.
    pub rebuild: Option<Part>,
    /// Set if the statement is part of an online alter. An alter may span several statements; the first one has the
    /// estimated cost of all.
    pub online_alter: Option<AlterCost>,
    /// If the statement begins a schema change of a replicated table that runs under the write lock: the estimated time
    /// for which it holds that lock.
    pub alter_lock: Duration,
    /// The warnings that the user should see before the statement runs.
    pub warnings: Vec<crate::job::report::planned::Warning>,
}

/// The estimated cost of an online alter.
#[derive(Clone, Debug, Default)]
pub struct AlterCost {
    /// The names of the tables of which the online alter makes a copy. They may include cr-sqlite's bookkeeping tables.
    pub copies: Vec<String>,
    pub time: Duration,
    pub copy_bytes: u64,
    pub temporary_bytes: u64,
}

/// How a statement runs in place.
#[derive(Clone, Debug)]
pub enum How {
    /// The statement runs in batches. For a `CREATE TABLE .. AS`, `create` is the SQL that first creates the empty
    /// table.
    Batched { batched: Box<Batched>, create: Option<String> },
    /// The statement runs as written, in one transaction.
    Plain { effects: Effects, reads: Reads },
    /// The statement changes no row: it checks or maintains the database, as `PRAGMA integrity_check` and `ANALYZE` do.
    /// [`crate::locked::afterwards`] runs it outside the file's transaction.
    Afterwards,
}

impl Default for How {
    fn default() -> Self {
        Self::Plain { effects: Effects::default(), reads: Reads::new() }
    }
}

impl Step {
    pub fn new(position: usize, statement: Statement, sql: ParsedSql, how: How) -> Self {
        Self {
            position,
            statement,
            sql,
            how,
            is_effective: true,
            not_in_place: None,
            prefers_one_transaction: false,
            doubts: Vec::new(),
            calls_functions: false,
            compares_now: false,
            reads_attached: false,
            walks_virtual_table: false,
            trial: None,
            dangling: Vec::new(),
            hides: Vec::new(),
            rebuild: None,
            online_alter: None,
            alter_lock: Duration::ZERO,
            warnings: Vec::new(),
        }
    }

    pub fn batched(&self) -> Option<&Batched> {
        if let How::Batched { batched, .. } = &self.how { Some(batched) } else { None }
    }

    /// The table that the statement fills, if the application must not see that table half filled.
    pub fn refilled_table(&self) -> Option<&SqlName> {
        self.doubts.iter().find_map(|doubt| match doubt {
            Doubt::Refills(table) => Some(table),
            Doubt::AddsParents(_) | Doubt::RemovesParents(_) => None,
        })
    }

    /// Returns the step that actually runs: `self`, or the step inside `self.trial` if the file rolls the statement
    /// back.
    pub fn as_run(&self) -> &Self {
        self.trial.as_ref().map_or(self, |trial| &trial.step)
    }

    pub fn attaches(&self) -> bool {
        matches!(self.statement.action, Action::Attach(_))
    }

    /// The statement's change of the database's schema. It is `None` for a temporary object, and for `CREATE TABLE ..
    /// AS`.
    pub fn ddl(&self) -> Option<&Ddl> {
        match &self.statement.action {
            Action::Schema(ddl) if self.statement.temporary != Temporary::Target => Some(ddl),
            _ => None,
        }
    }

    /// Like [`Self::ddl`], but includes `CREATE TABLE .. AS`.
    pub fn schema_change(&self) -> Option<Ddl> {
        if self.statement.action != Action::Rows || self.statement.temporary == Temporary::Target {
            return self.ddl().cloned();
        }
        let name = Creation::of(&self.sql)?.table;
        Some(Ddl::Create { kind: "table".to_owned(), name })
    }

    /// The name that the statement gives to a table, an index, a view or a trigger, even a temporary one.
    pub fn given_name(&self) -> Option<SqlName> {
        match &self.statement.action {
            Action::Schema(Ddl::Create { name, .. } | Ddl::RenameTable { to: name, .. }) => {
                Some(name.clone())
            }
            Action::Rows => Creation::of(&self.sql).map(|creation| creation.table),
            _ => None,
        }
    }

    pub fn upkeep(&self) -> Option<&Upkeep> {
        if let Action::Afterwards(upkeep) = &self.statement.action { Some(upkeep) } else { None }
    }

    /// If the statement is the `'optimize'` command of an FTS5 table, and dotfill runs it in several short
    /// transactions, returns the name of that table.
    pub fn merged_search_index(&self) -> Option<&str> {
        if let Upkeep::MergeSearchIndex(table) = self.upkeep()? { Some(table) } else { None }
    }

    /// Adds detail to `SQLite`'s error `message` if an existing row violates a constraint that this `ALTER TABLE` adds.
    /// `SQLite` only says "constraint failed", so this names the `CHECK` or the `NOT NULL` column.
    pub fn explain_failure(&self, message: String) -> String {
        if message != "constraint failed" || !matches!(self.ddl(), Some(Ddl::Alter { .. })) {
            return message;
        }
        let tokens = self.sql.tokens();
        if let Some(check) = tokens.find(tokens.all(), "check") {
            return format!("CHECK constraint failed: {}", tokens.text(tokens.inside(check + 1)));
        }
        let set = tokens.find(1..tokens.all().end, "set");
        set.map_or(message, |set| format!("{} is NULL", tokens.name(set - 1)))
    }

    pub fn begins_with(&self, keyword: &str) -> bool {
        self.sql.get(..keyword.len()).is_some_and(|word| word.eq_ignore_ascii_case(keyword))
    }

    /// The table that the statement drops.
    pub fn dropped_table(&self) -> Option<&SqlName> {
        match self.ddl()? {
            Ddl::Drop { kind, name } if kind == "table" => Some(name),
            _ => None,
        }
    }

    /// The table of a `CREATE INDEX`.
    pub fn indexed_table(&self) -> Option<SqlName> {
        let is_index = matches!(self.ddl(), Some(Ddl::Create { kind, .. }) if kind == "index");
        is_index.then(|| self.sql.owning_table())?
    }

    /// Returns the initial progress counters of a statement that runs in batches, or `None` for any other statement.
    /// The total is the current number of rows in the table that the batches scan.
    pub fn counters(&self, conn: &Connection, id: &str) -> Result<Option<ChangeRow>, DbError> {
        let Some(batched) = self.batched() else { return Ok(None) };
        let (table, verb, driver) = match &self.rebuild {
            Some(part) if part.copies => (&part.table, REBUILD, Some(&part.table)),
            _ => (
                &batched.clauses.table,
                batched.verb.as_str(),
                batched.driver().map(|driver| &driver.name),
            ),
        };
        let driver = driver.and_then(|name| Table::read_to_index(conn, name).ok());
        let rows_total = driver.map_or(Ok(0), |driver| driver.count_rows(conn))?;
        Ok(Some(ChangeRow {
            rows_total,
            ..ChangeRow::for_statement(id, self.position, table, verb)
        }))
    }

    /// What the statement writes.
    pub fn effects(&self) -> Option<&Effects> {
        match &self.how {
            How::Batched { batched, .. } => Some(&batched.effects),
            How::Plain { effects, .. } => Some(effects),
            How::Afterwards => None,
        }
    }

    /// What the statement reads to compute its rows.
    pub fn reads(&self) -> Reads {
        match &self.how {
            How::Batched { batched, .. } => batched.reads(),
            How::Plain { reads, .. } => reads.clone(),
            How::Afterwards => Reads::new(),
        }
    }

    /// What the statement may write to each table, also through triggers.
    pub fn writes(&self) -> impl Iterator<Item = (&String, &TableWrites)> {
        let effects = self.effects().into_iter();
        effects.flat_map(|effects| effects.direct.iter().chain(effects.triggers.values().flatten()))
    }

    pub fn written_tables(&self) -> impl Iterator<Item = &str> {
        self.writes().map(|(name, _)| name.as_str())
    }

    /// Whether the statement may change the rows or the definition of `table`.
    pub fn changes(&self, table: &str) -> bool {
        self.written_tables().any(|name| name.eq_ignore_ascii_case(table))
            || self.ddl().and_then(Ddl::changed_table).is_some_and(|name| name == table)
    }

    /// Whether the statement writes `sqlite_schema` directly. That is only possible if the whole file runs as one
    /// transaction under the write lock.
    pub fn is_locked_only(&self) -> bool {
        self.statement.settings.writable_schema
            && self.statement.action == Action::Rows
            && ["sqlite_schema", "sqlite_master"]
                .contains(&self.sql.clauses().table.to_ascii_lowercase().as_str())
    }

    /// Returns SQL that runs the whole statement at once, without batches. dotfill's build of `SQLite` has no
    /// `ORDER BY` and `LIMIT` on `UPDATE` and `DELETE`, so those clauses move into a subquery that selects the rows.
    pub fn whole_sql(&self) -> ParsedSql {
        self.without_limit().map_or_else(|| self.sql.clone(), ParsedSql::new)
    }

    fn without_limit(&self) -> Option<String> {
        let batched = self.batched().filter(|batched| batched.query.is_ordered())?;
        let (Body::Update { filter, .. } | Body::Delete(filter)) = &batched.clauses.body else {
            return None;
        };
        let (table, tokens) = (batched.driver()?, self.sql.tokens());
        let end = tokens.find(tokens.all(), "where returning order limit")?;
        let key =
            table.scan.qualified(&ident(batched.clauses.alias.as_deref().unwrap_or(&table.name)));
        let chosen = batched.query.keys_only().sql(Rows::All, false);
        // With a `FROM` clause, the condition must stay, because it also joins the rows.
        let is_join = matches!(batched.clauses.body, Body::Update { from: Some(_), .. });
        let pairs = filter.condition.as_deref().filter(|_| is_join).unwrap_or("1");
        let sql = format!(
            "{} WHERE ({pairs}) AND ({}) IN ({chosen})",
            tokens.text(0..end),
            key.columns()
        );
        Some(crate::function::restore_names(&sql))
    }
}
