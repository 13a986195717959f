//! Replaces the triggers of an existing FTS5 table with a *refill*: after the statement, slices fill its stand-in from the rows
//! that they have. The index then gets a copy, as one does that the file rebuilds.
//!
//! That equals what the triggers do if the index is a [mirror](super::mirror), and is current before the file. The proof runs
//! the real triggers on the real index. A rollback restores the rows, and the triggers restore their entries.
//!
//! An index gets no copy in these cases:
//! - It differs from its table. Rowids and stored values are compared first; only the proof compares
//!   the terms of external content.
//! - It is contentless, and so may hold the only copy of its terms.
//! - An `INSERT`, a conflict clause or another trigger changes indexed values. Rowids may then be
//!   assigned, and triggers skipped or reordered.
//! - The file changes rowids, reads or indexes random values or times that it has stored, or makes
//!   each row depend on many others. The two copies could not catch up separately.
//! - The file replaces the triggers or uses the index, except for a later `'optimize'`, or a
//!   `'rebuild'` of external content.
//! - There is no proof, which alone finds entries that were written directly.
//! - `--skip-errors` is given: a skipped row would lose its entry.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::super::context::{Catalog, Functions, StatementState};
use super::super::model::{Event, Kind, Trigger};
use super::mirror::{Entry, Pair};
use super::table::{Mirror, Search};
use super::triggers::finds_nothing;
use crate::analyse::rehearse::Step;
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError};
use crate::lineage::index_types::ObjectId;
use crate::migration::script::{Ddl, ParsedSql};
use crate::text::clauses::Body;
use crate::text::name::SqlName;

const OTHER_TRIGGERS: &str =
    "its triggers are not known to keep one entry for each row, under the row's rowid";
const CHANGED_TRIGGERS: &str =
    "the file replaces its table or its triggers; do that in a file of its own";
const OTHER_WRITE: &str = "only a plain UPDATE or DELETE may fire its triggers, without conflict clauses or other triggers in between";
const OTHER_CONTENT: &str =
    "it has no content, or other content than the columns that its triggers index";
const STALE: &str =
    "its entries differ from the rows of its table; fill it again first, in a file of its own";

/// An index that can be refilled after one statement.
#[derive(Clone)]
pub(crate) struct Refill {
    table: ObjectId,
    /// The numbers of the columns that an entry reads, with the rowid.
    indexed: Vec<usize>,
    /// In lower case.
    triggers: Vec<String>,
    pub search: Search,
    pub statements: [ParsedSql; 2],
    /// A query that finds a row if the application's index is not current.
    comparison: Option<String>,
}

/// For each existing FTS5 table that a statement may write, its refill, or why it has none.
pub(crate) type Refills = BTreeMap<ObjectId, Result<Refill, &'static str>>;

/// The application's triggers by their names, in lower case.
pub(crate) struct Triggers(BTreeMap<String, ParsedSql>);

impl Triggers {
    pub fn read(conn: &Connection) -> Result<Self, DbError> {
        let all = Objects::triggers(conn).of_application().named_definitions()?;
        Ok(Self(
            all.into_iter()
                .map(|(name, sql)| (name.to_ascii_lowercase(), ParsedSql::new(sql)))
                .collect(),
        ))
    }

    fn naming(&self, index: &str) -> (Vec<String>, Vec<ParsedSql>) {
        let own = self.0.iter().filter(|(_, sql)| sql.mentions(&[index]));
        own.map(|(name, sql)| (name.clone(), sql.clone())).unzip()
    }
}

/// The refills for a `statement` of `steps`, before which the schema had the `initial` triggers.
pub(crate) fn find_refills(
    (catalog, functions): (&Catalog<'_>, &Functions),
    statement: &StatementState<'_>,
    steps: &[Step],
    initial: &Triggers,
) -> Result<Refills, DbError> {
    let mut refills = Refills::new();
    for &index in &statement.will_write {
        let object = &catalog.objects[index];
        let is_target = object.name == statement.sql.clauses().table;
        if is_target
            || object.former_name.as_deref() != Some(object.name.as_str())
            || !is_unfilled(&object.kind)
        {
            continue;
        }
        let Some(search) =
            catalog.definition("table", &object.name)?.as_ref().and_then(Search::read)
        else {
            continue;
        };
        let (names, triggers) = Triggers::read(&catalog.scratch)?.naming(&object.name);
        let owns_all = |at: &ObjectId| {
            let is_its = |table: SqlName| table == catalog.objects[*at].name;
            triggers.iter().all(|sql| sql.owning_table().is_some_and(is_its))
        };
        let Some(table) = statement.will_write.iter().copied().find(owns_all) else {
            refills.insert(index, Err(OTHER_TRIGGERS));
            continue;
        };
        let table_name = &catalog.objects[table].name;
        // A rollback needs the triggers too, but a file that drops the table has none.
        let is_final = statement.later.iter().any(|step| drops(step, "table", table_name));
        let steps = &steps[..steps.len() - if is_final { statement.later.len() } else { 0 }];
        let refill = if initial.naming(&object.name).0 != names
            || steps.iter().any(|step| changes_triggers(step, &object.name, &names))
        {
            Err(CHANGED_TRIGGERS)
        } else if triggers.iter().any(|sql| functions.calls_random_or_clock(sql)) {
            Err(OTHER_TRIGGERS)
        } else if is_plain_write(
            &statement.sql,
            &catalog.definition("table", table_name)?.unwrap_or_default(),
        ) {
            Refill::new(catalog, &object.name, search, table, names, &triggers)
        } else {
            Err(OTHER_WRITE)
        };
        refills.insert(index, refill);
    }
    Ok(refills)
}

/// Whether an object may be an FTS5 table that the file has neither created nor rebuilt.
pub(super) fn is_unfilled(kind: &Kind) -> bool {
    matches!(kind, Kind::Foreign | Kind::Search(Search { mirror: Some(_), .. }))
}

fn drops(step: &Step, wanted_kind: &str, wanted: &str) -> bool {
    matches!(step.ddl(), Some(Ddl::Drop { kind, name }) if kind == wanted_kind && name == wanted)
}

fn changes_triggers(step: &Step, index: &str, triggers: &[String]) -> bool {
    let creates = matches!(step.ddl(), Some(Ddl::Create { kind, .. }) if kind == "trigger");
    step.is_effective
        && (creates && step.sql.mentions(&[index])
            || triggers.iter().any(|name| drops(step, "trigger", name)))
}

/// `REPLACE` deletes rows without their triggers, and `IGNORE` skips a row between two of them.
fn is_plain_write(sql: &ParsedSql, table: &ParsedSql) -> bool {
    matches!(sql.clauses().body, Body::Update { .. } | Body::Delete(_))
        && sql.clauses().conflict.is_none()
        && !table.has_phrase("on conflict")
}

impl Refill {
    fn new(
        catalog: &Catalog<'_>,
        index: &str,
        mut search: Search,
        table: ObjectId,
        triggers: Vec<String>,
        definitions: &[ParsedSql],
    ) -> Result<Self, &'static str> {
        let object = &catalog.objects[table];
        let (source, shape) = object.source.zip(object.shape.as_ref()).ok_or(CHANGED_TRIGGERS)?;
        let columns = (0..shape.columns.len()).map(|at| Some(shape.column_sql(at))).collect();
        let pair =
            Pair { index, search: &search, shape, columns, empty_scope: catalog.scope(Vec::new()) };
        let entry = pair.read_entry(catalog, definitions).ok_or(OTHER_TRIGGERS)?;
        if !search.has_content && !pair.is_content(&entry) {
            return Err(OTHER_CONTENT);
        }
        let indexed = pair.columns_of(&entry).chain(shape.rowid()).collect();
        // The file may have renamed columns.
        let source = &catalog.sources[source];
        let columns = object.origins.iter().map(|at| Some(source.column_sql((*at)?))).collect();
        let pair = Pair { columns, ..pair };
        let former = pair.read_entry(catalog, definitions).ok_or(OTHER_TRIGGERS)?;
        let read = pair.columns_of(&former).filter_map(|at| object.origins[at]);
        let columns = read.map(|at| source.columns[at].name.clone()).collect();
        let select_entry = select_entry(&search, &source.table.sql(), &former);
        let fill = format!(
            "INSERT INTO {} (rowid, {}) SELECT {}, {} FROM {}",
            ident(index),
            list(entry.values.iter().map(|(name, _)| ident(name))),
            entry.rowid,
            list(entry.values.iter().map(|(_, sql)| sql.clone())),
            shape.table.sql()
        );
        let inner =
            db::full_text::fts5_tables(&catalog.scratch, index).map_err(|_| OTHER_CONTENT)?;
        // Only the proof can compare the terms of an index that does not store its values.
        let stored = if search.has_content {
            Some((index, former))
        } else {
            let sizes = inner.iter().find(|(ending, _)| *ending == "docsize");
            sizes.map(|(_, name)| (name.as_str(), Entry { values: Vec::new(), ..former }))
        };
        let differs = |only| {
            stored.as_ref().map(|(name, entry)| differs(name, &source.table.sql(), entry, only))
        };
        let comparison = differs(None).map(|condition| format!("SELECT 1 WHERE {condition}"));
        let is_entry_current = differs(Some("?1")).map(|sql| format!("SELECT 1 WHERE NOT ({sql})"));
        let mirror =
            Mirror { table: source.table.clone(), columns, select_entry, is_entry_current };
        search.mirror = Some(Box::new(mirror));
        let statements = [format!("DELETE FROM {}", ident(index)), fill].map(ParsedSql::new);
        Ok(Self { table, indexed, triggers, search, statements, comparison })
    }
}

/// The query for the rowid and the values of the `entry` of the row `?1` of `table`, in the order of the index's columns.
fn select_entry(search: &Search, table: &str, Entry { rowid, values }: &Entry) -> String {
    let value = |column: &String| values.iter().find(|(name, _)| name == column);
    let values = list(search.columns.iter().filter_map(value).map(|(_, sql)| sql.clone()));
    format!("SELECT {rowid}, {values} FROM main.{table} WHERE {rowid} = ?1")
}

/// The condition that `entries` lacks the `entry` of a row of `table`, or has another. It concerns `only` one rowid, if
/// that is given.
fn differs(entries: &str, table: &str, entry: &Entry, only: Option<&str>) -> String {
    let rowid = ("rowid".into(), entry.rowid.clone());
    let numbered = || [&rowid].into_iter().chain(&entry.values).zip(0..);
    let values = list(numbered().map(|((_, sql), n)| format!("{sql} AS v{n}")));
    let same = all(numbered().map(|((name, _), n)| format!("entry.{} IS +own.v{n}", ident(name))));
    let entries = format!("main.{} AS entry", ident(entries));
    let filter = |rowid: &str| only.map_or_default(|only| format!(" WHERE {rowid} = {only}"));
    let (rows, stored) = (format!("main.{table}{}", filter(&entry.rowid)), filter("entry.rowid"));
    format!(
        "(SELECT count(*) FROM {entries}{stored}) <> (SELECT count(*) FROM {rows}) \
         OR EXISTS (SELECT 1 FROM (SELECT {values} FROM {rows}) AS own \
         WHERE NOT EXISTS (SELECT 1 FROM {entries} WHERE entry.rowid = own.v0 AND {same}))"
    )
}

/// Removes from `triggers`, which `event` fires on `table`, those that a refill replaces.
pub(crate) fn leave_out_refilled_triggers(
    statement: &mut StatementState<'_>,
    table: ObjectId,
    event: &Event,
    triggers: &mut Vec<Trigger<'_>>,
) {
    // A second write of a row can fire its triggers before those of the first.
    let is_outermost = statement.firing.is_empty()
        || statement.order.firing.first().is_some_and(|first| first.object != table);
    let is_direct = statement.is_direct();
    let is_known = |refill: &&Refill| match event {
        _ if refill.table != table => false,
        Event::Insert => false,
        Event::Update(columns) => {
            is_direct && is_outermost || !columns.iter().any(|at| refill.indexed.contains(at))
        }
        Event::Delete => is_direct,
    };
    for (&index, refill) in &statement.refills {
        let Some(refill) = refill.as_ref().ok().filter(is_known) else { continue };
        let before = triggers.len();
        triggers.retain(|one| !refill.triggers.contains(&one.name));
        if triggers.len() < before {
            statement.unaffected.insert(index);
            statement.rows.refilled.insert(index);
        }
    }
}

/// The refills that a traced `statement` needs. Gives it an obstacle if it writes an index in any other way.
pub(crate) fn needed_refills(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
) -> Vec<(ObjectId, Refill)> {
    let (rows, mut needed) = (&mut statement.rows, Vec::new());
    for (index, refill) in std::mem::take(&mut statement.refills) {
        let why = match refill {
            _ if rows.writes.contains(&index) => refill.err().unwrap_or(OTHER_WRITE),
            Ok(refill) if rows.refilled.contains(&index) => {
                rows.writes.insert(index);
                if refill.comparison.clone().is_none_or(|sql| finds_nothing(catalog, sql)) {
                    needed.push((index, refill));
                    continue;
                }
                STALE
            }
            _ => continue,
        };
        rows.obstacle = Some(why_not_copied(&catalog.objects[index].name, why));
    }
    needed
}

/// The obstacle of a statement whose triggers write the search index `name`.
pub fn why_not_copied(name: &str, why: &str) -> String {
    format!("it changes the search index {}, which cannot be copied ({why})", ident(name))
}
