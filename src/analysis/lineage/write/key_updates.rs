//! An `UPDATE` with a conflict clause that sets a unique key.
//!
//! The rows that get the same key compete for it, so they form a group. A row can also meet the old key of a row that is to get
//! another one. Such a *chain* joins two groups, and can continue through the whole table, as with `SET n = n + 1`. Whether
//! there is one depends on the rows: `lower(name)` never makes one, and most other conversions make none in practice.
//!
//! So a veto watches for chains. If the table has one already, only the columns that stay narrow the groups.

use super::super::context::Catalog;
use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Anchor, Event, Key, Lineage, Node, Part, Reach, TableShape, Target, Value, link_equal,
};
use super::WriteTracer;
use super::change::Assignment;
use super::conflicts::{has_reactions, key_of};
use crate::db::quote::{all, chain, list};
use crate::db::{COLLATIONS, Sql};
use crate::lineage::index_types::SourceId;

/// Groups of at most so many rows are computed quickly enough. They need no finer key, and therefore no veto.
const GROUP_ROWS_MAX: u64 = 100;

const UNTRACED: &str = "it updates a unique key with a conflict clause";
const CHAINED: &str =
    "under its conflict clause, a row may take the unique key that another one gives up";

/// A column of a unique key, and its collation there.
type Term = (usize, String);

/// The values of one part of the table, as its columns store them.
struct Versions {
    root: Option<SourceId>,
    old: Vec<Value>,
    new: Vec<Value>,
    /// The values after a second update, if a row can get one.
    repeated: Option<Vec<Value>>,
}

impl Versions {
    /// The lineage of `value`, if a search of the root's table can evaluate and compare it.
    fn traced<'v>(&self, value: &'v Value, collation: &str) -> Option<&'v Lineage> {
        let lineage = value.rooted().filter(|_| COLLATIONS.contains(&collation))?;
        (self.root.is_some() || lineage.node.is_none()).then_some(lineage)
    }

    /// The condition that the new values of some of the `terms` may differ from the `other` ones.
    fn differs_from(&self, other: &[Value], terms: &[Term]) -> String {
        let differs = |(at, collation): &Term| {
            let new = self.traced(&self.new[*at], collation)?;
            let other = self.traced(&other[*at], collation)?;
            Some(format!("(+({}) IS NOT +({}) COLLATE {collation})", new.sql, other.sql))
        };
        let terms = terms.iter().map(|term| differs(term).unwrap_or_else(|| "1".to_owned()));
        format!("({})", chain(terms, " OR "))
    }

    /// The key that leads from its new value of `term` to the rows of `holder` that have this value beforehand.
    fn key_to(&self, holder: &Self, (at, collation): &Term) -> Option<Key> {
        let from = self.traced(&self.new[*at], collation)?;
        let to = holder.traced(&holder.old[*at], collation)?;
        Some(Key {
            from: from.sql.clone(),
            to: to.sql.clone(),
            collation: collation.clone(),
            is_null_equal: false,
            is_safe: [from, to].iter().all(|side| side.is_safe && side.node.is_some()),
            needs_affinity: false,
        })
    }
}

impl<'a> WriteTracer<'_, 'a> {
    /// Makes the `updated` rows depend on those with which they may conflict.
    pub(super) fn link_update_conflicts(
        &mut self,
        target: &Target<'_>,
        assigned: &[Assignment<'a>],
        before: &mut [Part],
        updated: &mut [Part],
    ) -> Result<(), TraceError> {
        let shape = &target.shape;
        let is_set = |(at, _): &Term| {
            shape.columns[*at].is_generated || assigned.iter().any(|set| set.column == *at)
        };
        let keys = shape.unique_keys.iter();
        let keys: Vec<_> =
            keys.filter(|key| key.as_ref().is_none_or(|key| key.iter().any(is_set))).collect();
        let (changed, kept): (Vec<Term>, Vec<Term>) = match keys[..] {
            [] => return Ok(()),
            [Some(key)] if target.fired.is_none() => key.iter().cloned().partition(is_set),
            _ => return Err(Opaque(UNTRACED)),
        };
        let columns: Vec<usize> = assigned.iter().map(|set| set.column).collect();
        if has_reactions(self.catalog, self.statement, self.operations, target, &columns)? {
            return Err(Opaque("its conflict clause fires triggers or foreign key actions"));
        }
        let versions = |part: &Part| trace_versions(self.catalog, target, assigned, part);
        let rows: Vec<Versions> = updated.iter().map(versions).collect();
        let (key, vetoes) = choose_groups(self.catalog, &rows, kept, &changed)?;

        // Rows that the condition leaves out have keys too.
        let is_deleting = target.may_replace();
        for (before, updated) in before.iter_mut().zip(&mut *updated) {
            updated.filter.clone_from(&before.filter);
            before.is_exact &= !is_deleting;
        }
        self.catalog.objects[target.object].changes_rows |= is_deleting;
        // The other rows of a group are written too, so they need their parents.
        self.link_key_checks(target.object, shape, &Event::Update(columns), updated)?;
        if is_deleting {
            self.parents().link_former_parents(target.object, shape, &Event::Delete, updated)?;
        }
        let sources = &self.catalog.sources;
        let new_key = |part: &Part| {
            key_of(&key, &store(shape, assigned, &part.values[shape.columns.len()..]))
        };
        link_equal(sources, updated, &new_key)?;
        for part in updated {
            for [taker, holder] in vetoes.iter().cloned() {
                let anchor = Anchor::Node(part.add(sources, taker)?);
                part.add(sources, Node { anchor, ..holder })?;
            }
        }
        Ok(())
    }
}

/// The row that the table stores when its `assigned` columns get the values that they have in `row`.
fn store(shape: &TableShape, assigned: &[Assignment<'_>], row: &[Value]) -> Vec<Value> {
    let mut stored = row.to_vec();
    for set in assigned {
        stored[set.column] = row[set.column].stored_in(&shape.columns[set.column]);
    }
    for (value, _) in
        stored.iter_mut().zip(&shape.columns).filter(|(_, column)| column.is_generated)
    {
        *value = Value::default();
    }
    stored
}

/// `part` has the old values and then the new ones.
fn trace_versions(
    catalog: &Catalog<'_>,
    target: &Target<'_>,
    assigned: &[Assignment<'_>],
    part: &Part,
) -> Versions {
    let shape = &target.shape;
    let (old, new) = part.values.split_at(shape.columns.len());
    let new = store(shape, assigned, new);
    // SQLite lists the primary keys first. A row that replaces a listed one is then updated again in its place.
    let may_repeat =
        target.may_replace() && assigned.iter().any(|set| shape.key().contains(&set.column));
    let repeated = may_repeat.then(|| {
        let (scope, mut row) = (catalog.scope_of_row(shape, &new), new.clone());
        for set in assigned {
            row[set.column] = set.expr.map_or_default(|expr| scope.value(expr));
        }
        store(shape, assigned, &row)
    });
    Versions { root: part.root(), old: old.to_vec(), new, repeated }
}

/// The terms by whose new values the `rows` are grouped, and the vetoes that these groups need. The statement sets the
/// `changed` terms of the key, and not the `kept` ones.
fn choose_groups(
    catalog: &mut Catalog<'_>,
    rows: &[Versions],
    kept: Vec<Term>,
    changed: &[Term],
) -> Result<(Vec<Term>, Vec<[Node; 2]>), TraceError> {
    let narrows = |term: &&Term| {
        let varies =
            |row: &Versions| row.new[term.0].rooted().is_some_and(|new| new.node.is_some());
        rows.iter().all(|row| row.key_to(row, term).is_some()) && rows.iter().any(varies)
    };
    let traced: Vec<Term> = changed.iter().filter(narrows).cloned().collect();
    if !traced.is_empty() && rows.iter().any(|row| has_large_group(catalog, row, &kept)) {
        let key = [kept.as_slice(), &traced].concat();
        let vetoes = list_vetoes(rows, &key, &traced, traced.len() == changed.len());
        if !vetoes.iter().any(|veto| has_chain(catalog, veto)) {
            return Ok((key, vetoes));
        }
    }
    if kept.is_empty() {
        return Err(Opaque(if traced.is_empty() { UNTRACED } else { CHAINED }));
    }
    Ok((kept, Vec::new()))
}

/// Each veto has a node for the rows that take a value of `key`, and one for those that hold it beforehand. `changed` are the
/// terms of `key` that the statement sets. If they are `complete`, a row that keeps them takes no key.
fn list_vetoes(
    rows: &[Versions],
    key: &[Term],
    changed: &[Term],
    complete: bool,
) -> Vec<[Node; 2]> {
    // A constant is a value of every row, so any source can stand for a part that has none.
    let roots = || rows.iter().filter_map(|row| row.root);
    let sides: Vec<(SourceId, &Versions)> = rows
        .iter()
        .flat_map(|row| {
            let own = roots().filter(move |source| row.root.is_none_or(|root| root == *source));
            own.map(move |source| (source, row))
        })
        .collect();
    let node = |source, keys, filter| Node {
        keys,
        filter,
        reach: Reach::Veto,
        ..Node::new(source, Anchor::Everywhere)
    };
    let mut vetoes = Vec::new();
    for &(from, taker) in &sides {
        for &(to, holder) in &sides {
            let keys: Vec<Key> = key.iter().filter_map(|term| taker.key_to(holder, term)).collect();
            let mut takes: Vec<String> =
                keys.iter().map(|key| format!("({} IS NOT NULL)", key.from)).collect();
            takes.extend(complete.then(|| taker.differs_from(&taker.old, changed)));
            if let Some(repeated) = &taker.repeated {
                let moves_on =
                    [takes.as_slice(), &[taker.differs_from(repeated, changed)]].concat();
                vetoes.push([node(from, Vec::new(), moves_on), node(to, keys.clone(), Vec::new())]);
            }
            let gives_up = vec![holder.differs_from(&holder.old, changed)];
            vetoes.push([node(from, Vec::new(), takes), node(to, keys, gives_up)]);
        }
    }
    vetoes
}

/// Whether many source rows of `row` may agree in the `kept` terms.
fn has_large_group(catalog: &mut Catalog<'_>, row: &Versions, kept: &[Term]) -> bool {
    let Some(root) = row.root else { return false };
    let term = |(at, collation): &Term| {
        let lineage = row.traced(&row.old[*at], collation)?;
        lineage.node.map(|_| format!("{} COLLATE {collation}", lineage.sql))
    };
    let (table, terms) = (catalog.sources[root].table.sql(), list(kept.iter().filter_map(term)));
    let sql =
        format!("SELECT 1 FROM main.{table} GROUP BY {terms} HAVING count(*) > {GROUP_ROWS_MAX}");
    terms.is_empty() || may_find_row(catalog, sql)
}

fn has_chain(catalog: &mut Catalog<'_>, [taker, holder]: &[Node; 2]) -> bool {
    let [from, to] = [taker, holder].map(|node| {
        let conditions = node.filter.iter().cloned().chain(["1".to_owned()]);
        format!("main.{} WHERE {}", catalog.sources[node.source].table.sql(), all(conditions))
    });
    let new = list(holder.keys.iter().map(|key| format!("+({})", key.from)));
    let old = list(holder.keys.iter().map(|key| format!("{} COLLATE {}", key.to, key.collation)));
    may_find_row(catalog, format!("SELECT 1 FROM {to} AND ({old}) IN (SELECT {new} FROM {from})"))
}

/// A query that fails for a row may have one. One that does not compile has none: it needs what an earlier file has yet to create.
fn may_find_row(catalog: &mut Catalog<'_>, sql: String) -> bool {
    let live = catalog.live;
    catalog.facts.may_find_row(sql, |sql| {
        if live.prepare(sql).is_ok() { live.has("look for rows", sql, []) } else { Ok(false) }
    })
}
