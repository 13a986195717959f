//! What a user's write costs in a closed epoch, in a cohort, beside the validator, and after the
//! end: with every kind of key, old form and layout its triggers walk no table. `SQLite` counts the
//! steps of full scans itself, those of triggers included.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use rusqlite::StatementStatus;
use rusqlite::functions::FunctionFlags;

use crate::db::has_table;
use crate::derived::kind::Kind;
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::epoch::MERGING_TABLE;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::plans::{Place, places};
use crate::job::state::{ClosedObjects, ModeRow};
use crate::migration::OldWrites;
use crate::replica::epoch::records::record_sql;

/// Steps that a look at a table of one row may take.
const STEPS_MAX: i32 = 4;

/// A set with triggers, and what tells who writes.
struct Case {
    place: Place,
    what: String,
    /// What cr-sqlite's bit says.
    bit: Arc<AtomicI64>,
}

impl Case {
    fn new(place: Place, closed: ClosedObjects, schema: impl Fn(&EpochSet) -> String) -> Self {
        let bit = Arc::new(AtomicI64::new(2));
        let said = Arc::clone(&bit);
        let replicated = place.target.is_replicated();
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        place
            .conn
            .create_scalar_function("crsql_internal_sync_bit", 0, flags, move |_| {
                Ok(said.load(Ordering::Relaxed))
            })
            .expect("a function");
        let mut target = place.target.clone();
        target.closed = closed;
        let set = EpochSet {
            target,
            old_writes: OldWrites::Reject,
            reason: "refused".to_owned(),
            old_replicated: replicated,
            migration: "m".to_owned(),
            position: 0,
            mode: ModeRow::default(),
            is_in_fleet: true,
        };
        // They stand since the place was made.
        let drop = crate::job::state::note_schema_drop(1);
        place.conn.execute_batch(&(drop + &schema(&set))).expect("triggers");
        let keys = place.target.keys().join(", ");
        let fill = format!(
            "INSERT INTO adds SELECT {keys}, 'a', randomblob(16) FROM t;
             INSERT INTO removes SELECT randomblob(16) FROM t;"
        );
        place.conn.execute_batch(&fill).expect("rows");
        if closed == ClosedObjects::Cohort {
            // Half of the objects are in it.
            let join = "INSERT INTO _dotfill_cohort_1 SELECT {} FROM t WHERE random() % 2 = 0";
            place.conn.execute(&join.replace("{}", &keys), []).expect("rows");
        }
        Self { place, what: format!("{closed:?}"), bit }
    }

    /// The key of some object, as SQL literals.
    fn key(&self) -> Vec<String> {
        let quoted: Vec<String> =
            self.place.target.keys().iter().map(|key| format!("quote({key})")).collect();
        let sql = format!("SELECT {} FROM t LIMIT 1 OFFSET 250", quoted.join(", "));
        let row = |row: &rusqlite::Row<'_>| (0..quoted.len()).map(|i| row.get(i)).collect();
        self.place.conn.query_row(&sql, [], row).expect("an object")
    }

    fn pairs(&self) -> String {
        let pairs: Vec<String> = self
            .place
            .target
            .keys()
            .iter()
            .zip(self.key())
            .map(|(key, value)| format!("{key} = {value}"))
            .collect();
        pairs.join(" AND ")
    }

    /// Runs writes as the application, or as its replication.
    fn assert_cheap(&self, merging: bool, writes: &[String]) {
        let conn = &self.place.conn;
        self.bit.store(i64::from(merging), Ordering::Relaxed);
        let merging = merging && has_table(conn, MERGING_TABLE).expect("a schema");
        if merging {
            conn.execute(&format!("INSERT INTO {MERGING_TABLE} VALUES (1)"), []).expect("a row");
        }
        for sql in writes {
            let mut statement = conn.prepare(sql).unwrap_or_else(|e| panic!("{sql}: {e}"));
            let done = statement.execute([]);
            let steps = statement.get_status(StatementStatus::FullscanStep)
                + statement.get_status(StatementStatus::AutoIndex);
            let (name, what) = (&self.place.name, &self.what);
            assert!(steps <= STEPS_MAX, "{name}, {what}: {steps} steps of a scan: {sql}");
            if let Err(error) = done {
                assert!(error.to_string().contains("refused"), "{name}, {what}: {sql}: {error}");
            }
        }
        if merging {
            conn.execute(&format!("DELETE FROM {MERGING_TABLE}"), []).expect("no row");
        }
        self.bit.store(2, Ordering::Relaxed);
    }

    /// Writes of the old form.
    fn old_writes(&self) -> Vec<String> {
        let (pairs, keys, key) =
            (self.pairs(), self.place.target.keys().join(", "), self.key().join(", "));
        let mut writes = match &self.place.target.old {
            OldForm::Column { .. } => vec![
                format!("UPDATE t SET old = old WHERE {pairs}"),
                format!("INSERT OR REPLACE INTO t ({keys}, old) VALUES ({key}, '[\"a\"]')"),
                format!("UPDATE t SET old = '[\"z\"]' WHERE {pairs}"),
            ],
            OldForm::Rows { .. } => vec![
                format!("INSERT OR IGNORE INTO child VALUES ({key}, 'a')"),
                format!("INSERT INTO child VALUES ({key}, 'z')"),
                format!("UPDATE child SET tag = 'y' WHERE {pairs} AND tag = 'z'"),
                format!("DELETE FROM child WHERE {pairs} AND tag = 'a'"),
            ],
        };
        writes.push(format!("DELETE FROM t WHERE {pairs}"));
        writes
    }

    /// Writes of the new form.
    fn new_writes(&self) -> Vec<String> {
        let (pairs, key) = (self.pairs(), self.key().join(", "));
        vec![
            format!("INSERT INTO adds VALUES ({key}, 'n', x'01')"),
            "INSERT INTO removes VALUES (x'01')".to_owned(),
            format!("DELETE FROM adds WHERE {pairs} AND element = 'n'"),
            "DELETE FROM removes WHERE dot = x'01'".to_owned(),
        ]
    }
}

/// Every place with these triggers.
fn each(closed: ClosedObjects, schema: impl Fn(&EpochSet) -> String, body: impl Fn(&Case)) {
    for place in places() {
        body(&Case::new(place, closed, &schema));
    }
}

#[test]
fn writes_in_a_closed_epoch_seek() {
    for closed in [ClosedObjects::All, ClosedObjects::Cohort] {
        each(
            closed,
            |set| set.schema(false),
            |case| {
                case.assert_cheap(false, &case.old_writes());
                case.assert_cheap(true, &case.old_writes());
            },
        );
    }
}

#[test]
fn writes_that_are_compared_seek() {
    each(
        ClosedObjects::None,
        |set| set.schema(true),
        |case| {
            case.assert_cheap(false, &case.new_writes());
            case.assert_cheap(false, &case.old_writes());
        },
    );
}

#[test]
fn writes_after_the_end_seek() {
    each(ClosedObjects::All, EpochSet::kept_schema, |case| {
        case.assert_cheap(false, &case.old_writes());
        case.assert_cheap(true, &case.old_writes());
    });
}

/// The premise of the others: a trigger that walks a table is caught.
#[test]
#[should_panic(expected = "steps of a scan")]
fn a_trigger_that_scans_is_caught() {
    let scan = "CREATE TRIGGER scans AFTER DELETE ON t BEGIN SELECT count(*) FROM adds WHERE \
                element = 'never'; END;";
    each(
        ClosedObjects::None,
        |_| scan.to_owned(),
        |case| {
            case.assert_cheap(false, &case.old_writes());
        },
    );
}

#[test]
fn what_publishes_a_row_seeks() {
    for place in places() {
        let mut columns = place.target.keys();
        columns.extend(["element".to_owned(), "dot".to_owned()]);
        let [insert, records @ ..] = record_sql(&place.target.adds, &columns);
        place.assert_seeks(&insert);
        if place.target.is_replicated() {
            for sql in records {
                place.assert_seeks(&sql);
            }
        }
    }
}
