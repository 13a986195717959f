//! Finds the restored rows whose parent is missing because of the rollback.
//!
//! An orphan is no such row if it was one before the file, or is one under the same foreign key now.
//!
//! A partial trial lacks most parents. It collects the values whose rows its writes may have
//! changed, and the switch looks those up in the restored tables themselves.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::gate::Note;
use super::trial::Trial;
use super::{Subject, WHAT, keeps_columns, recent};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, Datum, DbError, Sql, Table};
use crate::reversible::down::{Down, Pairing};
use crate::reversible::follow::{Stop, key_text};
use crate::reversible::is_same;
use crate::reversible::log::{INSERT, Side};

/// A former foreign key that the rollback may violate.
pub(super) struct KeyCheck {
    former: ForeignKey,
    /// The foreign key that continues it.
    present: Option<ForeignKey>,
    /// The references without a parent that the last full check has judged, as SQL rows.
    judged: BTreeSet<String>,
    /// The references and parent keys that later writes concern, in the same form.
    suspects: BTreeSet<String>,
}

impl KeyCheck {
    pub fn all(live: &Connection, down: &Down<'_>) -> Result<Vec<Self>, DbError> {
        let (present_keys, mut found) = (ForeignKey::all(live)?, Vec::new());
        for former in ForeignKey::all(&down.former_schema)? {
            let (own, theirs) = (former.child_columns(), former.parent_columns());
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
                found.push(Self {
                    former,
                    present,
                    judged: BTreeSet::new(),
                    suspects: BTreeSet::new(),
                });
            }
        }
        Ok(found)
    }

    pub fn run(&mut self, trial: &Trial<'_>) -> Result<(), DbError> {
        if !trial.is_written() {
            return Ok(());
        }
        let (down, ForeignKey { child, parent, .. }) = (trial.down, &self.former);
        let (own, theirs) = (self.former.child_columns(), self.former.parent_columns());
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

        trial.scratch.execute(&format!(
            "CREATE TEMP TABLE _dotfill_orphans AS SELECT {} AS key, {}",
            self.child_key(down)?,
            orphans(&self.former, &trial.restored(child), &trial.restored(parent))
        ))?;
        let rows = format!(
            "SELECT key FROM _dotfill_orphans WHERE NOT ({}) AND NOT {is_orphan}",
            all(was_orphan)
        );
        trial.note(child, Stop::Row, &self.reason(), &rows)?;

        let values = list((0..own.len()).map(|n| format!("v{n}")));
        self.judged = read_rows(
            &trial.scratch.conn,
            &format!("SELECT DISTINCT {values} FROM _dotfill_orphans"),
        )?;
        self.suspects.clear();
        trial.scratch.execute("DROP TABLE _dotfill_orphans")
    }

    fn child_key(&self, down: &Down<'_>) -> Result<String, DbError> {
        let table = Table::read_to_index(&down.former_schema, &self.former.child)?;
        Ok(key_text(table.key.iter().map(|key| format!("c.{}", ident(&key.name)))))
    }

    fn reason(&self) -> String {
        format!("its parent in {} is missing after the rollback", ident(&self.former.parent))
    }

    /// Before a partial trial goes back: collects the written references, and the keys of the
    /// parents that may be gone.
    pub fn collect_written(&mut self, trial: &Trial<'_>) -> Result<(), DbError> {
        let (conn, ForeignKey { child, parent, .. }) = (&trial.scratch.conn, &self.former);
        let (own, theirs) = (self.former.child_columns(), self.former.parent_columns());
        let mut queries = carried_values(trial, child, &own).unwrap_or_default();

        let images = |table: &str| recent::images(trial, table);
        if let Some(keys) = carried_values(trial, parent, &theirs) {
            queries.extend(keys);
        } else if let Some(related) = trial.subject.related
            && let Some(keys) = related.affected_values(conn, &images, parent, &theirs)?
        {
            queries.push(keys);
        } else if let Some((pairing, _)) = locate(trial.down, parent, &theirs) {
            note_unknown_parents(trial, pairing)?;
        }
        for query in queries {
            self.suspects.extend(read_rows(conn, &query)?);
        }
        Ok(())
    }

    /// After it has gone back: collects the restored references.
    pub fn collect_restored(&mut self, trial: &Trial<'_>) -> Result<(), DbError> {
        let (conn, ForeignKey { child, columns, .. }) = (&trial.scratch.conn, &self.former);
        if Objects::tables(conn).named(child).exists()? {
            let own = list(columns.iter().map(|(own, _)| ident(own)));
            self.suspects
                .extend(read_rows(conn, &format!("SELECT {own} FROM main.{}", ident(child)))?);
        }
        Ok(())
    }

    /// Looks the collected values up in `restored`, which has switched back and not committed.
    pub fn find_late_orphans(
        &self,
        restored: &Connection,
        subject: &Subject<'_>,
    ) -> Result<Vec<Note>, DbError> {
        let (key, suspects) = (&self.former, &self.suspects - &self.judged);
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        let pairs = key.columns.iter().zip(1..);
        let sql = format!(
            "SELECT * FROM (VALUES {}) AS v WHERE NOT EXISTS (SELECT 1 FROM main.{} AS p WHERE {})",
            list(suspects),
            ident(&key.parent),
            all(pairs.map(|((_, theirs), n)| format!("p.{} = v.column{n}", ident(theirs))))
        );
        let missing = read_rows(restored, &sql)?;
        if missing.is_empty() {
            return Ok(Vec::new());
        }

        let among = |key: &ForeignKey| {
            format!(
                "{} AND ({}) IN (VALUES {})",
                orphans(key, &ident(&key.child), &ident(&key.parent)),
                list(key.columns.iter().map(|(own, _)| format!("c.{}", ident(own)))),
                list(missing.iter().cloned())
            )
        };
        let sql = format!("SELECT ?1, {}, ?2, ?3, {}", self.child_key(&subject.down)?, among(key));
        let mut notes =
            restored.all(WHAT, &sql, (&key.child, Stop::Row as u8, self.reason()), db::cells)?;
        let orphans_now = match self.present.as_ref().filter(|_| !notes.is_empty()) {
            Some(present) => read_rows(&subject.live, &format!("SELECT {}", among(present)))?,
            None => BTreeSet::new(),
        };
        notes.retain_mut(|note| {
            !orphans_now.contains(&sql_row(&note.split_off(note.len() - key.columns.len())))
        });
        Ok(notes)
    }
}

fn sql_row(values: &[Datum]) -> String {
    let exact = |value: &Datum| match value {
        Datum::Integer(_) | Datum::Blob(_) => value.to_string(),
        Datum::Text(bytes) if !bytes.contains(&0) && str::from_utf8(bytes).is_ok() => {
            value.to_string()
        }
        _ => {
            format!("_dotfill_constant(x'{}')", db::hex(&db::encoded(std::slice::from_ref(value))))
        }
    };
    format!("({})", list(values.iter().map(exact)))
}

/// The rows of `query` that have no NULL, as SQL.
fn read_rows(conn: &Connection, query: &str) -> Result<BTreeSet<String>, DbError> {
    let rows = conn.all(WHAT, query, [], db::cells)?;
    Ok(rows.iter().filter(|row| !row.contains(&Datum::Null)).map(|row| sql_row(row)).collect())
}

/// The queries for some former columns in the written and the loaded rows of a partial trial.
/// `None` if one of the files sets such a column.
fn carried_values(trial: &Trial<'_>, table: &str, columns: &[String]) -> Option<Vec<String>> {
    let (pairing, _) = locate(trial.down, table, columns)?;
    let log = &trial.down.new[pairing.heir?].log;
    let name =
        |column: &String| Some(ident(&log.columns[pairing.carried_in_heir(trial.down, column)?]));
    let names = list(columns.iter().map(name).collect::<Option<Vec<_>>>()?);

    let loaded = trial.owns(&log.table.name).then(|| format!("main.{}", log.table.sql()));
    let tables = recent::images(trial, &log.table.name).into_iter().chain(loaded);
    Some(tables.map(|table| format!("SELECT {names} FROM {table}")).collect())
}

/// Notes the writes that may have removed a row of `parent`, whose former keys are unknown.
fn note_unknown_parents(trial: &Trial<'_>, parent: &Pairing<'_>) -> Result<(), DbError> {
    let why = format!(
        "it was written during the rollback, and rows may lack their parent in {}",
        parent.table.sql()
    );
    for (at, new) in trial.down.new.iter().enumerate() {
        if parent.heir.map_or(parent.source.is_some() && new.read.is_some(), |heir| heir == at) {
            let key = key_text(new.log.key.iter().map(|at| format!("o{at}")));
            let rows = format!(
                "SELECT {key} AS key FROM {} WHERE op <> {INSERT}",
                trial.entries(&new.log)
            );
            trial.note(&new.log.table.name, Stop::Row, &why, &rows)?;
        }
    }
    Ok(())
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
    let pairing = down.old.iter().find(|old| old.table.name == table)?;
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
