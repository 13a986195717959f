//! Finds rows by their declared key in a table that stores them under hidden rowids.
//!
//! Undo records name a row by its rowid. That changes if the file refills the table, or if the application replaces the
//! row or rebuilds the table, and a new row can get it. So each record gets the rowid that the row's key has now.

use std::collections::HashMap;

use rusqlite::{Connection, params_from_iter};

use super::WHAT;
use super::emptied::has_fingerprint;
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::db::quote::{all, ident};
use crate::db::{DbError, Doing, KeyKind, Range, Sql, Table};
use crate::runner::log::block::{Shape, read_rows, vacant_key};
use crate::statement::key::Key;

/// Where the row of an entry is now.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// Under the rowid that the switch has given it.
    Same(i64),
    /// Under another: the application has inserted it again.
    Other { last: i64, now: i64 },
    /// No row has its key. Another row may have taken its last rowid.
    Gone { last: i64, is_taken: bool },
}

impl Place {
    pub fn key(self) -> Key {
        match self {
            Self::Same(rowid)
            | Self::Other { now: rowid, .. }
            | Self::Gone { last: rowid, is_taken: false } => Key::Integer(rowid),
            Self::Gone { last, is_taken: true } => vacant_key(last),
        }
    }
}

impl Pass {
    /// Whether its fingerprints have the declared key, because the file has changed the rowids.
    pub(super) fn is_paired_by_key(&self, prints: &Table) -> bool {
        !self.key.is_empty() && prints.column("d1").is_some()
    }

    /// The condition that the fingerprints `new` are those of the former row `old`.
    pub(super) fn is_pair(&self, prints: &Table, former: &Table) -> String {
        if self.is_paired_by_key(prints) {
            return all(self
                .key
                .iter()
                .zip(1..)
                .map(|(key, n)| format!("new.d{n} = old.{}", ident(key))));
        }
        let pairs = prints.scan.terms.iter().zip(&former.scan.terms);
        all(pairs.map(|(new, old)| format!("new.{} = old.{}{}", new.sql, old.sql, old.collate)))
    }

    /// The places of the former rows in `range` that are not under their former rowids, by those rowids.
    pub(super) fn places(
        &self,
        conn: &Connection,
        [table, prints, former]: [&Table; 3],
        range: &Range,
    ) -> Result<HashMap<i64, Place>, DbError> {
        if self.key.is_empty() || table.key_kind != KeyKind::Rowid {
            return Ok(HashMap::new());
        }
        let (own, old) = (table.scan.qualified("t").columns(), former.scan.qualified("old"));
        // If the application has given the table another key, only rowids are left.
        let can_search = table.key.iter().map(|key| &key.name).eq(&self.key);
        let has_key = |operator: &str| {
            all(table.key.iter().map(|key| {
                format!(
                    "t.{0} {operator} old.{0} COLLATE {1}",
                    ident(&key.name),
                    ident(&key.collation)
                )
            }))
        };
        let (search, rowid) =
            (format!("SELECT {own} FROM {} AS t WHERE", table.sql()), old.columns());
        let (last, now) = match self.shape.verb {
            Verb::Insert => return Ok(HashMap::new()),
            Verb::Delete => (rowid.as_str(), "NULL".to_owned()),
            Verb::Update if !can_search => ("new.k1", "new.k1".to_owned()),
            Verb::Update => {
                let (is, equals) = (has_key("IS"), has_key("="));
                (
                    "new.k1",
                    format!("coalesce(({search} {own} = new.k1 AND {is}), ({search} {equals}))"),
                )
            }
        };
        let sql = format!(
            "SELECT {rowid}, {last}, {now}, EXISTS ({search} {own} = {last}) FROM {} AS old LEFT JOIN {} AS new ON {} \
             WHERE {} AND (new.k1 IS NULL) = {} AND ({last} <> {rowid} OR {now} IS NOT {rowid})",
            former.sql(),
            prints.sql(),
            self.is_pair(prints, former),
            old.within(range),
            u8::from(self.shape.verb == Verb::Delete)
        );
        let places = conn.all(WHAT, &sql, params_from_iter(range.parameters()), |row| {
            let (rowid, last, now, is_taken) = <(i64, i64, Option<i64>, bool)>::try_from(row)?;
            let place = match now {
                Some(now) if now == last => Place::Same(now),
                Some(now) => Place::Other { last, now },
                None => Place::Gone { last, is_taken },
            };
            Ok((rowid, place))
        })?;
        Ok(places.into_iter().collect())
    }
}

/// Whether the row at `key` has the fingerprint `whole`.
pub(super) fn is_as_stored(
    conn: &Connection,
    table: &Table,
    key: &Key,
    whole: i64,
) -> Result<bool, DbError> {
    let guards = table.stored_columns().map(|one| one.name.clone()).collect();
    let shape =
        Shape { table: table.name.clone(), verb: Verb::Insert, columns: Vec::new(), guards };
    let mut is_same = false;
    read_rows(conn, table, &shape, &[key], &mut |_, row| is_same = has_fingerprint(row, whole))
        .doing(WHAT)?;
    Ok(is_same)
}
