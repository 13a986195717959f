//! How the rows of one result are found from source rows and back, as SQL.
//!
//! A result is partitioned by its *partition key*: some columns whose values are functions of a source row. The rows with one
//! value of the partition key are computed together, from the source rows that have it and those that these reach.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::matching::{
    Direction, KeySearch, filter, matching, narrow_to_first, reached, transitive,
};
use crate::cutover::tables::block_index::ENTRIES_MAX;
use crate::cutover::tables::rows::RowBuffer;
use crate::db::quote::{ident, list};
use crate::db::{COLLATIONS, DbError, KeyKind, Range, Sql};
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::SourceId;
use crate::lineage::{
    Anchor, Facts, Key, Kind, Node, Object, Part, Reach, Sources, TableShape, numeric_sql,
};

/// The table that holds the values of the partition key in a slice.
pub(crate) const VALUES: &str = "temp._dotfill_values";

/// The most columns of a partition key that is no key.
const PARTITION_KEY_MAX: usize = 4;

/// Who chooses the rowids of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdOrigin {
    /// The file's statements give every rowid, or the table has none.
    Given,
    /// `SQLite` assigns every rowid.
    Assigned,
    /// The rows of one source keep theirs, and `SQLite` numbers the others.
    Mixed,
}

/// Which root rows a slice has.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'s> {
    /// A range of the table of one root.
    Range(usize, &'s Range),
    /// Those with the values in [`VALUES`].
    Values,
    /// None. The slice has only the rows on which all others depend.
    Nothing,
}

/// For some nodes, what follows `FROM` for their rows in a slice of the values in [`VALUES`].
pub(crate) type Found = BTreeMap<usize, String>;

/// Makes a search from the given rows, if it has a faster way than `SQLite`. The result is as that of [`matching`].
pub(crate) type Finder<'f> = &'f dyn Fn(KeySearch<'_>, &str) -> Result<Option<String>, DbError>;

/// Whether a result may be computed in slices.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slicing {
    Allowed,
    /// It shares random values or new ids with other rows, so all must be computed together.
    Forbidden,
}

/// A search for rows of a source, which an index on `terms` makes fast.
pub(crate) struct Lookup {
    pub source: SourceId,
    pub terms: Vec<String>,
    /// Whether a copy by ranges makes it too, and not only catching up.
    pub is_in_first_copy: bool,
}

/// The source rows on which one result depends, and how the result is partitioned.
#[derive(Clone, Debug)]
pub(crate) struct Flow {
    /// The keys of a root say what the partition key is in its table.
    pub nodes: Vec<Node>,
    /// The columns of the partition key. Without any, the result can only be computed whole.
    pub partition_key: Vec<usize>,
    pub ids: IdOrigin,
    /// Whether each row has the key of its one root row, so that ranges of the source are ranges of the result.
    pub keeps_keys: bool,
    /// Whether its assigned ids are the only record of an order across values of the partition key. A new row must then be the last.
    pub is_one_list: bool,
    /// The sources whose [unread](super::unread) columns reach the result, and only through a slice.
    pub carried: BTreeSet<SourceId>,
    /// Unread columns by which a source refers to itself. A slice sets them to NULL in the rows whose references it need not
    /// check, so it needs no ancestors but the parents.
    pub cut_references: BTreeMap<SourceId, BTreeSet<usize>>,
}

impl Flow {
    /// The flow of a table that the file leaves.
    pub fn new(
        live: &Connection,
        facts: &mut Facts,
        sources: &Sources,
        object: &Object,
        shape: &TableShape,
        slicing: Slicing,
    ) -> Result<Self, DbError> {
        let mut flow = Self {
            nodes: Vec::new(),
            partition_key: Vec::new(),
            ids: IdOrigin::Given,
            keeps_keys: false,
            is_one_list: false,
            carried: BTreeSet::new(),
            cut_references: BTreeMap::new(),
        };
        let ids = ids(sources, &object.parts, shape).filter(|_| slicing == Slicing::Allowed);
        flow.ids = ids.unwrap_or(IdOrigin::Given);
        let mut fits_index = |source: SourceId| {
            let table = sources[source].table.sql();
            let sql = format!("SELECT 1 FROM main.{table} LIMIT 1 OFFSET {ENTRIES_MAX}");
            !sources[source].is_large()
                || !facts.may_find_row(sql, |sql| live.has("count rows", sql, []))
        };
        flow.partition_key =
            ids.map_or_default(|ids| partition_key(sources, object, shape, ids, &mut fits_index));
        flow.is_one_list = lists(sources, object, shape)
            .any(|columns| !flow.partition_key.iter().all(|at| columns.contains(at)));
        for part in &object.parts {
            flow.add(part, shape);
        }
        flow.limit_shared_rows(live, facts, sources)?;
        flow.keeps_keys = matches!(&object.parts[..], [part] if flow.partition_key == shape.key() && keeps_keys(sources, part, shape));
        Ok(flow)
    }

    /// The flow of a check, which stores nothing. Its slices are cut by the key of the root.
    pub fn of_check(
        live: &Connection,
        facts: &mut Facts,
        sources: &Sources,
        part: &Part,
    ) -> Result<Self, DbError> {
        // Rows without a root need no slices. A write that their filters leave out does not concern them.
        let mut flow = Self {
            nodes: part.nodes.clone(),
            partition_key: vec![0],
            ids: IdOrigin::Given,
            keeps_keys: false,
            is_one_list: false,
            carried: BTreeSet::new(),
            cut_references: BTreeMap::new(),
        };
        if let Some(source) = part.root().map(|root| &sources[root]) {
            let is_rowid = source.table.key_kind != KeyKind::WithoutRowid;
            let key = |(at, own): (usize, Key)| {
                let collation =
                    if is_rowid { own.collation } else { ident(&source.table.key[at].collation) };
                Key { from: format!("v{}", at + 1), collation, ..own }
            };
            let root = &mut flow.nodes[0];
            root.keys = source.own_key().into_iter().enumerate().map(key).collect();
            root.filter.clone_from(&part.filter);
            flow.partition_key = (0..root.keys.len()).collect();
            flow.limit_shared_rows(live, facts, sources)?;
        }
        let has_all_rows = |node: &Node| {
            (node.anchor, node.reach) == (Anchor::Everywhere, Reach::Rows)
                && node.filter.is_empty()
                && sources[node.source].is_large()
        };
        if flow.nodes.iter().any(has_all_rows) {
            flow.partition_key.clear();
        }
        Ok(flow)
    }

    /// Makes it whole if every slice would load many rows in addition to its own.
    fn limit_shared_rows(
        &mut self,
        live: &Connection,
        facts: &mut Facts,
        sources: &Sources,
    ) -> Result<(), DbError> {
        for (at, node) in self.nodes.iter().enumerate() {
            let source = &sources[node.source];
            let is_shared = node.anchor == Anchor::Everywhere && node.reach != Reach::Any;
            if !is_shared || !source.is_large() || self.vetoes_below(at).next().is_some() {
                continue;
            }
            let rows =
                format!("SELECT 1 FROM main.{} WHERE {}", source.table.sql(), filter(node, ""));
            let sql = format!("{rows} LIMIT 1 OFFSET {}", thresholds().shared_rows);
            let is_many = facts.finds_row(sql, |sql| match node.reach {
                _ if node.filter.is_empty() => Ok(true),
                // Only the filter of a veto can be an unsafe expression.
                Reach::Veto => may_have_row(live, sql),
                _ => live.has("count rows", sql, []),
            })?;
            if is_many {
                self.partition_key.clear();
            }
        }
        Ok(())
    }

    fn add(&mut self, part: &Part, shape: &TableShape) {
        let first = self.nodes.len();
        for mut node in part.nodes.iter().cloned() {
            match node.anchor {
                Anchor::Node(anchor) => node.anchor = Anchor::Node(first + anchor),
                Anchor::Root => {
                    let key = |(at, n): (&usize, usize)| {
                        let lineage = part.values[*at].rooted()?;
                        Some(Key {
                            from: format!("v{n}"),
                            to: lineage.sql.clone(),
                            collation: shape.key_collation(*at).to_owned(),
                            // A row with a NULL that the column refuses must be selected, so that it fails.
                            is_null_equal: !(shape.columns[*at].is_not_null
                                && part.is_not_null(&part.values[*at])),
                            is_safe: lineage.is_safe,
                            needs_affinity: true,
                        })
                    };
                    node.keys = self.partition_key.iter().zip(1..).filter_map(key).collect();
                    node.filter.clone_from(&part.filter);
                    if part.needs_one_witness(&node.keys) {
                        node.reach = Reach::One;
                    } else {
                        node.only_first = part.needs_first_witness(&node.keys);
                    }
                }
                Anchor::Everywhere => {}
            }
            self.nodes.push(node);
        }
        let id = shape.rowid().filter(|at| self.partition_key.contains(at));
        self.nodes.extend(id.and_then(|at| part.veto_of_id(&part.values[at])));
    }

    pub fn is_whole(&self) -> bool {
        self.partition_key.is_empty()
    }

    /// Whether `conn` has a row because of which the result can only be computed whole.
    pub fn is_vetoed(&self, conn: &Connection, sources: &Sources) -> Result<bool, DbError> {
        for (at, node) in self.nodes.iter().enumerate() {
            let rows = format!("main.{} WHERE 1", sources[node.source].table.sql());
            if (node.anchor, node.reach) == (Anchor::Everywhere, Reach::Veto)
                && may_have_row(conn, &self.select_affecting_all(sources, "main", at, &rows))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The nodes of which a row of the veto number `at` must reach one, if there are any.
    fn vetoes_below(&self, at: usize) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(move |node| (node.anchor, node.reach) == (Anchor::Node(at), Reach::Veto))
    }

    /// The query for whether some `rows` of node number `at`, which has no anchor, affect all rows of the result.
    fn select_affecting_all(
        &self,
        sources: &Sources,
        schema: &str,
        at: usize,
        rows: &str,
    ) -> String {
        let rows = format!("{rows} AND {}", filter(&self.nodes[at], ""));
        let select_reached = |node: &Node| {
            let source = &sources[node.source];
            let table = format!("{schema}.{}", source.table.sql());
            let reached = matching(&table, source, &node.keys, Direction::Forward, &rows);
            format!("SELECT 1 FROM {reached} AND {}", filter(node, "+"))
        };
        let queries: Vec<String> = self.vetoes_below(at).map(select_reached).collect();
        if queries.is_empty() {
            format!("SELECT 1 FROM {rows}")
        } else {
            queries.join(" UNION ALL ")
        }
    }

    /// The same with all witnesses in place of one, which only an index finds quickly.
    pub fn with_all_witnesses(&self) -> Self {
        let mut flow = self.clone();
        for node in &mut flow.nodes {
            (node.leading, node.only_first) = (None, false);
            if node.reach == Reach::One {
                node.reach = Reach::Rows;
            }
        }
        flow
    }

    /// The same without the keys that may fail for a row, which only reaches more rows. `None` if it has no such key.
    pub fn without_unsafe_keys(&self) -> Option<Self> {
        let (mut flow, mut has_changed) = (self.clone(), false);
        let loaded = flow.nodes.iter_mut().filter(|node| node.reach != Reach::Veto);
        for node in loaded.filter(|node| node.keys.iter().any(|key| !key.is_safe)) {
            has_changed = true;
            node.keys.retain(|key| key.is_safe);
            (node.reach, node.leading, node.only_first) = (Reach::Rows, None, false);
            if node.keys.is_empty() {
                node.anchor = Anchor::Everywhere;
            }
        }
        has_changed.then_some(flow)
    }

    /// The columns that a slice sets to NULL in the rows of node number `at`: see [`Self::cut_references`].
    pub fn cut_columns(&self, at: usize) -> Option<&BTreeSet<usize>> {
        let has_parents =
            |node: &Node| node.reach == Reach::Ancestors && node.anchor == Anchor::Node(at);
        let node = &self.nodes[at];
        let is_cut = node.anchor != Anchor::Root && !self.nodes.iter().any(has_parents);
        self.cut_references.get(&node.source).filter(|_| is_cut)
    }

    /// The numbers of its roots.
    pub fn roots(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].anchor == Anchor::Root)
    }

    /// What follows `FROM` for the rows of node number `at` in a slice; `None` if it has none. The tables are in `schema`.
    pub fn rows(
        &self,
        sources: &Sources,
        schema: &str,
        at: usize,
        selection: Selection<'_>,
    ) -> Option<String> {
        self.rows_given(sources, schema, at, selection, &Found::new())
    }

    /// As [`Self::rows`], if the rows of some nodes have been `found` in another way.
    pub fn rows_given(
        &self,
        sources: &Sources,
        schema: &str,
        at: usize,
        selection: Selection<'_>,
        found: &Found,
    ) -> Option<String> {
        let root = self.root_with_same_rows(at).filter(|_| matches!(selection, Selection::Values));
        let at = root.unwrap_or(at);
        let node = &self.nodes[at];
        let source = &sources[node.source];
        let table = format!("{schema}.{}", source.table.sql());
        let rows = match (node.anchor, selection) {
            _ if node.reach == Reach::Veto => return None,
            (Anchor::Root, Selection::Nothing) => return None,
            (Anchor::Root, Selection::Range(root, range)) => {
                return (root == at)
                    .then(|| format!("{table} WHERE {}", source.table.scan.within(range)));
            }
            _ if let Some(rows) = found.get(&at) => narrow_to_first(&table, source, node, rows),
            (Anchor::Root, Selection::Values) => reached(&table, source, node, VALUES),
            (Anchor::Everywhere, _) => return Some(format!("{table} WHERE {}", filter(node, ""))),
            (Anchor::Node(anchor), _) => {
                let rows = self.rows_given(sources, schema, anchor, selection, found)?;
                let is_transitive = node.reach == Reach::Path
                    || node.reach == Reach::Ancestors
                        && !self.cut_references.contains_key(&node.source);
                match &node.keys[..] {
                    [key] if is_transitive => transitive(&table, key, Direction::Forward, &rows),
                    _ => reached(&table, source, node, &rows),
                }
            }
        };
        // The plus sign keeps SQLite from searching by the filter instead of the key.
        Some(format!("{rows} AND {}", filter(node, "+")))
    }

    /// The rows that `find` has for the nodes of a slice of the values in [`VALUES`].
    pub fn find_rows(
        &self,
        sources: &Sources,
        schema: &str,
        find: Finder<'_>,
    ) -> Result<Found, DbError> {
        let mut found = Found::new();
        for (at, search) in self.forward_searches() {
            let known = match self.nodes[at].anchor {
                Anchor::Node(anchor) => {
                    self.rows_given(sources, schema, anchor, Selection::Values, &found)
                }
                _ => Some(VALUES.to_owned()),
            };
            if let Some(known) = known {
                found.extend(find(search, &known)?.map(|rows| (at, rows)));
            }
        }
        Ok(found)
    }

    /// The searches by which a slice loads all rows with some keys, each with the number of its node.
    pub fn forward_searches(&self) -> impl Iterator<Item = (usize, KeySearch<'_>)> {
        let loads_all = |(at, node): &(usize, &Node)| {
            matches!(node.reach, Reach::Rows | Reach::Existence)
                && node.leading.is_none()
                && self.root_with_same_rows(*at).is_none()
        };
        self.nodes.iter().enumerate().filter(loads_all).map(|(at, node)| {
            (at, KeySearch { source: node.source, keys: &node.keys, direction: Direction::Forward })
        })
    }

    /// The searches that lead from the rows of node number `at` to the root, each with the number of the node that it reaches.
    pub fn backward_searches(&self, at: usize) -> impl Iterator<Item = (usize, KeySearch<'_>)> {
        let step = |at: usize| {
            let node = &self.nodes[self.root_with_same_rows(at).unwrap_or(at)];
            let Anchor::Node(anchor) = node.anchor else { return None };
            let source = self.nodes[anchor].source;
            Some((anchor, KeySearch { source, keys: &node.keys, direction: Direction::Backward }))
        };
        std::iter::successors(step(at), move |(anchor, _)| step(*anchor))
    }

    /// As [`Self::dependents`], with the help of `find`.
    pub fn find_dependents(
        &self,
        sources: &Sources,
        (at, rows): (usize, &str),
        find: Finder<'_>,
    ) -> Result<Dependents, DbError> {
        let Some((anchor, search)) = self.backward_searches(at).next() else {
            return Ok(self.dependents(sources, "main", at, rows));
        };
        let (node, rows) = (&self.nodes[at], &self.narrow_to_vetoing(at, rows));
        let found = if node.reach == Reach::Path { None } else { find(search, rows)? };
        let rows = found.unwrap_or_else(|| self.anchor_rows(sources, "main", (at, anchor), rows));
        if node.reach == Reach::Veto {
            return Ok(self.dependents_of_pair(anchor, &rows));
        }
        self.find_dependents(sources, (anchor, &rows), find)
    }

    /// These `rows` of node number `at`; of a veto, only those that meet its filter.
    fn narrow_to_vetoing(&self, at: usize, rows: &str) -> String {
        let node = &self.nodes[at];
        if node.reach == Reach::Veto {
            format!("{rows} AND {}", filter(node, "+"))
        } else {
            rows.to_owned()
        }
    }

    /// What depends on `rows` of the veto number `at` that have reached a row below it. That row may be gone by now.
    fn dependents_of_pair(&self, at: usize, rows: &str) -> Dependents {
        Dependents::All(format!("SELECT 1 FROM {}", self.narrow_to_vetoing(at, rows)))
    }

    /// What follows `FROM` for the rows of its `anchor` that reach these `rows` of node number `at`.
    fn anchor_rows(
        &self,
        sources: &Sources,
        schema: &str,
        (at, anchor): (usize, usize),
        rows: &str,
    ) -> String {
        let (node, source) = (&self.nodes[at], &sources[self.nodes[anchor].source]);
        let table = format!("{schema}.{}", source.table.sql());
        match &node.keys[..] {
            [key] if node.reach == Reach::Path => {
                transitive(&table, key, Direction::Backward, rows)
            }
            keys => matching(&table, source, keys, Direction::Backward, rows),
        }
    }

    /// The root of node number `at`, if that node has the other rows of a group which no index finds, and
    /// a group lies within one partition. The root's rows can then stand for those of the node.
    fn root_with_same_rows(&self, at: usize) -> Option<usize> {
        let node = &self.nodes[at];
        let Anchor::Node(anchor) = node.anchor else { return None };
        let root = &self.nodes[anchor];
        let is_grouped_by = |own: &Key| {
            group_keys(node, &own.to)
                .any(|key| own.collation == key.collation || key.collation == "BINARY")
        };
        (root.anchor == Anchor::Root
            && (root.source, root.reach, node.reach) == (node.source, Reach::Rows, Reach::Rows)
            && root.keys.iter().any(|key| !key.is_safe)
            && root.keys.iter().all(is_grouped_by)
            && (!root.only_first || node.only_first && root.filter == node.filter)
            && root.filter.iter().all(|condition| node.filter.contains(condition)))
        .then_some(anchor)
    }

    /// The values of the partition key in all rows that `conn` has of the roots' tables, up to one for which an expression fails:
    /// the statement itself may pass over that row.
    pub fn root_values(&self, conn: &Connection, sources: &Sources) -> Result<RowBuffer, DbError> {
        let mut values = RowBuffer::default();
        for root in self.roots() {
            let all = format!("main.{}", sources[self.nodes[root].source].table.sql());
            if let Dependents::Values(sql) = self.dependents(sources, "main", root, &all)
                && let Err(error) = values.read(conn, &sql, [])
                && !error.is_row_error()
            {
                return Err(error);
            }
        }
        Ok(values)
    }

    /// What depends on `rows`, which are rows of node number `at`, or old and new images of them. The tables are in `schema`.
    pub fn dependents(&self, sources: &Sources, schema: &str, at: usize, rows: &str) -> Dependents {
        let node = &self.nodes[self.root_with_same_rows(at).unwrap_or(at)];
        match node.anchor {
            Anchor::Root => {
                let values = list(node.keys.iter().map(|key| format!("{} COLLATE BINARY", key.to)));
                Dependents::Values(format!("SELECT DISTINCT {values} FROM {rows}"))
            }
            Anchor::Everywhere => {
                Dependents::All(self.select_affecting_all(sources, schema, at, rows))
            }
            Anchor::Node(anchor) => {
                let rows = self.narrow_to_vetoing(at, rows);
                let rows = self.anchor_rows(sources, schema, (at, anchor), &rows);
                if node.reach == Reach::Veto {
                    return self.dependents_of_pair(anchor, &rows);
                }
                self.dependents(sources, schema, anchor, &rows)
            }
        }
    }

    /// The searches that slices and catching up make. Their terms leave out expressions that no index should have.
    pub fn lookups(&self) -> Vec<Lookup> {
        let mut all = Vec::new();
        for node in self.nodes.iter().filter(|node| !node.keys.is_empty()) {
            let terms = |side: fn(&Key) -> &String| -> Vec<String> {
                let indexable = node.keys.iter().filter(|key| {
                    key.is_safe && (side(key).contains('"') || side(key).contains("rowid"))
                });
                indexable.map(|key| format!("{} COLLATE {}", side(key), key.collation)).collect()
            };
            // This one comes first, because its index also serves the next.
            if let Some(first) = node.leading.as_ref().and_then(|leading| leading.order.first()) {
                let terms = [terms(|key| &key.to), vec![first.sql.clone()]].concat();
                all.push(Lookup { source: node.source, terms, is_in_first_copy: false });
            }
            all.push(Lookup {
                source: node.source,
                terms: terms(|key| &key.to),
                is_in_first_copy: node.anchor != Anchor::Root && node.reach != Reach::Veto,
            });
            if let Anchor::Node(anchor) = node.anchor {
                all.push(Lookup {
                    source: self.nodes[anchor].source,
                    terms: terms(|key| &key.from),
                    is_in_first_copy: false,
                });
            }
        }
        all
    }
}

/// A query for the rows of a result that some source rows affect.
pub(crate) enum Dependents {
    /// It selects their values of the partition key.
    Values(String),
    /// If it selects anything, they affect all.
    All(String),
}

/// Whether the query `sql` has a row, or cannot tell because an expression fails on `conn`.
fn may_have_row(conn: &Connection, sql: &str) -> Result<bool, DbError> {
    match conn.has("look for rows", sql, []) {
        Err(error) if error.is_statement_error() => Ok(true),
        found => found,
    }
}

/// The keys by which `node` has the rows that share the value `sql` with its anchor.
fn group_keys<'n>(node: &'n Node, sql: &'n str) -> impl Iterator<Item = &'n Key> {
    node.keys
        .iter()
        .filter(move |key| key.from == key.to && (sql == key.to || sql == numeric_sql(&key.to)))
}

/// Whether the rows of `part` are grouped by their value number `at`.
fn is_grouped_by(part: &Part, at: usize) -> bool {
    let Some(value) = part.values[at].rooted() else { return false };
    let groups = part.nodes.iter().filter(|node| node.anchor == Anchor::Node(0));
    groups.flat_map(|node| &node.keys).any(|key| key.from == key.to && value.stores(&key.to))
}

/// Who chooses the rowids; `None` if the rows that keep theirs cannot be told from the others.
fn ids(sources: &Sources, parts: &[Part], shape: &TableShape) -> Option<IdOrigin> {
    let Some(rowid) = shape.rowid() else { return Some(IdOrigin::Given) };
    let given: Vec<&Part> = parts.iter().filter(|part| !part.values[rowid].is_assigned).collect();
    match given[..] {
        _ if given.len() == parts.len() => Some(IdOrigin::Given),
        [] => Some(IdOrigin::Assigned),
        [part] if keeps_keys(sources, part, shape) => Some(IdOrigin::Mixed),
        _ => None,
    }
}

fn keeps_keys(sources: &Sources, part: &Part, shape: &TableShape) -> bool {
    let Some(source) = part.root().map(|root| &sources[root].table) else { return false };
    let (own, theirs) = (&shape.table.scan.terms, &source.scan.terms);
    let is_same = |((at, own), theirs): ((usize, &crate::db::ScanTerm), &crate::db::ScanTerm)| {
        part.values[at].rooted().is_some_and(|lineage| lineage.sql == theirs.sql)
            && (&own.collate, own.descending) == (&theirs.collate, theirs.descending)
    };
    (source.key_kind == KeyKind::WithoutRowid) == (shape.table.key_kind == KeyKind::WithoutRowid)
        && own.len() == theirs.len()
        && shape.key().into_iter().zip(own).zip(theirs).all(is_same)
}

/// [`Part::list_columns`] of each part whose declared ids are assigned.
fn lists(
    sources: &Sources,
    object: &Object,
    shape: &TableShape,
) -> impl Iterator<Item = Vec<usize>> {
    let id = shape.rowid().filter(|_| shape.table.key_kind == KeyKind::Integer);
    let parts =
        object.parts.iter().filter(move |part| id.is_some_and(|at| part.values[at].is_assigned));
    parts.filter_map(|part| part.list_columns(sources))
}

/// The columns that cut a result into the smallest partitions; none if it cannot be cut. `fits_index` tells whether a block
/// index can hold a value for each row of a source.
fn partition_key(
    sources: &Sources,
    object: &Object,
    shape: &TableShape,
    ids: IdOrigin,
    fits_index: &mut dyn FnMut(SourceId) -> bool,
) -> Vec<usize> {
    let rooted: Vec<(SourceId, &Part)> =
        object.parts.iter().filter_map(|part| Some((part.root()?, part))).collect();
    let lineages = |at: usize| rooted.iter().map(move |(_, part)| part.values[at].rooted());
    let is_candidate = |at: &usize| {
        let column = &shape.columns[*at];
        !column.is_generated
            && (ids == IdOrigin::Given || shape.rowid() != Some(*at))
            && COLLATIONS.contains(&column.collation.as_str())
            && lineages(*at).all(|lineage| lineage.is_some())
    };
    let candidates: Vec<usize> = (0..shape.columns.len()).filter(is_candidate).collect();
    // Rows that keep their ids displace the others value by value. So the other rows of one source row need one value.
    let is_displaced = |part: &Part| {
        ids == IdOrigin::Mixed && shape.rowid().is_some_and(|at| part.values[at].is_assigned)
    };
    let sql = |part: &Part, at: usize| part.values[at].rooted().map(|one| one.sql.clone());
    let is_named = |at: usize, (root, part): &(SourceId, &Part)| {
        part.is_not_null(&part.values[at])
            && sources[*root].is_named_by(&Vec::from_iter(sql(part, at)))
    };
    let displaced = || rooted.iter().filter(|(_, part)| is_displaced(part));
    let names_root = |at: &usize| rooted.iter().all(|one| is_named(*at, one));
    let names_displaced =
        |at: &usize| displaced().next().is_some() && displaced().all(|one| is_named(*at, one));
    let is_common = |at: &usize| {
        displaced().all(|(root, part)| {
            displaced().all(|(other, with)| other != root || sql(part, *at) == sql(with, *at))
        })
    };
    let varies = |at: &usize| lineages(*at).flatten().any(|lineage| lineage.node.is_some());
    // A real index finds the rows by a safe value, and a block index by the term of a roll-up.
    let is_found = |at: &usize| {
        rooted.iter().all(|(_, part)| {
            part.values[*at].rooted().is_some_and(|one| one.is_safe) || is_grouped_by(part, *at)
        })
    };
    let some = |keep: &dyn Fn(&usize) -> bool| {
        candidates
            .iter()
            .copied()
            .filter(varies)
            .filter(is_common)
            .filter(keep)
            .take(PARTITION_KEY_MAX)
            .collect()
    };
    let is_required = |key: &Vec<usize>| key.iter().all(|at| shape.columns[*at].is_not_null);
    let is_kept_once = |key: &Vec<usize>| {
        rooted.iter().all(|(_, part)| {
            let is_term = |(term, _): &(String, String)| {
                key.iter().any(|at| sql(part, *at).as_ref() == Some(term))
            };
            !part.first_of.is_empty() && part.first_of.iter().all(is_term)
        }) && key.iter().all(is_common)
    };
    let (mut choices, mut keys) = (Vec::new(), vec![shape.key()]);
    let are_found = |key: &Vec<usize>| key.iter().all(is_found);
    choices.extend(Some(shape.key()).filter(are_found));
    let has_other_keys = match &object.kind {
        Kind::Search(search) => search.has_content && ids == IdOrigin::Assigned,
        _ => true,
    };
    if has_other_keys {
        // A list is computed as a whole, so that its rows keep their order.
        let lists: Vec<Vec<usize>> = lists(sources, object, shape).collect();
        let names_list = |at: &usize| lists.iter().all(|columns| columns.contains(at));
        choices.extend((!lists.is_empty()).then(|| some(&names_list)));
        let common = || candidates.iter().copied().filter(is_common);
        let naming = common().filter(names_root).chain(common().filter(names_displaced));
        choices.extend(naming.map(|at| vec![at]));
        keys.extend(shape.plain_unique_keys().filter(|key| is_required(key) || is_kept_once(key)));
        choices.extend(keys.iter().filter(|key| are_found(key)).cloned());
    }
    let cuts = |choice: &Vec<usize>| {
        let cuts_part = |(_, part): &(SourceId, &Part)| {
            choice.iter().any(|at| part.values[*at].rooted().is_some_and(|one| one.node.is_some()))
        };
        !rooted.is_empty()
            && choice.iter().all(|at| candidates.contains(at))
            && rooted.iter().all(cuts_part)
    };
    if let Some(choice) = choices.into_iter().find(cuts) {
        return choice;
    }
    let others =
        |keep: &dyn Fn(&usize) -> bool| Some(some(keep)).filter(|all| has_other_keys && cuts(all));
    match (keys.into_iter().find(cuts), others(&is_found)) {
        (Some(key), Some(found)) => {
            if rooted.iter().all(|(root, _)| fits_index(*root)) {
                key
            } else {
                found
            }
        }
        (key, found) => key.or(found).or_else(|| others(&|_| true)).unwrap_or_default(),
    }
}
