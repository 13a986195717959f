//! Names the rows to which the application has given a unique value of a row that the file has deleted.

use super::down::{Down, Pairing};
use super::follow::{Stop, key_text};
use super::log::{DELETE, Side};
use super::prepare::{in_batches, runner};
use super::switch::stopping_rows;
use super::{blocked, kept_of};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};

const WHAT: &str = "look for keys that the application has taken";

/// After a unique key has refused a row of the way back: notes such rows, and returns an error that names them.
pub fn blame_taken_keys(job: &mut Job<'_>) -> Result<Option<RunError>> {
    let mut runner = runner(job)?;
    let (ledger, id) = (runner.ledger.clone(), runner.job.id());
    if kept_of(&ledger).rollback.is_none() {
        return Ok(None);
    }
    let down = Down::new(runner.job.conn(), id, &ledger, runner.job.options)?;
    let mut rows = Vec::new();
    for (at, pairing) in down.old.iter().enumerate() {
        let restored = down.names.work(&format!("rows{at}"));
        if !db::has_table(runner.job.conn(), &restored)? {
            continue;
        }
        for sql in unique_keys(&down, pairing)?
            .iter()
            .filter_map(|key| search(&down, pairing, &restored, key))
        {
            rows.extend(runner.job.conn().all(WHAT, &sql, [], db::cells)?);
        }
    }
    if rows.is_empty() {
        return Ok(None);
    }
    let (stops, mut rows) = (down.names.work("stops"), rows.into_iter());
    let insert = format!("INSERT INTO {stops} VALUES (?1, ?2, {}, ?3)", Stop::Taken as u8);
    in_batches(&mut runner, &mut |conn, limit| {
        let batch = (0..limit).zip(rows.by_ref());
        batch.map(|(_, row)| Ok(conn.run(WHAT, &insert, rusqlite::params_from_iter(row))?)).sum()
    })?;
    let named = stopping_rows(runner.job.conn(), down.names, Stop::Taken)?;
    let remedy = "give each another value or delete it, and repeat the command";
    Ok(named.map(|rows| blocked(id, rows, remedy)))
}

/// A column of a unique key, and its collation.
type Term = (String, String);

/// The former unique keys of a table that have neither an expression nor a condition.
fn unique_keys(down: &Down<'_>, pairing: &Pairing<'_>) -> Result<Vec<Vec<Term>>, DbError> {
    let (conn, table, mut keys) = (&down.former_schema, &pairing.table, Vec::new());
    if table.key_kind == db::KeyKind::Integer {
        keys.push(vec![(table.key[0].name.to_string(), "BINARY".to_owned())]);
    }
    let indexes = "SELECT name FROM pragma_index_list(?1) WHERE \"unique\" AND NOT partial";
    for index in conn.all(WHAT, indexes, [&table.name], |row| row.get::<_, String>(0))? {
        let sql = "SELECT name, iif(upper(coll) IN ('NOCASE', 'RTRIM'), coll, 'BINARY') FROM pragma_index_xinfo(?1) WHERE key";
        let terms = conn
            .all(WHAT, sql, [index], |row| Ok(row.get::<_, Option<String>>(0)?.zip(row.get(1)?)))?;
        keys.extend(terms.into_iter().collect::<Option<Vec<Term>>>());
    }
    Ok(keys)
}

/// The query for the table, the key and the reason of each written row that shares `key` with a row in `restored`.
fn search(down: &Down<'_>, pairing: &Pairing<'_>, restored: &str, key: &[Term]) -> Option<String> {
    let log = &down.new[pairing.heir?].log;
    let (mut values, mut matches) = (Vec::new(), Vec::new());
    for (name, collation) in key {
        let old = pairing.columns.iter().position(|one| one == name)?;
        let new = ident(&log.columns[pairing.in_heir(name)?]);
        values.push(format!("d.{new} COLLATE {collation} AS v{old}"));
        matches.push(format!("w.v{old} = r.a{old}"));
    }
    let columns = list(key.iter().map(|(name, _)| ident(name)));
    Some(format!(
        "WITH w AS MATERIALIZED (SELECT DISTINCT {} AS own, {} FROM {} AS l CROSS JOIN main.{} AS d ON {} WHERE l.op <> {DELETE}) \
         SELECT {}, w.own, {} || {} || '), which the file has deleted' FROM {restored} AS r JOIN w ON {}",
        key_text(log.table.key.iter().map(|key| format!("d.{}", ident(&key.name)))),
        list(values),
        log.name,
        log.table.sql(),
        log.has_key("d.", &|at| format!("l.{}", Side::New.column(at))),
        db::quote::text(&log.table.name),
        db::quote::text(&format!("it has taken the unique {columns} of the former row (")),
        key_text(pairing.key().iter().map(|at| format!("r.a{at}"))),
        all(matches)
    ))
}
