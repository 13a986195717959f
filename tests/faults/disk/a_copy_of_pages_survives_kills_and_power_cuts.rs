//! Whatever ends a cut-over that places and frees pages, the database is sound, and the same
//! command finishes it with the result of the plain file.

use std::fs;

use super::a_shrink_survives_kills_and_power_cuts::restore;
use super::random_file::{Author, connect, contents};
use crate::common::is_long_run;
use crate::common::job::assert_sound;
use crate::power_cut::{Kept, after_cut};
use crate::shim::{self, Fault};

const TABLES: &str = "CREATE TABLE a (id INTEGER PRIMARY KEY, k, v, old);
    CREATE TABLE b (k PRIMARY KEY, v, old) WITHOUT ROWID;
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 9000)
    INSERT INTO a SELECT x * 3, x * 7919 % 9001, iif(x % 500, 'v' || x, zeroblob(x)), x FROM c;
    INSERT INTO b SELECT k, v, old FROM a";
const FILES: [&str; 2] = [
    "ALTER TABLE a DROP COLUMN old; CREATE INDEX a_k ON a (k, v)",
    "ALTER TABLE b DROP COLUMN old",
];

#[test]
fn at_any_file_operation() {
    let (seeds, points) = if is_long_run() { (10, 30) } else { (2, 4) };
    for seed in 0..seeds {
        let outer = tempfile::tempdir().unwrap();
        let folder = outer.path().canonicalize().unwrap().join("live");
        let db = folder.join("a.db");
        let mut author = Author::new(seed);
        fs::create_dir(&folder).unwrap();
        author.create(&db, 50, "NONE");
        connect(&db).execute_batch(TABLES).unwrap();
        let original = fs::read(&db).unwrap();

        let sql = FILES[usize::from(seed % 2 == 1)];
        let file = outer.path().join("m.sql");
        fs::write(&file, sql).unwrap();
        let rows = || {
            let mut all = contents(&connect(&db));
            all.retain(|(sql, _)| !sql.contains("_dotfill") && !sql.contains("sqlite_stat"));
            all.sort();
            all
        };
        connect(&db).execute_batch(sql).unwrap();
        let wanted = rows();
        restore(&folder, &original, &[]);

        let (file, db_arg) = (file.to_str().unwrap(), db.to_str().unwrap());
        let args = ["run", file, "--db", db_arg, "--json"].map(str::to_owned);
        let check = |what: String| {
            println!("seed {seed}: {what}");
            assert_sound(&connect(&db));
            let ended = shim::call(&args, &folder, None);
            assert_eq!(ended.code, Some(0), "{}", ended.stderr);
            assert!(ended.stdout.contains(r#""copy_method":"pages""#), "{}", ended.stdout);
            assert_sound(&connect(&db));
            assert_eq!(rows(), wanted);
        };

        let done = shim::record(&args, &folder);
        let is_of_wal = |at: &usize| done[*at].path.ends_with("a.db-wal");
        let of_wal: Vec<usize> = (0..done.len()).filter(is_of_wal).collect();
        for point in 0..points {
            // Each point lies in another part of the run.
            let share = of_wal.len() / points;
            let at = of_wal[point * share + author.below(share)];
            let kept = [Kept::None, Kept::AllBut(2, seed), Kept::AllBut(300, seed)][point % 3];
            let cut = |name, bytes| after_cut(name, bytes, &done[..at], kept);
            restore(&folder, &cut("a.db", original.clone()), &cut("a.db-wal", Vec::new()));
            check(format!("a power cut after {at} operations, {kept:?}"));

            let fault = Fault { at, action: ["torn", "enospc"][point % 2] };
            restore(&folder, &original, &[]);
            shim::call(&args, &folder, Some(fault));
            check(format!("{fault:?}"));
        }
    }
}
