//! The limits of slices, and which rows need one. The SQL tests compare their rows with those of `SQLite`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rusqlite::Connection;

use super::SliceRunner;
use super::input::{SliceInput, SliceLimit};
use crate::check::judge;
use crate::cutover::State;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::unreached::ReadOrder;
use crate::cutover::tables::write_log::{Images, SourceLog};
use crate::db::{self, Datum, Position, Range};
use crate::job::claim::Claiming;
use crate::job::monitor::Quiet;
use crate::job::options::RunOptions;
use crate::job::throttle::SimulatedClock;
use crate::job::{Start, Unclaimed, session};
use crate::migration::Migration;

const TABLE: &str = "(id TEXT PRIMARY KEY NOT NULL, n INT, note TEXT)";
const UPDATE: &str = "UPDATE t SET note = lower(note)";

/// Shows `look` the runner for the first copy of `sql`. Table `t` has the definition `table`, and is larger than one slice.
fn first_copy<T>(table: &str, sql: &str, look: impl Fn(&SliceRunner<'_>) -> T) -> T {
    let folder = tempfile::tempdir().expect("a folder");
    let db = folder.path().join("app.db");
    let conn = Connection::open(&db).expect("a database");
    let schema = format!(
        "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; CREATE TABLE t {table}; CREATE INDEX t_n ON t (n);
         WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 8193)
         INSERT INTO t SELECT i, i, i FROM c"
    );
    conn.execute_batch(&schema).expect(&schema);
    let migration = &Migration::parse(sql, Path::new("m.sql")).expect(sql);
    let mut options = RunOptions::default();
    options.sql.atomic = true;
    let (ledger, steps, choice) = judge(&conn, &mut None, migration, &options).expect(sql);
    let (survey, equipment) = (choice.into_survey().expect(sql), ledger.equipment(&options));
    let unclaimed =
        Unclaimed::with_connection(session::open(&db).expect(sql), &db, migration, &options);
    let job =
        unclaimed.expect(sql).claim(Claiming::Now(None), Start::default(), &Quiet).expect(sql);
    let file = PlannedFile { plan: &survey.plan, steps: &steps, migration };
    let tables = CutoverTables::new(file.plan, &ledger, &State::default());
    let slices = SliceRunner::new(&job, file, &equipment, &survey.functions, &tables).expect(sql);
    look(&slices.for_first_copy(file.plan.copies.first().expect(sql)))
}

#[test]
fn a_slice_ends_when_its_time_has_passed_on_the_given_clock() {
    first_copy(TABLE, UPDATE, |slices| {
        let clock = Arc::new(SimulatedClock::default());
        let limit = SliceLimit::within(Duration::from_nanos(1), clock.clone());
        let copies: Vec<_> = slices.plan.copies.iter().collect();
        let compute = || slices.compute(SliceInput::All(&copies), &limit).map(drop);
        compute().expect("the clock stands still");

        clock.advance(Duration::from_nanos(2));
        let error = compute().expect_err("the time has passed");
        assert!(limit.has_caused(&error), "{error}");
    });
}

#[test]
fn a_written_row_needs_a_slice_unless_the_copy_has_read_it_afterwards() {
    first_copy("(id INTEGER PRIMARY KEY, n INT, note TEXT)", UPDATE, |slices| {
        let copy = slices.plan.copies.first().expect("a copy");
        assert!(ReadOrder::applies_to(slices, copy));
        let source = copy.flow.nodes[0].source;
        let log = SourceLog::new(source, &slices.plan.sources[source], "log".into(), [0].into());
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(&log.create()).expect("the log");
        let write = |ids: &[i64]| {
            for id in ids {
                conn.execute("INSERT INTO log VALUES (?1, 1)", [id]).expect("an image");
            }
        };
        let at = |id| Position(vec![Datum::Integer(id)]);
        let mut order = ReadOrder::default();
        for (written, after, through) in
            [(&[1, 15][..], None, 10), (&[10, 11, 31], Some(10), 20), (&[15, 30], Some(20), 30)]
        {
            write(written);
            let range = Range { after: after.map(at), through: at(through), rows: 0 };
            order.before_reading(&conn, &log, &range).expect("a mark");
        }
        write(&[25]);

        for (last, expected) in [(2, &[][..]), (4, &[10]), (8, &[10, 15, 25, 31])] {
            let keys = order.outdated_keys(&conn, slices.plan, copy, Images { log: &log, last });
            let keys = keys.expect("the log").expect("keys");
            let expected: Vec<_> = expected.iter().map(|id| db::encoded(&at(*id).0)).collect();
            assert_eq!(keys.iter().collect::<Vec<_>>(), expected);
        }
    });
    for (table, sql) in [
        ("(id INTEGER PRIMARY KEY, n INT, note BLOB)", UPDATE),
        (TABLE, "UPDATE t SET note = (SELECT max(note) FROM t AS other WHERE other.n = t.n)"),
    ] {
        first_copy(table, sql, |slices| {
            assert!(!slices.plan.copies.iter().any(|copy| ReadOrder::applies_to(slices, copy)));
        });
    }
}
