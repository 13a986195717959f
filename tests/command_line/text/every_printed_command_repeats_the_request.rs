//! Each command that dotfill prints is run as it stands, and does what the user had asked for.

use crate::scene::{Output, Scene};

const UP: &str = "ALTER TABLE t ADD cents INT; UPDATE t SET cents = a * 100; ALTER TABLE t DROP a;";
const DOWN: &str =
    "ALTER TABLE t ADD a TEXT; UPDATE t SET a = cents / 100; ALTER TABLE t DROP cents;";
const HAS_OLD_COLUMN: &str = "SELECT count(*) FROM pragma_table_info('t') WHERE name = 'a'";
const HALF: &str = "--stage 50 --batch-rows-max 100";

/// The command after the last such label.
#[track_caller]
fn printed(output: &Output, label: &str) -> String {
    let mut commands = output.stdout.lines().filter_map(|line| line.trim().strip_prefix(label));
    let command = commands.next_back().unwrap_or_else(|| panic!("no {label} in {output:#?}"));
    command.trim_start_matches(':').trim().to_owned()
}

/// The first command of an error.
#[track_caller]
fn remedy(output: &Output) -> String {
    let command = output.stderr.lines().find(|line| line.trim().starts_with("dotfill "));
    command.unwrap_or_else(|| panic!("no command in {output:#?}")).trim().to_owned()
}

/// A database, the file `m.sql`, and a dbmate folder in which two files do the same.
fn folder() -> Scene {
    let folder = Scene::with_rows(1000);
    folder.write("m.sql", UP);
    std::fs::create_dir(folder.path("deploy")).unwrap();
    let (fill, drop) = UP.rsplit_once("; ").unwrap();
    let (refill, undo) = DOWN.rsplit_once("; ").unwrap();
    folder.write("deploy/1_fill.sql", format!("-- migrate:up\n{fill};\n-- migrate:down\n{undo}"));
    folder.write("deploy/2_drop.sql", format!("-- migrate:up\n{drop}\n-- migrate:down\n{refill};"));
    folder
}

#[test]
#[ignore = "slow"]
fn whoever_prints_it_a_stopped_prepare_continues_to_prepare() {
    for (name, flags) in [("m.sql", "--prepare"), ("deploy", "--together --prepare")] {
        for witness in ["", "status --db t.db", "doctor --db t.db", "status --db ../t.db"] {
            let folder = folder();
            let mut last = folder.shell(&format!("dotfill run {name} --db t.db {flags} {HALF}"));
            let there = if witness.contains("..") { "mkdir -p other; cd other; " } else { "" };
            let next = |last: &Output| match witness {
                "" => printed(last, "next"),
                _ => printed(&folder.shell(&format!("{there}dotfill {witness}")), "next"),
            };

            for (code, old_columns) in [(4, 1), (0, 0)] {
                let command = next(&last);
                assert!(command.contains("--batch-rows-max 100"), "{command}");
                last = folder.shell(&format!("{there}{command}")).expect(code);
                assert_eq!(folder.number(HAS_OLD_COLUMN), old_columns, "{command}");
            }
            if name == "deploy" {
                assert_eq!(folder.number("SELECT count(*) FROM schema_migrations"), 2);
            }
        }
    }
}

#[test]
fn the_plan_names_the_run_that_it_has_previewed() {
    for preview in ["plan m.sql --exact", "plan deploy --deny lost-index"] {
        let folder = folder();
        let plan = folder.shell(&format!("dotfill {preview} --db t.db --prepare --no-proof"));
        let prepared = folder.shell(&printed(&plan.expect(0), "next")).expect(4);
        assert_eq!(folder.number(HAS_OLD_COLUMN), 1);
        folder.shell(&printed(&prepared, "next")).expect(0).prints("without a proof");
    }
}

#[test]
fn the_plan_of_a_drop_suggests_a_reversible_run_where_that_is_accepted() {
    for (flags, is_reversible) in [("", true), ("--in-place", false)] {
        let folder = folder();
        let plan = folder.shell(&format!("dotfill plan m.sql --db t.db {flags}")).expect(0);
        let command = printed(&plan, "next");
        assert_eq!(command.contains("--reversible"), is_reversible, "{command}");
        folder.shell(&command).expect(0);
    }
}

#[test]
fn status_and_doctor_continue_an_unfinished_reversible_rollback() {
    for witness in ["status", "doctor"] {
        let folder = folder();
        folder.write("back.sql", DOWN);
        folder.shell("dotfill run m.sql --db t.db --reversible").expect(0);
        folder.conn().execute("UPDATE t SET cents = 700 WHERE id = 1", []).unwrap();
        folder.shell("dotfill rollback m.sql --db t.db --down back.sql --prepare").expect(4);

        let seen = folder.shell(&format!("dotfill {witness} --db t.db"));
        folder.shell(&printed(&seen, "next")).expect(0);
        assert_eq!(folder.number("SELECT a + 0 FROM t WHERE id = 1"), 7);
    }
}

#[test]
fn stop_and_wait_continue_the_request_of_the_other_process() {
    let folder = folder();
    folder.shell(&format!("dotfill run m.sql --db t.db --prepare {HALF}")).expect(4);
    for command in ["stop m", "wait m --timeout 1s"] {
        let output = folder.shell(&format!("dotfill {command} --db t.db"));
        output.says(&["dotfill run m --db t.db --prepare --batch-rows-max 100"]);
    }
}

#[test]
#[ignore = "slow"]
fn undo_takes_the_way_down_and_the_next_run_is_the_same_again() {
    for run in ["deploy", "one", "m.sql"] {
        let folder = folder();
        folder.write("m.down.sql", DOWN);
        std::fs::create_dir(folder.path("one")).unwrap();
        folder.write("one/1_cents.sql", format!("-- migrate:up\n{UP}\n-- migrate:down\n{DOWN}"));

        let mut command = format!("dotfill run {run} --db t.db --reversible --max-lock 5s");
        for id in [2000, 2001] {
            let ran = folder.shell(&command).expect(0);
            folder.conn().execute("INSERT INTO t (id, cents) VALUES (?1, 500)", [id]).unwrap();
            let undone = folder.shell(&printed(&ran, "undo")).expect(0);
            assert_eq!(folder.number(&format!("SELECT a + 0 FROM t WHERE id = {id}")), 5);

            command = printed(&undone, "next");
            assert!(command.starts_with(&format!("dotfill run {run} ")), "{command}");
            assert!(command.contains("--reversible") && command.contains("5s"), "{command}");
        }
    }
}

#[test]
fn a_refused_rollback_finds_the_down_file() {
    for name in ["m.sql", "m"] {
        let folder = folder();
        folder.write("m.down.sql", DOWN);
        folder.shell("dotfill run m.sql --db t.db --reversible").expect(0);
        folder.conn().execute("UPDATE t SET cents = 700 WHERE id < 3", []).unwrap();

        let refused =
            folder.shell(&format!("dotfill rollback {name} --db t.db --prepare")).expect(6);
        let first = refused.stderr.lines().next().unwrap();
        assert!(first.ends_with("it is not rolled back, and nothing has changed:"), "{first}");
        let prepared = folder.shell(&remedy(&refused)).expect(4);
        assert_eq!(folder.number(HAS_OLD_COLUMN), 0);

        let switch = printed(&prepared, "next");
        assert!(printed(&folder.shell("dotfill status --db t.db"), "next").ends_with("m.down.sql"));
        folder.shell(&switch).expect(0);
        assert_eq!(folder.number("SELECT a + 0 FROM t WHERE id = 1"), 7);
    }
}

#[test]
fn a_remedy_continues_the_other_migration_as_it_was_started() {
    let folder = folder();
    folder.write("other.sql", "UPDATE t SET a = 1");
    folder.shell(&format!("dotfill run m.sql --db t.db --prepare {HALF}")).expect(4);

    let refused = folder.shell("dotfill run other.sql --db t.db").expect(2);
    assert!(refused.stderr.ends_with("\n  Nothing was changed.\n"), "{refused:#?}");
    folder.shell(&remedy(&refused)).expect(4);
    assert_eq!(folder.number(HAS_OLD_COLUMN), 1);

    let json = folder.shell("dotfill run other.sql --db t.db --json").expect(2).json();
    assert!(!json["reason"].as_str().unwrap().contains('\n'), "{json}");
}

#[test]
#[ignore = "slow"]
fn a_toml_file_keeps_its_flags_and_other_commands_keep_the_functions() {
    let folder = folder();
    let stopped =
        folder.shell(&format!("dotfill run m.toml --db t.db --close --deltas 'o ut' {HALF}"));
    let status = folder.shell("dotfill status --db t.db");
    assert_eq!(printed(&stopped, "next").replace("m.toml", "labels"), printed(&status, "next"));
    assert!(!folder.shell("dotfill status --db t.db --json").stdout.contains("o ut"));
    let closed = folder.shell(&printed(&status, "next")).expect(0).prints("a complete chain");
    folder.shell(&printed(&closed, "next")).expect(0).prints("forgotten");

    folder.write("f.py", "def twice(a): return a * 2");
    folder.write("f.sql", "UPDATE t SET a = twice(a)");
    let ran = folder
        .shell("dotfill run f.sql --db t.db --functions f.py --skip-errors --in-place")
        .expect(0);
    assert_eq!(printed(&ran, "undo"), "dotfill rollback f.sql --db t.db --functions f.py");
    let again = printed(&folder.shell(&printed(&ran, "undo")).expect(0), "next");
    folder.shell(&printed(&folder.shell(&again).expect(0), "next")).expect(0).prints("closed");
}
