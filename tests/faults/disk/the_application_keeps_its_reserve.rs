//! On a small volume, every way stops before the reserve, and continues once there is room. The
//! tests need user namespaces.

use crate::common::scene::{Output, Scene};

/// A table of 8 MiB.
fn folder(sql: &str) -> Scene {
    let folder = Scene::with_rows(4000);
    folder
        .conn()
        .execute_batch("UPDATE t SET a = hex(randomblob(1000)); PRAGMA journal_mode = WAL")
        .unwrap();
    folder.write("m.sql", sql);
    folder
}

/// Runs `commands` on a volume that has so many KiB free until they remove the file `filler`.
pub fn on_volume(folder: &Scene, free_kib: u32, commands: &str) -> Output {
    let script = format!(
        "unset TMPDIR SQLITE_TMPDIR
        mkdir -p volume; mount -t tmpfs -o size=128m none volume; cp t.db m.* volume; cd volume
        free() {{ df -k --output=avail . | tail -1; }}
        fallocate -l $(($(free) - {free_kib}))KiB filler
        {commands}
        cp t.db .."
    );
    folder.write("volume.sh", script);
    folder.shell("unshare -rm sh -ex volume.sh").expect(0)
}

#[test]
#[ignore = "slow"]
fn a_run_stops_and_continues() {
    let attaches = "ATTACH '../t.db' AS old; CREATE TABLE u AS SELECT * FROM old.t";
    for (sql, flags, code, result) in [
        ("UPDATE t SET a = a || 'x'", "--in-place --skip-errors", 1, "t WHERE length(a) = 2001"),
        ("UPDATE t SET a = a || 'x'", "--atomic", 2, "t WHERE length(a) = 2001"),
        ("CREATE TABLE u AS SELECT * FROM t WHERE id > 0", "--atomic", 1, "u"),
        ("CREATE INDEX t_a ON t (a)", "--online-indexes", 1, "t INDEXED BY t_a WHERE a > ''"),
        ("CREATE INDEX t_a ON t (substr(a, 1, 500))", "--max-lock 1m", 1, "t"),
        (attaches, "--max-lock 1m", 1, "u"),
    ] {
        let (folder, run) = (folder(sql), format!("dotfill run m.sql --db t.db {flags}"));
        let commands = format!(
            "{run} --disk-reserve 3MiB || code=$?; test $code = {code}; test $(free) -ge 3072; rm filler; {run}"
        );
        on_volume(&folder, 5500, &commands).says(&["need", "keeps 3.0 MiB"]);
        assert_eq!(folder.number(&format!("SELECT count(*) FROM {result}")), 4000, "{sql}");
    }
}

#[test]
fn a_copy_that_loses_most_bytes_is_not_refused() {
    let few_are_large =
        "UPDATE t SET a = iif(id % 1000 = 7, hex(randomblob(1000000)), NULL); VACUUM";
    for (before, sql) in
        [("", "UPDATE t SET a = substr(a, 1, 10)"), (few_are_large, "ALTER TABLE t DROP COLUMN a")]
    {
        let folder = folder(sql);
        folder.conn().execute_batch(before).unwrap();
        on_volume(
            &folder,
            7000,
            "dotfill run m.sql --db t.db --atomic --no-undo --disk-reserve 1MiB",
        );
        assert_eq!(folder.number("SELECT count(*) FROM t"), 4000, "{sql}");
    }
}

#[test]
#[ignore = "slow"]
fn repeating_a_stopped_run_does_not_use_up_the_reserve() {
    let run = "dotfill run m.sql --db t.db --in-place --disk-reserve 3MiB";
    let commands = format!("for try in $(seq 12); do {run} && exit 9; done; test $(free) -ge 3072");
    on_volume(&folder("UPDATE t SET a = a || 'x'"), 4500, &commands);
}

#[test]
#[ignore = "slow"]
fn the_default_reserve_stops_only_a_job_that_would_take_much_of_the_rest() {
    // The volume's default reserve is 4 MiB.
    let small = "CREATE TABLE u AS SELECT a FROM t WHERE id <= 300; CREATE INDEX t_a ON t (substr(a, 1, 9))";
    let written = folder(small);
    on_volume(
        &written,
        3900,
        "dotfill run m.sql --db t.db --in-place --no-undo; test $(free) -ge 2000",
    );
    assert_eq!(written.number("SELECT count(*) FROM u"), 300);

    let run = "dotfill run m.sql --db t.db --in-place";
    let commands = format!("for try in $(seq 6); do {run} && exit 9; done; test $(free) -ge 2000");
    on_volume(&folder("UPDATE t SET a = a || 'x'"), 3900, &commands).says(&["keeps 4.0 MiB"]);
}

#[test]
#[ignore = "slow"]
fn an_export_stops_and_continues() {
    let folder = folder("");
    folder.run("run", &[]).expect(0);
    let export = "dotfill export m.toml --db t.db --deltas out --disk-reserve 3MiB";
    let commands = format!("{export} && exit 9; test $(free) -ge 3072; rm filler; {export}");
    on_volume(&folder, 5500, &commands).says(&["keeps 3.0 MiB"]);
}

#[test]
#[ignore = "slow"]
fn a_long_read_does_not_let_the_wal_take_the_reserve() {
    let run = "dotfill run m.sql --db t.db --in-place --no-undo --disk-reserve 3MiB";
    let commands = format!("sqlite3 t.db 'BEGIN; SELECT count(*) FROM t' '.system {run}'");
    on_volume(&folder("UPDATE t SET a = lower(a)"), 5500, &commands).says(&["a long read"]);
}

#[test]
fn the_sample_of_a_derived_column_fits_the_disk() {
    on_volume(&folder(""), 5500, "dotfill plan m.toml --db t.db || test $? = 2")
        .says(&["will need about"]);
}

#[test]
fn space_can_be_regained_below_the_reserve() {
    let folder = folder("DELETE FROM t WHERE id <= 3000");
    on_volume(
        &folder,
        1500,
        "dotfill run m.sql --db t.db --no-undo --close --shrink; test $(free) -ge 7000",
    );
    assert_eq!(folder.number("SELECT count(*) FROM t"), 1000);
}

#[test]
#[ignore = "slow"]
fn a_full_disk_is_blamed_on_no_row_and_no_hardware() {
    for free_kib in [0, 2000] {
        let folder = folder("UPDATE t SET a = a || 'x'");
        let run = "dotfill run m.sql --db t.db --in-place --skip-errors --disk-reserve 0";
        on_volume(&folder, free_kib, &format!("{run} || rm filler; {run}")).says(&["disk is full"]);
        assert_eq!(folder.number("SELECT count(*) FROM t WHERE length(a) = 2001"), 4000);
    }
}

#[test]
#[ignore = "slow"]
fn the_plan_counts_the_rows_that_are_stored() {
    for (sql, flags, mib) in [
        ("CREATE TABLE u AS SELECT * FROM t", "", 12..24),
        ("UPDATE t SET a = lower(a)", "--atomic", 12..24),
        ("DELETE FROM t WHERE a < 'E'", "--atomic", 1..4),
    ] {
        let plan = folder(sql)
            .shell(&format!("dotfill plan m.sql --db t.db --json {flags}"))
            .expect(0)
            .json();
        assert!(
            mib.contains(&(plan["disk_bytes"].as_u64().unwrap() >> 20)),
            "{sql}: {}",
            plan["disk_bytes"]
        );
    }
}

#[test]
fn vacuum_runs_alone_and_names_the_undo_log() {
    let folder = folder("DELETE FROM t WHERE id > 1000; VACUUM");
    let application = folder.conn();
    application.execute_batch("CREATE TABLE seen (x)").unwrap();
    folder
        .shell("dotfill run m.sql --db t.db --in-place")
        .expect(2)
        .says(&["--max-lock", "--shrink"]);

    drop(application);
    folder.shell("dotfill run m.sql --db t.db --in-place").expect(0).says(&["--no-undo"]);
    assert!(folder.path("t.db").metadata().unwrap().len() < 6 << 20);
}

#[test]
#[ignore = "slow"]
fn a_purge_continues_in_place_if_the_disk_fills_during_its_copy() {
    let folder = folder("DELETE FROM hits WHERE id <= 15000");
    let tables = "CREATE TABLE hold AS SELECT 1; CREATE TABLE hits (id INTEGER PRIMARY KEY, path);
        INSERT INTO hits (path) SELECT hex(randomblob(100)) FROM t, t AS again LIMIT 20000;
        CREATE INDEX by_path ON hits (path)";
    folder.conn().execute_batch(tables).unwrap();
    let copies = "\"SELECT count(*) FROM hold, sqlite_schema WHERE name GLOB '_dotfill_cut*'\"";
    let commands = format!(
        "ask() {{ sqlite3 t.db '.timeout 20000' \"$1\"; }}
        dotfill run m.sql --db t.db --no-undo --disk-reserve 32MiB --pause-when {copies} &
        while [ $(ask {copies}) = 0 ]; do kill -0 $!; sleep 0.05; done
        fallocate -l $(($(free) - 33000))KiB more; ask 'DELETE FROM hold'; wait $!"
    );
    on_volume(&folder, 90_000, &commands).says(&["its copy did not fit on the disk"]);
    assert_eq!(folder.number("SELECT count(*) FROM hits"), 5000);
}
