//! Finds the restored rows whose parent is missing because of the rollback.
//!
//! An orphan is no such row if it was one before the file, or is one under the same foreign key now.

use rusqlite::Connection;

use super::keeps_columns;
use super::trial::Trial;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, Table};
use crate::script::undo::reversible::down::{Down, Pairing};
use crate::script::undo::reversible::follow::{Stop, key_text};
use crate::script::undo::reversible::is_same;
use crate::script::undo::reversible::log::Side;

/// A former foreign key that the rollback may violate.
pub(super) struct KeyCheck {
    former: ForeignKey,
    /// The foreign key that continues it.
    present: Option<ForeignKey>,
}

impl KeyCheck {
    pub fn all(live: &Connection, down: &Down<'_>) -> Result<Vec<Self>, DbError> {
        let (present_keys, mut found) = (ForeignKey::all(live)?, Vec::new());
        for former in ForeignKey::all(&down.former_schema)? {
            let (own, theirs): (Vec<_>, Vec<_>) = former.columns.iter().cloned().unzip();
            let present = present_keys.iter().find(|key| down.continues_key(&former, key)).cloned();
            let is_kept = present.is_some()
                && keeps_columns(live, down, &former.child, &own)?
                && keeps_columns(live, down, &former.parent, &theirs)?;
            // A foreign key without its parent table or column has never held.
            let has_parent = || {
                Table::read_to_index(&down.former_schema, &former.parent)
                    .is_ok_and(|parent| theirs.iter().all(|name| parent.column(name).is_some()))
            };
            if !is_kept && has_parent() {
                found.push(Self { former, present });
            }
        }
        Ok(found)
    }

    pub fn run(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let (down, ForeignKey { child, parent, columns, .. }) = (trial.down, &self.former);
        let (own, theirs): (Vec<_>, Vec<_>) = columns.iter().cloned().unzip();
        let is_in = |query: String| {
            format!("coalesce(({}) IN ({query}), 0)", list((0..own.len()).map(|n| format!("v{n}"))))
        };

        let mut was_orphan = vec![is_in(former_values(down, child, &own))];
        let others = [
            Some(former_values(down, parent, &theirs)),
            logged_values(down, parent, &theirs, Side::Old),
            logged_values(down, child, &own, Side::New),
        ];
        was_orphan
            .extend(others.into_iter().flatten().map(|query| format!("NOT {}", is_in(query))));
        let is_orphan = self.present.as_ref().map_or("0".to_owned(), |key| {
            let [child, parent] =
                [&key.child, &key.parent].map(|name| format!("live.{}", ident(name)));
            is_in(format!("SELECT {}", orphans(key, &child, &parent)))
        });

        let table = Table::read_to_index(&down.former_schema, child)?;
        let rows = format!(
            "WITH _dotfill_orphans AS MATERIALIZED (SELECT {} AS key, {}) \
             SELECT key FROM _dotfill_orphans WHERE NOT ({}) AND NOT {is_orphan}",
            key_text(table.key.iter().map(|key| format!("c.{}", ident(&key.name)))),
            orphans(&self.former, &trial.restored(child), &trial.restored(parent)),
            all(was_orphan)
        );
        let why = format!("its parent in {} is missing after the rollback", ident(parent));
        trial.note(child, Stop::Row, &why, &rows).map(drop)
    }
}

/// A query, without its `SELECT`, for the references `v0, ..` of the rows `c` that have no parent.
fn orphans(key: &ForeignKey, child: &str, parent: &str) -> String {
    let columns = || key.columns.iter().map(|(own, theirs)| (ident(own), ident(theirs)));
    format!(
        "{} FROM {child} AS c LEFT JOIN {parent} AS p ON {} WHERE {}",
        list(columns().enumerate().map(|(n, (own, _))| format!("c.{own} AS v{n}"))),
        all(columns().map(|(own, theirs)| format!("p.{theirs} = +c.{own}"))),
        all(columns().map(|(own, theirs)| format!("c.{own} NOT NULL AND p.{theirs} IS NULL")))
    )
}

/// A table that the file has used, and the numbers of these stored columns.
fn locate<'d>(
    down: &'d Down<'d>,
    table: &str,
    columns: &[String],
) -> Option<(&'d Pairing<'d>, Vec<usize>)> {
    let pairing = down.old.iter().find(|old| is_same(&old.table.name, table))?;
    let position = |name: &String| pairing.columns.iter().position(|own| is_same(own, name));
    Some((pairing, columns.iter().map(position).collect::<Option<_>>()?))
}

/// The query for some columns of the former rows. It may include later writes.
fn former_values(down: &Down<'_>, table: &str, columns: &[String]) -> String {
    let kept = locate(down, table, columns).and_then(|(pairing, numbers)| {
        if let Some(rows) = &pairing.old.rows {
            return Some((list(numbers.iter().map(|at| pairing.former_cell(*at))), rows.as_str()));
        }
        let successor = pairing.old.successor.as_ref()?;
        let names = numbers.iter().filter_map(|at| successor.columns.get(&pairing.columns[*at]));
        Some((list(names.map(|name| ident(name))), successor.table.as_str()))
    });
    let (values, table) =
        kept.unwrap_or_else(|| (list(columns.iter().map(|name| ident(name))), table));
    format!("SELECT {values} FROM live.{} AS a", ident(table))
}

/// The query for the values that the application has removed from some columns, or stored there.
fn logged_values(down: &Down<'_>, table: &str, columns: &[String], side: Side) -> Option<String> {
    let (pairing, numbers) = locate(down, table, columns)?;
    let logged: Vec<usize> =
        numbers.iter().map(|at| pairing.heir_columns[*at]).collect::<Option<_>>()?;
    Some(format!(
        "SELECT {} FROM live.{} WHERE NOT ({})",
        list(logged.iter().map(|at| side.column(*at))),
        down.new[pairing.heir?].log.name,
        all(logged.iter().map(|at| format!("o{at} IS n{at}")))
    ))
}
