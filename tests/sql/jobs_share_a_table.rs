//! A repeating purge is in nobody's way, and any other conflict is refused with a command that works.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;

use crate::common::scene::eventually;
use crate::program::Program;
use crate::sql_file::{AfterCommit, HUNDRED, SqlFile, has_low_thresholds};

const PURGE: &str = "DELETE FROM t WHERE n <= 80";
const HALF: &str = "--stage 30 --batch-rows-max 10";
const COUNT: &str = "SELECT count(*) FROM t";
const TRIGGERS: &str = "SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'";
const COLUMN: &str = "id = 'c'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'c'\n\
                      type = 'INT'\nvalue = 'n * 2'";

fn program(night: &str, deploy: &str) -> Program {
    let tables = "CREATE TABLE old (id); CREATE TABLE gate AS SELECT 1 AS shut";
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {HUNDRED} {tables}"));
    program.write("night.sql", &format!("-- dotfill: repeat\n{night}"));
    program.write("m.sql", deploy);
    program
}

/// Starts a night, and waits until it has deleted a row. It then pauses while the gate is shut.
fn start_night(program: &Program, flags: &str) -> Child {
    let pause = "SELECT~shut~AND~(SELECT~count(*)<100~FROM~t)~FROM~gate";
    let slowly = "--batch-rows-max 5 --rows-per-second 25";
    let line = format!("run night.sql {slowly} --pause-when {pause} {flags}");
    let night = program.command(&line).spawn().unwrap();
    eventually("the first batch", || program.ask(COUNT) != "100");
    night
}

#[test]
fn a_stopped_purge_leaves_no_trigger_and_no_text() {
    for (flags, left) in [("", "rows_still_matching"), ("--atomic", "\"rows_still_matching\":80")] {
        let program = program(PURGE, "");
        program.ends(4, &format!("run night.sql {HALF} --no-undo --json {flags}")).says(&[left]);
        assert_eq!(program.ask(TRIGGERS), "0");
        program.ask("ALTER TABLE t DROP note");
        program.write("night.sql", "-- dotfill: repeat\nDELETE FROM t WHERE n <= 60");
        for command in ["status", "doctor"] {
            program.call(command).says(&["dotfill run night.sql"]);
        }
        program.ends(0, "run night.sql");
        assert_eq!(program.ask(COUNT), "40");
    }
}

#[test]
fn a_copy_that_is_not_part_of_the_purge_is_finished_first() {
    for flag in ["--in-place", ""] {
        let program =
            program(&format!("INSERT INTO old SELECT id FROM t WHERE id <= 800; {PURGE}"), "");
        program.ends(4, &format!("run night.sql {HALF} --forget {flag}"));
        // A cut-over has changed nothing yet, and is forgotten.
        assert_eq!(program.ask(TRIGGERS) == "0", flag.is_empty());
        program.ends(0, "run night.sql");
        assert_eq!(program.ask("SELECT count(*), count(DISTINCT id) FROM old"), "80|80");
        assert_eq!(program.ask(COUNT), "20");
    }
}

#[test]
fn a_stopped_night_does_not_shrink_and_is_forgotten_only_without_an_undo_log() {
    for (is_signalled, undo) in [(true, ""), (false, ""), (true, " --no-undo")] {
        let program = program(PURGE, "");
        let night = start_night(&program, &format!("--forget --shrink{undo}"));
        if is_signalled {
            assert!(Command::new("kill").arg(night.id().to_string()).status().unwrap().success());
        } else {
            program.ends(0, "stop night");
        }
        let ended = night.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&ended.stdout);
        assert_eq!(ended.status.code(), Some(4), "{ended:?}");
        assert!(text.contains("still match") && text.matches("\na.db: ").count() == 1, "{text}");
        if undo.is_empty() {
            assert!(text.contains("dotfill rollback night.sql"), "{text}");
            program.ends(0, "rollback night");
            assert_eq!(program.ask(COUNT), "100");
        } else {
            assert_eq!(
                program.ask("SELECT name FROM sqlite_schema WHERE name LIKE '%dotfill%'"),
                ""
            );
        }
    }
}

#[test]
fn a_staged_night_shrinks_and_is_forgotten() {
    let program = program(PURGE, "");
    let report = program.ends(4, &format!("run night.sql {HALF} --shrink --forget --json")).json();
    assert!(report["shrink"]["bytes_after"].is_u64(), "{report}");
    assert_eq!(program.ask("SELECT name FROM sqlite_schema WHERE name LIKE '%dotfill%'"), "");
}

#[test]
fn a_night_outside_its_window_reports_its_backlog_and_keeps_the_former_night() {
    let program = program(PURGE, "");
    program.ends(4, &format!("run night.sql {HALF}"));
    let left = program.ask("SELECT count(*) FROM t WHERE n <= 80");
    let hours = "strftime('%H:00-', 'now', '3 hours') || strftime('%H:00[UTC]', 'now', '4 hours')";
    let window = program.ask(&format!("SELECT {hours}"));
    program
        .ends(4, &format!("run night.sql --window {window} --shrink --forget"))
        .says(&["no rows deleted", &format!("about {left} rows still match")]);
    program.ends(0, "rollback night");
    assert_eq!(program.ask(COUNT), "100");
}

#[test]
fn a_deploy_waits_for_a_running_purge_and_ends_a_killed_one() {
    for is_killed in [false, true] {
        let program = program(PURGE, "ALTER TABLE t DROP note");
        let mut night = start_night(&program, "");
        program.ends(2, "run m.sql --no-wait").says(&["migration night"]);
        let mut deploy = program.command("run m.sql").spawn().unwrap();
        let mut log = BufReader::new(deploy.stderr.take().unwrap()).lines();
        assert!(log.any(|line| line.unwrap().contains("waiting for the running purge night")));
        if is_killed {
            night.kill().unwrap();
        }
        program.ask("UPDATE gate SET shut = 0");
        assert!(matches!(night.wait().unwrap().code(), None | Some(0 | 4)));
        assert!(deploy.wait().unwrap().success());
        program.ends(0, "run night.sql");
        assert_eq!(program.ask("SELECT count(*), min(id), * FROM t"), "20|810|810|81");
    }
}

#[test]
fn a_night_is_not_rolled_back_into_a_table_that_was_converted_since() {
    let prepared = ("--prepare", 4, "run");
    for (flag, code, later) in
        [("--in-place", 0, "rollback"), ("--reversible", 0, "rollback"), prepared]
    {
        let program = program(PURGE, "UPDATE t SET n = n * 2");
        program.ends(code, &format!("run m.sql {flag}"));
        program.ends(0, "run night.sql --in-place");
        program.ends(0, "rollback night");
        program.ends(0, "run night.sql --in-place");
        program.ends(0, &format!("{later} m.sql"));
        program.ends(2, "rollback night").says(&["migration m"]);
    }
}

#[test]
fn a_purge_by_copy_leaves_a_way_back_intact() {
    let program = program(PURGE, "ALTER TABLE t DROP note");
    program.ends(0, "run m.sql --reversible");
    program.ends(0, "run night.sql --atomic --batch-rows-max 10 --max-lock 60s");
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask("SELECT count(*), count(note) FROM t"), "20|20");
}

#[test]
fn a_new_derived_column_is_refused_beside_a_way_back_or_closes_it_in_a_folder() {
    let program = program(PURGE, "");
    program.write("f/1.sql", "ALTER TABLE t DROP note");
    program.ends(0, "run f --reversible");
    program.write("f/2.toml", COLUMN);
    program.refuses("plan", "f/2.toml", &["is reversible", "dotfill close 1"]);
    program.ends(0, "run f").says(&["migration 1 is closed"]);
}

#[test]
fn a_cut_over_carries_a_derived_column_only_with_its_keys_and_cells() {
    let program = program(PURGE, "");
    program.write("c.toml", COLUMN);
    program.ends(0, "run c.toml");
    let arguments = "m.sql --reversible --batch-rows-max 10";
    for sql in ["UPDATE t SET c = 1", "UPDATE t SET id = -id", "ALTER TABLE t DROP n"] {
        program.write("m.sql", sql);
        program.refuses("plan", arguments, &["dotfill close c"]);
    }
    program.write("m.sql", "UPDATE t SET n = 0");
    program.ends(0, &format!("run {arguments}"));
    program.ends(4, "wait c");
    program.ends(0, "close c");
    assert_eq!(program.ask("SELECT sum(c) FROM t"), "0");
}

#[test]
fn a_run_that_continues_after_its_switch_derives_the_outdated_cells() {
    let scene = SqlFile::new(HUNDRED, "UPDATE t SET n = 0");
    let derived = Migration::parse(COLUMN, "c.toml".as_ref()).expect("a migration");
    engine::run(&scene.db, &derived, &RunOptions::default(), &Quiet).expect("a column");
    let options = RunOptions { cancel: Arc::default(), ..scene.options.clone() };
    let stop =
        || options.cancel.store(scene.read("SELECT sum(n) FROM t") == "0", Ordering::Relaxed);
    engine::run(&scene.db, &scene.migration(), &options, &AfterCommit(stop.into()))
        .expect("a stop");
    assert_eq!(scene.read("SELECT sum(n) FROM t WHERE c > 0"), "0");
    scene.run();
    assert_eq!(scene.read("SELECT sum(c) FROM t"), "0");
}

#[test]
fn no_refusal_advises_a_rollback_without_an_undo_log() {
    let program = program(PURGE, "ALTER TABLE t ADD x; UPDATE t SET x = n");
    program.ends(0, "run m.sql --in-place");
    program.write("half.sql", "UPDATE t SET note = 'b'");
    program.write("next.sql", "UPDATE t SET n = 0");
    program.ends(4, &format!("run half.sql --in-place --no-undo {HALF}"));
    for command in ["run next.sql", "rollback m.sql", "close half"] {
        let text = program.ends(2, command).text;
        assert!(text.contains("dotfill run half") && !text.contains("dotfill rollback"), "{text}");
    }
    assert_eq!(program.ask("SELECT count(x) FROM t"), "100");
    program.ends(0, "run half");
    program.ends(4, "run next.sql --no-undo --prepare");
    program.ends(0, "rollback next");
    assert_eq!(program.ask(TRIGGERS), "0");
}

#[test]
fn a_copy_that_needs_several_nights_gets_them() {
    for flag in ["", " --forget"] {
        let program = program("DELETE FROM t WHERE n % 2", "");
        program
            .ask("INSERT INTO t SELECT NULL, value, zeroblob(500) FROM generate_series(1, 10000)");
        let night = "run night.sql --atomic --no-undo --no-proof --bytes-written-max";
        let nights = (1..30).find(|number| {
            // Low thresholds move every slice to a file, so the run that switches writes more than the whole table.
            let limit = if has_low_thresholds() && *number > 10 { "1GiB" } else { "2MiB" };
            assert!(matches!(program.call(&format!("{night} {limit}{flag}")).code, 0 | 7));
            program.ask(COUNT) == "5050"
        });
        assert!(nights > Some(2), "{nights:?}");
    }
}

#[test]
fn the_rollback_of_a_stopped_night_restores_no_orphan() {
    let program = program("DELETE FROM child WHERE id > 0", "");
    program.ask(
        "CREATE TABLE child (id INTEGER PRIMARY KEY, up REFERENCES t);
         INSERT INTO child SELECT n, id FROM t",
    );
    program.ends(4, &format!("run night.sql {HALF}"));
    program.ask("DELETE FROM t WHERE n = 1");
    program.ends(6, "rollback night").says(&["nothing has changed", "--anyway"]);
    program.ends(0, "rollback night --anyway").says(&["not restored", "child (1)"]);
    assert_eq!(program.ask("SELECT count(*), min(id) FROM child"), "99|2");
}

/// A child for each row of `t`, and before those `orphans` children with a missing parent each.
fn add_children(program: &Program, orphans: u32) {
    program.ask(&format!(
        "CREATE TABLE child (id INTEGER PRIMARY KEY, up REFERENCES t ON DELETE CASCADE, a, b);
         CREATE INDEX by_up ON child (up);
         INSERT INTO child (id, up) SELECT n, id FROM t
           UNION SELECT -value, -value FROM generate_series(1, {orphans})"
    ));
}

#[test]
fn a_rollback_restores_earlier_orphans_and_no_others() {
    let delete = "DELETE FROM child WHERE id < 90";
    let renames = "ALTER TABLE t RENAME TO u; ALTER TABLE child RENAME TO kid";
    for (sql, parent, orphans, flags, code) in [
        (&*format!("{delete}; {renames}"), "u", 1, "--in-place", 0),
        (&format!("{renames}; DELETE FROM kid WHERE id < 90"), "u", 1, "--in-place", 0),
        (&format!("{delete}; {renames}"), "u", 1, "--in-place --batch-rows-max 10", 0),
        (delete, "t", 1200, "--in-place", 0),
        (delete, "t", 1, "--in-place --batch-rows-max 50", 0),
        (delete, "t", 1, HALF, 4),
    ] {
        let program = program(PURGE, sql);
        add_children(&program, orphans);
        program.ends(code, &format!("run m.sql {flags}"));
        program.ask(&format!("DELETE FROM {parent} WHERE n = 1"));
        program.ends(6, "rollback m.sql").says(&["(1): the row that it refers to"]);
        let rows = program.ask("SELECT sum(id < 0), sum(id = 1), sum(id > 1) FROM child");
        assert_eq!(rows, format!("{orphans}|0|99"), "{sql} {flags}");
    }
}

#[test]
fn a_parent_that_is_deleted_during_the_rollback_keeps_its_children_out() {
    let program = program(PURGE, PURGE);
    add_children(&program, 0);
    program.ends(0, "run m.sql --in-place --batch-rows-max 10");
    program.ask("CREATE TRIGGER again AFTER INSERT ON t BEGIN DELETE FROM t WHERE n = 7; END");
    program.ends(6, "rollback m.sql").says(&["1 row is not restored"]);
    assert_eq!(program.ask("SELECT count(*), sum(id = 7) FROM child"), "99|0");
}

#[test]
#[ignore = "slow"]
fn only_the_application_keeps_a_parent_from_a_night() {
    let looks_up = "DELETE FROM t WHERE n <= 80 AND id NOT IN (SELECT id FROM old)";
    // Without the flag, a night takes every row that the plain file would.
    for (night, flag, left) in
        [(PURGE, "--in-place", "21|80"), (looks_up, "--in-place", "21|80"), (PURGE, "", "20|81")]
    {
        let program = program(night, "UPDATE child SET a = 1");
        add_children(&program, 0);
        let night = start_night(&program, flag);
        program.ask("UPDATE child SET b = 1 WHERE id = 80");
        program.ends(0, &format!("run m.sql {flag}"));
        program.ask("UPDATE gate SET shut = 0");
        let ended = night.wait_with_output().unwrap();
        // With low thresholds the deploy copies the children, for which it stops a paused night.
        let is_stopped = has_low_thresholds() && flag.is_empty();
        assert_eq!(ended.status.code(), Some(if is_stopped { 4 } else { 0 }), "{ended:?}");
        if is_stopped {
            program.ends(0, "run night.sql");
        }
        assert_eq!(program.ask("SELECT count(*), min(n) FROM t"), left);
    }
}

#[test]
fn restored_rows_are_derived_again_unless_the_file_has_reused_their_keys() {
    let program = program(
        PURGE,
        "DELETE FROM t WHERE n <= 3; INSERT INTO t (id, n) VALUES (10, 0), (5000, 0)",
    );
    program.write("c.toml", COLUMN);
    program.ends(0, "run c.toml");
    program.ask("UPDATE t SET c = -1 WHERE n <= 2");
    program.ends(0, "run m.sql --in-place");
    program.ends(0, "rollback m.sql");
    program.ask("UPDATE t SET n = 7");
    program.ends(0, "close c");
    assert_eq!(program.ask("SELECT group_concat(c) FROM t WHERE id <= 30"), "-1,-1,14");
}

#[test]
fn a_value_that_was_deleted_before_its_column_became_derived_is_kept() {
    let program = program(PURGE, "DELETE FROM t WHERE n = 1");
    program.ask("ALTER TABLE t ADD c INT; UPDATE t SET c = -1 WHERE n = 1");
    program.write("c.toml", COLUMN);
    for command in ["run m.sql --in-place", "run c.toml", "rollback m.sql", "close c"] {
        program.ends(0, command);
    }
    assert_eq!(program.ask("SELECT group_concat(c) FROM t WHERE n <= 2"), "-1,4");
}

#[test]
fn the_copies_of_a_purge_prevent_no_edit_and_no_upgrade() {
    for upgrade in ["SELECT 1", "ALTER TABLE t DROP note"] {
        let program = program(PURGE, "");
        for _ in 0..2 {
            program.ends(4, &format!("run night.sql --atomic {HALF}"));
        }
        assert_ne!(program.ask(TRIGGERS), "0");
        program.ask(upgrade);
        program.write("night.sql", "-- dotfill: repeat\nDELETE FROM t WHERE n <= 10");
        program.ends(0, "run night.sql --atomic --batch-rows-max 10");
        assert_eq!(program.ask(COUNT), "90");
    }
}

#[test]
fn an_edited_delete_is_never_advised_to_run_its_old_text() {
    for (flag, end) in [("", "rollback m"), ("--no-undo", "forget m")] {
        let program = program(PURGE, PURGE);
        program.ends(4, &format!("run m.sql {HALF} {flag}"));
        program.write("m.sql", "DELETE FROM t WHERE n <= 60");
        let text = program.ends(2, "run m.sql").text;
        assert!(text.contains(end) && !text.contains("old text"), "{text}");
        program.ends(0, end);
        program.ends(0, "run m.sql");
        assert_eq!(program.ask(COUNT), "40");
    }
}

#[test]
fn a_derived_column_ends_a_killed_purge() {
    for command in ["run c.toml --batch-rows-max 50", "rollback c"] {
        let program = program(PURGE, "");
        program.write("c.toml", COLUMN);
        program.ends(4, &format!("run c.toml {HALF}"));
        let mut night = start_night(&program, "");
        night.kill().unwrap();
        night.wait().unwrap();
        program.ends(0, command);
        assert_eq!(program.ask(&format!("{TRIGGERS} AND name GLOB '*watch*'")), "0");
    }
}

#[test]
fn a_file_that_its_tool_has_applied_too_can_be_ended_without_an_undo_log() {
    let program = program(PURGE, "");
    program.write("f/1_n.sql", "-- migrate:up\nUPDATE t SET n = 0;\n-- migrate:down\n");
    program.ask("CREATE TABLE schema_migrations (version varchar(128) PRIMARY KEY)");
    program.ask("INSERT INTO schema_migrations VALUES ('0')");
    program.ends(4, &format!("run f --no-undo --in-place {HALF}"));
    program.ask("INSERT INTO schema_migrations VALUES ('1')");
    program.ends(2, "run f").says(&["dotfill forget 1-n"]);
    program.ends(0, "forget 1-n");
    program.ends(0, "run f");
}
