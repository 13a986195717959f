//! `rollback` takes the migration that the application's own tool would undo, runs its down migration as the tool does, or
//! refuses. The tools' rules follow their source; `tests/oracles/tool_twin.py` compares with those that can be installed.

use crate::teams_keep_their_migration_tool::Project;

const TABLES: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '[a-c]' ORDER BY 1";
const CARGO: (&str, &str) = ("../Cargo.toml", "sqlx = '1'");
const PRICE: &str = "CREATE TABLE p (n); INSERT INTO p VALUES (5)";

/// How one tool spells a migration, and how its history gets the row of version 2.
struct Tool {
    up: &'static str,
    /// A second file, or the two markers.
    down: Result<&'static str, [&'static str; 2]>,
    insert: &'static str,
}

const DBMATE: Tool = Tool {
    up: "#_t.sql",
    down: Err(["-- migrate:up", "-- migrate:down"]),
    insert: "INSERT INTO schema_migrations VALUES ('2')",
};
const GOOSE: Tool = Tool {
    up: "#_t.sql",
    down: Err(["-- +goose Up", "-- +goose Down"]),
    insert: "INSERT INTO goose_db_version (version_id, is_applied) VALUES (2, 1)",
};
const GOLANG_MIGRATE: Tool = Tool {
    up: "#_t.up.sql",
    down: Ok("#_other_name.down.sql"),
    insert: "UPDATE schema_migrations SET version = 2",
};
const DIESEL: Tool = Tool {
    up: "#_t/up.sql",
    down: Ok("#_t/down.sql"),
    insert: "INSERT INTO __diesel_schema_migrations (version) VALUES ('2')",
};
const FLYWAY: Tool = Tool {
    up: "V#__t.sql",
    down: Ok("U#.0__t.sql"),
    insert: "INSERT INTO flyway_schema_history VALUES (9, '2', 't', 'SQL', 'V2__t.sql', NULL, '', '', 0, 1)",
};

impl Tool {
    fn write(&self, project: &Project, version: u32, up: &str, down: &str) {
        let name = |pattern: &str| pattern.replace('#', &version.to_string());
        match self.down {
            Ok(other) => {
                project.write(&name(self.up), up);
                project.write(&name(other), down);
            }
            Err([first, second]) => {
                project.write(&name(self.up), &format!("{first}\n{up}\n{second}\n{down}\n"));
            }
        }
    }

    fn write_table(&self, project: &Project, version: u32, table: &str) {
        let up = format!("CREATE TABLE {table} (n);");
        self.write(project, version, &up, &format!("DROP TABLE {table};"));
    }

    fn path(&self, version: u32) -> String {
        format!("m/{}", self.up.replace('#', &version.to_string()))
    }

    /// dotfill creates table `a` as version `first`, and then the tool creates table `b` as version 2.
    fn take_turns(&self, first: u32) -> Project {
        let project = Project::new(&[]);
        self.write_table(&project, first, "a");
        project.call("run m --create").expect(0);
        self.write_table(&project, 2, "b");
        project.sql(&format!("CREATE TABLE b (n); {}", self.insert));
        project
    }
}

#[track_caller]
fn is_refused(project: &Project, command: &str, words: &[&str]) {
    let before = project.read(TABLES);
    project.call(command).expect(2).says(words);
    assert_eq!(project.read(TABLES), before, "{command}");
}

#[test]
fn a_migration_that_the_tool_has_applied_is_the_newest_for_every_argument() {
    for tool in [DBMATE, GOOSE, GOLANG_MIGRATE, DIESEL, FLYWAY] {
        for argument in ["m", "", &tool.path(2)] {
            let project = tool.take_turns(1);
            is_refused(&project, &format!("rollback {}", tool.path(1)), &["later migration"]);
            project.call(&format!("rollback {argument}")).expect(0).prints("DROP TABLE b");
            assert_eq!(project.read(TABLES), "a", "{}: {argument}", tool.up);
            project.call("status m").expect(4);
        }
    }
}

#[test]
fn a_list_of_files_includes_those_that_the_tool_has_applied() {
    for (command, left) in [("rollback m/2_t", "a"), ("rollback m/1_t/up.sql m/2_t/up.sql", "")] {
        let project = DIESEL.take_turns(1);
        DIESEL.write_table(&project, 3, "c");
        project.call(command).expect(0);
        assert_eq!(project.read(TABLES), left, "{command}");
    }
}

#[test]
fn a_folder_that_is_older_than_the_database_is_refused() {
    for tool in [DBMATE, GOOSE, GOLANG_MIGRATE, DIESEL, FLYWAY] {
        let project = tool.take_turns(1);
        project.0.shell("rm -r m/*2*").expect(0);
        for argument in ["m", "m --down", "", &tool.path(1)] {
            is_refused(&project, &format!("rollback {argument}"), &["version 2", "no file"]);
        }
        let among_many = project.0.shell(&format!("dotfill rollback {} --db 't.d?'", tool.path(1)));
        assert_eq!((among_many.code, project.read(TABLES).as_str()), (2, "a,b"));
    }

    let project = Project::new(&[("1.sql", "CREATE TABLE a (n)"), ("2.sql", "CREATE TABLE b (n)")]);
    project.call("run m --create").expect(0);
    project.0.shell("mkdir old; cp m/1.sql old").expect(0);
    is_refused(&project, "rollback old", &["later migration 2"]);
}

#[test]
fn goose_and_flyway_undo_the_last_applied_and_the_others_the_highest_version() {
    for (tool, left) in [(GOOSE, "a"), (FLYWAY, "a"), (DBMATE, "b"), (DIESEL, "b")] {
        let project = tool.take_turns(5);
        project.call("rollback m").expect(0);
        assert_eq!(project.read(TABLES), left, "{}", tool.up);
    }
}

#[test]
fn flyway_undoes_no_repeatable_migration_and_no_baseline() {
    let project = Project::new(&[("R__c.sql", "CREATE VIEW c AS SELECT 1")]);
    FLYWAY.write_table(&project, 1, "a");
    project.call("run m --create").expect(0);
    FLYWAY.write_table(&project, 2, "b");
    project.call("run m").expect(0);
    project.call("rollback m").expect(0);
    assert_eq!(project.read(TABLES), "a,c");
    project.sql("UPDATE flyway_schema_history SET type = 'BASELINE' WHERE version = '1'");
    is_refused(&project, "rollback m", &["never undoes"]);
}

#[test]
fn a_dirty_history_is_refused_for_every_argument() {
    let project = GOLANG_MIGRATE.take_turns(1);
    project.sql("UPDATE schema_migrations SET dirty = 1");
    for argument in ["m", "", "m/2_t.up.sql", "m/1_t.up.sql --down"] {
        is_refused(&project, &format!("rollback {argument}"), &["dirty"]);
    }
    project.call("status m").expect(1).prints("(dirty)").prints("migrate force");
}

#[test]
fn an_edited_migration_is_never_passed_over() {
    let project = Project::new(&[CARGO]);
    GOLANG_MIGRATE.write_table(&project, 1, "a");
    project.call("run m --create").expect(0);
    GOLANG_MIGRATE.write_table(&project, 2, "b");
    project
        .sql("CREATE TABLE b (n); INSERT INTO _sqlx_migrations VALUES (2, 't', '', 1, x'00', 1)");
    is_refused(&project, "rollback m", &["2_t.up.sql", "edited", "--down"]);
    project.call("rollback m --down").expect(0);
    assert_eq!(project.read(TABLES), "a");
}

#[test]
fn without_an_argument_a_file_outside_of_the_history_is_not_guessed_to_be_the_newest() {
    let project = DBMATE.take_turns(1);
    project.0.write("fix.sql", "CREATE TABLE c (n)");
    project.call("run fix.sql").expect(0);
    is_refused(&project, "rollback", &["schema_migrations", "fix"]);
    project.call("rollback fix").expect(0);
}

/// A project whose version 1 has multiplied the price by 100.
fn converted(tool: &Tool, down: &str) -> Project {
    let project = Project::new(&[]);
    project.sql(PRICE);
    tool.write(&project, 1, "UPDATE p SET n = n * 100;", down);
    project.call("run m").expect(0);
    project
}

#[test]
fn the_sections_of_dbmate_go_back_from_the_last_to_the_first() {
    let down = "UPDATE p SET n = n / 100;\n-- migrate:up\nUPDATE p SET n = n + 700;\n\
                -- migrate:down\nUPDATE p SET n = n - 700;";
    let project = converted(&DBMATE, down);
    let said = project.call("rollback m --json").expect(0).json();
    let listed = serde_json::json!([
        { "at": "m/1_t.sql:8", "statement": "UPDATE p SET n = n - 700" },
        { "at": "m/1_t.sql:4", "statement": "UPDATE p SET n = n / 100" },
    ]);
    assert_eq!((project.value(), &said["migrations"][0]["down"]), (5, &listed));
}

#[test]
fn a_down_migration_is_read_as_people_save_it() {
    for down in [
        "-- Back\rUPDATE p SET n = n / 100;\r",
        "\u{feff}-- Rollback\r\nUPDATE p SET n = n / 100;\r\n",
        "UPDATE p SET n = n / 10--> statement-breakpoint\nUPDATE p SET n = n / 10",
    ] {
        let project = converted(&DIESEL, down);
        project.call("rollback m").expect(0);
        assert_eq!(project.value(), 5, "{down:?}");
    }
}

#[test]
fn a_down_migration_that_its_tool_reads_differently_is_refused() {
    for (tool, down, cause) in [
        (DIESEL, "UPDATE p SET n = 0 -- not all\rWHERE 0;\nSELECT 1;", "carriage return"),
        (DIESEL, "UPDATE p SET n = \u{2018}a\u{2019};", "typographic quote"),
        (DIESEL, "SELECT diesel_manage_updated_at('p');", "only Diesel"),
        (
            DIESEL,
            "-- migrate:up\nDELETE FROM p;\n-- migrate:down\nSELECT 1;",
            "another tool's marker",
        ),
        (FLYWAY, "UPDATE p SET n = '${former}';", "${former}"),
    ] {
        let project = converted(&tool, down);
        for argument in ["m", "m --down", "", &tool.path(1)] {
            project.call(&format!("rollback {argument}")).expect(2).says(&[cause]);
            assert_eq!(project.value(), 500, "{down}: {argument}");
        }
    }

    let project = GOOSE.take_turns(1);
    GOOSE.write(&project, 2, "CREATE TABLE b (n);", "-- +goose ENVSUB ON\nDROP TABLE b;");
    is_refused(&project, "rollback m", &["ENVSUB"]);
    let project = FLYWAY.take_turns(1);
    project.write("afterUndo.sql", "DELETE FROM a");
    is_refused(&project, "rollback m", &["afterUndo.sql"]);
}

#[test]
fn a_down_migration_has_the_foreign_keys_of_its_tool() {
    let schema =
        "CREATE TABLE p (n INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);
        INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)";
    for (first, down, command, code, children) in [
        ("run m", "\nPRAGMA foreign_keys = ON;", "rollback m", 2, "1"),
        ("run m", "\nPRAGMA foreign_keys = ON;", "rollback 1-a", 2, "1"),
        ("run m", "\nPRAGMA foreign_keys = ON;", "rollback m --foreign-keys on", 0, "0"),
        ("run m", "transaction:false\nPRAGMA foreign_keys = ON;", "rollback m", 0, "0"),
        ("run m --baseline", "", "rollback m/1_a.sql", 0, "1"),
        ("run m --foreign-keys on", "", "rollback m", 0, "0"),
    ] {
        let file =
            format!("-- migrate:up\nCREATE TABLE a (n);\n-- migrate:down {down}\nDELETE FROM p;\n");
        let project = Project::new(&[("1_a.sql", &file)]);
        project.sql(schema);
        project.call(first).expect(0);
        project.call(command).expect(code);
        assert_eq!(project.read("SELECT count(*) FROM c"), children, "{first}, {down}: {command}");
    }
}
