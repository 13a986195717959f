//! What dotfill does not understand in a tool's folder or settings stops the run, and harmless look-alikes do not.

use crate::teams_keep_their_migration_tool::Project;

const TABLE: &str = "CREATE TABLE p (n); INSERT INTO p VALUES (5)";
const ADD: &str = "UPDATE p SET n = n + 1;\n";
const SCALE: &str = "UPDATE p SET n = n * 10;\n";
const DBMATE: &str = "-- migrate:up\nUPDATE p SET n = n + 1;\n-- migrate:down\nDELETE FROM p;\n";
const GOOSE: &str = "-- +goose Up\nUPDATE p SET n = n + 1;\n";
const CARGO: (&str, &str) = ("../Cargo.toml", "sqlx = '1'");
const JOURNAL: &str = "meta/_journal.json";
const ONE_ENTRY: (&str, &str) = (JOURNAL, r#"{"entries": [{"tag": "a", "when": 1}]}"#);

type Files<'f> = &'f [(&'f str, &'f str)];

fn project(files: Files<'_>) -> Project {
    let project = Project::new(files);
    project.sql(TABLE);
    project
}

#[track_caller]
fn is_refused(files: Files<'_>, words: &[&str]) -> Project {
    let project = project(files);
    project.call("run m").expect(2).says(words);
    assert_eq!(project.value(), 5, "{files:?}");
    project
}

#[track_caller]
fn adds_one(files: Files<'_>) -> Project {
    let project = project(files);
    project.call("run m").expect(0);
    assert_eq!(project.value(), 6, "{files:?}");
    project
}

fn journal(entries: &[(&str, u32)]) -> String {
    let entries = entries.iter().map(|(tag, when)| serde_json::json!({ "tag": tag, "when": when }));
    serde_json::json!({ "entries": entries.collect::<Vec<_>>() }).to_string()
}

fn rename(project: &Project, from: &str, to: &str) {
    let folder = project.0.path("m");
    std::fs::rename(folder.join(from), folder.join(to)).unwrap();
}

#[test]
fn a_mistyped_marker_is_refused() {
    let parse = |text: &str| dotfill::migration::Migration::parse(text, "m.sql".as_ref());
    for up in ["-- migrate:up", "-- +goose Up", "-- +migrate Up"] {
        for down in [
            "\n-- migrate: down",
            "\n-- migrate:down;",
            "\n-- migrate:dwon transaction:false",
            "\n-- migratedown",
            "\n-- Down",
            "\n-- Rollback",
            "\n-- goose Down",
            "\n-- + goose Down",
            "\n-- +gose Down",
            "\n/* +goose Down */",
            " -- migrate:down",
            "\n-- +goose Up",
        ] {
            let text = format!("{up}\nUPDATE p SET n = 1;{down}\nDELETE FROM p;");
            assert!(parse(&text).unwrap_err().problem.contains("down migration"), "{text}");
        }
        for prose in ["-- scale the prices down", "-- Migrated on: Monday", "-- done"] {
            parse(&format!("{up}\nUPDATE p SET n = 1;\n{prose}\nDELETE FROM p;")).unwrap();
        }
    }
    assert!(parse("-- goose Up\nUPDATE p SET n = 1;\n-- goose Down\nDELETE FROM p;").is_err());
}

#[test]
fn only_the_marker_of_its_own_tool_divides_a_file() {
    for foreign in ["-- Migrate:up again", "  -- migrate:up", "-- +goose Up", "-- +migrate Up"] {
        let text = format!("{DBMATE}{foreign}\n{SCALE}");
        let project = is_refused(&[("1_a.sql", &text)], &[foreign.trim()]);
        project.call("run m/1_a.sql").expect(2).says(&["may end a down migration"]);
    }
    for foreign in ["-- Migrate:Down", " -- migrate:down", "-- +goose Down"] {
        is_refused(&[("1_a.sql", &format!("-- migrate:up\n{ADD}{foreign}\n{SCALE}"))], &["marker"]);
    }
    is_refused(&[("V1__a.sql", &format!("{ADD}-- +migrate Down\n{SCALE}"))], &["another tool"]);
    adds_one(&[("1_a.sql", &format!("{DBMATE}-- Migrate:down has emptied it\n"))]);
}

#[test]
fn a_second_folder_of_the_tool_is_refused() {
    let (dbmate, flyway) = (("1_a.sql", DBMATE), ("V1__a.sql", ADD));
    for files in [
        [dbmate, ("../.env", "DBMATE_MIGRATIONS_DIR=m,data")],
        [flyway, ("../.env", "FLYWAY_LOCATIONS=filesystem:m,filesystem:data")],
        [flyway, ("../flyway.conf", "flyway.locations=filesystem:*/m")],
        [flyway, ("../flyway.toml", "[flyway]\nlocations = ['filesystem:m', 'filesystem:data']")],
    ] {
        is_refused(&files, &["several folders"]);
    }
    adds_one(&[dbmate, ("../.env", "DBMATE_MIGRATIONS_DIR=./m")]);
    let above = ("../flyway.conf", "flyway.locations=filesystem:./m");
    let project = is_refused(&[above, ("a/V1__a.sql", ADD), ("b/V1__b.sql", SCALE)], &["same"]);
    project.call("run m/a").expect(2).says(&["several folders", "V1__b.sql"]);
    adds_one(&[flyway, ("../flyway.conf", "flyway.locations=filesystem:m")]);
}

#[test]
fn a_file_that_its_tool_refuses_does_not_run() {
    for (text, cause) in [
        (format!("{SCALE}{DBMATE}"), "before its first statement"),
        (format!("-- migrate:down\n{SCALE}-- migrate:up\n{ADD}"), "before its first statement"),
        (
            format!("-- migrate:up\n/*\n-- migrate:down\n*/\n{SCALE}"),
            "inside a string or a comment",
        ),
        (format!("{GOOSE}-- +goose ENVSUBST ON\n"), "does not know the annotation"),
        (format!("{GOOSE}-- +goose Down\n{GOOSE}"), "second"),
    ] {
        is_refused(&[("1_a.sql", &text)], &["1_a.sql", cause]);
    }
    is_refused(&[("1_a.SQL", DBMATE)], &["ends in .sql"]);
    is_refused(&[("1_a.UP.sql", ADD)], &["lower case"]);
    is_refused(&[("1_a.up.txt", ADD), ("2_b.up.sql", ADD)], &["1_a.up.txt"]);
    is_refused(&[("v1__a.sql", ADD)], &["capital V"]);
    is_refused(&[("V1__a.sql", ADD), ("V1.0__b.sql", ADD)], &["same flyway version"]);
    is_refused(&[("1_a/up.sql", ADD), ("2_b/up.txt", ADD)], &["2_b has no up.sql"]);
    let manages = "SELECT diesel_manage_updated_at('p');";
    is_refused(&[("1_a/up.sql", manages)], &["diesel migration run"]);
    adds_one(&[("1_a.up.sql", ADD), ("1_a.up.sql.bak", SCALE)]);
}

#[test]
fn a_stray_file_does_not_hide_the_tool() {
    for (tool, file) in [
        ("golang-migrate", ("1_a.up.sql", ADD)),
        ("goose", ("1_a.sql", GOOSE)),
        ("flyway", ("V1__a.sql", ADD)),
        ("diesel", ("1_a/up.sql", ADD)),
    ] {
        let project =
            is_refused(&[file, ("seed.sql", SCALE)], &["seed.sql", &format!("--tool {tool}")]);
        project.call(&format!("run m --tool {tool}")).expect(0);
        project.call("run m").expect(0);
        assert_eq!(project.value(), 6, "{tool}");
    }
    is_refused(&[("1_a.sql", ADD), ("seed.sql", SCALE), CARGO], &["--tool sqlx"]);
    is_refused(&[("1_a.sql", GOOSE), ("migration.sql", SCALE)], &["folder of one migration"]);
    let project = is_refused(&[("1_a.sql", DBMATE), ("2_b.sql", SCALE)], &["--tool dbmate"]);
    project.call("run m --tool dbmate").expect(2).says(&["2_b.sql", "-- migrate:up"]);
    project.call("run m --tool none").expect(0);
    assert_eq!(project.value(), 60);
}

#[test]
fn a_setting_is_followed_or_refused() {
    let (sqlx, flyway) = (("1_a.sql", ADD), ("V1__a.sql", ADD));
    let drizzle = "export default { migrations: {\n table: 'journal' } }";
    let cases: [(Files<'_>, &str); 11] = [
        (&[sqlx, ("../sqlx.toml", "[migrate]\ntable-name = 'h'")], "migrate.table-name"),
        (&[sqlx, ("../sqlx.toml", "[migrate")], "not valid TOML"),
        (
            &[("1_a.sql", DBMATE), ("../.env", "DBMATE_MIGRATIONS_TABLE=h")],
            "DBMATE_MIGRATIONS_TABLE",
        ),
        (&[("1_a.sql", GOOSE), ("../.env", "export GOOSE_TABLE='h'")], "GOOSE_TABLE"),
        (&[("a.sql", ADD), ONE_ENTRY, ("../drizzle.config.ts", drizzle)], "migrations.table"),
        (&[("1_a/migration.sql", ADD), ("migration_lock.toml", "provider = 'mysql'")], "for mysql"),
        (&[flyway, ("../flyway.conf", "flyway.target=0")], "sets target"),
        (&[flyway, ("../flyway.toml", "[flyway]\nbaselineOnMigrate = true")], "--baseline"),
        (&[flyway, ("V1__a.sql.conf", "shouldExecute=false")], "sets shouldExecute"),
        (&[flyway, ("beforeEachMigrate__keys.sql", SCALE)], "callback"),
        (&[("R__a.sql", "-- ${flyway:timestamp}\nDELETE FROM p;")], "${flyway:timestamp}"),
    ];
    for (files, cause) in cases {
        is_refused(files, &[cause]);
    }
    adds_one(&[
        flyway,
        ("V1__a.sql.conf", "# no transaction\nexecuteInTransaction=false"),
        ("../flyway.conf", "flyway.url=jdbc:sqlite:t.db\nflyway.table=flyway_schema_history"),
        ("afterClean.sql", SCALE),
    ]);
    adds_one(&[
        ("a.sql", ADD),
        ONE_ENTRY,
        ("../drizzle.config.ts", "{ migrations: { prefix: 'unix' } }"),
    ]);
    // The first bytes of the SHA-384 of `UPDATEpSETn=n+1;`.
    let project = adds_one(&[sqlx, ("../sqlx.toml", "[migrate]\nignored-chars = [' ', \"\\n\"]")]);
    assert_eq!(
        project.read("SELECT substr(hex(checksum), 1, 8) FROM _sqlx_migrations"),
        "4766FC30"
    );
}

#[test]
fn a_baseline_script_stops_only_a_database_without_a_history() {
    let project = is_refused(&[("V1__a.sql", ADD), ("B1__all.sql", SCALE)], &["B1__all.sql"]);
    project.call("run m --baseline 1").expect(0);
    project.write("V2__b.sql", ADD);
    project.call("run m").expect(0);
    assert_eq!(project.value(), 6);
}

#[test]
fn a_history_under_another_name_is_noticed() {
    for (file, table) in
        [(("1_a.sql", GOOSE), "goose_db_version"), (("1_a.sql", DBMATE), "schema_migrations")]
    {
        let project = adds_one(&[file]);
        project.call("close m").expect(0);
        project.call("forget m").expect(0);
        project.sql(&format!("ALTER TABLE {table} RENAME TO h"));
        project.call("run m").expect(2).says(&["table \"h\""]);
        assert_eq!(project.value(), 6);
    }
}

#[test]
fn a_renumbered_file_does_not_run_twice() {
    for (text, [old, new], other) in [
        (ADD, ["2_a.sql", "3_a.sql"], CARGO),
        (GOOSE, ["20260301_a.sql", "2_a.sql"], ("README", "")),
        (ADD, ["V2__a.sql", "V3__a.sql"], ("README", "")),
    ] {
        let project = adds_one(&[(old, text), other]);
        // The history alone has to show it.
        project.call("close m").expect(0);
        project.call("forget m").expect(0);
        rename(&project, old, new);
        project.call("run m").expect(2).says(&[new, "history has"]);
        assert_eq!(project.value(), 6);
    }
    let project = adds_one(&[("2_a.sql", DBMATE)]);
    rename(&project, "2_a.sql", "3_a.sql");
    project.call("run m").expect(2).says(&["2-a", "--run-again"]);
    project.sql("UPDATE p SET n = 5; DELETE FROM schema_migrations");
    project.call("run m").expect(0);
    assert_eq!(project.value(), 6, "the tool had reverted it");
    project.write("1_older.sql", DBMATE.replace("+ 1", "* 2").as_str());
    project.write("../.env", "DBMATE_STRICT=true");
    project.call("run m").expect(2).says(&["DBMATE_STRICT"]);
}

#[test]
fn drizzle_entries_need_no_semicolon_and_no_time_of_their_own() {
    let two = "UPDATE p SET n = n + 1 -- --> statement-breakpoint\n--> statement-breakpoint\n\
               UPDATE p SET n = n + length('--> statement-breakpoint');--> statement-breakpoint SELECT 1";
    let project =
        project(&[("a.sql", two), ("b.sql", SCALE), (JOURNAL, &journal(&[("a", 1), ("b", 1)]))]);
    for _ in 0..2 {
        project.call("run m").expect(0);
        assert_eq!(
            (project.value(), project.read("SELECT created_at FROM __drizzle_migrations").as_str()),
            (300, "1,1")
        );
    }
    project.0.write("back.sql", "UPDATE p SET n = n / 10;");
    project.call("rollback b --down back.sql").expect(0);
    assert_eq!(project.value(), 30);
    assert_eq!(project.read("SELECT created_at FROM __drizzle_migrations"), "1");
}

#[test]
fn drizzle_does_not_skip_a_file_because_a_run_ended_early() {
    let entries = journal(&[("a", 2), ("b", 1)]);
    let project = project(&[("a.sql", ADD), ("b.sql", "UPDATE p SET m = 1"), (JOURNAL, &entries)]);
    project.call("run m").expect(2);
    project.write("b.sql", SCALE);
    project.call("run m").expect(2).says(&["b.sql", "has not run", "--foreign-keys off"]);
    project.call("run m/b.sql --foreign-keys off").expect(0);
    project.call("run m").expect(0);
    assert_eq!(
        (project.value(), project.read("SELECT created_at FROM __drizzle_migrations").as_str()),
        (60, "2,1")
    );
}

#[test]
fn the_first_file_finds_the_history_table() {
    let text = format!("-- migrate:up\n{ADD}DELETE FROM schema_migrations WHERE version < '4';");
    let project = project(&[("4_a.sql", &text)]);
    project.call("plan m").expect(0);
    project.call("run m").expect(0);
    assert_eq!(
        (project.value(), project.read("SELECT * FROM schema_migrations").as_str()),
        (6, "4")
    );
}

const FAMILY: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY); CREATE TABLE c (t REFERENCES t ON DELETE CASCADE);
    CREATE INDEX c_t ON c (t);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200) INSERT INTO t SELECT i FROM n;
    INSERT INTO c SELECT id FROM t";
const PURGE: (&str, &str) = ("1_purge.up.sql", "DELETE FROM t WHERE id % 2 = 0");

#[test]
fn a_file_that_has_begun_keeps_its_foreign_keys() {
    for (first, then, children) in [("m/1_purge.up.sql", "m", 100), ("m", "m/1_purge.up.sql", 200)]
    {
        let project = project(&[PURGE]);
        project.sql(FAMILY);
        project.call(&format!("run {first} --stage 50 --batch-rows-max 20")).expect(4);
        project.call(&format!("run {then}")).expect(0);
        assert_eq!(project.0.number("SELECT count(*) FROM c"), children);
    }
}

#[test]
fn foreign_keys_are_those_of_the_tool_or_are_asked_for() {
    let diesel = ("1_purge/up.sql", PURGE.1);
    let bundled = "[dependencies]\nlibsqlite3-sys = { version = '0.35', features = ['bundled'] }";
    let known = project(&[diesel, ("../Cargo.toml", bundled)]);
    known.sql(FAMILY);
    known.call("run m").expect(0);
    assert_eq!(known.0.number("SELECT count(*) FROM c"), 100);

    let dbmate = format!("-- migrate:up\n{}", PURGE.1);
    let flyway = ("V1__a.sql", PURGE.1);
    let unknown: [Files<'_>; 4] = [
        &[("a.sql", PURGE.1), ONE_ENTRY],
        &[("1_a.sql", &dbmate), ("../.env", "DATABASE_URL=sqlite:t.db?_fk=1")],
        &[flyway, ("../flyway.conf", "flyway.url=jdbc:sqlite:t.db?foreign_keys=on")],
        &[flyway, ("../.env", "FLYWAY_JDBC_PROPERTIES_FOREIGN_KEYS=true")],
    ];
    for (files, (keys, children)) in unknown.iter().zip([("on", 100), ("off", 200)].iter().cycle())
    {
        let project = project(files);
        project.sql(FAMILY);
        project.call("run m").expect(2).says(&["--foreign-keys on", "table \"c\""]);
        project.call(&format!("run m --foreign-keys {keys}")).expect(0);
        assert_eq!(project.0.number("SELECT count(*) FROM c"), *children, "{files:?}");
    }

    let may_bundle = ("../Cargo.toml", "[features]\nstatic = ['libsqlite3-sys/bundled']");
    for files in [&[diesel][..], &[diesel, may_bundle]] {
        let assumed = project(files);
        assumed.sql(FAMILY);
        assumed.call("plan m --deny assumed-foreign-keys").expect(6);
        assumed.call("run m").expect(0).says(&["--foreign-keys on", "table \"c\""]);
        assert_eq!(assumed.0.number("SELECT count(*) FROM c"), 200);
    }

    let without_children = project(&[diesel]);
    without_children.sql(&format!("{FAMILY} WHERE id % 2"));
    without_children.call("run m").expect(0);
}

#[test]
fn flyway_reads_its_settings_from_the_environment() {
    let files = [("V1__a.sql", ADD), ("../other.conf", "flyway.target=0")];
    let run = |variables: &str| {
        let project = project(&files);
        (project.0.shell(&format!("{variables} dotfill run m --db t.db")), project.value())
    };
    for (variables, cause) in [
        ("FLYWAY_SKIP_EXECUTING_MIGRATIONS=true", "FLYWAY_SKIP_EXECUTING_MIGRATIONS"),
        ("FLYWAY_INIT_SQL=x", "FLYWAY_INIT_SQL"),
        ("FLYWAY_SQL_MIGRATION_PREFIX=M", "FLYWAY_SQL_MIGRATION_PREFIX"),
        ("FLYWAY_BASELINE_ON_MIGRATE=true", "--baseline"),
        ("FLYWAY_CONFIG_FILES=other.conf", "sets target"),
        ("FLYWAY_CONFIG_FILES=missing.conf", "cannot be read"),
        ("mkdir home; cp other.conf home/flyway.conf; HOME=$PWD/home", "sets target"),
    ] {
        let (output, value) = run(variables);
        output.expect(2).says(&[cause]);
        assert_eq!(value, 5, "{variables}");
    }
    let harmless = "FLYWAY_VERSION=11 FLYWAY_USER=me FLYWAY_SKIP_EXECUTING_MIGRATIONS=false \
                    FLYWAY_PLACEHOLDERS_TABLE=x FLYWAY_BASELINE_ON_MIGRATE=true FLYWAY_BASELINE_VERSION=0";
    assert_eq!(run(harmless).1, 6);
}

#[test]
fn a_folder_of_drizzle_is_known_without_its_journal_and_snapshots() {
    let own = ("1_a/migration.sql", ADD);
    is_refused(
        &[own, ("../package.json", r#"{"dependencies": {"drizzle-orm": "1"}}"#)],
        &["Drizzle"],
    );
    is_refused(&[(own.0, &format!("{ADD}--> statement-breakpoint\n{ADD}"))], &["Drizzle"]);
    adds_one(&[own]);

    let applied = adds_one(&[("a.sql", ADD), ONE_ENTRY]);
    applied.call("close m").expect(0);
    applied.call("forget m").expect(0);
    std::fs::remove_dir_all(applied.0.path("m/meta")).unwrap();
    applied.write("../n/1_a/migration.sql", &format!("{ADD}\n"));
    for folder in ["m", "n"] {
        applied.call(&format!("run {folder}")).expect(2).says(&["_journal.json"]);
    }
    applied.write("../other/1_b.sql", SCALE);
    applied.call("run other").expect(0);
    assert_eq!(applied.value(), 60);
}

#[test]
fn no_file_that_its_tool_runs_is_skipped_for_its_name() {
    for text in [DBMATE, GOOSE] {
        let other = text.replace("+ 1", "* 10");
        for name in ["2_a.revert.sql", "2_a.down.sql"] {
            let project = project(&[("1_a.sql", text), (name, &other)]);
            project.call("run m").expect(0);
            assert_eq!(project.value(), 60, "{name}");
        }
    }
    let sqlx = project(&[("1_a.sql", ADD), ("1_a.down.sql", ADD), ("2_a.undo.sql", SCALE), CARGO]);
    sqlx.call("run m").expect(2).says(&["2_a.undo.sql", "sqlx runs it"]);
    assert_eq!(sqlx.value(), 6);
    rename(&sqlx, "2_a.undo.sql", "2_b.sql");
    sqlx.call("run m").expect(0);
    assert_eq!(sqlx.value(), 60);
}

#[test]
fn a_way_down_with_the_version_of_its_way_up_never_runs() {
    for (text, other) in [(ADD, SCALE), (DBMATE, DBMATE), (GOOSE, GOOSE)] {
        for name in ["1_a.undo.sql", "01_a.down.sql", "1_a_down.sql"] {
            let project = project(&[("1_a.sql", text), (name, other), CARGO]);
            project.call("run m").expect(0);
            assert_eq!(project.value(), 6, "{name}");
        }
    }
}

#[test]
fn the_history_of_another_folder_does_not_outweigh_markers() {
    let project =
        project(&[("1_a.sql", ADD), ("../g/2_b.sql", GOOSE.replace("+ 1", "* 2").as_str())]);
    project.call("run m --tool sqlx").expect(0);
    assert_eq!(project.call("run g --json").expect(0).json()["tool"], "goose");
}

#[test]
fn stray_files_unsupported_settings_and_callbacks_refuse_a_folder() {
    let cases: [(Files<'_>, &str); 4] = [
        (&[("1_a.up.sql", ADD), ("seed.sql", SCALE)], "seed.sql"),
        (&[("1_a.sql", GOOSE), ("migration.sql", SCALE)], "folder of one migration"),
        (&[("1_a.sql", GOOSE), ("../.env", "GOOSE_TABLE=h")], "GOOSE_TABLE"),
        (&[("V1__a.sql", ADD), ("beforeEachMigrate__keys.sql", SCALE)], "callback"),
    ];
    for (files, cause) in cases {
        project(files).call("run m").expect(2).says(&[cause]);
    }
}

#[test]
fn a_missing_version_and_a_skipped_file_refuse_a_folder() {
    let missing = adds_one(&[("V1__a.sql", ADD)]);
    std::fs::remove_file(missing.0.path("m/V1__a.sql")).unwrap();
    missing.write("V2__b.sql", SCALE);
    missing.call("run m").expect(2).says(&["history has version 1"]);
    let skipped = adds_one(&[("a.sql", ADD), (JOURNAL, &journal(&[("a", 2)]))]);
    skipped.write("b.sql", SCALE);
    skipped.write(JOURNAL, journal(&[("a", 2), ("b", 1)]).as_str());
    skipped.call("run m").expect(2).says(&["has not run"]);
}
