//! An export, an apply or a run with deltas, of a column or of a set, that is killed before or after any of
//! its commits: the same command then completes, and leaves the database that an uninterrupted one leaves. If
//! nobody else writes, it leaves the same chain, byte for byte; if others do, a chain with the same values.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use dotfill::internal::engine::{self, Deltas, Outcome, RunOptions};
use dotfill::internal::monitor::Monitor;
use dotfill::internal::segment::{ChainReader, Coming, Item};

use crate::common::{Client, kill};
use crate::deltas::{self, assert_holds_what_an_export_does, try_run};
use crate::job::{Job, assert_sound};
use crate::kinds::{Case, DERIVED, Kind, LEASE, for_kinds};
use crate::watch::cancel_after;

fn files(folder: &Path) -> BTreeMap<OsString, blake3::Hash> {
    let entries = fs::read_dir(folder.join("deltas")).unwrap().map(Result::unwrap);
    entries
        .map(|entry| (entry.file_name(), blake3::hash(&fs::read(entry.path()).unwrap())))
        .collect()
}

/// A run with deltas of `tables`. If `half`, one was stopped half way before, and then users wrote.
#[track_caller]
fn run_killed_everywhere(case: Case, tables: &[&str], close: bool, half: bool, least: u64) {
    let job = |folder: &Path, rows: u64| {
        let mut job = Job { migration: case.migration(tables), ..case.job(&folder.join("a.db")) };
        // An object of a set has three adds.
        (job.options.tuning.batch_rows_max, job.options.close) = (rows * case.pick(1, 3, 1), close);
        job
    };
    let prepare = |folder: &Path| {
        let job = job(folder, 10);
        case.table_with(&job.db, "u", ", src TEXT", 90);
        let client = case.table(&job.db, 150);
        if half {
            let report =
                try_run(&job, &folder.join("deltas"), &cancel_after(14, &job.options.cancel));
            assert_eq!(report.unwrap().outcome, Outcome::Interrupted, "premise");
            case.write(&client);
        }
    };
    let execute = |folder: &Path, monitor: &dyn Monitor| {
        assert_sound(&Client::open(&folder.join("a.db")));
        match try_run(&job(folder, 25), &folder.join("deltas"), monitor) {
            Ok(report) => {
                assert_eq!(report.outcome, Outcome::Complete, "{:?}", report.reason);
                assert!(report.delta_digest.is_some());
            }
            // One that was killed after its last commit had completed.
            Err(error) => {
                let text = error.to_string();
                let is_done = text.contains("all of its deltas") || text.contains("closed");
                assert!(is_done && kill::orders().is_none(), "{text}");
            }
        }
    };
    kill::everywhere(least, &prepare, &execute, &|folder| {
        let (job, chain) = (job(folder, 25), files(folder));
        assert!(chain.len() > 5, "premise: several segments");
        let more = assert_holds_what_an_export_does(&job, &folder.join("deltas"));
        assert!(more == 0 || half, "{more} rows besides");
        if half && case.crsqlite && case.pick(true, false, false) {
            // A cell whose source became NULL keeps its unsent clock row if the drain reaches it
            // before the fill does. It is empty, managed and without a record either way.
            let spare = "DELETE FROM t__crsql_clock WHERE (col_name, col_version, db_version) = ('target', 0, 0)
                AND key IN (SELECT __crsql_key FROM t__crsql_pks JOIN t USING (id) WHERE src IS NULL)";
            Client::open(&job.db).run(spare, []);
        }
        let dump = case.dump(&job.db, &["SELECT * FROM _dotfill_shipped"]);
        (dump, (!half).then_some(chain))
    });
}

for_kinds!(run: column = DERIVED => slow, set = Kind::Set => slow);
fn run(case: Case) {
    let key = if case.crsqlite { case.key } else { "INTEGER" };
    run_killed_everywhere(Case { key, ..case }, &["t"], case.crsqlite, false, 30);
}

#[test]
#[ignore = "slow"]
fn run_of_two_changes_of_tables_with_text_keys() {
    for kind in [DERIVED, Kind::Set] {
        run_killed_everywhere(
            Case { kind, crsqlite: false, key: "TEXT" },
            &["t", "u"],
            true,
            false,
            50,
        );
    }
}

for_kinds!(run_beside_users: column = DERIVED => slow, set = Kind::Set => slow);
fn run_beside_users(case: Case) {
    run_killed_everywhere(Case { key: "TEXT", ..case }, &["t"], case.crsqlite, true, 20);
    if !case.crsqlite {
        run_killed_everywhere(Case { key: "INTEGER", ..case }, &["t"], true, true, 20);
    }
}

/// A run with deltas, beside which rows are changed so that some come again; in small segments.
fn ship_with_rows_again(case: Case, db: &Path, dir: &Path) {
    deltas::run_a_part(&case.job(db), dir, 2);
    Client::open(db).run("UPDATE t SET src = '[0]' WHERE id % 5 = 0", []);
    deltas::run(&case.job(db), dir);
    // The set of the integer 0: its tag, and eight bytes.
    let changed = case.pick("'v-[0]'", "x'010000000000000000'", "");
    assert_eq!(deltas::values(dir)[&(0, "5".to_owned())], changed);
    let (mut chain, mut again) = (ChainReader::open_directory(dir).unwrap(), 0);
    while let Some(item) = chain.next_item().unwrap() {
        if let Item::Segment(segment) = item
            && segment.coming() == Some(Coming::Again)
        {
            again += segment.rows;
        }
    }
    assert!(again >= 8, "premise: {again} rows come again");
}

for_kinds!(apply: column = DERIVED => slow, set = Kind::Set => slow);
/// To a replica that lacks some rows. Of a column it has users' values, and NULLs at version 1, which an
/// insert stamps; of a set it lacks the old form.
fn apply(case: Case) {
    let (case, columns) = (Case { key: "INTEGER", ..case }, ", src TEXT, target TEXT");
    for rows_again in [false, true] {
        let prepare = |folder: &Path| {
            let (job, dir) = (case.job(&folder.join("a.db")), folder.join("deltas"));
            case.table_with(&job.db, "t", columns, 80);
            if rows_again {
                ship_with_rows_again(case, &job.db, &dir);
            } else {
                job.run();
                deltas::export(&job.db, &job.migration, &dir);
            }
            let b = case.table_with(
                &folder.join("b.db"),
                "t",
                case.pick(columns, ", target TEXT", ""),
                70,
            );
            b.run("UPDATE t SET target = 'user' WHERE id IN (3, 33, 60)", []);
            b.run("DELETE FROM t WHERE id = 9", []);
            if rows_again && case.pick(true, false, false) {
                // With other sources than the sender's, the deltas would be outdated here.
                b.run("UPDATE t SET src = '[0]' WHERE id % 5 = 0", []);
            }
        };
        let execute = |folder: &Path, monitor: &dyn Monitor| {
            let job = case.job(&folder.join("b.db"));
            assert_sound(&Client::open(&job.db));
            let report = engine::apply(
                &job.db,
                Deltas::Folder(folder.join("deltas")),
                &job.options,
                monitor,
            );
            assert_eq!(report.unwrap().outcome, Outcome::Complete);
        };
        let more = [
            LEASE,
            "SELECT rows_passed FROM _dotfill_changes",
            "SELECT ordinal, digest, rows_done, whole FROM _dotfill_applied",
            "SELECT * FROM _dotfill_pending_1",
            if case.crsqlite { "SELECT * FROM t__crsql_clock" } else { "SELECT 1" },
        ];
        kill::everywhere(25, &prepare, &execute, &|folder| case.dump(&folder.join("b.db"), &more));
    }
}

#[test]
#[ignore = "slow"]
fn export() {
    for kind in [DERIVED, Kind::Set] {
        let case = Case { kind, crsqlite: false, key: "INTEGER" };
        let job = |folder: &Path| Job {
            options: RunOptions::default(),
            ..case.job(&folder.join("a.db"))
        };
        let prepare = |folder: &Path| {
            case.table(&job(folder).db, 6000);
            job(folder).run();
        };
        let execute = |folder: &Path, monitor: &dyn Monitor| {
            let Job { db, migration, .. } = job(folder);
            let segments = engine::SegmentSize { block_rows: 100, segment_rows: 1500 };
            let options = engine::ExportOptions { segments, ..Default::default() };
            let to = engine::Destination::Folder(folder.join("deltas"));
            let report = engine::export(&db, &migration, to, &options, monitor);
            assert_eq!(report.unwrap().outcome, Outcome::Complete);
        };
        kill::everywhere(8, &prepare, &execute, &files);
    }
}
