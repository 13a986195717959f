//! Decides which statements form a purge, and in which sweeps it goes through their rows.
//!
//! The statements run one after another if a copy stores values of the user's functions, if they
//! repeat a condition with `random()`, or if the condition fails for a row. The condition may then
//! be checked just before each batch, and not under the lock.

use rusqlite::Connection;

use super::catalog::Catalog;
use super::groups::Groups;
use super::newest::{furthest_first, is_one_cap};
use super::selection::Selection;
use super::ties::{Link, Tie, Tied};
use super::{lookups, siblings};
use crate::analyse::query::Rows;
use crate::analyse::rehearse::{How, Step};
use crate::analyse::{Batched, Reads, Verb};
use crate::db::Sql;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::migration::script::ParsedSql;
use crate::runner::log::row_query::RowQuery;
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::select::{Membership, Select, join_terms, normalize, parse_exists};

/// The most statements of one purge.
const STATEMENTS_MAX: usize = 32;
/// A simple `DELETE` picks its keys by an index if its table has this many rows, and it takes at most one in [`SPARSE`].
const LARGE_ROWS: u64 = 20_000;
const SPARSE: u64 = 16;

/// A `DELETE`, with the statements directly before it that are tied to its rows.
pub(super) struct Purge<'p> {
    pub steps: &'p [Step],
    pub statements: Vec<&'p Batched>,
    pub sweeps: Vec<Sweep>,
}

/// One list of keys, and what each batch does for them.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Sweep {
    /// The numbers of the statement that deletes these rows, and of the one whose condition selects them.
    pub deleting: usize,
    pub selecting: usize,
    pub selection: Selection,
    /// What the condition reads of other rows.
    pub reads: Reads,
    pub tied: Vec<Tied>,
    /// The condition of the `DELETE`, if that looks for the copies that the first statement has just made.
    pub copied: Option<Selection>,
    pub groups: Option<Groups>,
    /// The rows about which one row of another table decides, if there may be several. See [`siblings`].
    pub siblings: Option<Groups>,
    /// Whether it has a `LIMIT` without an `OFFSET`, which only the snapshot can apply.
    pub has_limit: bool,
    /// Reads the cells that decide the place of a row under that `LIMIT`.
    pub place: Option<RowQuery>,
    /// Whether its own deletes can keep other rows from matching, whatever the batches are.
    pub is_entangled: bool,
    /// Whether it only deletes what lies beyond some first rows, from the far end. That never brings a row back among those.
    pub is_cap: bool,
    /// Whether one write to another row can save several of its rows, so that some of them may be gone already.
    pub shares_lookups: bool,
    /// A query whose last columns are the keys, if they must come in its order.
    pub ordered_sql: Option<String>,
    /// See [`furthest_first`]. It orders the rows within each group, or also the groups.
    pub rank: Option<String>,
    pub ranks_groups: bool,
}

impl Sweep {
    /// Whether it rolls rows up into totals that one batch must compute whole.
    pub fn has_whole_totals(&self) -> bool {
        self.tied.iter().flat_map(|one| &one.groups).any(|groups| groups.divisible_at.is_none())
    }
}

impl<'p> Purge<'p> {
    /// The longest purge with which `steps` begin.
    pub fn find(conn: &Connection, steps: &'p [Step]) -> Option<Self> {
        let fits = |step: &'p Step| {
            let first = &steps[0];
            let is_alike = step.statement.foreign_keys == first.statement.foreign_keys
                && step.statement.settings.pragmas == first.statement.settings.pragmas;
            let creates = matches!(step.how, How::Batched { create: Some(_), .. });
            step.batched().filter(|batched| {
                batched.verb != Verb::Update
                    && batched.query.calls.register(conn).is_ok()
                    && step.rebuild.is_none()
                    && (step.position == first.position || is_alike && !creates)
            })
        };
        let statements: Vec<&Batched> = steps.iter().take(STATEMENTS_MAX).map_while(fits).collect();
        (1..=statements.len()).rev().find_map(|count| {
            let statements = statements[..count].to_vec();
            let purge = Self { steps: &steps[..count], statements, sweeps: Vec::new() };
            Some(Self { sweeps: purge.plan_sweeps(conn)?, ..purge })
        })
    }

    pub fn last(&self) -> usize {
        self.steps.len() - 1
    }

    /// Whether the roll-up with this number may add a group in several parts.
    pub fn divides_groups(&self, at: usize) -> bool {
        self.sweeps.iter().any(|sweep| {
            sweep.groups.as_ref().is_some_and(|groups| groups.divisible_at.is_some())
                && sweep.tied.iter().any(|one| one.at == at && one.groups.is_some())
        })
    }

    pub fn catalog<'c>(&'c self, conn: &'c Connection, at: usize) -> Catalog<'c> {
        Catalog { conn, clauses: &self.statements[at].clauses }
    }

    /// Whether it is one `DELETE` that judges each row by itself, for which ranges of its table, of `rows` rows, are faster.
    /// With the user's functions, ranges also store each answer as it comes, and need none twice.
    pub fn is_better_in_ranges(&self, conn: &Connection, rows: u64) -> bool {
        let [delete] = self.statements[..] else { return false };
        if !delete.query.calls.is_empty() {
            return (delete.is_repeatable || delete.other_reads.is_empty())
                && delete.why_whole(conn).is_ok_and(|why| why.is_none());
        }
        let keys = self.sweeps[0].selection.keys_sql();
        let is_sparse = || {
            let beyond = format!("{keys} LIMIT 1 OFFSET {}", rows / SPARSE);
            self.catalog(conn, 0).is_search(&keys)
                && conn.has("count rows", &beyond, []).is_ok_and(|has_more| !has_more)
        };
        delete.other_reads.is_empty()
            && !delete.query.is_ordered()
            && (rows < LARGE_ROWS || !is_sparse())
    }

    fn plan_sweeps(&self, conn: &Connection) -> Option<Vec<Sweep>> {
        let last = self.last();
        // Statements that repeat a condition with random values select different rows.
        let root = Selection::of_delete(self.statements[last])
            .filter(|_| last == 0 || self.statements[last].is_repeatable)?;
        let copied = self.copied_rows(conn, &root);
        let first = usize::from(copied.is_some());
        let tie = |at: usize, root: &Selection| {
            let with = |at: usize| normalize(&self.statements[at].clauses.with, "");
            let (catalog, batched) = (self.catalog(conn, at), self.statements[at]);
            let tied = Tie { catalog, steps: self.steps, batched, root }.restrict()?;
            // No function is called under the lock.
            let has_calls = batched.query.calls.occur_in(&tied.sql);
            let changes_condition = batched.reached(&self.statements[last].reads()).is_some();
            let defines_others = with(last).is_empty()
                && !batched
                    .clauses
                    .with_names
                    .iter()
                    .any(|name| self.steps[last].sql.mentions(&[name]));
            (!has_calls && (at < first || with(at) == with(last) || defines_others))
                .then_some(Tied { at, changes_condition: changes_condition && first == 0, ..tied })
        };
        let tied: Vec<Tied> = (first..last).map(|at| tie(at, &root)).collect::<Option<_>>()?;
        let mut sweeps = Vec::new();
        if let Some(copied) = copied {
            let all = [vec![tie(0, &copied)?], tied.clone()].concat();
            let sweep = self.plan_sweep(conn, (0, last), copied, all)?;
            sweeps.push(Sweep { copied: Some(root.clone()), ..sweep });
        }
        for (at, orphans) in tied.iter().filter_map(|one| Some((one.at, one.orphans.clone()?))) {
            let mut sweep = self.plan_sweep(conn, (at, at), orphans, Vec::new())?;
            let parents = sweep.reads.entry(root.table.name.to_string()).or_default();
            parents.extend(self.statements[last].own_reads.iter().cloned());
            sweeps.push(sweep);
        }
        sweeps.push(self.plan_sweep(conn, (last, last), root, tied)?);
        Some(sweeps)
    }

    /// The rows that the first statement copies, if `root` looks for its rows among the copies, by `IN` or `EXISTS`.
    fn copied_rows(&self, conn: &Connection, root: &Selection) -> Option<Selection> {
        let (clauses, catalog) = (&self.statements[0].clauses, self.catalog(conn, 0));
        let Body::Insert { select, .. } = &clauses.body else { return None };
        let mut terms =
            root.conditions.iter().filter(|term| ParsedSql::new(*term).mentions(&[&clauses.table]));
        let (Some(term), None) = (terms.next(), terms.next()) else { return None };
        let member = Membership::parse(term).filter(Membership::is_plain);
        let query = member.as_ref().map(|one| one.query.as_str()).or_else(|| parse_exists(term))?;
        let copies = Select::parse(query).filter(|_| !ParsedSql::new(query).has_subquery())?;
        copies.only_source(&clauses.table)?;
        let delete = self.statements[self.last()];
        // No later batch may change the answer for a row.
        let is_final = root.limit.is_empty()
            && copies.limit.is_empty()
            && !catalog.combines_rows(&copies)
            && delete.query.calls.is_empty()
            && delete.reached(&delete.other_reads).is_none();
        Selection::of_select(catalog, &Select::parse(select)?, &root.table).filter(|_| is_final)
    }

    fn plan_sweep(
        &self,
        conn: &Connection,
        (selecting, deleting): (usize, usize),
        selection: Selection,
        tied: Vec<Tied>,
    ) -> Option<Sweep> {
        let (catalog, statement) = (self.catalog(conn, selecting), self.statements[selecting]);
        let selection =
            selection.with_inline_windows().seeded(catalog, self.steps[selecting].position);
        let checked = selection.without_limit(catalog);
        let mut compared = Groups::of_condition(catalog, &checked);
        let changes_lookups = lookups::are_changed_by_deletes(conn, statement);
        let is_entangled =
            compared.take_if(|groups| groups.terms.is_empty()).is_some() || changes_lookups;
        let shares_lookups = lookups::are_shared(catalog, statement, &checked);
        let rank =
            furthest_first(catalog, &checked).filter(|rank| !statement.query.calls.occur_in(rank));
        let ranks_groups =
            rank.is_some() && compared.is_none() && !tied.iter().any(|one| one.needs_group_order);
        let has_own_order = tied.iter().any(|one| one.groups.is_some() || one.needs_order);
        let compared = compared.filter(|groups| groups.divisible_at.is_none() || !has_own_order);
        let groups =
            tied.iter().filter_map(|one| one.groups.clone()).chain(compared).reduce(Groups::merge);
        let has_offset = !selection.limit.is_empty() && checked.conditions != selection.conditions;
        let reads = if has_offset { statement.reads() } else { statement.other_reads.clone() };
        let own = selection.inner(catalog).unwrap_or_else(|| selection.clone());
        let has_limit = !own.limit.is_empty() && checked.conditions == own.conditions;
        let siblings = (shares_lookups && !has_limit && rank.is_none())
            .then(|| siblings::find(catalog, &checked));
        let is_cap =
            rank.is_some() && !changes_lookups && !has_own_order && is_one_cap(catalog, &checked);
        let mut sweep = Sweep {
            siblings: siblings.flatten(),
            has_limit,
            place: has_limit.then(|| self.place_query(&own)).flatten(),
            is_cap,
            deleting,
            selecting,
            selection,
            reads,
            tied,
            groups,
            is_entangled,
            shares_lookups,
            copied: None,
            ordered_sql: None,
            rank,
            ranks_groups,
        };
        let ordered: Vec<usize> =
            sweep.tied.iter().filter(|one| one.needs_order).map(|one| one.at).collect();
        match (&ordered[..], &sweep.groups) {
            ([at], None) => {
                sweep.ordered_sql = Some(self.ordered_keys(conn, *at, &sweep.selection)?);
            }
            ([], groups) if groups.as_ref().is_none_or(|groups| !groups.terms.is_empty()) => {}
            _ => return None,
        }
        (sweep.tied.is_empty() || self.keeps_batches_apart(conn, &sweep)).then_some(sweep)
    }

    /// The query for the cells that the `ORDER BY` of `limited` names, unless the purge itself may change them.
    fn place_query(&self, limited: &Selection) -> Option<RowQuery> {
        let (table, order) = (&limited.table, ParsedSql::new(&limited.limit));
        let names = table.columns.iter().map(|column| column.name.to_string());
        let named: Vec<String> = names.filter(|name| order.mentions(&[name])).collect();
        let used = table.with_bases(&named);
        let is_updated = |column: &String| {
            let mut writes = self.statements.iter().flat_map(|statement| statement.writes());
            writes.any(|(name, writes)| *name == table.name && writes.updates.contains(column))
        };
        let stored = table.stored_columns().map(|column| column.name.to_string());
        let columns: Vec<String> =
            stored.filter(|column| used.contains(column) && !is_updated(column)).collect();
        (!columns.is_empty()).then(|| RowQuery::new(table, &columns))
    }

    /// The query of copy number `at`, if it has exactly one row for each of `root`.
    fn ordered_keys(&self, conn: &Connection, at: usize, root: &Selection) -> Option<String> {
        let (copy, catalog) = (self.statements[at], self.catalog(conn, at));
        let Body::Insert { select, .. } = &copy.clauses.body else { return None };
        let own = Selection::of_select(catalog, &Select::parse(select)?, copy.driver()?)?;
        let [own, root] = [&own, root].map(|one| {
            let one = one.inner(catalog).unwrap_or_else(|| one.clone());
            (normalize(&join_terms(&one.conditions), &one.alias), one.table.name)
        });
        (own == root).then(|| copy.query.sql(Rows::All, false))
    }

    /// Whether `tied` changes the condition of `sweep` only for the rows of its batch, by deleting their children.
    fn deletes_own_children(&self, conn: &Connection, sweep: &Sweep, tied: &Tied) -> bool {
        let (one, root) = (self.statements[tied.at], self.statements[sweep.selecting]);
        let mut others = root.reads();
        others.retain(|table, _| table != one.clauses.table);
        let is_own = |link: &Link| {
            link.child[0] == one.clauses.table
                && lookups::read_only_own_children(
                    self.catalog(conn, sweep.selecting),
                    &sweep.selection,
                    link,
                )
        };
        tied.changes_condition
            && one.verb == Verb::Delete
            && one.reached(&others).is_none()
            && root.query.calls.is_empty()
            && sweep.tied.iter().all(|other| other.orphans.is_none())
            && tied.links.iter().any(is_own)
    }

    /// Whether no batch writes what the statements read for another batch.
    fn keeps_batches_apart(&self, conn: &Connection, sweep: &Sweep) -> bool {
        let Ok(mut keys) = ForeignKey::all(conn) else { return false };
        let removes = |table: &SqlName| {
            let mut writes = self.statements.iter().flat_map(|one| one.writes());
            writes.any(|(name, writes)| writes.deletes && name == table)
        };
        keys.retain(|key| self.steps[0].statement.foreign_keys && removes(&key.parent));
        let links: Vec<&Link> = sweep.tied.iter().flat_map(|one| &one.links).collect();
        // A checked reference must go in the batch of its parent.
        let may_dangle = |key: &ForeignKey| {
            key.on_delete == Action::Check
                && removes(&key.child)
                && !links.contains(&&Link::of_key(key))
        };
        // An action that only resets a reference matters if a statement reads that.
        let is_reference_read = |key: &ForeignKey| {
            let reads = self.statements.iter().flat_map(|one| one.reads());
            let own = reads.filter(|(table, _)| table == key.child);
            own.flat_map(|(_, columns)| columns)
                .any(|name| key.columns.iter().any(|(from, _)| from == name))
        };
        let acts = |key: &&ForeignKey| {
            key.on_delete == Action::Cascade
                || key.on_delete != Action::Check && is_reference_read(key)
        };
        let acting: Vec<Link> = keys.iter().filter(acts).map(Link::of_key).collect();
        // A row that is read must belong to only one key, and a row of the root only to its own.
        let has_one_key = |table: &str| {
            let mut own: Vec<&Link> = links.iter().copied().chain(&acting).collect();
            own.retain(|link| link.child[0] == table);
            own.dedup();
            own.len() <= usize::from(table != sweep.selection.table.name)
        };
        let condition = self.statements[sweep.selecting].reads();
        let is_apart = |tied: &Tied| {
            let (one, step) = (self.statements[tied.at], &self.steps[tied.at]);
            let (is_insert, reads) = (one.verb == Verb::Insert, one.reads());
            let mut read = tied.links.iter().flat_map(|link| [&link.child[0], &link.parent[0]]);
            let writers = self.steps.iter().filter(|step| step.changes(&one.clauses.table)).count();
            let triggered = self.statements.iter().flat_map(|one| one.effects.triggers.values());
            let is_disturbed = triggered.flatten().any(|(table, writes)| {
                reads.get(table).is_some_and(|columns| {
                    writes.inserts || writes.deletes || !writes.updates.is_disjoint(columns)
                })
            });
            let is_read = |other: &Tied| one.reached(&self.statements[other.at].reads()).is_some();
            step.doubts.is_empty()
                && !is_disturbed
                && (one.reached(&condition).is_none()
                    || has_one_key(&one.clauses.table)
                        && self.deletes_own_children(conn, sweep, tied))
                && read.all(|table| table == one.clauses.table || has_one_key(table))
                && (!is_insert
                    || writers == 1
                        && (tied.at == sweep.selecting || !sweep.tied.iter().any(is_read)))
        };
        !keys.iter().any(may_dangle)
            && has_one_key(&sweep.selection.table.name)
            && sweep.tied.iter().all(is_apart)
    }
}
