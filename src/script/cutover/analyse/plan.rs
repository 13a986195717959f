//! The plan of a cut-over: what is copied, what is built beforehand, and what is tracked. [`super::computed`] and
//! [`super::layout`] make its decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rusqlite::Connection;
use typed_index_collections::TiVec;

use super::checks::Check;
use super::flow::Flow;
use super::groups::Groups;
use super::unread::CopiedCell;
use super::variant::Variant;
use crate::analyse::rehearse::{Step, copy_schema};
use crate::connection::Equipment;
use crate::cutover::shortcut::Shortcuts;
use crate::cutover::special::dangling::Reference;
use crate::cutover::special::few_changes::{self, Narrowed};
use crate::cutover::special::indexed_writes::IndexedWrites;
use crate::cutover::special::inherited_indexes::Inheritance;
use crate::cutover::special::kept_records::{self, KeptRecords};
use crate::cutover::special::roll_ups::RollUp;
use crate::cutover::special::row_counts::CountQuery;
use crate::cutover::special::{assigned_ids, instant};
use crate::cutover::tables::storage::Storage;
use crate::db::schema::Objects;
use crate::db::{self, Doing, Sql, Table};
use crate::function::Remembered;
use crate::job::btree::twin::Index;
use crate::job::error::Result;
use crate::lineage::index_types::{CopyId, ObjectId, SourceId, StepId};
use crate::lineage::{
    self, Anchor, DriverChoice, Facts, Numbering, Object, Operation, Reach, Role, Scalars, Search,
    Sources, TableShape, Trace, TraceOptions, Use,
};
use crate::migration::script::{ParsedSql, Temporary};
use crate::text::name::SqlName;
use crate::text::tokens::Tokens;

/// The most rows of a table that a statement may go through in the switch.
pub(crate) const SMALL_ROWS_MAX: u64 = crate::job::thresholds::Thresholds::USUAL.small_rows;

/// A table that the file leaves, and that is built beside the application's.
#[derive(Clone, Debug)]
pub(crate) struct CopyPlan {
    pub object: ObjectId,
    /// Its name after the file.
    pub name: SqlName,
    /// Its name before the file, if it exists then.
    pub(crate) former_name: Option<SqlName>,
    pub shape: TableShape,
    pub layout: CopyLayout,
    /// The numbers of the columns that are stored, those of the key first.
    pub columns: Vec<usize>,
    pub(crate) flow: Flow,
    pub(crate) inheritance: Inheritance,
    /// Set if it stays empty, because its table keeps its records.
    pub kept: Option<KeptRecords>,
    pub(crate) roll_up: Option<RollUp>,
    pub(crate) copied_cells: Vec<CopiedCell>,
    /// Why it cannot catch up row by row, if it cannot: the step, and the reason.
    pub why_whole: Option<(StepId, &'static str)>,
}

impl CopyPlan {
    /// How its rows and indexes are stored; `None` for a search index.
    pub fn storage(&self) -> Option<&Storage> {
        match &self.layout {
            CopyLayout::Table(storage) => Some(storage),
            CopyLayout::Search(_) => None,
        }
    }

    /// Whether it is an existing search index that the file changes through triggers.
    pub fn is_refilled(&self) -> bool {
        matches!(&self.layout, CopyLayout::Search(search) if search.mirror.is_some())
    }

    /// Whether it takes the values of `STORED` columns from its slices, instead of computing them.
    fn keeps_stored(&self) -> bool {
        self.columns.iter().any(|at| self.shape.columns[*at].is_stored)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum CopyLayout {
    Table(Storage),
    Search(Search),
}

/// An index that the file creates on a table that is not copied. It is built under a temporary name.
#[derive(Clone, Debug)]
pub(crate) struct Prebuilt {
    pub operation: usize,
    pub source: SourceId,
    pub index: Index,
}

/// A row of the application's `sqlite_schema`.
#[derive(Clone, Debug)]
pub(crate) struct SchemaEntry {
    pub kind: String,
    pub name: SqlName,
    pub table: SqlName,
    pub sql: ParsedSql,
}

impl SchemaEntry {
    pub fn is_unique_index(&self) -> bool {
        self.kind == "index" && self.sql.starts_with("CREATE UNIQUE")
    }
}

/// Why a file cannot cut over: the number of the step, and the reason.
pub(crate) type Obstacle = (StepId, String);

#[derive(Debug)]
pub(crate) struct Plan {
    pub sources: Sources,
    pub objects: TiVec<ObjectId, Object>,
    pub operations: Vec<Operation>,
    pub(crate) volatile: BTreeSet<usize>,
    pub(crate) numberings: Vec<Numbering>,
    /// The choices of driving tables that it follows, and the other possible ones: see [`super::drivers`].
    pub(super) drivers: Vec<DriverChoice>,
    pub(super) other_drivers: Vec<DriverChoice>,
    /// The tables whose rows come from slices: see [`super::computed`].
    pub computed: BTreeSet<ObjectId>,
    pub copies: TiVec<CopyId, CopyPlan>,
    /// The statements on large tables that run in the switch. A plan that has any has no copies.
    pub narrowed: Vec<Narrowed>,
    /// The same for statements that indexes make quick, and for queries whose number the switch is given.
    pub indexed: IndexedWrites,
    pub counted: Vec<CountQuery>,
    pub(crate) all_checks: Vec<Check>,
    pub(crate) skips_errors: bool,
    pub(crate) prebuilt: Vec<Prebuilt>,
    pub references: Vec<Reference>,
    /// The definitions of the objects before the file, and of all views and triggers.
    pub definitions: Vec<SchemaEntry>,
    /// For each source, the columns that slices need not load.
    pub unused: TiVec<SourceId, BTreeSet<usize>>,
    /// The columns on which no other value depends, if that spares slices: see [`super::unread`].
    pub unread: BTreeMap<SourceId, BTreeSet<usize>>,
    pub groups: Groups,
    /// The most rows of a table that counts as small.
    pub small: u64,
    pub obstacle: Option<Obstacle>,
}

/// What a plan is made from.
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub(crate) struct PlanInput<'i> {
    pub live: &'i Connection,
    /// An empty database with the schema that the steps find, if that is not the one of `live`.
    pub schema: Option<&'i Connection>,
    pub steps: &'i [Step],
    pub equipment: &'i Equipment,
    pub functions: &'i Remembered,
    /// Whether the switch may be long in coming.
    pub waits: bool,
    pub skips_errors: bool,
    pub skips_proof: bool,
    /// Whether the former rows of every table that the file writes are kept.
    pub is_reversible: bool,
    pub shortcuts: Shortcuts,
    /// See `shortcut::switch_rows_max`.
    pub switch_rows_max: u64,
    /// See `shortcut::transaction_rows_max`.
    pub transaction_rows_max: u64,
    pub max_lock: Duration,
}

impl Plan {
    /// Tables of at most `small` rows are changed in the switch itself.
    pub fn new(input: &PlanInput<'_>, small: u64, facts: &mut Facts) -> Result<Self> {
        let is_begun = *facts != Facts::default();
        let plan = Self::best_variant(input, small, facts)?;
        plan.or_with_other_drivers(input, is_begun, facts)?.or_repeatable(input, is_begun, facts)
    }

    pub(super) fn best_variant(
        input: &PlanInput<'_>,
        small: u64,
        facts: &mut Facts,
    ) -> Result<Self> {
        let mut plan = Self::with(input, small, facts, Variant::default())?;
        if !assigned_ids::can_be_kept(&plan) {
            plan = Self::with(input, small, facts, Variant::without_kept_ids())?;
        }
        let may_narrow = !facts.has_refills;
        let mut replan =
            |narrowed| Self::with(input, small, facts, Variant { narrowed, ..Variant::default() });
        if may_narrow && let Some(narrowed) = few_changes::narrow(&plan, input, &mut replan)? {
            return Ok(narrowed);
        }
        let plan = plan.or_with_refills(input, facts)?;
        Ok(plan.find_online_variant(input, facts)?.unwrap_or(plan))
    }

    pub(super) fn with(
        input: &PlanInput<'_>,
        small: u64,
        facts: &mut Facts,
        Variant { ids, seed, refills, narrowed, indexed }: Variant,
    ) -> Result<Self> {
        let (what, schema) = ("copy the schema", input.schema.unwrap_or(input.live));
        let stored = Objects::of(schema).not_prefixed("_dotfill").all()?.into_iter();
        let mut definitions: Vec<_> = stored
            .filter_map(|object| {
                let sql = ParsedSql::new(object.sql?);
                Some(SchemaEntry { kind: object.kind, name: object.name, table: object.table, sql })
            })
            .collect();
        let empty = copy_schema(schema, input.equipment)?;
        let scalars = Rc::new(Scalars::new(input.equipment, input.steps)?);
        let Trace {
            sources,
            objects,
            operations,
            volatile,
            shared,
            unread,
            other_drivers,
            numberings,
            risks,
            probes,
            trials,
            scratch,
        } = lineage::trace(
            input.live,
            empty,
            Rc::clone(&scalars),
            input.steps,
            input.functions,
            facts,
            TraceOptions { ids, seed, refills },
        )?;
        let is_source = |name: &str| sources.iter().any(|source| source.table.name == name);
        let views = definitions.iter().filter(|one| one.kind == "view");
        let views: BTreeSet<String> = views.map(|one| one.name.to_ascii_lowercase()).collect();
        definitions
            .retain(|one| views.contains(&one.table.to_ascii_lowercase()) || is_source(&one.table));
        let (computed, copies, prebuilt, obstacle) = Default::default();
        let mut plan = Self {
            sources,
            objects,
            operations,
            volatile,
            numberings,
            drivers: facts.drivers.iter().cloned().collect(),
            other_drivers,
            computed,
            copies,
            narrowed,
            indexed,
            counted: Vec::new(),
            all_checks: Vec::new(),
            skips_errors: input.skips_errors,
            prebuilt,
            references: Vec::new(),
            definitions,
            unused: TiVec::new(),
            unread: BTreeMap::new(),
            groups: Groups::default(),
            small,
            obstacle,
        };
        plan.mark_pragma_readers(input.steps);
        plan.mark_effectful_triggers(input.steps, &scalars.conn)?;
        while plan.mark_computed(input) {}
        db::absent::remove_stand_ins(&scratch, &scalars.conn).doing(what)?;
        plan.add_copies(input.live, facts, &scratch, shared, &unread)?;
        plan.add_checks(input.live, facts, input.steps, risks, &probes)?;
        for at in plan.copies.keys() {
            plan.copies[at].inheritance =
                Inheritance::of(&plan, &plan.copies[at], [schema, &scratch])?;
            plan.copies[at].roll_up = RollUp::of(&plan, &plan.copies[at], input.steps);
        }
        plan.groups = Groups::of(&plan, input.steps);
        plan.add_prebuilt(schema, input.equipment)?;
        plan.references = Reference::all(&plan, input.live, input.steps);
        plan.obstacle = plan
            .misread_step(input.steps)
            .or_else(|| plan.trial_without_rows(&trials))
            .or(plan.obstacle.take())
            .or_else(|| plan.find_obstacle());
        if plan.obstacle.is_none() {
            kept_records::mark(&mut plan, input, [schema, &scratch])?;
        }
        plan.mark_needless_columns(input, [schema, &scratch])?;
        Ok(plan)
    }

    fn mark_needless_columns(
        &mut self,
        input: &PlanInput<'_>,
        schemas: [&Connection; 2],
    ) -> Result<()> {
        self.unused = super::unused::columns(self);
        if assigned_ids::depend_on_query_plan(self) {
            // SQLite may scan an index on columns that nothing names, and the ids then follow its order.
            self.unused.iter_mut().for_each(BTreeSet::clear);
        }
        if !instant::is_compared(input.steps)
            && input.live.setting::<String>("encoding")? == "UTF-8"
        {
            // Only slices check a written row against the present time, and its texts for invalid UTF-16.
            self.mark_unread(input.steps);
        }
        // The check of an inherited index must know which values a slice leaves out.
        for at in self.copies.keys() {
            if !self.copies[at].flow.cut_references.is_empty() {
                self.copies[at].inheritance = Inheritance::of(self, &self.copies[at], schemas)?;
            }
        }
        Ok(())
    }

    /// The flows of the copies and of all checks.
    pub(super) fn flows(&self) -> impl Iterator<Item = &Flow> {
        let checked = self.all_checks.iter().flat_map(|check| &check.flows);
        self.copies.iter().map(|copy| &copy.flow).chain(checked)
    }

    /// Whether it reads tables that another plan for the same file would copy, or relies on a search index being current.
    pub(crate) fn takes_shortcut(&self) -> bool {
        self.keeps_records()
            || !self.shortened_steps().is_empty()
            || self.copies.iter().any(CopyPlan::is_refilled)
    }

    /// The steps that use large tables, and that a shortcut lets the switch run.
    pub(crate) fn shortened_steps(&self) -> BTreeSet<StepId> {
        let narrowed = self.narrowed.iter().map(|one| one.step);
        let counting = self.counted.iter().map(|one| one.step);
        narrowed.chain(counting).chain(self.indexed.steps.iter().copied()).collect()
    }

    /// Whether a copy gets values that differ each time they are computed.
    pub(super) fn has_varying_values(&self, copy: &CopyPlan) -> bool {
        let varies = |used: &Use| matches!(used, Use::Operation(at) if self.volatile.contains(at));
        self.objects[copy.object].uses.iter().any(varies)
    }

    /// The table of the one root of a copy that keeps its keys.
    pub fn root_table(&self, copy: &CopyPlan) -> &Table {
        &self.sources[copy.flow.nodes[0].source].table
    }

    /// Whether a slice may fail for a row that it only looks up, and whose own look-ups it therefore lacks; or for an id that
    /// only all rows together can assign.
    pub fn may_fail_falsely(&self, copy: &CopyPlan) -> bool {
        let is_root =
            |source: SourceId| copy.flow.roots().any(|root| copy.flow.nodes[root].source == source);
        let is_written = |source: SourceId| {
            self.objects.iter().any(|one| one.source == Some(source) && !one.uses.is_empty())
        };
        let gives_null = |used: &Use| matches!(used, Use::Operation(at) if !self.operations[*at].nullable_ids().is_empty());
        copy.flow.nodes.iter().any(|node| {
            node.anchor != Anchor::Root && (is_root(node.source) || is_written(node.source))
        }) || self.objects[copy.object].uses.iter().any(gives_null)
    }

    /// The last step that writes a copy, or that checks or rewrites its rows.
    pub(crate) fn last_step(&self, copy: &CopyPlan) -> StepId {
        let concerns = |operation: &&Operation| match &operation.role {
            Role::Rows(rows) => rows.writes.contains(&copy.object),
            Role::Define { object, visits_rows } => *object == copy.object && *visits_rows,
            _ => false,
        };
        let creates = |operation: &&Operation| matches!(operation.role, Role::CreateIndex { object, .. } if object == copy.object);
        let last =
            self.operations.iter().rfind(concerns).or_else(|| self.operations.iter().find(creates));
        last.map_or(StepId::FIRST, |operation| operation.step)
    }

    /// The last operation that creates an index of this name.
    pub(crate) fn creator_of(&self, index: &str) -> Option<&Operation> {
        let creates =
            |one: &&Operation| matches!(&one.role, Role::CreateIndex { name, .. } if name == index);
        self.operations.iter().rfind(creates)
    }

    /// Whether the file removes a table or a column that exists.
    pub(crate) fn drops_data(&self, steps: &[Step]) -> bool {
        let drops_column = |step: &Step| {
            matches!(step.ddl(), Some(crate::migration::script::Ddl::DropColumn { .. }))
        };
        self.objects.iter().any(|object| object.is_dropped && object.former_name.is_some())
            || steps.iter().any(drops_column)
    }

    /// The sources whose writes matter, each with the numbers of the columns whose old values do.
    pub(crate) fn tracked(&self) -> BTreeMap<SourceId, BTreeSet<usize>> {
        let mut tracked: BTreeMap<SourceId, BTreeSet<usize>> = BTreeMap::new();
        let unique = self
            .prebuilt
            .iter()
            .filter(|one| one.index.is_unique)
            .map(|one| (one.source, Vec::new()));
        let nodes = self.flows().flat_map(|flow| &flow.nodes).map(|node| {
            let is_filtered = node.anchor == Anchor::Everywhere || node.reach == Reach::Veto;
            let filter = node.filter.iter().filter(|_| is_filtered);
            (
                node.source,
                node.keys.iter().map(|key| key.to.clone()).chain(filter.cloned()).collect(),
            )
        });
        let narrowed = self.narrowed.iter().map(|one| (one.source, Vec::new()));
        let counted = self.counted.iter().map(|one| (one.source, Vec::new()));
        for (at, mut expressions) in unique.chain(narrowed).chain(counted).chain(nodes) {
            let source = &self.sources[at];
            expressions.push(source.table.scan.columns());
            let text = expressions.join(", ");
            let words: Vec<&str> = Tokens::new(&text)
                .map_or_default(|tokens| tokens.all().map(|at| tokens.word(at)).collect());
            let named = (0..source.columns.len())
                .filter(|column| words.contains(&source.column_sql(*column).as_str()));
            tracked.entry(at).or_default().extend(named);
        }
        for roll_up in self.copies.iter().filter_map(|copy| copy.roll_up.as_ref()) {
            tracked.entry(roll_up.source).and_modify(|columns| columns.extend(&roll_up.columns));
        }
        tracked
    }

    /// The names of the tables whose writes are tracked, or that are replaced.
    pub fn tables(&self) -> Vec<String> {
        let computed = self.computed.iter().filter_map(|at| self.objects[*at].source);
        let all: BTreeSet<SourceId> = self.tracked().into_keys().chain(computed).collect();
        let names = all.into_iter().map(|at| self.sources[at].table.name.to_string());
        names.chain(self.indexed.tables.iter().cloned()).collect()
    }

    /// The names of the tables from whose rows a copy derives.
    pub(crate) fn roots_of(&self, copy: &CopyPlan) -> Vec<&str> {
        let is_root = |node: &&lineage::Node| {
            node.anchor == Anchor::Root || copy.flow.roots().next().is_none()
        };
        let roots: BTreeSet<SourceId> =
            copy.flow.nodes.iter().filter(is_root).map(|node| node.source).collect();
        roots.into_iter().map(|at| self.sources[at].table.name.as_str()).collect()
    }

    /// A hash of all that the copies depend on. If it changes, they begin again.
    pub fn digest(&self, steps: &[Step], equipment: &Equipment) -> String {
        let operations = self.operations.iter().map(|operation| operation.sql.to_string());
        let definitions =
            self.definitions.iter().filter(|one| one.kind != "view" || self.uses_view(&one.name));
        let shape = format!("{:?} {:?}", self.computed, self.tracked());
        let kept = self.numberings.iter().map(|one| {
            format!("{} {:?}{}", one.reader, one.key, if one.is_ranked { " in order" } else { "" })
        });
        let options = self.copies.iter().filter_map(|copy| match &copy.layout {
            CopyLayout::Search(search) if search.mirror.is_some() => {
                Some(search.copy("") + &search.configure(""))
            }
            CopyLayout::Search(search) if !search.options.is_empty() => Some(search.configure("")),
            _ => None,
        });
        // Stored digests have this part, so their copies would begin again without it.
        let losses = self.copies.iter().filter(|copy| {
            !matches!(copy.layout, CopyLayout::Search(_)) && self.objects[copy.object].has_losses()
        });
        // Such a copy has another partition key than in earlier releases, and a stored value of that would select other rows.
        let first_rows = self.copies.iter().filter(|copy| {
            self.objects[copy.object].parts.iter().any(|part| !part.first_of.is_empty())
        });
        let texts: Vec<String> = operations
            .chain(definitions.map(|one| one.sql.to_string()))
            .chain([shape])
            .chain(kept)
            .chain(options)
            .chain(self.drivers.iter().map(|choice| choice.0.clone()))
            .chain(self.takes_shortcut().then(|| "shortcut".to_owned()))
            .chain(self.settings(steps, equipment))
            .chain(self.all_checks.iter().map(|check| {
                format!("check {}{}", check.operation, " probed".repeat(check.probes.len()))
            }))
            .chain(
                self.copies
                    .iter()
                    .filter(|copy| copy.keeps_stored())
                    .map(|copy| format!("{} stored", copy.name)),
            )
            .chain(losses.map(|copy| format!("{} losses", copy.name)))
            .chain(first_rows.map(|copy| format!("{} first rows", copy.name)))
            .collect();
        blake3::hash(texts.join("\0").as_bytes()).to_hex().to_string()
    }

    /// What decides the meaning of the operations apart from their text. A default adds nothing, so a digest that was stored
    /// without settings still fits a file that has none.
    fn settings(&self, steps: &[Step], equipment: &Equipment) -> Vec<String> {
        let definitions = self.definitions.iter().map(|one| &one.sql);
        let mut texts = definitions.chain(self.operations.iter().map(|one| &one.sql));
        let has_keys = texts.any(|sql| sql.mentions(&["references"]));
        let has_triggers = self.definitions.iter().any(|one| one.kind == "trigger")
            || self.operations.iter().any(|one| matches!(one.role, Role::Create(Use::Trigger(_))));
        let mut all = Vec::new();
        for (at, operation) in self.operations.iter().enumerate() {
            let statement = &steps[operation.step].statement;
            let (is_rows, is_definition) = (
                matches!(operation.role, Role::Rows(_)),
                matches!(operation.role, Role::Define { .. }),
            );
            let switches = [
                (
                    "no foreign keys",
                    has_keys && (is_rows || is_definition) && !statement.foreign_keys,
                ),
                ("deferred keys", has_keys && is_rows && statement.settings.defers_foreign_keys),
                ("no triggers", has_triggers && is_rows && equipment.skips_triggers),
                ("legacy alter table", is_definition && statement.legacy_alter_table),
                ("temporary", statement.temporary == Temporary::Target),
            ];
            let switches = switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name);
            let pragmas =
                statement.settings.pragmas.iter().filter(|(_, value, default)| value != default);
            let names: BTreeSet<&str> = switches.chain(pragmas.map(|(name, ..)| *name)).collect();
            all.extend(names.into_iter().map(|name| format!("{at} {name}")));
        }
        // Stored digests have this word, so their copies would begin again without it.
        let is_refilled = |copy: &CopyPlan| {
            let object = &self.objects[copy.object];
            copy.flow.keeps_keys && object.is_filled && object.source.is_some()
        };
        all.extend(self.copies.iter().any(is_refilled).then(|| "refilled".to_owned()));
        all
    }

    fn uses_view(&self, name: &str) -> bool {
        self.objects
            .iter()
            .any(|object| object.uses.contains(&Use::View(name.to_ascii_lowercase())))
    }
}
