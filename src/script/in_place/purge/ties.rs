//! Restricts a statement before the final `DELETE` to the keys of a batch.
//!
//! The statement is tied to that `DELETE` if it repeats its condition, for the same table or for children of its rows. The
//! keys then take the place of the condition. Only forms whose batches add up to the whole statement are accepted.

use super::catalog::{Catalog, DEPTH_MAX};
use super::groups::Groups;
use super::selection::{Selection, in_batch};
use crate::analyse::order::assigns_ids;
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::migration::script::ParsedSql;
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::select::{
    ColumnName, Membership, Select, Source, join_terms, normalize, parse_exists,
};
use crate::text::tokens::Tokens;

/// A statement that runs in each batch, before the final `DELETE`.
#[derive(Clone, Default)]
pub(super) struct Tied {
    /// Its number among the statements of the purge.
    pub at: usize,
    pub sql: String,
    /// The query for the rows that it inserts or deletes.
    pub rows_sql: String,
    /// Of a roll-up.
    pub groups: Option<Groups>,
    /// Whether the order of its rows decides new ids or conflicts.
    pub needs_order: bool,
    /// Whether the order of its groups does.
    pub needs_group_order: bool,
    pub links: Vec<Link>,
    /// Whether it deletes children that the root's condition reads, so that a batch evaluates that again afterwards.
    pub changes_condition: bool,
    /// The rows that it also deletes, although they have no parent.
    pub orphans: Option<Selection>,
}

/// The equality by which the rows of a table belong to those of another. Each side is a table and a column, in lower case.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Link {
    pub child: [SqlName; 2],
    pub parent: [SqlName; 2],
}

impl Link {
    fn new(child: [&str; 2], parent: [&str; 2]) -> Self {
        let lower = |name: &str| SqlName::from(name.to_ascii_lowercase());
        Self { child: child.map(lower), parent: parent.map(lower) }
    }

    pub fn of_key(key: &ForeignKey) -> Self {
        let (from, to): (Vec<_>, Vec<_>) =
            key.columns.iter().map(|(from, to)| (from.as_str(), to.as_str())).unzip();
        Self::new([&key.child, &from.join(",")], [&key.parent, &to.join(",")])
    }
}

/// Ties one of `steps` to the rows of `root`.
pub(super) struct Tie<'t> {
    pub catalog: Catalog<'t>,
    pub steps: &'t [Step],
    pub batched: &'t Batched,
    pub root: &'t Selection,
}

impl Tie<'_> {
    pub fn restrict(&self) -> Option<Tied> {
        match self.batched.verb {
            Verb::Insert => self.restrict_insert(),
            Verb::Delete => self.restrict_delete(),
            Verb::Update => None,
        }
    }

    fn restrict_insert(&self) -> Option<Tied> {
        let (Self { catalog, batched, root, .. }, clauses) = (self, &self.batched.clauses);
        let Body::Insert { columns, select: text, upsert, .. } = &clauses.body else { return None };
        let select = Select::parse(text).filter(|select| !select.is_distinct)?;
        let target = batched.target.as_ref().filter(|_| self.is_unaffected(upsert))?;
        let source = select.sources.iter().find(|one| one.name == root.table.name);
        let mut tied = Tied::default();
        // A join may give one row several copies, which collide with each other.
        let may_collide =
            batched.rows_compete || batched.resolves_conflicts() && select.sources.len() > 1;
        let is_ordered =
            assigns_ids(target, columns, text) || may_collide && select.group.is_empty();
        if catalog.combines_rows(&select) {
            let is_in_group_order = !select.group.is_empty() && select.order.is_empty();
            if !select.limit.is_empty() || is_ordered && !is_in_group_order {
                return None;
            }
            tied.groups = Some(Groups::of_roll_up(*catalog, batched, &select, source?)?);
            tied.needs_group_order = is_ordered;
        } else {
            tied.needs_order = is_ordered;
        }
        let select = self.restrict_select(select, &mut tied.links, 0)?.sql();
        let conflict = clauses.conflict.as_ref().map_or_default(|word| format!("OR {word}"));
        let alias = ident(clauses.alias.as_deref().unwrap_or(&target.name));
        let (with, table) = (&clauses.with, target.sql());
        tied.rows_sql = format!("{with} {select}");
        tied.sql = format!(
            "{with} INSERT {conflict} INTO main.{table} AS {alias} {columns} {select} {upsert}"
        );
        Some(tied)
    }

    fn restrict_delete(&self) -> Option<Tied> {
        let own = Selection::of_delete(self.batched)
            .filter(|own| own.limit.is_empty() && own.table.name != self.root.table.name)?;
        let mut tied = Tied::default();
        let conditions =
            match self.restrict_select(Select::parse(&own.keys_sql())?, &mut tied.links, 0) {
                Some(select) => select.conditions,
                None => vec![self.restrict_by_reference(&own, &mut tied)?],
            };
        let with = &self.batched.clauses.with;
        let rows = format!("FROM {} WHERE {}", own.source(), join_terms(&conditions));
        (tied.sql, tied.rows_sql) =
            (format!("{with} DELETE {rows}"), format!("{with} SELECT 1 {rows}"));
        Some(tied)
    }

    /// Puts the batch in the place of the root's condition, in `select` or in a subquery by which it finds children.
    fn restrict_select(
        &self,
        mut select: Select,
        links: &mut Vec<Link>,
        depth: usize,
    ) -> Option<Select> {
        let mut found = Vec::new();
        let (anchor, restriction) = self.take_condition(&mut select).or_else(|| {
            let candidates = 0..select.conditions.len();
            let (at, restricted) = candidates
                .filter(|_| depth < DEPTH_MAX && select.limit.is_empty())
                .find_map(|at| {
                    Some((
                        at,
                        self.restrict_term(&select, &select.conditions[at], &mut found, depth)?,
                    ))
                })?;
            select.conditions.remove(at);
            Some(restricted)
        })?;
        for source in select.sources.iter().filter(|source| source.alias != anchor.alias) {
            if self.is_written(&self.catalog.table(source)?.name) {
                found.push(self.link_of_join(&select, source, &anchor)?);
            }
        }
        if anchor.is_left_joined || !self.is_unaffected(&select.sql()) {
            return None;
        }
        links.append(&mut found);
        select.conditions.insert(0, restriction);
        Some(select)
    }

    /// Removes the root's condition from `select`. Returns the source that is the root's table, and its restriction.
    fn take_condition(&self, select: &mut Select) -> Option<(Source, String)> {
        let table = &self.root.table;
        let source = select.sources.iter().find(|one| one.name == table.name)?.clone();
        self.catalog.table(&source)?;
        let own = |sql: &String| normalize(sql, &source.alias);
        for root in std::iter::once(self.root.clone()).chain(self.root.inner(self.catalog)) {
            let wanted: Vec<_> =
                root.conditions.iter().map(|term| normalize(term, &root.alias)).collect();
            let terms: Vec<_> = select.conditions.iter().map(own).collect();
            let limits_same_rows = || {
                terms.len() == wanted.len()
                    && Selection::of_select(self.catalog, select, table).is_some()
            };
            if wanted.iter().all(|term| terms.contains(term))
                && own(&select.limiting_clauses()) == normalize(&root.limit, &root.alias)
                && (root.limit.is_empty() || !select.is_distinct && limits_same_rows())
            {
                select.conditions.retain(|term| !wanted.contains(&own(term)));
                select.limit.clear();
                return Some((source.clone(), in_batch(table, &source.alias)));
            }
        }
        None
    }

    /// Restricts `column IN (SELECT key FROM parents ..)`, or the same with `EXISTS`. Also returns the source of `column`.
    fn restrict_term(
        &self,
        outer: &Select,
        term: &str,
        links: &mut Vec<Link>,
        depth: usize,
    ) -> Option<(Source, String)> {
        let catalog = self.catalog;
        let member = Membership::parse(term).filter(Membership::is_plain);
        let (column, inner) = match &member {
            Some(member) => (member.column.clone(), catalog.unwrap_select(&member.query)?),
            None => self.parse_exists(term)?,
        };
        let key = ColumnName::parse(&inner.columns)?;
        let (source, child) = catalog.locate(outer, &column)?;
        let (_, parent) = catalog.locate(&inner, &key)?;
        let (own, other) =
            (catalog.comparison(&child, &column.name)?, catalog.comparison(&parent, &key.name)?);
        let is_same_table = child.name == parent.name;
        // A row with several parents would be copied with each of them.
        let is_unique = catalog.is_unique(&parent, &key.name);
        if own.collation != other.collation
            || catalog.combines_rows(&inner)
            || !catalog.is_uncorrelated(&inner.sql())
            || self.batched.verb == Verb::Insert && !(is_unique && inner.sources.len() == 1)
            || is_same_table && (column.name != key.name || !is_unique)
        {
            return None;
        }
        let inner = self.restrict_select(inner, links, depth + 1)?.sql();
        let link = Link::new([&child.name, &column.name], [&parent.name, &key.name]);
        links.extend((!is_same_table).then_some(link));
        let restricted = format!("{}.{} IN ({inner})", ident(&source.alias), ident(&column.name));
        Some((source, restricted))
    }

    /// The outer column of `EXISTS (.. WHERE key = column ..)`, and the query for the keys.
    fn parse_exists(&self, term: &str) -> Option<(ColumnName, Select)> {
        let mut inner = Select::parse(parse_exists(term)?)
            .filter(|inner| inner.limit.is_empty() && !self.catalog.combines_rows(inner))?;
        let (at, column, key) = inner.conditions.iter().enumerate().find_map(|(at, term)| {
            let mut pair = ColumnName::parse_pair(term, "= ==")?;
            pair.sort_by_key(|column| self.catalog.locate(&inner, column).is_some());
            let [column, key] = pair;
            let (source, _) = self.catalog.locate(&inner, &key)?;
            let key = format!("{}.{}", ident(&source.alias), ident(&key.name));
            self.catalog.locate(&inner, &column).is_none().then_some((at, column, key))
        })?;
        inner.conditions.remove(at);
        inner.columns = key;
        Some((column, inner))
    }

    /// The equality of a column of `child` with a unique one of `parent`.
    fn link_of_join(&self, select: &Select, child: &Source, parent: &Source) -> Option<Link> {
        let terms = select.conditions.iter().chain(&child.on).chain(&parent.on);
        terms.filter_map(|term| ColumnName::parse_pair(term, "= ==")).find_map(|pair| {
            let column_of = |source: &Source| {
                pair.iter().find(|column| {
                    self.catalog
                        .locate(select, column)
                        .is_some_and(|(one, _)| one.alias == source.alias)
                })
            };
            let (column, key) = (column_of(child)?, column_of(parent)?);
            (self.catalog.is_unique(&self.catalog.table(parent)?, &key.name))
                .then(|| Link::new([&child.name, &column.name], [&parent.name, &key.name]))
        })
    }

    /// Restricts a `DELETE` whose condition is that of the root, with a reference in the place of the root's key.
    fn restrict_by_reference(&self, own: &Selection, tied: &mut Tied) -> Option<String> {
        let Self { catalog, root, .. } = *self;
        let (key, condition) = self.only_column(root).filter(|_| root.limit.is_empty())?;
        let (column, _) = self.only_column(own).filter(|(_, own)| *own == condition)?;
        let link = Link::new([&own.table.name, &column], [&root.table.name, &key]);
        let is_declared =
            ForeignKey::all(catalog.conn).ok()?.iter().any(|key| Link::of_key(key) == link);
        // Without a subquery, no write can make the two conditions disagree.
        if !is_declared && self.batched.other_reads.is_empty()
            || !catalog.is_unique(&root.table, &key)
            || catalog.comparison(&own.table, &column) != catalog.comparison(&root.table, &key)
        {
            return None;
        }
        let (column, alias) =
            (format!("{}.{}", ident(&own.alias), ident(&column)), "_dotfill_parent");
        let key = format!("{alias}.{}", ident(&key));
        let parents = format!("SELECT {key} FROM main.{} AS {alias} WHERE", root.table.sql());
        let mut orphans = own.clone();
        orphans.conditions.push(format!("NOT EXISTS ({parents} {key} = {column})"));
        (tied.links, tied.orphans) = (vec![link], Some(orphans));
        Some(format!("{column} IN ({parents} {})", in_batch(&root.table, alias)))
    }

    /// The only column of its row that a condition reads, and the normal form of the condition without that name.
    fn only_column(&self, selection: &Selection) -> Option<(SqlName, Vec<String>)> {
        let sql = ParsedSql::new(join_terms(&selection.conditions));
        let tokens = sql.tokens();
        let (mut columns, mut edits, mut subquery_end) = (Vec::new(), Vec::new(), 0);
        for at in tokens.all().filter(|at| !tokens.is(at.wrapping_sub(1), ".")) {
            if tokens.is_subquery(at) {
                subquery_end = subquery_end.max(tokens.close(at));
            }
            let span = at..tokens.qualified_name(at).1;
            if let Some(column) = ColumnName::parse(tokens.text(span.clone()))
                && column.fits(&selection.alias)
                && (column.qualifier.is_some() || at > subquery_end)
                && selection.table.column(&column.name).is_some()
            {
                columns.push(column.name);
                edits.push((tokens.bytes(&span), " _dotfill_value ".to_owned()));
            }
        }
        columns.dedup();
        let ([column], condition) =
            (<[SqlName; 1]>::try_from(columns).ok()?, tokens.replaced(edits));
        let query = format!("SELECT 1 FROM (SELECT 1 AS _dotfill_value) WHERE {condition}");
        self.catalog.is_uncorrelated(&query).then(|| (column, normalize(&condition, "")))
    }

    fn is_written(&self, table: &str) -> bool {
        self.steps.iter().any(|step| step.changes(table))
    }

    /// Whether the subqueries in `sql` read nothing that the purge writes and draw no random values, and so give the same in each batch.
    fn is_unaffected(&self, sql: &str) -> bool {
        let Ok(tokens) = Tokens::new(sql) else { return false };
        let inside =
            tokens.all().filter(|at| tokens.is_subquery(*at)).flat_map(|at| tokens.inside(at));
        let listed = tokens.all().filter(|at| tokens.is(at.wrapping_sub(1), "in"));
        inside.chain(listed).all(|at| {
            let name = tokens.qualified_name(at).0;
            let is_view = || {
                db::relation(self.catalog.conn, &name)
                    .map_or(true, |found| found.is_some_and(|[kind, ..]| kind != "table"))
            };
            !tokens.calls_any(at, "random randomblob")
                && !self.is_written(&name)
                && !self.catalog.is_defined(&name)
                && !is_view()
        })
    }
}
