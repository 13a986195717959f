//! Every write transaction of every command checks the fencing token, for every kind of change: if somebody
//! takes the lease after the k-th commit, whatever k, nothing more is written. A write that did not check
//! would change the dump.

use std::path::Path;

use dotfill::internal::engine::{self, Deltas, RunError, RunOptions};

use crate::deltas::export;
use crate::job::Job;
use crate::kinds::{Case, DERIVED, Kind, for_kinds};
use crate::steal::steal_everywhere;

fn job(case: Case, db: &Path) -> Job {
    let mut job = case.job(db);
    job.options.no_wait = true;
    job
}

for_kinds!(run: column = DERIVED => slow_if_replicated, set = Kind::Set => slow_if_replicated, index = Kind::Index);
fn run(case: Case) {
    steal_everywhere(case.pick(8, 8, 5), &|db| drop(case.table(db, 40)), &|db, monitor| {
        let Job { migration, options, .. } = job(case, db);
        engine::run(db, &migration, &RunOptions { close: true, ..options }, monitor).map(drop)
    });
}

#[test]
fn replicate() {
    run(Case::new(Kind::Column("replicate"), true));
}

for_kinds!(what_follows_a_run: column = DERIVED => slow_if_replicated, set = Kind::Set => slow, index = Kind::Index);
fn what_follows_a_run(case: Case) {
    let open = |db: &Path| {
        let client = case.table(db, 40);
        job(case, db).run();
        case.write(&client);
    };
    let Job { migration, options, .. } = &job(case, Path::new(""));
    steal_everywhere(case.pick(2, 2, 0), &open, &|db, monitor| {
        engine::run(db, migration, options, monitor).map(drop)
    });
    steal_everywhere(2, &open, &|db, monitor| {
        engine::close(db, migration, options, monitor).map(drop)
    });
    steal_everywhere(case.pick(6, 4, 3), &open, &|db, monitor| {
        engine::rollback(db, migration, options, monitor).map(drop)
    });
}

for_kinds!(the_reverting_of_what_fails: column = DERIVED => slow_if_replicated, set = Kind::Set => slow_if_replicated);
fn the_reverting_of_what_fails(case: Case) {
    // In the second range of the fill, so that there are values to take back.
    let broken = |db: &Path| {
        Case { key: "INTEGER", ..case }
            .table(db, 1200)
            .run("UPDATE t SET src = '{' WHERE n = 1200", []);
    };
    steal_everywhere(9, &broken, &|db, monitor| {
        let mut job = job(case, db);
        job.options.tuning.batch_rows_max = case.pick(250, 750, 0);
        match job.try_run(monitor) {
            Err(RunError::Failed { message, .. }) => {
                let is_undone = message.contains("rolled back") || message.contains("was dropped");
                assert!(is_undone, "{message}");
                Ok(())
            }
            other => other.map(drop),
        }
    });
}

for_kinds!(apply: column = DERIVED => slow_if_replicated, set = Kind::Set => slow_if_replicated);
fn apply(case: Case) {
    let folder = tempfile::tempdir().unwrap();
    let (source, deltas) = (job(case, &folder.path().join("t.db")), folder.path().join("deltas"));
    case.table(&source.db, 40);
    source.run();
    export(&source.db, &source.migration, &deltas);
    steal_everywhere(8, &|db| drop(case.table(db, 40)), &|db, monitor| {
        engine::apply(db, Deltas::Folder(deltas.clone()), &source.options, monitor).map(drop)
    });
}

for_kinds!(who_keeps_the_lease_is_not_disturbed: all);
fn who_keeps_the_lease_is_not_disturbed(case: Case) {
    let folder = tempfile::tempdir().unwrap();
    let job = job(case, &folder.path().join("t.db"));
    case.table(&job.db, 40);
    job.run();
    job.close();
    // The values of a replicated column are not published.
    let mut options = job.options.clone();
    options.sql.anyway = true;
    engine::forget_with(&job.db, "m", &options).unwrap();
}
