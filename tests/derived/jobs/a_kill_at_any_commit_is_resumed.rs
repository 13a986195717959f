//! A job of any kind that is killed before or after any of its commits: the same command then completes,
//! and leaves what an uninterrupted job leaves.

use std::fs;
use std::path::Path;

use dotfill::internal::engine::{self, Outcome};
use dotfill::internal::monitor::Monitor;

use crate::common::{Client, Replica, kill};
use crate::job::{Job, assert_sound};
use crate::kinds::{Case, DERIVED, Kind, LEASE, for_kinds};
use crate::watch::cancel_after;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Run,
    RunAndClose,
    Close,
    Rollback,
}

/// Before the command that is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    /// Nothing was run.
    Nothing,
    /// The column is there, with users' values in it.
    Column,
    /// A run was stopped half way, then users wrote.
    HalfRun,
    /// A run was completed, then users wrote.
    Run,
}

fn prepare(case: Case, before: Before, db: &Path) {
    let (client, job) = (case.table(db, case.pick(60, 25, 20_000)), case.job(db));
    match before {
        Before::Nothing => return,
        Before::Column if case.crsqlite => {
            client.run("SELECT crsql_begin_alter('t')", []);
            client.run("ALTER TABLE t ADD COLUMN target TEXT", []);
            client.run("SELECT crsql_commit_alter('t')", []);
        }
        Before::Column => client.execute_batch("ALTER TABLE t ADD COLUMN target TEXT").unwrap(),
        Before::HalfRun => {
            drop(job.run_to(Outcome::Interrupted, &cancel_after(8, &job.options.cancel)))
        }
        Before::Run => drop(job.run()),
    }
    case.write(&client);
}

fn execute(case: Case, verb: Verb, db: &Path, monitor: &dyn Monitor) {
    assert_sound(&Client::open(db));
    let Job { migration, mut options, .. } = case.job(db);
    options.close = verb == Verb::RunAndClose;
    let outcome = match verb {
        Verb::Run | Verb::RunAndClose => {
            engine::run(db, &migration, &options, monitor).map(|r| r.outcome)
        }
        Verb::Close => engine::close(db, &migration, &options, monitor).map(|r| r.outcome),
        Verb::Rollback => engine::rollback(db, &migration, &options, monitor).map(|r| r.outcome),
    };
    assert_eq!(outcome.unwrap(), Outcome::Complete);
    if case.crsqlite {
        // Of any site: no insert has stamped many cells here.
        let most = "SELECT coalesce(max(n), 0) FROM (SELECT count(*) AS n FROM t__crsql_clock
                    WHERE col_version = 0 AND db_version > 0 GROUP BY site_id, db_version)";
        assert!(
            Client::open(db).value::<i64>(most, []) <= 7,
            "too many records in one transaction"
        );
    }
}

#[track_caller]
fn kill_everywhere(case: Case, before: Before, verb: Verb, least: u64) {
    // A run that finds the migration closed does not take the lease, and so does not give it back.
    let lease: &[&str] = if verb == Verb::RunAndClose { &[] } else { &[LEASE] };
    kill::everywhere(
        least,
        &|folder| prepare(case, before, &folder.join("t.db")),
        &|folder, monitor| execute(case, verb, &folder.join("t.db"), monitor),
        &|folder| case.dump(&folder.join("t.db"), lease),
    );
}

for_kinds!(run: column = DERIVED => slow_if_replicated, set = Kind::Set => slow, index = Kind::Index => slow);
fn run(case: Case) {
    kill_everywhere(case, Before::Nothing, Verb::Run, case.pick(20, 20, 8));
    kill_everywhere(case, Before::Nothing, Verb::RunAndClose, case.pick(20, 20, 10));
}

for_kinds!(run_beside_older_values: column = DERIVED => slow_if_replicated);
fn run_beside_older_values(case: Case) {
    kill_everywhere(case, Before::Column, Verb::Run, 20);
}

for_kinds!(run_from_the_middle: column = DERIVED => slow_if_replicated, set = Kind::Set => slow);
fn run_from_the_middle(case: Case) {
    kill_everywhere(case, Before::HalfRun, Verb::Run, 15);
    kill_everywhere(case, Before::HalfRun, Verb::RunAndClose, 20);
}

for_kinds!(close: column = DERIVED, set = Kind::Set, index = Kind::Index => slow_if_replicated);
fn close(case: Case) {
    kill_everywhere(case, Before::Run, Verb::Close, case.pick(10, 6, 4));
}

for_kinds!(rollback: column = DERIVED, set = Kind::Set, index = Kind::Index => slow_if_replicated);
fn rollback(case: Case) {
    kill_everywhere(case, Before::Run, Verb::Rollback, case.pick(15, 8, 6));
}

#[test]
#[ignore = "slow"]
fn replicate() {
    let case = Case::new(Kind::Column("replicate"), true);
    kill_everywhere(case, Before::Nothing, Verb::RunAndClose, 20);
    kill_everywhere(case, Before::Column, Verb::Run, 15);
    kill_everywhere(case, Before::HalfRun, Verb::Run, 20);
}

/// `Replica` is what the rest of the tests use; here a file is copied, site id and all.
#[test]
fn premise_a_copied_replica_keeps_its_site() {
    let replica = Replica::machines();
    replica.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    let copy = replica.folder().join("copy.db");
    fs::copy(replica.path(), &copy).unwrap();
    let site: Vec<u8> = Client::open(&copy).value("SELECT crsql_site_id()", []);
    assert_eq!(site, replica.site_id());
}
