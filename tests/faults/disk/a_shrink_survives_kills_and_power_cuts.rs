//! Whatever ends a `shrink`, the database is sound, has all rows, and the same command finishes it.

use std::fs;
use std::path::Path;

use super::random_file::{Author, connect, contents, pragma};
use crate::common::is_long_run;
use crate::common::job::assert_sound;
use crate::power_cut::{Kept, after_cut};
use crate::shim::{self, Fault};

pub fn restore(folder: &Path, db: &[u8], wal: &[u8]) {
    fs::remove_dir_all(folder).unwrap();
    fs::create_dir(folder).unwrap();
    fs::write(folder.join("a.db"), db).unwrap();
    fs::write(folder.join("a.db-wal"), wal).unwrap();
}

#[test]
fn at_any_file_operation() {
    survives(&[], |author, db| author.create(db, 600, "NONE"));
}

#[test]
fn also_while_it_packs() {
    survives(&["--pack"], |author, db| {
        let auto_vacuum = ["NONE", "INCREMENTAL"][author.below(2)];
        author.create_sparse(db, auto_vacuum);
    });
}

fn survives(flags: &[&str], create: fn(&mut Author, &Path)) {
    let (seeds, points) = if is_long_run() { (10, 40) } else { (2, 8) };
    for seed in 0..seeds {
        let outer = tempfile::tempdir().unwrap();
        let folder = outer.path().canonicalize().unwrap().join("live");
        let (db, mut author) = (folder.join("a.db"), Author::new(seed));
        fs::create_dir(&folder).unwrap();
        create(&mut author, &db);
        let (original, rows) = (fs::read(&db).unwrap(), contents(&connect(&db)));

        let args = [&["shrink", "--db", db.to_str().unwrap()], flags].concat();
        let args: Vec<String> = args.into_iter().map(str::to_owned).collect();
        let check = |what: String| {
            println!("seed {seed}: {what}");
            assert_sound(&connect(&db));
            assert_eq!(shim::call(&args, &folder, None).code, Some(0));
            assert_eq!(contents(&connect(&db)), rows);
            assert_eq!(pragma(&connect(&db), "freelist_count"), 0);
        };

        let done = shim::record(&args, &folder);
        // Most operations are the writes of checkpoints, and the others matter more.
        let is_rare = |at: &usize| done[*at].name != "pwrite" || !done[*at].path.ends_with("a.db");
        let rare: Vec<usize> = (0..done.len()).filter(is_rare).collect();
        for point in 0..points {
            let at = rare[author.below(rare.len())] + author.below(2);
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
