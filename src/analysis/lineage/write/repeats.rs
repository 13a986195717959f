//! Recognises an `INSERT` that keeps the first row of each unique key, and leaves out the others: see [`Part::first_of`].

use sqlite3_parser::ast::{Select, Upsert};

use super::super::context::Catalog;
use super::super::model::{Part, TableShape, Target, Value};
use super::super::syntax::{ignores, sql_of};
use super::WriteTracer;
use crate::analyse::fallible::function_may_fail;
use crate::db::explain::{bytecode, query_plan};
use crate::db::{COLLATIONS, DbError, KeyKind};
use crate::lineage::index_types::{ObjectId, SourceId};
use crate::migration::script::ParsedSql;

/// The words of a table's definition with which a row can fail, be left out or spend an id, whatever its key is.
const JUDGING: [&str; 4] = ["check", "strict", "as", "autoincrement"];

impl WriteTracer<'_, '_> {
    /// Marks the one part that `select` adds to the `older` parts of the target, if its repeats have no effect at all. No
    /// slice needs such a row, so the statement must not be able to fail for one.
    pub(super) fn note_first_rows(
        &self,
        target: &Target<'_>,
        (select, upsert): (&Select<'_>, Option<&Upsert<'_>>),
        given: &[usize],
        (older, added): (&[Part], &mut [Part]),
    ) -> Result<(), DbError> {
        let (catalog, shape) = (&*self.catalog, &target.shape);
        let only_ignores = !target.may_replace() && upsert.is_none_or(ignores);
        let ([part], true) = (added, only_ignores && !self.statement.is_volatile) else {
            return Ok(());
        };
        let Some(root) = part.root().filter(|_| part.is_plain()) else { return Ok(()) };
        let Some(key) = deciding_key(catalog, shape, part, older.is_empty()) else { return Ok(()) };
        let term = |(at, collation): &(usize, String)| {
            let lineage = part.values[*at].rooted()?;
            COLLATIONS.contains(&collation.as_str()).then(|| (lineage.clone(), collation.clone()))
        };
        let Some(terms) = key.iter().map(term).collect::<Option<Vec<_>>>() else { return Ok(()) };

        // The log's images show whether the key itself fails for a written row.
        let is_key = |at: usize| key.iter().any(|(own, _)| *own == at);
        let is_accepted = |(at, value): (usize, &Value)| {
            let column = &shape.columns[at];
            let has_default = !given.contains(&at) && column.takes_default() && !value.is_null();
            value.is_assigned
                || shape.rowid() != Some(at) && has_default
                || (!column.is_not_null || part.is_not_null(value))
                    && (is_key(at) || !given.contains(&at) || never_fails(value))
        };
        let table = &catalog.objects[target.object].name;
        let is_judged =
            catalog.definition("table", table)?.is_none_or(|sql| sql.mentions(&JUDGING))
                || !catalog.stored_triggers(table)?.is_empty();
        let reads = self.statement.rows.reads.iter().copied();
        if !is_judged
            && part.values.iter().enumerate().all(is_accepted)
            && scans_in_order(catalog, select, root, reads)
        {
            let varying = terms.into_iter().filter(|(lineage, _)| lineage.node.is_some());
            part.first_of = varying.map(|(lineage, collation)| (lineage.sql, collation)).collect();
        }
        Ok(())
    }
}

/// The one unique key by which the rows of `part` can conflict. With a second one, a repeat could take the place of a first row.
fn deciding_key<'s>(
    catalog: &Catalog<'_>,
    shape: &'s TableShape,
    part: &Part,
    is_empty: bool,
) -> Option<&'s Vec<(usize, String)>> {
    let source = &catalog.sources[part.root()?];
    let is_own_rowid = |value: &Value| {
        value.rooted().is_some_and(|lineage| lineage.sql == source.table.scan.columns())
    };
    let may_conflict = |key: &&Vec<(usize, String)>| {
        let is_apart = |value: &Value| value.is_assigned || is_empty && is_own_rowid(value);
        !key.iter().any(|(at, _)| is_apart(&part.values[*at]))
    };
    let keys: Vec<_> = shape.unique_keys.iter().map(Option::as_ref).collect::<Option<_>>()?;
    let conflicting: Vec<_> = keys.into_iter().filter(may_conflict).collect();
    let [key] = conflicting[..] else { return None };
    // A given rowid fails for a value that is no integer.
    key.iter().all(|(at, _)| shape.rowid() != Some(*at)).then_some(key)
}

fn never_fails(value: &Value) -> bool {
    value.rooted().is_some_and(|lineage| {
        let sql = ParsedSql::new(&*lineage.sql);
        let is_quoted = |at: usize| sql.tokens().word(at).starts_with('"');
        !sql.has_any("-> ->> escape regexp")
            && !sql.calls().iter().any(|call| is_quoted(call.at) && function_may_fail(&call.name))
    })
}

/// Whether `select`, which `reads` these tables, goes through the rows of `root` in the order of their original rowids.
fn scans_in_order(
    catalog: &Catalog<'_>,
    select: &Select<'_>,
    root: SourceId,
    mut reads: impl Iterator<Item = ObjectId>,
) -> bool {
    let (source, sql) = (&catalog.sources[root], sql_of(select));
    let keeps_rowids = |at: ObjectId| {
        let object = &catalog.objects[at];
        object.source == Some(root) && !object.sets_key && !object.is_filled
    };
    source.is_large()
        && source.table.key_kind != KeyKind::WithoutRowid
        && reads.all(keeps_rowids)
        && query_plan(&catalog.scratch, &sql, []).is_ok_and(
            |plan| matches!(&plan[..], [line] if line.is_scan() && !line.text.contains(" USING ")),
        )
        && bytecode(&catalog.scratch, &sql)
            .is_ok_and(|program| program.iter().all(|instruction| instruction.opcode != "Prev"))
}
