//! A job that is killed in the middle of a build leaves no index or a whole one, and the same command then
//! completes.

use std::path::Path;

use dotfill::monitor::{Monitor, Progress, Stage};

use crate::common::{Client, kill};
use crate::indexes::scene::{assert_proven, index, sql};
use crate::job::{Job, assert_sound};

const TABLE: &str = "CREATE TABLE t (id TEXT NOT NULL PRIMARY KEY, a TEXT, n INT);
    WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 20000)
    INSERT INTO t (id, a, n) SELECT 'k' || i, 'a ' || i, i FROM i;";

struct AbortInTheBuild;

impl Monitor for AbortInTheBuild {
    fn progress(&self, progress: &Progress) {
        if progress.phase == Stage::Building {
            std::thread::spawn(|| {
                std::thread::sleep(std::time::Duration::from_micros(300));
                std::process::abort();
            });
        }
    }

    fn note(&self, _: &str) {}
}

#[test]
fn and_is_resumed() {
    let job = |folder: &Path| {
        Job::new(folder.join("t.db"), index("expressions = ['lower(a)', 'n']\nwhere = 'n > 3'"))
    };
    if let Some((.., folder)) = kill::orders() {
        job(&folder).try_run(&AbortInTheBuild).unwrap();
        return;
    }
    let mut without = 0;
    for _ in 0..5 {
        let folder = tempfile::tempdir().unwrap();
        let job = job(folder.path());
        Client::open(&job.db).execute_batch(TABLE).unwrap();
        kill::killed(0, folder.path());
        assert_sound(&Client::open(&job.db));
        without += u32::from(sql(&Client::open(&job.db)).is_none());
        job.run();
        assert_proven(&job);
    }
    assert!(without > 0, "premise: some kill came before the commit");
}
