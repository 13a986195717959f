//! Recognises the objects of a file that exist on `PostgreSQL`, valid and as wanted. It takes one session and a
//! few queries of the catalog for all of them, and writes nothing.
//!
//! It only ever confirms. Whatever it is unsure of gets a job, which tries the definition on a copy of the
//! table, and so has the last word. Nothing is remembered between calls.

use std::collections::HashMap;

use serde::Deserialize;

use super::locks::oids;
use super::postgres::{TABLE, literal};
use super::seen::Found;
use super::shared::Shared;
use super::table::{Dialect, Place, Table, TableName};
use super::verdict::Verdict;
use super::wanted::Wanted;
use super::{Call, Fault, Session, constraint, index};
use crate::db::quote;

/// An object that needs no work.
pub(super) struct Recognised {
    /// Its position in the file.
    pub position: usize,
    pub found: Found,
    /// SQL conditions that hold while it stays so.
    pub witnesses: Vec<String>,
}

/// A change whose tables exist.
pub(super) struct Candidate<'a> {
    pub position: usize,
    pub wanted: &'a Wanted,
    pub table: Table,
    /// The table that a foreign key refers to.
    pub referenced: Option<Table>,
}

/// The objects among `all` that need no work.
pub(super) fn recognise(all: &[Wanted], shared: &Shared<'_>, call: &Call<'_>) -> Vec<Recognised> {
    if shared.dialect != Dialect::Postgres || all.is_empty() || call.is_ended() {
        return Vec::new();
    }
    // After a fault the jobs look themselves, and know whether to wait or to give up.
    shared.with_session(|session| read(all, session, call)).unwrap_or_else(|fault| {
        call.monitor.note(&format!("{fault}; looking at each object in turn"));
        Vec::new()
    })
}

fn read(all: &[Wanted], session: &Session, call: &Call<'_>) -> Result<Vec<Recognised>, Fault> {
    let candidates = without_verdicts(session, candidates(all, session)?)?;
    let (indexes, constraints): (Vec<_>, Vec<_>) =
        candidates.iter().partition(|one| one.wanted.is_index());
    let mut matching = index::existing::matching(session, &indexes, call)?;
    matching.extend(constraint::existing::matching(session, &constraints, call)?);
    let recognised = |(one, found): (&Candidate<'_>, Found)| {
        let tables = one.wanted.tables().zip([&one.table].into_iter().chain(&one.referenced));
        let tables = tables.map(|(name, table)| name.witness(table));
        let witnesses = tables.chain(found.witness.clone()).collect();
        Recognised { position: one.position, found, witnesses }
    };
    Ok(matching.into_iter().map(recognised).collect())
}

/// The changes whose tables exist, and are not locked against readers. A standby has none: it may lag.
fn candidates<'a>(all: &'a [Wanted], session: &Session) -> Result<Vec<Candidate<'a>>, Fault> {
    #[derive(Deserialize)]
    struct Row {
        name_sql: String,
        #[serde(flatten)]
        table: Table,
    }
    let mut names: Vec<_> = all.iter().flat_map(Wanted::tables).map(TableName::oid_sql).collect();
    names.sort();
    names.dedup();
    let names = quote::list(names.iter().map(|sql| format!("({}, {sql}::oid)", literal(sql))));
    let sql = format!(
        "/* look for the tables */ SELECT w.name_sql, t.* FROM (VALUES {names}) w(name_sql, id),
           LATERAL ({TABLE} WHERE c.oid = w.id OFFSET 0) t
         WHERE NOT pg_is_in_recovery() AND w.id <> ALL (ARRAY(SELECT relation FROM pg_locks
           WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock'))"
    );
    let rows = session.ask::<Row>(&sql, &[""])?.into_iter();
    let rows = rows.filter(|row| row.table.problem.is_none());
    let tables: HashMap<_, _> = rows.map(|row| (row.name_sql, row.table)).collect();
    let find = |name: &TableName| tables.get(&name.oid_sql()).cloned();
    let candidate = |(position, wanted): (usize, &'a Wanted)| {
        let referenced = match wanted.referenced_table() {
            Some(name) => Some(find(name)?),
            None => None,
        };
        Some(Candidate { position, wanted, table: find(&wanted.table)?, referenced })
    };
    Ok(all.iter().enumerate().filter_map(candidate).collect())
}

/// Leaves out the changes whose job has to remove an old verdict, and one change for each empty table of
/// verdicts, whose job drops it.
fn without_verdicts<'a>(
    session: &Session,
    candidates: Vec<Candidate<'a>>,
) -> Result<Vec<Candidate<'a>>, Fault> {
    let (mut keys_by_schema, mut kept) = (HashMap::new(), Vec::new());
    for one in candidates {
        let (table, dialect) = (&one.table, Dialect::Postgres);
        if table.has_verdicts && !keys_by_schema.contains_key(&table.schema) {
            let keys = Verdict::keys(Place { session, table, dialect })?;
            let is_empty = keys.as_ref().is_some_and(Vec::is_empty);
            keys_by_schema.insert(table.schema.clone(), keys.unwrap_or_default());
            if is_empty {
                continue;
            }
        }
        let keys = keys_by_schema.get(&table.schema);
        if keys.is_none_or(|keys| !keys.contains(&one.wanted.key(table, dialect))) {
            kept.push(one);
        }
    }
    Ok(kept)
}

/// Runs `query` for each candidate, as one statement. The query has the OID of the candidate's table in `w.id`,
/// and the object's name in `w.name`; it finds at most one row.
pub(super) fn ask_for_each<'c, 'a, T: serde::de::DeserializeOwned>(
    session: &Session,
    candidates: &[&'c Candidate<'a>],
    query: &str,
) -> Result<Vec<(&'c Candidate<'a>, T)>, Fault> {
    #[derive(Deserialize)]
    struct Row<T> {
        n: usize,
        found: T,
    }
    if candidates.is_empty() {
        return Ok(Vec::new());
    }
    let tables = oids(candidates.iter().map(|one| one.table.oid.as_str()));
    let names = quote::list(candidates.iter().map(|one| literal(&one.wanted.name)));
    // `OFFSET 0` keeps the look-ups by index, whatever the statistics of the catalog say.
    let sql = format!(
        "/* read what exists */ SELECT w.n - 1 AS n, to_json(found.*) AS found
         FROM unnest({tables}, ARRAY[{names}]::name[]) WITH ORDINALITY w(id, name, n),
           LATERAL ({query} OFFSET 0) found"
    );
    let rows = session.ask::<Row<T>>(&sql, &[])?.into_iter();
    Ok(rows.filter_map(|row| Some((*candidates.get(row.n)?, row.found))).collect())
}
