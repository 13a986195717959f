//! Every option and guarantee that migrations share, against each kind of migration. A cell either works,
//! which its trial shows by the effect, or is refused by `run` and by its preview before anything is written.

use std::process::Child;

use crate::common::eventually;
use crate::program::{Ended, Program};
use Cell::{Refused, Works};

const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, out INTEGER);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 120) INSERT INTO t SELECT x, x, NULL FROM c;
    CREATE TABLE gate (is_open); CREATE TABLE log (id)";

/// Three migrations with the same result. `abs()` fails for the smallest integer.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Column,
    Update,
    Rebuild,
}

impl Kind {
    fn file(self) -> (&'static str, &'static str) {
        match self {
            Self::Column => (
                "m.toml",
                "id = 'm'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'out'\ntype = 'INTEGER'\nvalue = 'abs(n) * 2'",
            ),
            Self::Update => ("m.sql", "UPDATE t SET out = abs(n) * 2 WHERE out IS NULL;"),
            Self::Rebuild => (
                "m.sql",
                "CREATE TABLE new_t (id INTEGER PRIMARY KEY, n INTEGER NOT NULL, out INTEGER);
                 INSERT INTO new_t SELECT id, n, coalesce(out, abs(n) * 2) FROM t;
                 DROP TABLE t; ALTER TABLE new_t RENAME TO t;",
            ),
        }
    }
}

#[derive(Clone, Copy)]
enum Cell {
    Works,
    /// The message has these words.
    Refused(&'static str),
}

/// The flags, the cells for a column, an `UPDATE` and a rebuild, and the trial of a cell that works.
type Row = (&'static str, [Cell; 3], fn(&Trial));

const ALL: [Cell; 3] = [Works; 3];
const SQL: [Cell; 3] = [Refused("is for SQL files"), Works, Works];

const TABLE: &[Row] = &[
    ("", ALL, is_verified_and_runs_once),
    ("", ALL, keeps_the_applications_writes),
    ("", ALL, is_rolled_back_midway),
    ("", ALL, names_a_failing_row_and_continues),
    ("--lease-seconds 1", ALL, continues_after_a_kill),
    ("--nodes-percent 0", ALL, writes_nothing),
    ("--stage 50", ALL, stops_and_continues),
    ("--bytes-written-max 1", ALL, stops_and_continues),
    ("--batch-rows-max 5", ALL, |it| assert!(it.finish().json()["batches"].as_u64() >= Some(24))),
    ("--rows-per-second 300", ALL, is_throttled),
    ("--bytes-per-second 400KiB", ALL, is_throttled),
    ("--pause-when SELECT~count(*)=0~FROM~gate", ALL, waits_for_the_gate),
    ("--window", ALL, stops_outside_the_window),
    ("--no-wait", ALL, is_steered_from_another_process),
    (
        "--threads 1 --hold-ms 5 --pause-readers --wal-bytes-max 4MiB --records-per-transaction 9",
        ALL,
        finishes,
    ),
    ("--shrink --pack --optimize-fts --disk-reserve 1MiB", ALL, |it| {
        assert_eq!(it.finish().json()["shrink"]["bytes_free"], 0);
    }),
    ("--retry", ALL, names_a_failing_row_and_continues),
    ("--close", ALL, cannot_be_rolled_back),
    ("--forget", ALL, |it| {
        it.finish();
        assert_eq!(
            it.program.ask("SELECT name FROM sqlite_schema WHERE name LIKE '%dotfill%'"),
            ""
        );
    }),
    ("--repeat", SQL, |it| {
        it.finish();
        it.program.ask("UPDATE t SET out = NULL");
        it.finish();
    }),
    ("--user-triggers skip", ALL, fires_no_trigger),
    ("--sqlite-version 3.30 --ignore-sqlite-version", ALL, finishes),
    ("--online-indexes --max-lock 1s --in-place", ALL, finishes),
    ("--no-pages", ALL, finishes),
    ("--no-pause-readers", ALL, finishes),
    ("--follow", [Works, Works, Refused("--follow")], follows_new_rows),
    ("--deltas out", [Works, Refused("SQL"), Refused("SQL")], exports_deltas),
    ("--no-undo", SQL, cannot_be_rolled_back),
    ("--skip-errors --left left", SQL, skips_a_failing_row),
    ("--run-again", SQL, runs_under_another_name),
    ("--atomic", SQL, shows_nothing_before_the_end),
    ("--prepare", SQL, switches_in_the_next_run),
    ("--atomic --prove", SQL, |it| assert_eq!(it.finish().json()["copy_proof"], "passed")),
    ("--atomic --no-proof", SQL, |it| assert_eq!(it.finish().json()["copy_proof"], "skipped")),
    ("--reversible", SQL, shows_nothing_before_the_end),
    ("--drop-anyway", SQL, finishes),
    ("--foreign-keys off", SQL, finishes),
    ("--double-quoted-text", SQL, finishes),
    ("--record INSERT~INTO~log~VALUES(1)", SQL, is_recorded),
];

/// The flags of `run` that take effect before an engine is chosen, or that need other systems. They have
/// tests of their own.
const ELSEWHERE: &str = "--db --json --quiet --verbose --help --node --listen --on-event --first \
    --max-failures --recheck --crsqlite --agent --linked --temp-dir --functions --function \
    --load-extension --workers --function-timeout --function-batch --unrecord --recorded-if \
    --tool --baseline --create --together --derive --replicate";

/// A process that is killed when it is dropped.
struct Running(Child);

impl Running {
    fn code(&mut self) -> Option<i32> {
        self.0.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Trial {
    program: Program,
    kind: Kind,
    flags: &'static str,
}

impl Trial {
    fn line(&self, verb: &str, flags: &str) -> String {
        let batches =
            if verb != "run" || flags.contains("--batch") { "" } else { "--batch-rows-max 20" };
        format!("{verb} {} {flags} {batches} --json", self.kind.file().0)
    }

    #[track_caller]
    fn ends(&self, code: i32, verb: &str, flags: &str) -> Ended {
        self.program.ends(code, &self.line(verb, flags))
    }

    /// Runs to the end with the flags of the row.
    #[track_caller]
    fn finish(&self) -> Ended {
        let ended = self.ends(0, "run", self.flags);
        assert_eq!(self.rows_done(), 120);
        ended
    }

    fn rows_done(&self) -> u32 {
        self.program.ask("SELECT count(*) FROM t WHERE out = n * 2").parse().unwrap()
    }

    fn spawn(&self, flags: &str) -> Running {
        Running(self.program.command(&self.line("run", flags)).spawn().unwrap())
    }

    /// Starts a run that waits for a row in `gate`.
    fn spawn_paused(&self) -> Running {
        let gate = "--pause-when SELECT~count(*)=0~FROM~gate";
        let run = self.spawn(&format!("{gate} {}", self.flags.replace(gate, "")));
        eventually("the job pauses", || {
            self.program.call("status --json").text.contains("count(*)=0 FROM gate")
        });
        run
    }
}

fn finishes(it: &Trial) {
    it.finish();
}

fn is_verified_and_runs_once(it: &Trial) {
    it.finish();
    it.ends(0, "verify", "");
    it.ends(if it.kind == Kind::Column { 0 } else { 2 }, "verify", "--integrity");
    assert_eq!(it.finish().json()["rows_written"], 0);
}

fn keeps_the_applications_writes(it: &Trial) {
    it.ends(4, "run", "--stage 50");
    it.program
        .ask("UPDATE t SET out = -1 WHERE id IN (1, 120); DELETE FROM t WHERE id IN (2, 119)");
    it.ends(0, "run", "");
    assert_eq!(
        it.program.ask("SELECT count(*), sum(out = -1), sum(out = n * 2) FROM t"),
        "118|2|116"
    );
}

fn is_rolled_back_midway(it: &Trial) {
    it.ends(4, "run", "--stage 50");
    it.ends(0, "rollback", "");
    assert_eq!(it.program.ask("SELECT count(*), count(out) FROM t"), "120|0");
}

fn names_a_failing_row_and_continues(it: &Trial) {
    it.program.ask("UPDATE t SET n = -9223372036854775808 WHERE id = 77");
    it.ends(1, "run", it.flags).says(&["77", "overflow"]);
    it.program.ask("UPDATE t SET n = 77 WHERE id = 77");
    // Derived values are taken back after a failure, and only --retry begins again.
    let is_over = it.kind == Kind::Column && it.flags.is_empty();
    it.ends(i32::from(is_over), "run", it.flags);
    assert_eq!(it.rows_done(), if is_over { 0 } else { 120 });
}

fn continues_after_a_kill(it: &Trial) {
    it.ends(4, "run", "--stage 50");
    drop(it.spawn_paused());
    // The limits of a process that was killed hold for the one that takes over.
    it.program.ask("INSERT INTO gate VALUES (1)");
    it.finish();
}

fn writes_nothing(it: &Trial) {
    let before = std::fs::read(it.program.path("a.db")).unwrap();
    it.ends(4, "run", it.flags);
    assert!(before == std::fs::read(it.program.path("a.db")).unwrap());
}

fn stops_and_continues(it: &Trial) {
    it.ends(if it.flags.contains("--stage") { 4 } else { 7 }, "run", it.flags);
    assert!(it.rows_done() < 120);
    it.ends(0, "run", "");
    assert_eq!(it.rows_done(), 120);
}

fn is_throttled(it: &Trial) {
    let report = it.finish().json();
    // On a busy machine the work itself may be slower than the limit.
    assert!(report["seconds"].as_f64() > Some(0.25), "{report}");
    assert_eq!(report["throttled_seconds"], report["paused_seconds"], "{report}");
}

fn waits_for_the_gate(it: &Trial) {
    let mut run = it.spawn_paused();
    assert_eq!(it.rows_done(), 0);
    it.program.ask("INSERT INTO gate VALUES (1)");
    assert_eq!(run.code(), Some(0));
    assert_eq!(it.rows_done(), 120);
}

fn stops_outside_the_window(it: &Trial) {
    let later = it.program.ask("SELECT strftime('%H:00-%H:30[UTC]', 'now', '+12 hours')");
    it.ends(4, "run", &format!("{} {later}", it.flags)).says(&["window"]);
    assert_eq!(it.rows_done(), 0);
}

fn is_steered_from_another_process(it: &Trial) {
    let mut run = it.spawn_paused();
    it.ends(5, "run", it.flags);
    it.ends(0, "stop", "");
    assert_eq!(run.code(), Some(4));
    it.finish();
}

fn cannot_be_rolled_back(it: &Trial) {
    it.finish();
    assert_ne!(it.program.call(&it.line("rollback", "")).code, 0);
    assert_eq!(it.rows_done(), 120);
}

fn fires_no_trigger(it: &Trial) {
    it.program.ask("CREATE TRIGGER logs AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (1); END");
    it.finish();
    assert_eq!(it.program.ask("SELECT count(*) FROM log"), "0");
}

fn follows_new_rows(it: &Trial) {
    let mut run = it.spawn(it.flags);
    eventually("the rows are converted", || it.rows_done() == 120);
    it.program.ask("INSERT INTO t (n) VALUES (5)");
    eventually("the rows are converted", || it.rows_done() == 121);
    it.ends(0, "stop", "");
    assert_eq!(run.code(), Some(4));
}

fn exports_deltas(it: &Trial) {
    assert_eq!(it.finish().json()["delta_rows"], 120);
}

fn skips_a_failing_row(it: &Trial) {
    it.program.ask("UPDATE t SET n = -9223372036854775808 WHERE id = 77");
    if it.kind == Kind::Rebuild {
        // The row would be lost with the old table.
        it.ends(6, "run", it.flags);
        assert_eq!(it.program.ask("SELECT count(*), count(out) FROM t"), "120|0");
    } else {
        assert_eq!(it.ends(0, "run", it.flags).json()["rows_skipped"], 1);
        assert_eq!(it.rows_done(), 119);
        assert!(std::fs::read_to_string(it.program.path("left")).unwrap().contains("77"));
    }
}

fn runs_under_another_name(it: &Trial) {
    it.ends(0, "run", "--close");
    it.program.write("again.sql", it.kind.file().1);
    it.program.ask("UPDATE t SET out = NULL");
    it.program.refuses("plan", "again.sql", &["--run-again"]);
    for command in ["plan", "run"] {
        it.program.ends(0, &format!("{command} again.sql {}", it.flags));
    }
    assert_eq!(it.rows_done(), 120);
}

fn shows_nothing_before_the_end(it: &Trial) {
    it.ends(4, "run", &format!("{} --stage 50", it.flags));
    assert_eq!(it.rows_done(), 0);
    it.finish();
}

fn switches_in_the_next_run(it: &Trial) {
    assert_eq!(it.ends(4, "run", it.flags).json()["prepared"], true);
    assert_eq!(it.rows_done(), 0);
    it.ends(0, "run", "");
    assert_eq!(it.rows_done(), 120);
}

fn is_recorded(it: &Trial) {
    it.finish();
    assert_eq!(it.program.ask("SELECT count(*) FROM log"), "1");
}

/// Tries one column of the table, and reports every cell that fails.
fn try_cells(kind: Kind) {
    let fails = |(flags, cells, trial): &Row| {
        let program = Program::new(SCHEMA);
        program.write(kind.file().0, kind.file().1);
        let it = Trial { program, kind, flags };
        let tried = std::panic::catch_unwind(|| match cells[kind as usize] {
            Works => trial(&it),
            Refused(words) => it.program.refuses("plan", &it.line("", flags), &[words]),
        });
        tried.is_err()
    };
    let failed = TABLE.iter().enumerate().filter(|(_, row)| fails(row));
    let failed: Vec<_> = failed.map(|(at, (flags, ..))| format!("row {at}: {flags}")).collect();
    assert!(failed.is_empty(), "{kind:?}: {failed:#?}");
}

#[test]
#[ignore = "slow"]
fn for_a_derived_column() {
    try_cells(Kind::Column);
}

#[test]
#[ignore = "slow"]
fn for_an_update() {
    try_cells(Kind::Update);
}

#[test]
#[ignore = "slow"]
fn for_a_rebuild() {
    try_cells(Kind::Rebuild);
}

#[test]
fn the_table_has_every_flag_of_run() {
    let help = Program::new(SCHEMA).ends(0, "run --help").text;
    let known: Vec<&str> =
        TABLE.iter().map(|row| row.0).chain([ELSEWHERE]).flat_map(str::split_whitespace).collect();
    let lines = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let flags =
        lines.filter_map(|line| line.split_whitespace().find(|word| word.starts_with("--")));
    let missing: Vec<&str> =
        flags.map(|flag| flag.trim_end_matches('.')).filter(|flag| !known.contains(flag)).collect();
    assert!(missing.is_empty(), "add a row to TABLE for {missing:?}");
}

#[test]
fn in_a_folder_the_flags_of_sql_files_apply_to_those() {
    let program = Program::new(SCHEMA);
    program.write("steps/1.toml", Kind::Column.file().1);
    program.refuses("plan", "steps --no-undo", &["is for SQL files"]);
    program.write("steps/2.sql", "UPDATE t SET n = 0");
    program.ends(0, "run steps --no-undo");
    assert_ne!(program.call("rollback steps/2.sql").code, 0);
}
