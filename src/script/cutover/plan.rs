//! Decides which tables are copied, which statements run in the switch as they are written, and what is tracked.
//!
//! A table is *computed* if a statement that is too costly for the switch writes it, or one that uses a computed table.
//! In the switch a computed table is empty until it gets the rows of its copy.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::dangling::Reference;
use super::flow::Flow;
use super::inherit::Inheritance;
use super::lineage::{
    self, Kind, Numbering, Object, Operation, Role, Rows, Search, Shape, Sizes, Source, Trace, Use,
};
use super::storage::{Index, Storage, may_fail};
use crate::db::quote::ident;
use crate::db::{self, Doing, Sql};
use crate::function::Remembered;
use crate::job::btree::schema;
use crate::job::error::Result;
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::{Step, copy_schema};
use crate::script::connection::Equipment;

/// The most rows of a table that a statement may go through in the switch.
pub(crate) const SMALL_ROWS_MAX: u64 = 100;

/// A table that the file leaves, and that is built beside the application's.
#[derive(Clone, Debug)]
pub(crate) struct Copy {
    pub(super) object: usize,
    /// Its name after the file.
    pub name: String,
    pub(super) shape: Shape,
    pub(super) kind: Layout,
    /// The numbers of the columns that are stored, those of the key first.
    pub(super) columns: Vec<usize>,
    pub(super) flow: Flow,
    pub(super) inheritance: Inheritance,
    /// Why it cannot catch up row by row, if it cannot: the step, and the reason.
    pub why_whole: Option<(usize, &'static str)>,
}

#[derive(Clone, Debug)]
pub(super) enum Layout {
    Table(Storage),
    Search(Search),
}

/// An index that the file creates on a table that is not copied. It is built under a name of ours.
#[derive(Clone, Debug)]
pub(super) struct Prebuilt {
    pub operation: usize,
    pub source: usize,
    pub index: Index,
}

/// A row of the application's `sqlite_schema`.
#[derive(Clone, Debug)]
pub(super) struct Definition {
    pub kind: String,
    pub name: String,
    pub table: String,
    pub sql: String,
}

/// Why a file cannot cut over: the number of the step, and the reason.
pub(crate) type Obstacle = (usize, String);

#[derive(Debug)]
pub(crate) struct Plan {
    pub(super) sources: Vec<Source>,
    pub(super) objects: Vec<Object>,
    pub(super) operations: Vec<Operation>,
    pub(super) volatile: BTreeSet<usize>,
    pub(super) numberings: Vec<Numbering>,
    /// The computed objects.
    pub(super) computed: BTreeSet<usize>,
    pub copies: Vec<Copy>,
    pub(super) prebuilt: Vec<Prebuilt>,
    pub(super) references: Vec<Reference>,
    /// The definitions of the objects before the file, and of all views and triggers.
    pub(super) definitions: Vec<Definition>,
    /// For each source, the columns that slices need not load.
    pub(super) unused: Vec<BTreeSet<usize>>,
    /// The most rows of a table that counts as small.
    pub(super) small: u64,
    pub obstacle: Option<Obstacle>,
}

/// What a plan is made from.
pub(crate) struct Input<'i> {
    pub live: &'i Connection,
    /// An empty database with the schema that the steps find, if that is not the one of `live`.
    pub schema: Option<&'i Connection>,
    pub steps: &'i [Step],
    pub equipment: &'i Equipment,
    pub functions: &'i Remembered,
    /// Whether the switch may be long in coming.
    pub waits: bool,
}

impl Plan {
    /// Tables of at most `small` rows are changed in the switch itself.
    pub(crate) fn new(input: &Input<'_>, small: u64, sizes: &mut Sizes) -> Result<Self> {
        let plan = Self::with(input, small, sizes, true)?;
        if plan.can_keep_ids() { Ok(plan) } else { Self::with(input, small, sizes, false) }
    }

    /// Whether all kept ids are those of a copy, and let their readers catch up. Ids of a table that does not last are
    /// ranks, which must be exact.
    fn can_keep_ids(&self) -> bool {
        self.numberings.iter().enumerate().all(|(n, numbering)| {
            let reads = |copy: &&Copy| self.objects[copy.object].uses.contains(&Use::Numbering(n));
            self.copies.iter().any(|copy| copy.object == numbering.object)
                && !self.copies.iter().filter(reads).any(|copy| copy.flow.is_whole())
        })
    }

    fn with(input: &Input<'_>, small: u64, sizes: &mut Sizes, keeps_ids: bool) -> Result<Self> {
        let (what, schema) = ("copy the schema", input.schema.unwrap_or(input.live));
        let sql = "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE sql NOT NULL AND name NOT GLOB '_dotfill*' ORDER BY rowid";
        let mut definitions = schema.all(what, sql, [], |row| {
            let (kind, name, table, sql) = row.try_into()?;
            Ok(Definition { kind, name, table, sql })
        })?;
        let empty = copy_schema(schema, input.equipment)?;
        let Trace {
            sources,
            objects,
            operations,
            volatile,
            shared,
            unread,
            numberings,
            trials,
            scratch,
        } = lineage::trace((input.live, empty), input.steps, input.functions, sizes, keeps_ids)?;
        let is_source =
            |name: &str| sources.iter().any(|source| source.table.name.eq_ignore_ascii_case(name));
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
            computed,
            copies,
            prebuilt,
            references: Vec::new(),
            definitions,
            unused: Vec::new(),
            small,
            obstacle,
        };
        plan.mark_pragma_readers(input.steps);
        while plan.spread(input) {}
        let real = db::open_private(":memory:").doing(what)?;
        input.equipment.equip(&real)?;
        db::absent::remove_stand_ins(&scratch, &real).doing(what)?;
        plan.add_copies((input.live, sizes), &scratch, (shared, &unread))?;
        for at in 0..plan.copies.len() {
            plan.copies[at].inheritance =
                Inheritance::of(&plan, &plan.copies[at], [schema, &scratch])?;
        }
        plan.unused = super::unused::columns(&plan);
        plan.add_prebuilt(schema, input.equipment)?;
        plan.references = Reference::all(&plan, input.live, input.steps);
        plan.obstacle = plan
            .misread_step(input.steps)
            .or_else(|| plan.trial_without_rows(&trials))
            .or(plan.obstacle.take())
            .or_else(|| plan.find_obstacle());
        Ok(plan)
    }

    pub(super) fn is_small(&self, object: usize) -> bool {
        let object = &self.objects[object];
        let own = object.source.into_iter();
        let read = object
            .parts
            .iter()
            .flat_map(|part| &part.nodes)
            .filter(|node| node.anchor == lineage::Anchor::Root);
        own.chain(read.map(|node| node.source))
            .all(|source| self.sources[source].rows <= self.small)
    }

    /// Whether an operation only writes tables of `SQLite`'s own, which the switch does whatever it reads.
    pub(super) fn is_internal(&self, rows: &Rows) -> bool {
        rows.writes.iter().all(|at| matches!(self.objects[*at].kind, Kind::Internal))
    }

    pub(super) fn is_computed(&self, operation: &Operation) -> bool {
        matches!(&operation.role, Role::Rows(rows) if !self.computed.is_disjoint(&rows.writes))
    }

    /// Whether an operation of the switch must wait until the tables have the rows of their copies.
    pub(super) fn is_late(&self, operation: &Operation) -> bool {
        matches!(&operation.role, Role::Rows(rows) if self.is_internal(rows) && !self.computed.is_disjoint(&rows.reads))
    }

    /// Marks further objects as computed. Returns whether it has found any.
    fn spread(&mut self, &Input { steps, waits, .. }: &Input<'_>) -> bool {
        let needed: BTreeSet<&Use> =
            self.computed.iter().flat_map(|at| &self.objects[*at].uses).collect();
        let mut found: Vec<usize> = Vec::new();
        for (at, operation) in self.operations.iter().enumerate() {
            match &operation.role {
                Role::Rows(rows) if !self.is_internal(rows) => {
                    // Slices repeat what the switch does to small tables, so that must give the same values.
                    let differs =
                        self.volatile.contains(&at) && needed.contains(&Use::Operation(at));
                    let is_costly = rows.size > self.small
                        || steps[operation.step].calls_functions
                        || self.small == 0 && rows.obstacle.is_none();
                    if is_costly
                        || differs
                        || rows.reads.union(&rows.writes).any(|at| self.computed.contains(at))
                    {
                        found.extend(&rows.writes);
                    }
                }
                Role::Define { object, visits_rows: true }
                | Role::CreateIndex { object, is_on_source: false, .. } => {
                    found.extend((!self.is_small(*object)).then_some(*object));
                }
                // An index that is built beforehand would make the application's writes fail.
                Role::CreateIndex { object, .. } if waits && may_fail(&operation.sql) => {
                    found.extend((!self.is_small(*object)).then_some(*object));
                }
                // An index that is built beforehand would be checked against rows that the switch then changes.
                Role::CreateIndex { object, is_unique: true, .. } if !self.is_small(*object) => {
                    let writes = |other: &Operation| matches!(&other.role, Role::Rows(rows) if rows.writes.contains(object));
                    found.extend(self.operations[..at].iter().any(writes).then_some(*object));
                }
                _ => {}
            }
        }
        let before = self.computed.len();
        self.computed.extend(
            found.into_iter().filter(|at| !matches!(self.objects[*at].kind, Kind::Internal)),
        );
        self.computed.len() > before
    }

    fn add_copies(
        &mut self,
        (live, sizes): (&Connection, &mut Sizes),
        scratch: &Connection,
        (mut shared, unread): (BTreeSet<usize>, &BTreeSet<usize>),
    ) -> Result<()> {
        let lasting: Vec<usize> =
            self.computed.iter().copied().filter(|at| self.objects[*at].lasts()).collect();
        let users = |at: &usize| {
            lasting
                .iter()
                .filter(|object| self.objects[**object].uses.contains(&Use::Operation(*at)))
                .count()
        };
        shared.extend(self.volatile.iter().filter(|at| users(at) > 1));
        shared.retain(|at| !unread.contains(at));
        for object in lasting {
            let one = &self.objects[object];
            let Some(shape) = one.shape.clone() else { continue };
            let kind = match &one.kind {
                Kind::Search(search) => Layout::Search(search.clone()),
                _ => Layout::Table(Storage::read(scratch, &shape)?),
            };
            let operations = || {
                one.uses
                    .iter()
                    .filter_map(|used| if let Use::Operation(at) = used { Some(*at) } else { None })
            };
            let last = operations().next_back().map_or(0, |at| self.operations[at].step);
            if let Layout::Table(storage) = &kind {
                self.obstacle = self
                    .obstacle
                    .take()
                    .or_else(|| why_no_copy(scratch, storage, &shape).map(|why| (last, why)));
            }
            let is_shared = operations().any(|at| shared.contains(&at));
            let flow = Flow::new((live, sizes), &self.sources, one, &shape, is_shared)?;
            let opaque = operations().find_map(|at| match &self.operations[at] {
                Operation { step, role: Role::Rows(rows), .. } => Some((*step, rows.opaque?)),
                _ => None,
            });
            let other = if is_shared {
                "other rows read its random values or its new ids"
            } else {
                "each of its rows depends on many others"
            };
            let why_whole = (flow.is_whole() && !flow.nodes.is_empty())
                .then(|| opaque.unwrap_or((last, other)));
            let mut columns = shape.key();
            columns.extend(
                (0..shape.columns.len())
                    .filter(|at| !shape.columns[*at].is_generated && !shape.key().contains(at)),
            );
            self.copies.push(Copy {
                object,
                name: one.name.clone(),
                shape,
                kind,
                columns,
                flow,
                inheritance: Inheritance::default(),
                why_whole,
            });
        }
        Ok(())
    }

    fn add_prebuilt(&mut self, schema: &Connection, equipment: &Equipment) -> Result<()> {
        let mut before = None;
        for (at, operation) in self.operations.iter().enumerate() {
            let Role::CreateIndex { object, name, .. } = &operation.role else { continue };
            let is_kept = !self.computed.contains(object) && !self.is_small(*object);
            let Some(source) = self.objects[*object].source.filter(|_| is_kept) else { continue };
            let before = match &mut before {
                Some(before) => before,
                None => before.insert(copy_schema(schema, equipment)?),
            };
            // The file may drop something of that name first.
            let (ours, table) = ("_dotfill_prebuilt", &self.sources[source].table.name);
            let text = stored_index(&operation.sql, ours);
            db::absent::imitate(before, &format!("DROP INDEX IF EXISTS {ours}; {text}"))
                .doing("rehearse an index")?;
            if let Some(index) = schema::Object::named(before, ours)? {
                let index = Index { name: name.clone(), ..Index::read(before, table, &index)? };
                self.prebuilt.push(Prebuilt { operation: at, source, index });
            }
        }
        Ok(())
    }

    fn find_obstacle(&self) -> Option<Obstacle> {
        let needed: BTreeSet<&Use> =
            self.copies.iter().flat_map(|copy| &self.objects[copy.object].uses).collect();
        self.operations.iter().enumerate().find_map(|(at, operation)| {
            let Role::Rows(rows) = &operation.role else { return None };
            let changes = |later: &Operation| match &later.role {
                Role::Rows(other) => !other.writes.is_disjoint(&rows.reads) || !other.writes.is_disjoint(&rows.writes),
                Role::Define { object, .. } | Role::DropTable { object } => rows.reads.contains(object),
                _ => false,
            };
            let why = if self.is_late(operation) {
                let is_overtaken = self.operations[at + 1..].iter().any(|later| !self.is_late(later) && changes(later));
                is_overtaken.then(|| "it reads a table that later statements change, and writes one of SQLite's own".to_owned())
            } else {
                rows.obstacle.clone().filter(|_| self.is_computed(operation) || needed.contains(&Use::Operation(at)))
            };
            Some((operation.step, why?))
        })
    }

    /// The last step that writes a copy, or that checks or rewrites its rows.
    pub(super) fn last_step(&self, copy: &Copy) -> usize {
        let concerns = |operation: &&Operation| match &operation.role {
            Role::Rows(rows) => rows.writes.contains(&copy.object),
            Role::Define { object, visits_rows } => *object == copy.object && *visits_rows,
            _ => false,
        };
        let creates = |operation: &&Operation| matches!(operation.role, Role::CreateIndex { object, .. } if object == copy.object);
        let last =
            self.operations.iter().rfind(concerns).or_else(|| self.operations.iter().find(creates));
        last.map_or(0, |operation| operation.step)
    }

    /// Whether the switch alone does the file's work.
    pub(crate) fn is_trivial(&self) -> bool {
        let drops_much = |operation: &Operation| match operation.role {
            Role::DropTable { object } | Role::DropIndex { object, .. } => {
                !self.is_small(object)
                    || matches!(self.objects[object].kind, Kind::Foreign)
                        && self.objects[object].former_name.is_some()
            }
            _ => false,
        };
        self.computed.is_empty()
            && self.prebuilt.is_empty()
            && self.references.iter().all(Reference::is_cheap)
            && !self.operations.iter().any(drops_much)
    }

    /// The statements that insert rows of which no result needs any. They still run: one may be there to fail.
    pub(super) fn assertions(&self) -> impl Iterator<Item = &Rows> {
        self.operations.iter().enumerate().filter_map(|(at, operation)| {
            let Role::Rows(rows) = &operation.role else { return None };
            let is_needed = self
                .copies
                .iter()
                .any(|copy| self.objects[copy.object].uses.contains(&Use::Operation(at)));
            let inserts = Tokens::new(&operation.sql)
                .is_ok_and(|tokens| tokens.find(tokens.all(), "insert replace").is_some());
            (self.is_computed(operation) && !is_needed && inserts).then_some(rows)
        })
    }

    /// Whether the file removes a table or a column that exists.
    pub(super) fn drops_data(&self, steps: &[Step]) -> bool {
        let drops_column = |step: &Step| {
            matches!(step.ddl(), Some(crate::migration::script::Ddl::DropColumn { .. }))
        };
        self.objects.iter().any(|object| object.is_dropped && object.former_name.is_some())
            || steps.iter().any(drops_column)
    }

    /// The sources whose writes matter, each with the numbers of the columns whose old values do.
    pub(super) fn tracked(&self) -> BTreeMap<usize, BTreeSet<usize>> {
        let mut tracked: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
        let unique = self
            .prebuilt
            .iter()
            .filter(|one| one.index.is_unique)
            .map(|one| (one.source, Vec::new()));
        let nodes = self.copies.iter().flat_map(|copy| &copy.flow.nodes).map(|node| {
            let filter = node.filter.iter().filter(|_| node.anchor == lineage::Anchor::Everywhere);
            (
                node.source,
                node.keys.iter().map(|key| key.to.clone()).chain(filter.cloned()).collect(),
            )
        });
        for (at, mut expressions) in unique.chain(nodes) {
            let source = &self.sources[at];
            expressions.push(source.table.scan.columns());
            let text = expressions.join(", ");
            let words: Vec<&str> = Tokens::new(&text)
                .map(|tokens| tokens.all().map(|at| tokens.word(at)).collect())
                .unwrap_or_default();
            let named = (0..source.columns.len())
                .filter(|column| words.contains(&source.column_sql(*column).as_str()));
            tracked.entry(at).or_default().extend(named);
        }
        tracked
    }

    /// The names of the tables whose writes are tracked, or that are replaced.
    pub(crate) fn tables(&self) -> Vec<String> {
        let computed = self.computed.iter().filter_map(|at| self.objects[*at].source);
        let all: BTreeSet<usize> = self.tracked().into_keys().chain(computed).collect();
        all.into_iter().map(|at| self.sources[at].table.name.clone()).collect()
    }

    /// The names after the file of the indexes that copies take over.
    pub(crate) fn inherited_indexes(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for copy in &self.copies {
            let Layout::Table(storage) = &copy.kind else { continue };
            names.extend(
                copy.inheritance.indexes.iter().map(|one| storage.indexes[one.at].name.as_str()),
            );
        }
        names
    }

    /// The names of the tables from whose rows a copy derives.
    pub(crate) fn roots_of(&self, copy: &Copy) -> Vec<&str> {
        let is_root = |node: &&lineage::Node| {
            node.anchor == lineage::Anchor::Root || copy.flow.roots().next().is_none()
        };
        let roots: BTreeSet<usize> =
            copy.flow.nodes.iter().filter(is_root).map(|node| node.source).collect();
        roots.into_iter().map(|at| self.sources[at].table.name.as_str()).collect()
    }

    /// A hash of all that the copies depend on. If it changes, they begin again.
    pub(super) fn digest(&self) -> String {
        let operations = self.operations.iter().map(|operation| operation.sql.clone());
        let definitions =
            self.definitions.iter().filter(|one| one.kind != "view" || self.uses_view(&one.name));
        let shape = format!("{:?} {:?}", self.computed, self.tracked());
        let kept = self.numberings.iter().map(|one| format!("{} {:?}", one.reader, one.key));
        let texts: Vec<String> = operations
            .chain(definitions.map(|one| one.sql.clone()))
            .chain([shape])
            .chain(kept)
            .collect();
        blake3::hash(texts.join("\0").as_bytes()).to_hex().to_string()
    }

    fn uses_view(&self, name: &str) -> bool {
        self.objects
            .iter()
            .any(|object| object.uses.contains(&Use::View(name.to_ascii_lowercase())))
    }
}

/// The text that `SQLite` stores for a `CREATE INDEX`, with `name` in place of its own unless that is empty.
pub(super) fn stored_index(sql: &str, name: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let on = tokens.find(tokens.all(), "on").unwrap_or(1);
    let unique = if tokens.is(1, "unique") { "UNIQUE " } else { "" };
    let rest = |from: usize| tokens.text(from..tokens.all().end);
    if name.is_empty() {
        format!("CREATE {unique}INDEX {}", rest(on - 1))
    } else {
        format!("CREATE {unique}INDEX {name} {}", rest(on))
    }
}

/// Why the b-trees of a table cannot be built here, if they cannot.
fn why_no_copy(scratch: &Connection, storage: &Storage, shape: &Shape) -> Option<String> {
    let table = shape.table.sql();
    if !storage.has_twin(shape) {
        return Some(format!(
            "table {table} has a UNIQUE constraint and a descending key without a rowid"
        ));
    }
    storage.indexes.iter().find_map(|index| {
        let error = scratch.prepare(&index.twin("_dotfill_tried", &shape.table.name).sql).err()?;
        Some(format!(
            "index {} needs something that only the application has: {}",
            ident(&index.name),
            db::expr::plain(&error)
        ))
    })
}
