//! Records what a copy stores in each row, so that a rollback can tell the rows that the application has written since.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::WHAT;
use crate::analyse::query::guards;
use crate::cutover::analyse::plan::{CopyLayout, CopyPlan, Plan};
use crate::cutover::tables::appends::Appends;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::list;
use crate::db::{self, DbError, Doing, KeyKind, Position, Sql, Table};
use crate::runner::log::block::fingerprint;

/// The table `(k1, .., whole, written)` that has two fingerprints for each row of a copy: of all its columns, and of those
/// that the file may have updated. If the file changes hidden rowids, the declared key follows as `d1, ..`.
#[derive(Clone, Debug)]
pub(crate) struct Fingerprints {
    pub name: String,
    key: usize,
    is_at: String,
    appends: Appends,
    /// The columns of each fingerprint, by their place in a row of the copy.
    whole: Vec<usize>,
    written: Vec<usize>,
    declared_key: Vec<usize>,
    pub(super) updated: Vec<String>,
    pub(super) changes_rows: bool,
}

impl Fingerprints {
    /// `None` if a rollback leaves the table as it is: only triggers have written it, and the rollback fires those
    /// again; or it goes as a whole.
    pub fn of(plan: &Plan, copy: &CopyPlan, name: String) -> Option<Self> {
        let (object, table) = (&plan.objects[copy.object], &copy.shape.table);
        let is_written = object.is_written_directly() || object.has_losses();
        let is_of_crsqlite = CrTable::owner_of(&copy.name).is_some();
        if matches!(copy.layout, CopyLayout::Search(_)) || is_of_crsqlite || !is_written {
            return None;
        }
        let stored: Vec<String> =
            table.stored_columns().map(|column| column.name.clone()).collect();
        // Where rows do not keep their keys, another row may have taken the key of one.
        let is_in_place = copy.flow.keeps_keys && !object.is_filled;
        let is_updated = |name: &String| {
            let name = name.to_ascii_lowercase();
            object.source.is_some()
                && (!is_in_place
                    || object.updated.contains(&name)
                    || object.emptied_by_triggers.contains(&name))
        };
        let updated: Vec<String> = stored.iter().filter(|name| is_updated(name)).cloned().collect();
        let place = |name: &String| {
            copy.columns.iter().position(|at| copy.shape.columns[*at].name == *name)
        };
        let written = guards(table, &updated).iter().chain(&updated).filter_map(place).collect();
        let declared_key = table.key.iter().filter(|_| plan.is_renumbered_under_keys(copy));
        let declared_key: Vec<usize> = declared_key.filter_map(|key| place(&key.name)).collect();
        let numbered =
            |letter: char, count: usize| (1..=count).map(move |n| format!("{letter}{n}"));
        let columns: Vec<String> = numbered('k', table.scan.terms.len())
            .chain(["whole", "written"].map(String::from))
            .chain(numbered('d', declared_key.len()))
            .collect();
        let has_rowid = table.key_kind != KeyKind::WithoutRowid;
        Some(Self {
            appends: Appends::new("INSERT OR REPLACE", &name, &columns, has_rowid),
            name,
            key: table.scan.terms.len(),
            is_at: table.scan.over('k').is_at(),
            whole: stored.iter().filter_map(place).collect(),
            written,
            declared_key,
            updated,
            changes_rows: object.changes_rows
                || object.loses_rows
                || !is_in_place
                || object.source.is_none(),
        })
    }

    pub fn create(&self, conn: &Connection, table: &Table) -> Result<(), DbError> {
        let sql = if table.key_kind == KeyKind::WithoutRowid {
            let (keys, order) = (table.scan_declarations('k'), table.scan.over('k').order());
            format!(
                "CREATE TABLE {} ({keys}, whole, written, PRIMARY KEY ({order})) WITHOUT ROWID",
                self.name
            )
        } else if self.declared_key.is_empty() {
            format!("CREATE TABLE {} (k1 INTEGER PRIMARY KEY, whole, written)", self.name)
        } else {
            let declared = table.key.iter().zip(1..).map(|(key, n)| {
                format!("d{n} {} COLLATE {}", key.affinity.declaration(), key.collation)
            });
            format!(
                "CREATE TABLE {0} (k1 INTEGER PRIMARY KEY, whole, written, {1}); CREATE INDEX {0}_key ON {0} ({2})",
                self.name,
                list(declared),
                list((1..=table.key.len()).map(|n| format!("d{n}")))
            )
        };
        conn.execute_batch(&sql).doing(WHAT)
    }

    pub fn record<'r>(
        &self,
        conn: &Connection,
        rows: impl Iterator<Item = &'r [u8]>,
    ) -> Result<(), DbError> {
        self.store(conn, self.compute(rows).iter())
    }

    /// Stores records of [`Self::compute`].
    pub fn store<'r>(
        &self,
        conn: &Connection,
        records: impl Iterator<Item = &'r [u8]> + Clone,
    ) -> Result<(), DbError> {
        self.appends.run(conn, records).doing(WHAT)
    }

    /// One record for each of `rows`.
    pub fn compute<'r>(&self, rows: impl Iterator<Item = &'r [u8]>) -> RowBuffer {
        let mut records = RowBuffer::default();
        let mut add = self.recorder();
        rows.for_each(|row| add(row, &mut records));
        records
    }

    /// Returns a function that adds the record of one row to a buffer.
    pub fn recorder(&self) -> impl FnMut(&[u8], &mut RowBuffer) + '_ {
        let mut offsets = vec![0];
        let mut joined = Vec::new();
        move |row, records| {
            offsets.truncate(1);
            for (_, cell) in rows::cells(row) {
                offsets.push(offsets[offsets.len() - 1] + cell.len());
            }
            let cells = |first: usize, count: usize| &row[offsets[first]..offsets[first + count]];
            let mut hash = |columns: &[usize]| {
                joined.clear();
                for run in columns.chunk_by(|at, next| at + 1 == *next) {
                    if run.len() == columns.len() {
                        return ValueRef::Integer(number(cells(run[0], run.len())));
                    }
                    joined.extend_from_slice(cells(run[0], run.len()));
                }
                ValueRef::Integer(number(&joined))
            };
            let whole = hash(&self.whole);
            let written =
                if self.updated.is_empty() { ValueRef::Null } else { hash(&self.written) };
            records.push_with(|record| {
                record.extend_from_slice(cells(0, self.key));
                db::encode(whole, record);
                db::encode(written, record);
                for at in &self.declared_key {
                    record.extend_from_slice(cells(*at, 1));
                }
            });
        }
    }

    /// Whether a row of the table is a rowid and the two fingerprints, which [`Self::with_stored_form`] needs.
    pub fn has_only_numbers(&self, table: &Table) -> bool {
        table.key_kind != KeyKind::WithoutRowid && self.declared_key.is_empty()
    }

    /// Shows the rowid and the stored bytes of a `record` of [`Self::compute`], if the table
    /// [has only numbers](Self::has_only_numbers). No affinity or constraint applies to those, so this
    /// needs no statement of `SQLite`.
    pub fn with_stored_form(record: &[u8], visit: impl FnOnce(i64, &[u8])) {
        /// The serial type of an integer of six bytes, which every fingerprint fits.
        const SIX_BYTES: u8 = 5;

        let mut values = rows::cells(record).map(|(value, _)| value.as_i64().ok());
        let mut next = || values.next().flatten();
        let rowid = next().expect("the key is a rowid");
        let whole = next().expect("each row has this fingerprint");
        // The header has its own length, and NULL in place of the rowid.
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&[4, 0, SIX_BYTES, 0]);
        bytes[4..10].copy_from_slice(&whole.to_be_bytes()[2..]);
        let Some(written) = next() else { return visit(rowid, &bytes[..10]) };
        bytes[3] = SIX_BYTES;
        bytes[10..].copy_from_slice(&written.to_be_bytes()[2..]);
        visit(rowid, &bytes);
    }

    pub fn forget(&self, conn: &Connection, key: &[u8]) -> Result<(), DbError> {
        let sql = format!("DELETE FROM {} WHERE {}", self.name, self.is_at);
        conn.run(WHAT, &sql, params_from_iter(Position::of_encoded(key).0)).map(drop)
    }
}

pub(super) fn number(encoded: &[u8]) -> i64 {
    fingerprint(encoded).into_iter().rev().fold(0, |number, byte| number << 8 | i64::from(byte))
}

pub(super) fn of_number(number: i64) -> [u8; 5] {
    let [low @ .., _, _, _] = number.to_le_bytes();
    low
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::encode;
    use crate::pages::{self, Format, Keys, Packer};

    #[test]
    fn sqlite_reads_the_stored_form_as_its_values() {
        let folder = tempfile::tempdir().expect("a folder");
        let conn = Connection::open(folder.path().join("a.db")).expect("a database");
        conn.execute_batch(
            "PRAGMA journal_mode = WAL; CREATE TABLE _dotfill_changes (was_plain);
             CREATE TABLE _dotfill_prints (k1 INTEGER PRIMARY KEY, whole, written); BEGIN IMMEDIATE",
        )
        .expect("tables");
        let highest = (1 << 40) - 1;
        let expected = vec![
            (i64::MIN, 0, None),
            (-1, 1, Some(0)),
            (0, highest, Some(1 << 39)),
            (300, 1 << 31, None),
            (i64::MAX, 0x01_0203_0405, Some(highest)),
        ];

        let mut packer = Packer::new(Format::of(&conn).expect("a format"), Keys::Rowids);
        for (rowid, whole, written) in &expected {
            let mut record = Vec::new();
            for value in [Some(*rowid), Some(*whole), *written] {
                encode(value.map_or(ValueRef::Null, ValueRef::Integer), &mut record);
            }
            Fingerprints::with_stored_form(&record, |rowid, bytes| packer.push(rowid, bytes));
        }
        pages::place(&conn, &[("_dotfill_prints", &[&packer.finish()])]).expect("placed pages");

        let sql = "SELECT * FROM _dotfill_prints";
        let stored: Vec<(i64, i64, Option<i64>)> =
            conn.all(WHAT, sql, [], |row| row.try_into()).expect("rows");
        assert_eq!(stored, expected);
        assert_eq!(conn.setting::<String>("integrity_check").expect("a verdict"), "ok");
    }
}
