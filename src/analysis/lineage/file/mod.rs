//! Goes through the steps of a file, and owns all that lasts from one statement to the next.

mod accesses;
mod fallback;
mod schema;
mod schema_guard;

use std::collections::BTreeSet;
use std::rc::Rc;

use rusqlite::Connection;
use sqlite3_parser::Bump;

use self::accesses::{find_accesses, find_searched_indexes};
use self::fallback::depend_on_all;
use self::schema_guard::SchemaGuards;
use super::call_rows::CallRows;
use super::context::{Catalog, Functions, StatementState, list_functions};
use super::error::{Opaque, TraceError};
use super::ids::Numberings;
use super::model::{Operation, Role, RowAccess, Scalars, Use};
use super::risks::Risks;
use super::search::{
    Refill, Triggers, adopt_index, adopt_rebuilt_index, find_refills, needed_refills,
    translate_command,
};
use super::seed::find_seeding;
use super::volatile::{Volatility, is_random, varying_columns};
use super::write::{Orphaning, ParentLinker, WriteTracer};
use super::{Trace, TraceOptions};
use crate::analyse::rehearse::Step;
use crate::analyse::settings;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, ROWID};
use crate::function::Remembered;
use crate::job::error::RunError;
use crate::lineage::facts::Facts;
use crate::lineage::index_types::{ObjectId, StepId};
use crate::migration::script::{Action, ParsedSql};
use crate::text::clauses::{Body, Clauses};

struct FileTracer<'a> {
    steps: &'a [Step],
    remembered: &'a Remembered,
    /// Whether any step runs with foreign keys on.
    checks_keys: bool,
    /// Whether a foreign key may stay violated from one step to another.
    defers_keys: bool,
    /// The last step that names a rowid.
    last_rowid_reader: Option<StepId>,
    guards: Option<SchemaGuards>,
    /// The triggers before the file, if search indexes may be refilled.
    initial_triggers: Option<Triggers>,
    catalog: Catalog<'a>,
    functions: Functions,
    operations: Vec<Operation>,
    volatility: Volatility,
    numberings: Numberings,
    risks: Risks,
    orphaned: BTreeSet<Orphaning>,
}

/// Traces `steps`, which are to run on `live`. `scratch` is an empty database with the schema that they find.
pub fn trace(
    live: &Connection,
    scratch: Connection,
    scalars: Rc<Scalars>,
    steps: &[Step],
    remembered: &Remembered,
    facts: &mut Facts,
    TraceOptions { ids: policy, seed, refills }: TraceOptions,
) -> Result<Trace, RunError> {
    let arena = &Bump::new();
    let (sources, objects, sought, other_drivers, probes) = Default::default();
    let mut tracer = FileTracer {
        steps,
        remembered,
        checks_keys: steps.iter().any(|step| step.statement.foreign_keys),
        defers_keys: steps.iter().any(|step| step.prefers_one_transaction),
        last_rowid_reader: steps
            .iter()
            .rposition(|step| step.sql.mentions(&ROWID))
            .map(StepId::from),
        guards: SchemaGuards::new(live, &scratch, steps)?,
        initial_triggers: refills.then(|| Triggers::read(&scratch)).transpose()?,
        functions: list_functions(&scratch)?,
        catalog: Catalog {
            arena,
            live,
            scratch,
            scalars,
            facts,
            sources,
            objects,
            sought,
            other_drivers,
            probes,
            seed,
            adds_parents: false,
        },
        operations: Vec::new(),
        volatility: Volatility::default(),
        numberings: Numberings { policy, all: Vec::new() },
        risks: Risks::default(),
        orphaned: BTreeSet::new(),
    };
    let mut trials = Vec::new();
    for (at, step) in StepId::enumerate(steps) {
        if let Some(trial) = &step.trial {
            let objects = trial.tables.as_ref().map(|names| tracer.catalog.find_objects(names));
            trials.push((at, objects.transpose()?));
        } else {
            tracer.trace_step(at)?;
        }
    }
    let FileTracer { mut catalog, operations, volatility, numberings, risks, .. } = tracer;
    if tracer.defers_keys {
        let mut linker = ParentLinker {
            catalog: &mut catalog,
            statement: &mut StatementState { checks_keys: true, ..StatementState::default() },
            numberings: &numberings,
            operations: &operations,
        };
        linker.link_deferred_keys(&tracer.orphaned)?;
    }
    Ok(Trace {
        sources: catalog.sources,
        objects: catalog.objects,
        operations,
        volatile: volatility.volatile,
        shared: volatility.shared,
        unread: volatility.unread,
        other_drivers: catalog.other_drivers,
        numberings: numberings.all,
        risks: risks.all,
        probes: catalog.probes,
        trials,
        scratch: catalog.scratch,
    })
}

impl<'a> FileTracer<'a> {
    /// Adds the operations of one step.
    fn trace_step(&mut self, at: StepId) -> Result<(), RunError> {
        let step = &self.steps[at];
        let sql = without_temporary(&step.whole_sql());
        self.catalog.adds_parents = self.checks_keys;
        settings::set_up(&self.catalog.scratch, &step.statement)?;
        db::fire_triggers(&self.catalog.scratch, true)?;
        let statements = match &step.statement.action {
            Action::Schema(ddl) if step.is_effective => {
                return Ok(self.change_schema(at, ddl, &sql)?);
            }
            Action::Rows => self.row_statements(at, sql)?,
            // Later statements write the tables of statistics, which it creates.
            Action::Other if step.begins_with("analyze") => {
                self.catalog.scratch.execute_batch(&sql).doing("rehearse a statement")?;
                Vec::new()
            }
            _ => Vec::new(),
        };
        for sql in statements {
            let answered = self
                .guards
                .as_ref()
                .and_then(|guards| guards.answer_all(&self.catalog.scratch, &sql, step));
            let sql = answered.unwrap_or(sql);
            let (catalog, operation) = (&mut self.catalog, self.operations.len());
            let (functions, remembered) = (&self.functions, self.remembered);
            let named = if step.calls_functions && step.whole_sql() == step.sql {
                CallRows { catalog, functions, remembered, sql: &sql }
                    .name_rows(&step.sql, operation)?
            } else {
                None
            };
            let (sql, of_step) = named.map_or((sql, None), |[own, of_step]| (own, Some(of_step)));
            self.functions.volatile_calls = self.remembered.volatile_calls(&sql)?;
            self.trace_rows(at, sql)?;
            if let Role::Rows(rows) = &mut self.operations[operation].role {
                rows.step_with_rows = of_step;
            }
        }
        Ok(())
    }

    /// The statements that do in a slice what `sql` does. Adds the operation that creates their table, if they need one.
    fn row_statements(&mut self, step: StepId, sql: ParsedSql) -> Result<Vec<ParsedSql>, DbError> {
        let Clauses { table, body, .. } = sql.clauses();
        if let Body::Insert { select, create: Some(head), .. } = body {
            if db::relation(&self.catalog.scratch, table)?.is_some() {
                return Ok(Vec::new());
            }
            let create = format!("{head} SELECT * FROM ({select}) LIMIT 0");
            db::absent::imitate(&self.catalog.scratch, &create).doing("rehearse a statement")?;
            let definition = self.catalog.definition("table", table)?.unwrap_or_default();
            let (sql, role) = self.create_table(step, table, &definition)?;
            self.operations.push(Operation { step, sql, role });
            return Ok(vec![ParsedSql::new(format!("INSERT INTO {} {select}", ident(table)))]);
        }
        let Some(object) = self.catalog.find_object(table)? else { return Ok(vec![sql]) };
        let is_filled_later = self.steps[step.index() + 1..].iter().any(|later| {
            later.refilled_table().is_some_and(|name| name == table)
                && later.sql.clauses().table == table
        });
        if let Some(sql) = adopt_rebuilt_index(&mut self.catalog, object, &sql, is_filled_later)? {
            self.operations.push(Operation { step, sql, role: Role::StandIn { object } });
        }
        Ok(translate_command(&mut self.catalog.objects[object], sql))
    }

    /// Adds the operation of a statement that writes rows.
    fn trace_rows(&mut self, step: StepId, sql: ParsedSql) -> Result<(), DbError> {
        self.catalog.adds_parents = self.checks_keys;
        let operation = self.operations.len();
        let seeding = find_seeding(&mut self.catalog, &self.functions, &sql, operation)
            .filter(|_| !self.steps[step].calls_functions);
        let sql = seeding.as_ref().map(|one| one.apply(&sql)).unwrap_or(sql);
        let accesses = find_accesses(&mut self.catalog.scratch, &sql)?;
        let reads = self.catalog.find_objects(&accesses.reads)?;
        let searched_indexes = find_searched_indexes(&self.catalog.scratch, &sql)?;
        let mut initial = StatementState {
            operation,
            later: &self.steps[step.index() + 1..],
            will_write: self.catalog.find_objects(&accesses.writes)?,
            checks_keys: self.steps[step].statement.foreign_keys,
            has_usual_like: !self.steps[step].statement.settings.is_on("case_sensitive_like"),
            any_defers_keys: self.defers_keys,
            may_keep_rowids: self.last_rowid_reader <= Some(step),
            used: BTreeSet::from([Use::Operation(operation)]),
            is_volatile: self.functions.calls_random(&sql),
            sql,
            rows: RowAccess { seeding, ..RowAccess::default() },
            ..StatementState::default()
        };
        if let Some(triggers) = &self.initial_triggers {
            initial.refills =
                find_refills((&self.catalog, &self.functions), &initial, self.steps, triggers)?;
        }
        let mut statement = match self.try_trace(&initial) {
            Ok(traced) => traced,
            Err(TraceError::Db(error)) => return Err(error),
            Err(Opaque(why)) => {
                let mut statement = initial;
                (statement.rows.opaque, statement.rows.reads) = (Some(why), reads);
                self.volatility.share_untraced(
                    &self.catalog,
                    &self.functions,
                    &statement,
                    &accesses.through,
                )?;
                depend_on_all(
                    &mut self.catalog,
                    &mut statement,
                    &mut self.volatility,
                    &mut self.risks,
                    &accesses,
                )?;
                statement
            }
        };
        self.catalog.adds_parents = false;
        self.volatility.volatile.extend(statement.is_volatile.then_some(operation));
        let rows = &mut statement.rows;
        rows.searched_indexes = searched_indexes;
        if statement.is_volatile && rows.opaque.is_none() && !self.steps[step].calls_functions {
            rows.varying =
                varying_columns(&self.catalog, &self.functions, &statement.sql, &accesses.through);
            rows.is_random =
                is_random(&self.catalog, &self.functions, &statement.sql, &accesses.through);
        }
        if statement.writes_few_rows && !statement.has_query && rows.writes.len() == 1 {
            rows.size = 0;
        }
        for (table, column) in &accesses.columns {
            rows.columns.extend(
                self.catalog.find_object(table)?.map(|at| (at, column.to_ascii_lowercase())),
            );
        }
        self.risks.note_statement(&self.catalog, &statement, &accesses.through)?;
        let refills = needed_refills(&mut self.catalog, &mut statement);
        self.operations.push(Operation {
            step,
            sql: statement.sql,
            role: Role::Rows(statement.rows),
        });
        refills.into_iter().try_for_each(|(index, refill)| self.trace_refill(step, index, refill))
    }

    /// Adds the operations that fill a search index from its table.
    fn trace_refill(
        &mut self,
        step: StepId,
        object: ObjectId,
        refill: Refill,
    ) -> Result<(), DbError> {
        if let Some(sql) = adopt_index(&mut self.catalog, object, refill.search)? {
            self.operations.push(Operation { step, sql, role: Role::StandIn { object } });
        }
        for sql in refill.statements {
            self.trace_rows(step, sql)?;
            if let Some(Operation { role: Role::Rows(rows), .. }) = self.operations.last_mut() {
                rows.is_refill = true;
            }
        }
        Ok(())
    }

    /// Traces a statement row by row. If it is opaque, the tables keep the parts that they had.
    ///
    /// A statement that reads assigned ids is traced again once those are stable, which happens at most once for each table.
    fn try_trace(
        &mut self,
        initial: &StatementState<'a>,
    ) -> Result<StatementState<'a>, TraceError> {
        loop {
            let (before, mut statement) = (self.catalog.objects.clone(), initial.clone());
            let mut tracer = WriteTracer {
                catalog: &mut self.catalog,
                functions: &self.functions,
                statement: &mut statement,
                volatility: &mut self.volatility,
                numberings: &self.numberings,
                risks: &mut self.risks,
                orphaned: &mut self.orphaned,
                operations: &self.operations,
            };
            let traced = tracer.trace_statement().and_then(|()| statement.check_writes());
            let Err(Opaque(why)) = traced else { return traced.map(|()| statement) };
            self.catalog.objects.raw[..before.len()].clone_from_slice(&before.raw);
            let Some(object) = statement.ids_of else { return Err(Opaque(why)) };
            if !self.numberings.stabilise_ids(
                &mut self.catalog,
                &statement,
                &self.operations,
                object,
            ) {
                return Err(Opaque(why));
            }
        }
    }
}

/// `sql` with an ordinary object in place of each temporary one.
fn without_temporary(sql: &ParsedSql) -> ParsedSql {
    let tokens = sql.tokens();
    let mut edits = Vec::new();
    for at in tokens.all() {
        let is_schema = tokens.name(at) == "temp"
            && tokens.is(at + 1, ".")
            && (tokens.is(at + 3, ".")
                || tokens.is_any(
                    at.wrapping_sub(1),
                    "from join into update table index view trigger exists",
                ));
        if is_schema {
            edits.push((tokens.bytes(&(at..at + 1)), "main".to_owned()));
        } else if at == 1 && tokens.is(0, "create") && tokens.is_any(at, "temp temporary") {
            edits.push((tokens.bytes(&(at..at + 1)), String::new()));
        }
    }
    sql.edited(edits)
}
