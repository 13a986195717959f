//! Rows that derive from one source table, and the other source rows that they depend on.
//!
//! # Invariant
//! Each row of a [`Part`] derives from one row of the root's table, its *witness*. The row's values that have a lineage over
//! the root are functions of that witness. If a database has the witness and every row that the nodes reach from it, the file
//! computes the row correctly there.

use std::collections::BTreeSet;

use super::super::error::{Opaque, TraceError};
use super::leading::Leading;
use super::sorting::SortKey;
use super::table::{Source, Sources};
use super::value::{Lineage, Value};
use crate::lineage::index_types::SourceId;

/// The most nodes of one part. A chain of statements can double them at each step.
const NODES_MAX: usize = 64;

/// The longest chain of nodes. Each nests a subquery, and `SQLite` limits the depth of an expression.
const DEPTH_MAX: usize = 12;

/// From where a node is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anchor {
    /// It is the root.
    Root,
    Node(usize),
    /// Every row of the part depends on it.
    Everywhere,
}

/// An equality between an expression over the anchor's row and one over the node's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub from: String,
    pub to: String,
    pub collation: String,
    pub is_null_equal: bool,
    /// Whether an index may be built on either expression.
    pub is_safe: bool,
    /// Whether the affinity of one expression may have to convert the other.
    pub needs_affinity: bool,
}

impl Key {
    /// The key by which a row of the node finds the rows of the same table that agree with it.
    #[must_use]
    pub fn among_own_rows(&self) -> Self {
        Self { from: self.to.clone(), ..self.clone() }
    }
}

/// Whether a comparison finds two NULLs equal, as `IS` and `GROUP BY` do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nulls {
    Equal,
    Distinct,
}

/// What matters of the rows that a node reaches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    #[default]
    Rows,
    /// Any one of the rows with the same key: see [`super::alike`].
    One,
    /// Only that they exist, as for a foreign key.
    Existence,
    /// As `Existence`, for a table that refers to itself: the rows that these refer to are reached too.
    Ancestors,
    /// The values of all rows on the path from the anchor to the root of its tree.
    Path,
    /// Only whether there is any.
    Any,
    /// If such a row exists, the part cannot be computed in slices. If there are nodes below it, which are vetoes too, the row
    /// counts only if it reaches a row of one of those.
    Veto,
}

/// Rows of one source table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub source: SourceId,
    pub anchor: Anchor,
    pub keys: Vec<Key>,
    /// Conditions that a row must meet to matter.
    pub filter: Vec<String>,
    pub reach: Reach,
    pub leading: Option<Leading>,
    /// Whether a row does not matter if an earlier one of its table has the same keys, none of them NULL: see [`Part::first_of`].
    pub only_first: bool,
    /// The number of a [`super::Probe`]. While that has no row, this node and those below it do not matter.
    pub probe: Option<usize>,
}

impl Node {
    /// All rows of `source`, from `anchor` and without any key.
    pub fn new(source: SourceId, anchor: Anchor) -> Self {
        let (keys, filter) = (Vec::new(), Vec::new());
        Self {
            source,
            anchor,
            keys,
            filter,
            reach: Reach::Rows,
            leading: None,
            only_first: false,
            probe: None,
        }
    }
}

/// How the root of one part is reached from another part.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    /// Each has the node from which it starts.
    keys: Vec<(usize, Key)>,
    /// The keys that lead to another node than the root, each with the nodes at its two ends.
    indirect: Vec<([usize; 2], Key)>,
    /// Whether a key converts values, so that different ones may match the same.
    converts: bool,
    pub filter: Vec<String>,
    pub reach: Reach,
    pub leading: Option<Leading>,
    pub probe: Option<usize>,
}

impl Link {
    /// The link from the rows of node number `at`, which are rows of `source`, to themselves.
    pub fn to_same_row(at: usize, source: &Source) -> Self {
        Self {
            keys: source.own_key().into_iter().map(|key| (at, key)).collect(),
            ..Self::default()
        }
    }

    pub fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Whether it has keys, all start from one node, and an index can find its rows.
    pub fn is_indexable(&self) -> bool {
        self.has_keys()
            && self.keys.iter().all(|(node, key)| *node == self.keys[0].0 && key.is_safe)
    }

    /// Whether it leads from the root to the rows that share some values with it.
    pub fn is_group(&self) -> bool {
        self.has_keys() && self.keys.iter().all(|(node, key)| *node == 0 && key.from == key.to)
    }

    /// Narrows the link to rows whose value `to`, of the other part, equals `from`. An equality that cannot be traced is
    /// left out, which only reaches more rows.
    pub fn require(&mut self, from: &Value, to: &Value, collation: &str, nulls: Nulls) {
        if let (Some(from), Some(to)) = (&from.lineage, &to.lineage)
            && to.node == Some(0)
            && from.compares_with(to)
        {
            self.add_key(from, to, collation, nulls);
        }
    }

    /// As [`Self::require`], for any two values with a lineage. Its key may find more rows than the comparison does.
    pub fn narrow(&mut self, from: &Value, to: &Value, collation: &str, nulls: Nulls) {
        let (Some(from), Some(to)) = (&from.lineage, &to.lineage) else { return };
        if from.compares_with(to) {
            self.add_key(from, to, collation, nulls);
        } else if let Some([from, to]) = from.node.and_then(|_| from.converted_with(to)) {
            self.converts = true;
            self.add_key(&from, &to, collation, nulls);
        }
    }

    fn add_key(&mut self, from: &Lineage, to: &Lineage, collation: &str, nulls: Nulls) {
        let is_null_equal = nulls == Nulls::Equal;
        if is_null_equal && (from.may_be_missing || to.may_be_missing)
            || !crate::db::COLLATIONS.contains(&collation)
        {
            return;
        }
        let key = Key {
            from: from.sql.clone(),
            to: to.sql.clone(),
            collation: collation.to_owned(),
            is_null_equal: is_null_equal && !from.is_not_null && !to.is_not_null,
            is_safe: from.is_safe && to.is_safe,
            needs_affinity: !from.is_of_same_kind(to),
        };
        match (from.node, to.node) {
            (Some(start), Some(0)) => {
                self.converts |= from.class != to.class;
                self.keys.push((start, key));
            }
            (Some(start), Some(end)) => self.indirect.push(([start, end], key)),
            (None, Some(0)) if key.is_safe => {
                self.filter.push(format!("({} COLLATE {collation} IS {})", key.to, key.from));
            }
            _ => {}
        }
    }

    /// The node that most keys start from, and those keys.
    fn anchored(&self) -> (Anchor, Vec<Key>) {
        let count = |node: &usize| self.keys.iter().filter(|(other, _)| other == node).count();
        let Some(node) = self.keys.iter().map(|(node, _)| *node).rev().max_by_key(count) else {
            return (Anchor::Everywhere, Vec::new());
        };
        let mut keys: Vec<Key> = Vec::new();
        for (_, key) in self.keys.iter().filter(|(other, _)| *other == node) {
            keys.extend((!keys.contains(key)).then(|| key.clone()));
        }
        (Anchor::Node(node), keys)
    }
}

/// Some of the rows of a table or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// The source rows that one row needs. Each node comes after its anchor, so the root is the first, if there is one.
    pub nodes: Vec<Node>,
    /// One value for each column. The part of a table has one more for a hidden rowid.
    pub values: Vec<Value>,
    /// Conditions that every witness meets.
    pub filter: Vec<String>,
    /// Whether each row that meets `filter` is sure to give a row.
    pub is_exact: bool,
    /// The operations that have given its rows values which differ each time, such as `random()`.
    pub volatile: BTreeSet<usize>,
    /// Expressions over the root row. If there are any, all witnesses with the same values give the same rows, and one is
    /// enough for that.
    pub alike: Vec<String>,
    /// Expressions over the root row, each with a collation. If there are any, a witness gives no row if one with a lower rowid
    /// has the same values, none of them NULL.
    pub first_of: Vec<(String, String)>,
    /// What the last `ORDER BY` has sorted its rows by.
    pub sorted_by: Vec<SortKey>,
}

impl Part {
    /// All rows of a source table.
    pub fn of_source(source: SourceId, values: Vec<Value>) -> Self {
        let root = Node::new(source, Anchor::Root);
        Self { nodes: vec![root], values, is_exact: true, ..Self::default() }
    }

    /// Rows that each depend on all rows of `parts`.
    pub(crate) fn of_all<'p>(
        sources: &Sources,
        parts: impl IntoIterator<Item = &'p Self>,
        values: Vec<Value>,
    ) -> Result<Self, TraceError> {
        let mut all = Self { values, ..Self::default() };
        for part in parts {
            all.depend_on(sources, part, &Link::default())?;
        }
        Ok(all)
    }

    /// Rows without values that depend on every row of the sources that `parts` use, whatever their filters are.
    pub(crate) fn of_whole_sources(parts: &[Self]) -> Self {
        let node = |source| Node::new(source, Anchor::Everywhere);
        Self { nodes: sources_of(parts).into_iter().map(node).collect(), ..Self::default() }
    }

    /// The source table of the root node; `None` for constant rows, and for rows that depend on whole tables.
    pub fn root(&self) -> Option<SourceId> {
        self.nodes.first().filter(|node| node.anchor == Anchor::Root).map(|node| node.source)
    }

    /// Whether every slice that has a witness computes the same rows for it, whatever else it has.
    pub(crate) fn needs_only_its_root(&self) -> bool {
        self.root().is_some()
            && self.nodes.len() == 1
            && self.volatile.is_empty()
            && self.alike.is_empty()
    }

    pub fn is_not_null(&self, value: &Value) -> bool {
        let is_filtered = |sql: &str| self.filter.contains(&format!("({sql} IS NOT NULL)"));
        value.lineage.as_ref().is_some_and(|lineage| lineage.is_not_null)
            || value.rooted().is_some_and(|lineage| is_filtered(&lineage.sql))
    }

    /// The node of the witnesses that give NULL for the rowid `id`, if there may be any. `SQLite` assigns an id for those.
    pub fn veto_of_id(&self, id: &Value) -> Option<Node> {
        let id = id.rooted().filter(|_| !self.is_not_null(id))?;
        Some(Node {
            filter: [&self.filter[..], &[format!("({} IS NULL)", id.sql)]].concat(),
            reach: Reach::Veto,
            ..Node::new(self.root()?, Anchor::Everywhere)
        })
    }

    /// Makes this part depend on the rows of `other` that `link` reaches. Returns where the nodes of `other` are now.
    pub(crate) fn depend_on(
        &mut self,
        sources: &Sources,
        other: &Self,
        link: &Link,
    ) -> Result<Vec<usize>, TraceError> {
        let mut places: Vec<usize> = Vec::new();
        self.volatile.extend(&other.volatile);
        for mut node in other.nodes.iter().cloned() {
            match node.anchor {
                Anchor::Root => {
                    let indirect = self.add_way_to_root(sources, other, link)?;
                    (node.anchor, node.keys) = indirect.unwrap_or_else(|| link.anchored());
                    node.probe = link.probe;
                    node.filter = [other.filter.as_slice(), &link.filter].concat();
                    let is_exact = link.reach == Reach::Rows && link.has_keys() && !link.converts;
                    let is_one = is_exact && other.needs_one_witness(&node.keys);
                    node.reach = if is_one { Reach::One } else { link.reach };
                    node.only_first = is_exact && !is_one && other.needs_first_witness(&node.keys);
                    node.leading = link.leading.clone().filter(|_| {
                        other.is_plain()
                            && other.alike.is_empty()
                            && sources[node.source].is_large()
                    });
                }
                Anchor::Node(anchor) => node.anchor = Anchor::Node(places[anchor]),
                Anchor::Everywhere => {}
            }
            places.push(self.add(sources, node)?);
        }
        Ok(places)
    }

    /// If `link` only leads to a row that `other` looks up, adds the nodes that follow the links of `other` backwards from
    /// there. Returns the anchor and the keys by which its root is then reached.
    fn add_way_to_root(
        &mut self,
        sources: &Sources,
        other: &Self,
        link: &Link,
    ) -> Result<Option<(Anchor, Vec<Key>)>, TraceError> {
        let is_needed = !link.has_keys() && sources[other.nodes[0].source].is_large();
        let Some(&(ends, _)) = link.indirect.first().filter(|_| is_needed) else { return Ok(None) };
        let (mut way, mut at) = (Vec::new(), ends[1]);
        while at != 0 {
            let node = &other.nodes[at];
            let (Anchor::Node(anchor), Reach::Rows | Reach::One) = (node.anchor, node.reach) else {
                return Ok(None);
            };
            way.push(node);
            at = anchor;
        }
        let first = link.indirect.iter().filter(|(own, _)| *own == ends);
        let (mut anchor, mut keys) = (ends[0], first.map(|(_, key)| key.clone()).collect());
        let reversed =
            |key: &Key| Key { from: key.to.clone(), to: key.from.clone(), ..key.clone() };
        for node in way {
            let all = Node::new(node.source, Anchor::Node(anchor));
            anchor = self.add(sources, Node { keys, filter: node.filter.clone(), ..all })?;
            keys = node.keys.iter().map(reversed).collect();
        }
        Ok(Some((Anchor::Node(anchor), keys)))
    }

    /// Its dependencies without the nodes of these `probes`, and without the nodes below those. It has no values.
    #[must_use]
    pub fn without_probed_nodes(&self, probes: &BTreeSet<usize>) -> Self {
        let (mut nodes, mut places) = (Vec::new(), Vec::<Option<usize>>::new());
        for node in &self.nodes {
            let anchor = match node.anchor {
                _ if node.probe.is_some_and(|probe| probes.contains(&probe)) => None,
                Anchor::Node(at) => places[at].map(Anchor::Node),
                anchor => Some(anchor),
            };
            places.push(anchor.map(|_| nodes.len()));
            nodes.extend(anchor.map(|anchor| Node { anchor, ..node.clone() }));
        }
        Self { nodes, filter: self.filter.clone(), ..Self::default() }
    }

    /// Adds a node, unless another one reaches its rows. Returns its place.
    pub(crate) fn add(&mut self, sources: &Sources, node: Node) -> Result<usize, TraceError> {
        if let Anchor::Node(at) = node.anchor
            && self.nodes[at].source == node.source
            && node.reach != Reach::Veto
        {
            let anchor = &self.nodes[at];
            let is_same_group = node.keys.iter().all(|key| key.from == key.to)
                && (&anchor.keys, &anchor.filter, anchor.reach)
                    == (&node.keys, &node.filter, node.reach)
                && (anchor.leading.is_none() || anchor.leading == node.leading)
                && (!anchor.only_first || node.only_first);
            if is_same_group || sources[node.source].is_same_row(&node.keys) {
                return Ok(at);
            }
        }
        if let Some(at) =
            self.own_witness(&node).or_else(|| self.nodes.iter().position(|other| *other == node))
        {
            return Ok(at);
        }
        let above = |anchor: &Anchor| match anchor {
            Anchor::Node(at) => Some(self.nodes[*at].anchor),
            Anchor::Root | Anchor::Everywhere => None,
        };
        let depth = std::iter::successors(Some(node.anchor), above).count();
        if self.nodes.len() == NODES_MAX || depth > DEPTH_MAX {
            return Err(Opaque("it depends on other rows in too many ways"));
        }
        self.nodes.push(node);
        Ok(self.nodes.len() - 1)
    }
}

/// Makes each row of `parts` depend on the rows that have the same values in `columns`.
pub(crate) fn link_group(
    sources: &Sources,
    parts: &mut [Part],
    columns: &[usize],
    nulls: Nulls,
) -> Result<(), TraceError> {
    let before = parts.to_vec();
    for part in parts {
        for other in &before {
            let mut link = Link::default();
            for &at in columns {
                let collation = before[0].values[at].collation.name();
                let nulls =
                    if part.is_not_null(&part.values[at]) { Nulls::Distinct } else { nulls };
                let own = other.values[at].moved(|node| (node == 0).then_some(0));
                link.narrow(&part.values[at], &own, collation, nulls);
            }
            part.depend_on(sources, other, &link)?;
        }
    }
    Ok(())
}

pub(crate) fn sources_of(parts: &[Part]) -> BTreeSet<SourceId> {
    parts.iter().flat_map(|part| &part.nodes).map(|node| node.source).collect()
}

/// Makes rows depend on those with the same `key`. Returns whether that links a row to others.
pub(crate) fn link_equal(
    sources: &Sources,
    parts: &mut [Part],
    key: &dyn Fn(&Part) -> Vec<Value>,
) -> Result<bool, TraceError> {
    let is_given = |part: &&mut Part| !key(part).iter().any(|value| value.is_assigned);
    let colliding: Vec<&mut Part> = parts.iter_mut().filter(is_given).collect();
    let mut grouped: Vec<Part> =
        colliding.iter().map(|part| Part { values: key(part), ..(**part).clone() }).collect();
    let columns: Vec<usize> = (0..grouped.first().map_or(0, |part| part.values.len())).collect();
    // The rows may reach those with their key already, for another reason. That links them all the same.
    let root_alone = |part: &Part| Part {
        nodes: part.nodes[..usize::from(part.root().is_some())].to_vec(),
        values: part.values.iter().map(|one| one.moved(|at| (at == 0).then_some(0))).collect(),
        ..part.clone()
    };
    let mut roots: Vec<Part> = grouped.iter().map(root_alone).collect();
    let mut grows = false;
    for all in [&mut roots, &mut grouped] {
        let before: Vec<usize> = all.iter().map(|part| part.nodes.len()).collect();
        link_group(sources, all, &columns, Nulls::Distinct)?;
        grows |=
            all.iter().zip(before).flat_map(|(part, before)| &part.nodes[before..]).any(|node| {
                node.anchor != Anchor::Everywhere || !node.keys.is_empty() || node.filter.is_empty()
            });
    }
    for (part, grouped) in colliding.into_iter().zip(grouped) {
        part.nodes = grouped.nodes;
    }
    Ok(grows)
}
