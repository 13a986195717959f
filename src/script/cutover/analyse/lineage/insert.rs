//! The parts that an `INSERT` adds to its table.

use sqlite3_parser::ast::{DistinctNames, Select, Upsert};

use super::Tracer;
use super::catalog::{Kind, TableShape};
use super::join::{Item, Join};
use super::part::{Opaque, Part};
use super::reactions::Event;
use super::schema::default_of;
use super::scope::unquoted;
use super::value::Value;
use super::write::Target;
use crate::db::KeyKind;
use crate::db::quote::{ident, list};
use crate::migration::script::Action;
use crate::migration::script::clauses::{Body, Clauses, RowByRow};
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::cut;
use crate::script::cutover::index_types::SourceId;

impl<'a> Tracer<'a> {
    pub(super) fn insert(
        &mut self,
        target: &Target<'_>,
        names: Option<&DistinctNames<'_>>,
        select: &'a Select<'a>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), Opaque> {
        let shape = &target.shape;
        let mut columns: Vec<usize> = match names {
            Some(names) => {
                names.iter().map(|name| shape.position(&unquoted(name.0))).collect::<Option<_>>()
            }
            None => Some(
                (0..shape.table.columns.len())
                    .filter(|at| !shape.columns[*at].is_generated)
                    .collect(),
            ),
        }
        .ok_or(Opaque("it sends a command to a search index"))?;
        let mut parts = Vec::new();
        if let Some(fired) = target.fired {
            let join = Join::new(vec![Item::new(String::new(), fired.clone())], None);
            for mut part in fired.parts.iter().cloned() {
                let scope = self.join(&join, Some(0), &mut part, None)?;
                let values = self.look_up(select, &scope, &mut part)?;
                parts.push(Part { values, is_exact: false, ..part });
            }
        } else {
            parts = self.relation(select)?.parts;
            self.statement.is_pinpoint = true;
        }
        if parts.iter().any(|part| part.values.len() != columns.len()) {
            return Err(Opaque("its columns are not understood"));
        }
        if target.fired.is_none() {
            self.keep_rowids(target, &mut columns, &mut parts)?;
        }
        self.add_rows(target, &columns, parts, upsert)
    }

    /// Makes a plain copy into an empty table keep the hidden rowids of its source, by which its rows can then be found.
    fn keep_rowids(
        &mut self,
        target: &Target<'_>,
        columns: &mut Vec<usize>,
        parts: &mut [Part],
    ) -> Result<(), Opaque> {
        let (object, rowid) = (&self.objects[target.object], target.shape.table.columns.len());
        let is_fresh = matches!(object.kind, Kind::Table)
            && object.parts.is_empty()
            && self.statement.may_keep_rowids
            && target.shape.table.key_kind == KeyKind::Rowid
            && !columns.contains(&rowid);
        let Clauses {
            with,
            with_names,
            conflict,
            table,
            alias: None,
            body: Body::Insert { select, upsert, .. },
        } = cut(&self.statement.sql)
        else {
            return Ok(());
        };
        let is_aggregate = |name: &str, count| self.is_aggregate(name, count);
        let plain = Tokens::new(&select)
            .ok()
            .and_then(|tokens| RowByRow::cut(&tokens, &with_names, &is_aggregate));
        let plain = plain
            .filter(|plain| is_fresh && plain.joins.is_empty() && plain.filter.order.is_empty());
        let (Some(plain), [part]) = (plain, parts) else { return Ok(()) };
        if self.may_pass_on_other_order(&format!("{with} {select}")) {
            return Ok(());
        }
        let found = self.object(&plain.table);
        let Some(from) = self.checked(found)?.map(|at| &self.objects[at]) else { return Ok(()) };
        let (Some(shape), [origin]) = (&from.shape, &from.parts[..]) else { return Ok(()) };
        let Some(value) =
            shape.rowid().map(|at| &origin.values[at]).filter(|value| value.rooted().is_some())
        else {
            return Ok(());
        };
        part.values.push(value.clone());
        columns.push(rowid);
        let names = list(columns.iter().map(|at| ident(&target.shape.columns[*at].name)));
        let (conflict, alias) =
            (conflict.map_or(String::new(), |word| format!("OR {word}")), ident(&plain.alias));
        self.statement.sql = format!(
            "{with} INSERT {conflict} INTO {} ({names}) {} SELECT {}, {alias}.{} FROM {} AS {alias} WHERE {}\n{upsert}",
            ident(&table),
            plain.with,
            plain.columns,
            shape.table.scan.terms[0].sql,
            ident(&plain.table),
            plain.filter.condition.as_deref().unwrap_or("1"),
        );
        Ok(())
    }

    /// Whether `query` may give its rows in another order than that of their rowids, and a later statement may depend on that.
    fn may_pass_on_other_order(&self, query: &str) -> bool {
        let uses_index = || {
            let sql = format!("EXPLAIN QUERY PLAN {query}");
            // A cached EXPLAIN does not notice a new index.
            let mut explain = self.scratch.prepare(&sql)?;
            let lines = explain.query_map([], |row| {
                Ok(row.get::<_, i64>(1)? == 0 && row.get::<_, String>(3)?.contains("INDEX"))
            })?;
            Ok::<_, rusqlite::Error>(lines.collect::<Result<Vec<_>, _>>()?.contains(&true))
        };
        self.later.iter().any(|step| matches!(step.statement.action, Action::Rows))
            && uses_index().unwrap_or(true)
    }

    /// Inserts rows whose values are those of `columns`.
    pub(super) fn add_rows(
        &mut self,
        target: &Target<'_>,
        columns: &[usize],
        mut added: Vec<Part>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), Opaque> {
        let (object, shape, width) = (target.object, &target.shape, target.shape.columns.len());
        let resolves = target.resolves_conflicts() || upsert.is_some();
        self.check_insert(object, resolves)?;
        let omitted = (0..width).filter(|at| !columns.contains(at));
        let is_random = |at: &usize| {
            shape.columns[*at].default.as_ref().is_some_and(|sql| self.is_volatile(sql, true))
        };
        let random: Vec<usize> = omitted.filter(is_random).collect();
        self.note_random_defaults(target, &random, upsert)?;
        self.used.extend(self.objects[object].uses.iter().cloned());
        let mut parts = self.objects[object].parts.clone();
        let is_constant = parts.iter().chain(&added).all(|part| part.nodes.is_empty());
        let assigns = self.note_ids(object, shape, columns, &added)?;
        for part in &mut added {
            let given = |at: usize| {
                columns.iter().position(|column| *column == at).map(|n| part.values[n].clone())
            };
            let mut new: Vec<Value> = (0..width)
                .map(|at| given(at).unwrap_or_else(|| default_of(&shape.columns[at])))
                .collect();
            if let Some(at) =
                shape.rowid().filter(|at| given(*at).is_none_or(|value| value.is_null()))
            {
                let is_assigned = !is_constant || shape.table.key_kind == KeyKind::Rowid;
                new[at] = Value { is_assigned, ..Value::default() };
            }
            part.values = [vec![Value::default(); width], new].concat();
        }
        if added.iter().any(|part| part.values.iter().any(|value| value.is_assigned)) {
            self.note_assigning(object, shape, target.fired.is_none());
        }
        self.guard(object, shape, &Event::Insert, &mut added)?;
        for part in &mut added {
            for (at, column) in shape.columns.iter().enumerate() {
                let value = &part.values[width + at];
                let is_replaced = resolves && column.takes_default() && !part.is_not_null(value);
                let stored =
                    if is_replaced { Value::default() } else { value.clone() }.stored_in(column);
                let is_random = random.contains(&at);
                part.values[width + at] =
                    Value { is_assigned: value.is_assigned, is_random, ..stored };
            }
            parts.push(Part { values: part.values[width..].to_vec(), ..part.clone() });
        }
        let older = parts.len() - added.len();
        self.share_repeated(&added, &parts);
        if resolves {
            self.check_assigned(target, (&parts, older), upsert)?;
            self.resolve_conflicts(target, (&mut parts, older), columns, upsert)?;
            for (added, part) in added.iter_mut().rev().zip(parts.iter().rev()) {
                added.nodes.clone_from(&part.nodes);
            }
        } else if added.iter().any(|part| !part.nodes.is_empty()) {
            self.note_inserted_keys(object, shape, &parts)?;
        }
        let copied = self.copied_source(shape, &added);
        let noted = self.note_counter(object, copied, assigns);
        self.checked(noted)?;
        self.store(object, shape, parts);
        self.objects[object].is_filled = matches!(self.objects[object].kind, Kind::Table);
        self.objects[object].changes_rows |= self.is_direct();
        self.link_own_parents(object, shape)?;
        self.react(object, shape, &Event::Insert, &added)
    }

    /// The source whose every rowid these rows have, if there is one.
    fn copied_source(&self, shape: &TableShape, added: &[Part]) -> Option<SourceId> {
        let [part] = added else { return None };
        let (root, id) =
            (part.root()?, part.values[shape.columns.len() + shape.rowid()?].rooted()?);
        let table = &self.sources[root].table;
        let is_rowid = table.key_kind != KeyKind::WithoutRowid && table.scan.terms[0].sql == id.sql;
        (is_rowid && part.is_exact && part.filter.is_empty()).then_some(root)
    }
}
