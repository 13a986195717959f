//! What a cut-over would do, and whether it can run now. Writes nothing.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rusqlite::Connection;

use super::plan::{Plan, PlanInput, SMALL_ROWS_MAX};
use crate::analyse::rehearse::Step;
use crate::connection::Equipment;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::copy;
use crate::cutover::shortcut::{self, Shortcuts};
use crate::cutover::special::inherited_indexes;
use crate::cutover::state::UnchangedIndexes;
use crate::cutover::verify::prove;
use crate::db::application::Definition;
use crate::db::quote::ident;
use crate::db::{DbError, Sql, size};
use crate::function::{AskOptions, Remembered};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::sharing::{Hold, Need};
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Facts, Role};
use crate::migration::Migration;
use crate::proof::{Cost, File, Proof};
use crate::runner::conflicts::needs;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::forms::Carried;
use crate::text::name::SqlName;

/// The room for the WAL that copies need, unless they are smaller.
const WAL_BYTES: u64 = 64 << 20;

/// The disk that copies of `bytes` need.
pub(crate) fn with_wal(bytes: u64) -> u64 {
    bytes + bytes.min(WAL_BYTES)
}

/// The size of the copies that need `disk_bytes`.
pub(crate) fn without_wal(disk_bytes: u64) -> u64 {
    disk_bytes - (disk_bytes / 2).min(WAL_BYTES)
}

/// The plan of a cut-over, with what decides it.
pub(crate) struct Survey {
    pub plan: Plan,
    pub facts: Facts,
    pub waits: bool,
    indexes: UnchangedIndexes,
    pub functions: Remembered,
    /// Whether a cut-over has begun with it.
    pub has_begun: Cell<bool>,
    basis: Option<Basis>,
    may_drop_rows: bool,
    rewritten_columns: BTreeSet<String>,
    /// How the triggers of the loops begin that end in the switch.
    loop_prefixes: Vec<String>,
    /// The estimated bytes of the b-trees that decide the size of the copies.
    pub tree_bytes: OnceCell<BTreeMap<String, u64>>,
    disk_bytes: Cell<Option<u64>>,
}

/// What a survey was made from.
#[derive(PartialEq)]
struct Basis {
    schema: Vec<Definition>,
    statements: Vec<String>,
    choices: Choices,
}

/// What decides a plan, apart from the file and the schema.
#[derive(Clone, PartialEq)]
struct Choices {
    small: u64,
    /// The facts that an earlier run has recorded.
    facts: Facts,
    shortcuts: Shortcuts,
}

impl Survey {
    /// Plans `steps` as the cut-over that `ledger` has begun, if it has begun one. `schema` is as in [`PlanInput`].
    /// Returns the `earlier` survey of this run if nothing has changed that it depends on.
    pub fn new(
        live: &Connection,
        schema: Option<&Connection>,
        ledger: &Ledger,
        steps: &[Step],
        options: &RunOptions,
        shortcuts: Shortcuts,
        earlier: Option<Self>,
    ) -> Result<Self> {
        let begun = ledger.cutover().filter(|state| state.is_open());
        let mut facts = begun.map_or_default(|state| state.facts.clone());
        let small = begun
            .map_or(thresholds().small_rows.min(options.tuning.batch_rows_max), |state| {
                state.small
            });
        // A table that was small when it was counted may be too large for the switch by now.
        let is_current = |table: &String, rows: u64| {
            let sql =
                format!("SELECT 1 FROM {} LIMIT 1 OFFSET {}", ident(table), 10 * SMALL_ROWS_MAX);
            rows > small || live.has("count rows", &sql, []).is_ok_and(|has_grown| !has_grown)
        };
        facts.sizes.retain(|table, rows| is_current(table, *rows));
        let choices = Choices { small, facts, shortcuts };
        let basis = Some(Basis {
            schema: Definition::all(schema.unwrap_or(live))?,
            statements: steps.iter().map(|step| step.sql.to_string()).collect(),
            choices: choices.clone(),
        });
        let holds = |earlier: &Self| {
            earlier.basis == basis
                && earlier.facts.sizes.iter().all(|(name, rows)| is_current(name, *rows))
        };
        Ok(match earlier.filter(holds) {
            Some(earlier) => earlier,
            None => Self { basis, ..Self::with(live, schema, ledger, steps, options, choices)? },
        })
    }

    /// Why the copies would be written as rows, as a clause that follows "because".
    pub fn why_rows(
        &self,
        live: &Connection,
        steps: &[Step],
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Option<&'static str>> {
        let file = PlannedFile { plan: &self.plan, steps, migration };
        let copies =
            self.plan.copies.iter().map(|one| copy::initial_progress(live, &self.plan, one));
        copy::why_rows(live, file, &copies.collect::<Result<Vec<_>>>()?, options, &options.tuning)
    }

    /// What the proof costs; `None` if none is needed, or if that cannot be told before earlier files have run.
    pub fn proof_cost(
        &self,
        live: &Connection,
        steps: &[Step],
        equipment: &Equipment,
        options: &RunOptions,
    ) -> Option<Cost> {
        let file = File { steps, equipment, functions: &self.functions };
        let candidate = Some(prove::candidate(&self.plan, None)).filter(|one| {
            !one.copies.is_empty() && !self.plan.keeps_records()
                || !self.plan.narrowed.is_empty()
                || !self.plan.counted.is_empty()
        })?;
        let proof = Proof::prepare(live, &file, &candidate, &Arc::default()).ok()?;
        Some(if options.sql.prove { proof.cost } else { proof.cost_with_parts() })
    }

    /// Plans `steps` so that every statement runs in slices, where a failing row can be named or skipped.
    pub fn copying_all(
        live: &Connection,
        ledger: &Ledger,
        steps: &[Step],
        options: &RunOptions,
    ) -> Result<Self> {
        let choices =
            Choices { small: 0, facts: Facts::default(), shortcuts: Shortcuts::Forbidden };
        Self::with(live, None, ledger, steps, options, choices)
    }

    fn with(
        live: &Connection,
        schema: Option<&Connection>,
        ledger: &Ledger,
        steps: &[Step],
        options: &RunOptions,
        Choices { small, mut facts, shortcuts }: Choices,
    ) -> Result<Self> {
        let asking = AskOptions {
            skip_errors: options.sql.skip_errors,
            stop: vec![options.cancel.clone()],
            ..AskOptions::default()
        };
        let (mut functions, equipment) =
            (options.functions.remembering(asking), ledger.equipment(options));
        if options.sql.prepare {
            functions.start_saving();
        }
        let begun = ledger.cutover().filter(|state| state.is_open());
        let waits = begun.map_or(options.sql.prepare, |state| state.waits);
        let input = PlanInput {
            live,
            schema,
            steps,
            equipment: &equipment,
            functions: &functions,
            waits,
            skips_errors: options.sql.skip_errors,
            skips_proof: options.sql.no_proof,
            is_reversible: ledger.settings.is_reversible,
            switch_rows_max: shortcut::switch_rows_max(options),
            transaction_rows_max: shortcut::transaction_rows_max(options),
            max_lock: options.sql.effective_max_lock(),
            shortcuts,
        };
        let mut stored_facts = facts.clone();
        let mut plan = Plan::new(&input, small, &mut facts)?;
        // Copies that an earlier release has begun continue with its plan.
        if let Some(state) = begun.filter(|state| state.digest != plan.digest(steps, &equipment)) {
            stored_facts.renumbers_joins = true;
            let earlier = Plan::new(&input, small, &mut stored_facts)?;
            if earlier.digest(steps, &equipment) == state.digest {
                (plan, facts) = (earlier, stored_facts);
            }
        }
        let indexes = inherited_indexes::choose(ledger, options);
        Ok(Self {
            plan,
            facts,
            waits,
            indexes,
            functions,
            has_begun: Cell::new(false),
            basis: None,
            may_drop_rows: super::disk::may_drop_rows(steps),
            rewritten_columns: super::disk::list_rewritten_columns(steps),
            loop_prefixes: options
                .sql
                .engine
                .awaited
                .iter()
                .flat_map(|rows| rows.trigger_prefixes.clone())
                .collect(),
            tree_bytes: OnceCell::new(),
            disk_bytes: Cell::new(None),
        })
    }

    /// The tables whose rows the file moves into others, or rewrites.
    pub fn replaced_tables(&self) -> Vec<SqlName> {
        let plan = &self.plan;
        let is_read = |at: &ObjectId| {
            plan.operations
                .iter()
                .any(|one| matches!(&one.role, Role::Rows(rows) if rows.reads.contains(at)))
        };
        let replaced = plan
            .objects
            .keys()
            .filter(|at| plan.computed.contains(at) || plan.objects[*at].is_dropped && is_read(at));
        replaced
            .filter_map(|at| plan.objects[at].former_name.clone())
            .chain(plan.narrowed_tables().into_iter().map(SqlName::from))
            .collect()
    }

    /// Whether step number `at` runs on copies, and not in the switch.
    pub fn computes(&self, at: usize) -> bool {
        let plan = &self.plan;
        plan.operations.iter().filter(|one| one.step.index() == at).any(|one| match one.role {
            Role::Define { object, .. } | Role::CreateIndex { object, .. } => {
                plan.computed.contains(&object)
            }
            _ => plan.is_computed(one),
        })
    }

    /// For each copy its name, the last step that writes it, and the tables from whose rows it derives.
    pub fn copied(&self) -> impl Iterator<Item = (&SqlName, usize, Vec<&str>)> {
        let plan = &self.plan;
        plan.copies
            .iter()
            .map(|copy| (&copy.name, plan.last_step(copy).index(), plan.roots_of(copy)))
    }

    /// The indexes that the copies take over with these options, by their names after the file.
    pub fn inherited_indexes(&self) -> Vec<&str> {
        if self.indexes == UnchangedIndexes::Inherited {
            self.plan.inherited_indexes()
        } else {
            Vec::new()
        }
    }

    /// The disk that the copies and their indexes need, about. Reads a few pages of each table, once.
    pub fn disk_bytes(&self, conn: &Connection) -> Result<u64, DbError> {
        self.disk_bytes.get().map_or_else(|| self.weigh(conn), Ok)
    }

    /// For each copy and each new index, its source tables, and the multiple of their size that it needs in quarters.
    fn weights(&self) -> impl Iterator<Item = (Vec<&str>, u64)> {
        let plan = &self.plan;
        let prebuilt =
            plan.prebuilt.iter().map(|one| (vec![plan.sources[one.source].table.name.as_str()], 1));
        // A copy that is computed whole also needs a temporary file, with its sources and itself.
        let inherited = plan.inherited_indexes();
        let copies = plan.copies.iter().map(move |copy| {
            let indexes = copy.storage().into_iter().flat_map(|storage| &storage.indexes);
            let built = indexes.filter(|index| !inherited.contains(&index.name.as_str()));
            let quarters = match copy.kept {
                Some(_) => built.count().min(4) as u64,
                None if copy.flow.keeps_keys => 4,
                None => 12,
            };
            (plan.roots_of(copy), quarters)
        });
        copies.chain(prebuilt)
    }

    fn weigh(&self, conn: &Connection) -> Result<u64, DbError> {
        let mut trees: BTreeMap<String, u64> = BTreeMap::new();
        for (tables, quarters) in self.weights() {
            for table in tables {
                for tree in size::trees_of(conn, table)? {
                    *trees.entry(tree).or_default() += quarters;
                }
            }
        }
        for index in inherited_indexes::source_names(&self.plan, self.indexes) {
            trees.entry(index).and_modify(|quarters| *quarters = quarters.saturating_sub(4));
        }
        let sizes = size::estimated(conn, &trees.keys().cloned().collect::<Vec<_>>())?;
        let bytes = sizes.iter().zip(trees.values()).map(|(bytes, quarters)| bytes * quarters / 4);
        let bytes = with_wal(bytes.sum());
        self.tree_bytes.get_or_init(|| trees.into_keys().zip(sizes).collect());
        self.disk_bytes.set(Some(bytes));
        Ok(bytes)
    }

    /// Why the cut-over of `steps` cannot begin now, with the remedy.
    pub(crate) fn why_not_now(
        &self,
        conn: &Connection,
        (id, steps): (&str, &[Step]),
        ledger: &Ledger,
        carried: &[Carried],
    ) -> Result<Option<String>> {
        // A file that repeats passes for the application only while its writes fire triggers.
        let mut needs = if ledger.settings.repeats { needs::of_steps(steps) } else { Vec::new() };
        needs.extend(self.replaced_tables().into_iter().map(|name| (Need::Replace, name.into())));
        let is_harmless = |n: i64| {
            self.loop_prefixes.contains(&format!("_dotfill_{n}_"))
                || carried.iter().any(|column| column.change == n)
        };
        for claim in needs::find_conflicts(conn, id, &needs)? {
            if !matches!(claim.hold, Hold::Triggers(n) if is_harmless(n)) {
                return Ok(Some(format!("{}; {}", claim.problem(), claim.remedy(conn)?)));
            }
        }
        self.why_disk_is_too_small(conn, ledger)
    }

    pub fn why_disk_is_too_small(
        &self,
        conn: &Connection,
        ledger: &Ledger,
    ) -> Result<Option<String>> {
        if self.may_drop_rows || ledger.cutover().is_some_and(crate::cutover::State::is_open) {
            return Ok(None);
        }
        Ok(super::disk::why_too_small(conn, &self.plan, &self.rewritten_columns)?)
    }
}
