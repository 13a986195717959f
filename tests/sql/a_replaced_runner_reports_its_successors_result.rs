//! A runner that was suspended finds its successor's work before any transaction tells it that it has lost the lease.

use crate::sql_file::{AfterCommit, HUNDRED, SqlFile};

#[test]
fn after_any_commit() {
    for at in 1.. {
        let mut scene = SqlFile::new(HUNDRED, "UPDATE t SET n = n + 1; CREATE INDEX by_n ON t (n)");
        scene.options.sql.online_indexes = true;
        scene.options.tuning.batch_rows_max = 100;
        let mut commits = 0;
        let successor = AfterCommit(parking_lot::Mutex::new(|| {
            commits += 1;
            if commits == at {
                scene.write("UPDATE _dotfill_lease SET host = NULL, pid = NULL");
                scene.run();
            }
        }));
        let report = dotfill::internal::engine::run(
            &scene.db,
            &scene.migration(),
            &scene.options,
            &successor,
        );
        let report = report.unwrap_or_else(|error| panic!("commit {at}: {error}"));
        assert_eq!(report.outcome, dotfill::internal::engine::Outcome::Complete);
        assert_eq!(scene.read("SELECT sum(n) FROM t INDEXED BY by_n"), "5150");
        if commits < at {
            assert!(at > 3, "premise: only {commits} commits");
            return;
        }
    }
}
