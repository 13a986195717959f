//! What a statement that writes rows reads and writes, and whether it can be evaluated range by range. Works on an
//! empty copy of the schema, and compiles statements without running them.

pub(crate) mod accesses;
pub mod attached;
pub mod calls;
pub mod constants;
pub mod counts;
pub mod creation;
pub mod crsql;
pub mod doubts;
pub mod explain;
pub mod fallible;
mod hidden;
mod join_keys;
pub(crate) mod joined;
pub mod keyless;
pub mod lookups;
pub mod nested_json;
pub mod order;
mod present;
pub mod queries;
pub mod query;
mod quotes;
pub mod rebuild;
mod rebuilt_lookup;
pub mod references;
pub mod rehearse;
mod rivals;
pub mod rolled_back;
pub mod schema_edits;
pub mod settings;
mod step;
pub mod stored_again;
pub mod strict;
pub mod upsert;
mod vectors;

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::analyse::query::{Query, Rows, declared};
use crate::db::effects::{Effects, TableWrites, Writes};
use crate::db::explain::{PlanLine, query_plan};
use crate::db::expr::plain;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Pick, Position, Range, Sql, Table};
use crate::function::{Calls, Functions};
use crate::migration::script::ParsedSql;
use crate::text::clauses::listed_columns;
use crate::text::clauses::{Body, Clauses};

words! {
    /// What a statement does to rows.
    pub enum Verb {
        /// `UPDATE`.
        Update = "update",
        /// `DELETE`.
        Delete = "delete",
        /// `INSERT .. SELECT` or `CREATE TABLE .. AS`.
        Insert = "insert",
    }
}

/// Columns by table, as the schema spells them. A table may be read without any of its columns.
pub type Reads = BTreeMap<String, BTreeSet<String>>;

/// Why a statement is refused, with the remedy.
#[derive(Clone, Debug)]
pub struct Refusal(pub String);

/// Stands in for the driver, so that reads of a row's own cells can be told from reads of other rows.
pub(crate) const TWIN: &str = "_dotfill_own_row";

/// A statement that runs in batches.
#[derive(Clone, Debug)]
pub struct Batched {
    pub verb: Verb,
    pub clauses: Clauses,
    /// The table that it writes; `None` for a view or a virtual table.
    pub target: Option<Table>,
    pub query: Query,
    pub effects: Effects,
    /// The columns that it reads of the driver's row.
    pub own_reads: BTreeSet<String>,
    /// The columns of the driver, in any row, from which an `UPDATE` computes its values.
    pub value_reads: BTreeSet<String>,
    /// The columns of the driver that choose the joined row from which those values come.
    pub join_keys: BTreeSet<String>,
    /// What it reads of other rows, in any table.
    pub other_reads: Reads,
    /// The tables that its rows come from: the driver, or without one all that it reads, except its own.
    pub sources: Vec<String>,
    /// Whether evaluating it again for the same rows is harmless, and gives the same result.
    pub is_repeatable: bool,
    /// Whether foreign keys have to wait for the end of a batch: its table refers to itself.
    pub defers_foreign_keys: bool,
    /// Whether a conflict clause may decide between two of its rows, or add them up.
    pub rows_compete: bool,
}

impl From<rusqlite::Error> for Refusal {
    fn from(error: rusqlite::Error) -> Self {
        Self(format!("{}; correct the statement", plain(&error)))
    }
}

impl From<DbError> for Refusal {
    fn from(error: DbError) -> Self {
        match error {
            DbError::Sql { source, .. } => source.into(),
            DbError::Unusable { problem, remedy, .. } => Self(format!("{problem}; {remedy}")),
            other => Self(other.to_string()),
        }
    }
}

/// Analyses an `UPDATE`, a `DELETE` or an `INSERT` that compiles. `None` if it runs as it is written, in one transaction.
pub fn analyse(
    scratch: &mut Connection,
    functions: &Functions,
    sql: &ParsedSql,
) -> Result<Option<Batched>, Refusal> {
    let (sql, calls) = super::analyse::calls::find(scratch, functions, sql)?;
    if calls.is_empty() {
        return analyse_clauses(scratch, &sql, calls);
    }
    let sql = selecting_values(&sql);
    let batched = analyse_clauses(scratch, &sql, calls)?;
    batched.map(Some).ok_or_else(|| {
        Refusal(
            "this statement runs under the write lock, where your functions are never called; store their results in a table \
             with INSERT .. SELECT first"
                .to_owned(),
        )
    })
}

/// An `INSERT .. VALUES` as an `INSERT .. SELECT`, which is evaluated outside the lock.
fn selecting_values(sql: &ParsedSql) -> ParsedSql {
    let tokens = sql.tokens();
    let Some(start) = tokens.find(tokens.all(), "values").filter(|_| sql.inserts_values()) else {
        return sql.clone();
    };
    let end = tokens.find(start..tokens.all().end, "on returning").unwrap_or(tokens.all().end);
    let select = format!("SELECT * FROM ({}) WHERE 1 ", tokens.text(start..end));
    sql.edited(vec![(tokens.bytes(&(start..end)), select)])
}

fn analyse_clauses(
    scratch: &mut Connection,
    sql: &ParsedSql,
    calls: Calls,
) -> Result<Option<Batched>, Refusal> {
    let clauses = sql.clauses().clone();
    let relation = db::relation(scratch, &clauses.table)?;
    let is_table = relation.is_some_and(|[kind, ..]| kind == "table");
    if clauses.table.to_ascii_lowercase().starts_with("sqlite_") {
        return Ok(None);
    }
    let target = is_table.then(|| Table::read_to_index(scratch, &clauses.table)).transpose()?;
    let (verb, mut query) = match (&clauses.body, &target) {
        (Body::Update { .. }, Some(table)) => (Verb::Update, Query::changing(&clauses, table)),
        (Body::Delete(_), Some(table)) => (Verb::Delete, Query::changing(&clauses, table)),
        (Body::Insert { select, .. }, _) => {
            let whole = format!("{} SELECT * FROM ({select})", clauses.with);
            let width = scratch.prepare(&whole)?.column_count();
            (Verb::Insert, Query::inserting(scratch, &clauses, select, width))
        }
        _ => return Ok(None),
    };
    // Only with a `FROM` clause may the values of an `UPDATE` be aggregates or windows.
    if query.keeps_last && !query.goes_row_by_row(scratch) {
        return Ok(None);
    }
    query.calls = calls;
    query.subtypes = vectors::subtypes(scratch, &clauses)?;
    let effects = Effects::of(scratch, &query.store_sql(&clauses))?;
    let refers = "SELECT 1 FROM pragma_foreign_key_list(?1) WHERE \"table\" = ?1 COLLATE NOCASE";
    let mut batched = Batched {
        defers_foreign_keys: scratch.has("list foreign keys", refers, [&clauses.table])?,
        is_repeatable: !sql.is_random(),
        rows_compete: false,
        sources: Vec::new(),
        own_reads: BTreeSet::new(),
        value_reads: BTreeSet::new(),
        join_keys: BTreeSet::new(),
        other_reads: reads(scratch, &query.sql(Rows::All, false))?,
        verb,
        clauses,
        target,
        query,
        effects,
    };
    batched.separate_own_reads(scratch)?;
    upsert::check(&batched, scratch)?;
    batched.rows_compete = rivals::exist(&batched, scratch)?;
    batched.sources = batched.find_sources(scratch);
    batched.query.follows_plan = order::differs_from_plan(&batched, scratch)?;
    batched.query.sorts_afterwards = order::costs_an_index(&batched.query, scratch);
    Ok(Some(batched))
}

/// What a statement reads, also through views.
pub fn reads(scratch: &mut Connection, sql: &str) -> Result<Reads, Refusal> {
    let reported = db::authorizer::list_accesses(scratch, sql)?;
    let mut reads = Reads::new();
    for (table, column) in accesses::Accesses::new(scratch, sql, reported)?.columns {
        // Without a column, the table is named as the statement spells it.
        let table = db::relation(scratch, &table)?.map_or(table, |[_, name, _]| name);
        reads.entry(table).or_default().extend(Some(column).filter(|name| !name.is_empty()));
    }
    for (name, columns) in &mut reads {
        if let Ok(table) = Table::read_to_index(scratch, name) {
            let bases = table.with_bases(&columns.iter().cloned().collect::<Vec<_>>());
            columns.extend(bases);
        }
    }
    Ok(reads)
}

/// Whether `writes` can change what is read of the same table.
fn reaches(writes: &TableWrites, read: &BTreeSet<String>) -> bool {
    writes.inserts || writes.deletes || !writes.updates.is_disjoint(read)
}

impl Batched {
    /// The table whose rows it goes through.
    pub fn driver(&self) -> Option<&Table> {
        self.query.driver.as_ref().map(|driver| &driver.table)
    }

    /// The columns of its table that get the values of a proposal, in their order.
    pub fn written_columns(&self) -> Vec<String> {
        let (Body::Insert { columns, .. }, Some(table)) = (&self.clauses.body, &self.target) else {
            return self.query.sets.clone();
        };
        if columns.is_empty() {
            return table.stored_columns().map(|column| column.name.to_string()).collect();
        }
        listed_columns(columns).iter().map(|name| declared(table, name)).collect()
    }

    /// Whether an `UPDATE` computes its values from a column that it sets.
    pub fn converts_own_values(&self) -> bool {
        self.query.sets.iter().any(|name| self.value_reads.contains(name))
    }

    /// All that it reads.
    pub fn reads(&self) -> Reads {
        let mut reads = self.other_reads.clone();
        if let Some(driver) = self.driver() {
            reads
                .entry(driver.name.to_string())
                .or_default()
                .extend(self.own_reads.iter().cloned());
        }
        reads
    }

    fn find_sources(&self, scratch: &Connection) -> Vec<String> {
        if let Some(driver) = self.driver() {
            return vec![driver.name.to_string()];
        }
        let others = self.other_reads.keys().filter(|name| *name != self.clauses.table);
        others.filter(|name| Table::read_to_index(scratch, name).is_ok()).cloned().collect()
    }

    /// Splits `other_reads`, which has all reads, and refuses what depends on the order of evaluation.
    fn separate_own_reads(&mut self, scratch: &mut Connection) -> Result<(), Refusal> {
        let Some(table) = self.driver().cloned() else { return Ok(()) };
        let columns = list(table.columns.iter().map(|column| ident(&column.name)));
        scratch.execute_batch(&format!("CREATE TEMP TABLE {TWIN} ({columns})"))?;
        let over_twin = self.query.sql_over(TWIN).map(|sql| reads(scratch, &sql));
        let checked = super::analyse::order::check(self, &table, scratch);
        let by_values = self.values_over_twin().map(|sql| reads(scratch, &sql));
        self.join_keys = join_keys::find(self, &table, scratch);
        scratch.execute_batch(&format!("DROP TABLE temp.{TWIN}"))?;
        self.value_reads = match by_values {
            Some(Ok(reads)) => {
                let own = reads.into_iter().filter(|(name, _)| name == TWIN || *name == table.name);
                table
                    .with_bases(&own.flat_map(|(_, columns)| columns).collect::<Vec<_>>())
                    .into_iter()
                    .collect()
            }
            Some(Err(_)) => self.other_reads.get(table.name.as_str()).cloned().unwrap_or_default(),
            None => BTreeSet::new(),
        };
        match over_twin {
            Some(Ok(mut reads)) => {
                let own: Vec<String> = reads.remove(TWIN).unwrap_or_default().into_iter().collect();
                self.own_reads = table.with_bases(&own).into_iter().collect();
                self.other_reads = reads;
            }
            // A column is named with its schema: any read may be one of another row.
            _ => {
                self.own_reads =
                    self.other_reads.get(table.name.as_str()).cloned().unwrap_or_default();
            }
        }
        checked
    }

    /// A query that reads what the values of an `UPDATE` read.
    fn values_over_twin(&self) -> Option<String> {
        self.query.expression_over(TWIN, &self.list_values()?)
    }

    /// The values of an `UPDATE`, as the columns of a query.
    fn list_values(&self) -> Option<String> {
        let Body::Update { sets, .. } = &self.clauses.body else { return None };
        // A row of values can be compared, but not selected.
        let values = list(sets.iter().map(|set| match set.columns.len() {
            1 => format!("({})", set.value),
            _ => format!("{0} IS {0}", set.value),
        }));
        Some(values)
    }

    /// Everything that it can write, by table: itself, by foreign key actions, and by triggers.
    pub fn writes(&self) -> impl Iterator<Item = (&String, &TableWrites)> {
        self.effects.direct.iter().chain(self.effects.triggers.values().flatten())
    }

    /// A table in which its writes can change what is `read`.
    pub fn reached<'r>(&self, read: &'r Reads) -> Option<&'r String> {
        let replaces = |table: &str| self.may_replace() && self.clauses.table == table;
        let is_reached = |(name, columns): &(&String, &BTreeSet<String>)| {
            replaces(name)
                || self.writes().any(|(table, writes)| table == *name && reaches(writes, columns))
        };
        read.iter().find(is_reached).map(|(name, _)| name)
    }

    /// Whether storing a row may remove another one that has the same unique key.
    pub fn may_replace(&self) -> bool {
        self.verb != Verb::Delete
            && (self.clauses.replaces()
                || self.target.as_ref().is_some_and(|table| table.resolves_conflicts))
    }

    /// Whether it changes the keys by which its table is walked.
    pub fn moves_rows(&self) -> bool {
        let Some(table) = self.target.as_ref().filter(|_| self.verb == Verb::Update) else {
            return false;
        };
        match table.key_kind {
            KeyKind::Rowid => self.query.sets.contains(&declared(table, "")),
            _ => table.key.iter().any(|key| self.query.sets.iter().any(|name| name == key.name)),
        }
    }

    /// Whether a later batch may write a row again that an earlier one has written.
    pub fn revisits_rows(&self) -> bool {
        let is_upsert =
            matches!(&self.clauses.body, Body::Insert { upsert, .. } if !upsert.is_empty());
        let mut by_triggers = self.effects.triggers.values().flatten();
        is_upsert && self.writes().any(|(_, writes)| !writes.updates.is_empty())
            || self.may_replace()
            || self.moves_rows()
            || self.has_actions()
            || by_triggers.any(|(table, _)| self.effects.direct.contains_key(table))
    }

    /// The writes that its undo log has to record. What `ON UPDATE CASCADE` does is undone by the same action when the
    /// parent gets its old key back.
    pub fn recorded_writes(&self, conn: &Connection) -> Result<Writes, DbError> {
        let mut writes = self.effects.direct.clone();
        if self.verb != Verb::Update || self.may_replace() || !self.has_actions() {
            return Ok(writes);
        }
        for key in ForeignKey::all(conn)?
            .iter()
            .filter(|key| key.on_update == crate::db::foreign_keys::Action::Cascade)
        {
            let is_own = |column: &String| {
                key.child == self.clauses.table && self.query.sets.contains(column)
            };
            if let Some(child) = writes.get_mut(key.child.as_str()) {
                child.updates.retain(|column| {
                    is_own(column) || key.columns.iter().all(|(name, _)| name.as_str() != column)
                });
            }
        }
        Ok(writes)
    }

    /// Whether foreign key actions update rows for it.
    pub fn has_actions(&self) -> bool {
        let is_own = |table: &String, column: &String| {
            self.target.as_ref().is_some_and(|target| {
                target.name == *table && self.query.sets.contains(&declared(target, column))
            })
        };
        let mut direct = self.effects.direct.iter();
        direct.any(|(table, writes)| writes.updates.iter().any(|column| !is_own(table, column)))
    }

    /// Why it has to be evaluated whole before its first write; `None` if ranges give the same result at no higher
    /// cost. `conn` has the tables, and their statistics.
    pub fn why_whole(&self, conn: &Connection) -> Result<Option<&'static str>, DbError> {
        let Some(driver) = self.driver().filter(|_| !self.query.is_ordered()) else {
            return Ok(Some("it sorts, limits or combines rows"));
        };
        if self.query.follows_plan {
            return Ok(Some(
                "SQLite reads its rows in another order than they are stored, and the order matters",
            ));
        }
        let by_triggers =
            self.effects.triggers.values().filter_map(|writes| writes.get(driver.name.as_str()));
        let direct = self
            .effects
            .direct
            .get(driver.name.as_str())
            .filter(|_| self.verb != Verb::Update || self.has_actions());
        // A row that is gone when its turn comes is not written, so deletions alone change nothing.
        let changes_rows = |writes: &TableWrites| {
            writes.inserts
                || !writes.updates.is_disjoint(&self.own_reads)
                || self.verb == Verb::Insert && writes.deletes
        };
        let mut virtual_reads = self.other_reads.keys().filter(|_| self.target.is_none());
        if self.reached(&self.other_reads).is_some()
            || self.moves_rows()
            || by_triggers.chain(direct).any(changes_rows)
            || virtual_reads.any(|name| name == self.clauses.table)
        {
            return Ok(Some("its writes change what it reads"));
        }
        let repeats = |step: &String| {
            let is_once = step.contains("SUBQUERY") && !step.starts_with("CORRELATED");
            is_once
                || ["MATERIALIZE", "CO-ROUTINE", "AUTOMATIC", "BLOOM FILTER"]
                    .iter()
                    .any(|word| step.contains(word))
        };
        let steps = self.query_plan(conn)?;
        let mut per_row = BTreeSet::new();
        for step in &steps {
            if step.text.starts_with("CORRELATED") || per_row.contains(&step.parent) {
                per_row.insert(step.id);
            }
        }
        let mut loops = steps.iter().filter(|step| step.parent == 0 && step.text.starts_with('S'));
        let is_driver_first = loops.next().is_some_and(|step| step.text.contains(['>', '<']));
        let scans_again = loops.any(|step| step.is_scan() && !step.text.contains("VIRTUAL TABLE"));
        let once = steps.iter().any(|PlanLine { id, text, .. }| {
            repeats(text) && (!per_row.contains(id) || text.contains("SUBQUERY"))
        });
        let rebuilds = rebuilt_lookup::exists(&steps, &per_row)
            && rebuilt_lookup::reads_large_table(conn, &self.other_reads);
        Ok((once || rebuilds || scans_again || !is_driver_first)
            .then_some("every batch would repeat a subquery or a join"))
    }

    /// How `SQLite` evaluates one range.
    pub fn query_plan(&self, conn: &Connection) -> Result<Vec<PlanLine>, DbError> {
        self.query.calls.register(conn).doing("register functions")?;
        let somewhere = Position(vec![db::Datum::Null; self.query.key_width()]);
        let range = Range { after: Some(somewhere.clone()), through: somewhere, rows: 0 };
        let sql = self.query.sql(Rows::Some(Pick::Range(&range)), false);
        let bounds = rusqlite::params_from_iter(range.parameters());
        query_plan(conn, &sql, bounds).doing("plan a statement")
    }
}
