//! `crsql_as_crr` makes the derived values of a filled table look like users' values. Every command says so until the
//! operator has decided what they are. After `crsql_as_table`, the migration continues on the plain table.

use crate::common::{Output, Replica, dotfill, eventually, extension, migration_file, start};
use crate::crsqlite::fleet::{COLUMN, SCHEMA, SET};

const OWNERS: &str = "SELECT group_concat(owner) FROM (SELECT owner FROM machines ORDER BY id)";

fn command(replica: &Replica, words: &[&str]) -> Output {
    dotfill(&[words, &["--db", replica.db(), "--json"]].concat())
}

/// Fills plain tables, lets the application write, and then makes them CRRs.
fn converted(migration: &str, writes: &str, tables: &[&str]) -> Replica {
    let replica = Replica::with_tables(SCHEMA, &[]);
    replica.run("INSERT INTO machines VALUES (1, 'web'), (2, 'db'), (3, 'dns')", []);
    replica.run("INSERT INTO projects VALUES ('P1', '[\"a\",\"b\"]')", []);
    command(&replica, &["run", &migration_file(replica.folder(), migration)]).expect(0);
    replica.execute_batch(writes).unwrap();
    for table in tables {
        replica.run("SELECT crsql_as_crr(?1)", [table]);
    }
    replica
}

fn converted_column() -> Replica {
    let writes = "UPDATE machines SET owner = 'ada' WHERE id = 2; UPDATE machines SET app = 'ntp' WHERE id = 3";
    converted(COLUMN, writes, &["machines"])
}

#[test]
fn a_column_is_refused_until_its_values_are_managed_again() {
    let replica = converted_column();
    replica.run("UPDATE machines SET app = 'www' WHERE id < 3", []);
    for verb in ["run", "run", "verify", "doctor", "status"] {
        let said = command(&replica, &[verb, "owner"][..if verb == "doctor" { 1 } else { 2 }]);
        said.expect_words(&["became a CRR"]);
        assert!(verb == "status" || said.json["outcome"] != "done", "{verb}");
    }
    command(&replica, &["run", "owner", "--retry"]).expect(0);
    assert_eq!(replica.value::<String>(OWNERS, []), "o-www,ada,o-ntp");
    replica.run("UPDATE machines SET app = 'x'", []);
    command(&replica, &["run", "owner"]).expect(0);
    assert_eq!(replica.value::<String>(OWNERS, []), "o-x,ada,o-x");
    command(&replica, &["doctor"]).expect(0);
}

#[test]
fn closing_keeps_the_values_that_were_replicated() {
    let replica = converted_column();
    command(&replica, &["close", "owner"]).expect(0).expect_words(&["ordinary data"]);
    assert_eq!(replica.value::<String>(OWNERS, []), "o-web,ada,o-dns");
    command(&replica, &["doctor"]).expect(0);
}

#[test]
fn a_set_loses_elements_again_once_its_adds_are_managed() {
    let replica = converted(
        SET,
        "INSERT INTO adds VALUES ('P1', 'c', x'0c')",
        &["projects", "adds", "removes"],
    );
    replica.run("UPDATE projects SET tags = '[\"a\"]'", []);
    command(&replica, &["run", "tags"]).expect(2).expect_words(&["became a CRR"]);
    command(&replica, &["run", "tags", "--retry"]).expect(0);
    assert_eq!(replica.value::<String>("SELECT group_concat(element) FROM shown", []), "a,c");
    assert_eq!(replica.count("SELECT count(*) FROM adds__crsql_clock"), 1);
}

#[test]
fn a_table_that_stops_being_a_crr_is_followed_as_a_plain_one() {
    const END: &str = "SELECT crsql_as_table('machines');";
    // SQLite does not reload its schema for a trigger that fails to compile, so a query comes first.
    const WRITE: &str =
        "SELECT 1 FROM machines WHERE 0; UPDATE machines SET owner = 'bo' WHERE id = 3";
    for way in ["file", "run", "follow"] {
        let replica = Replica::with_tables(SCHEMA, &["machines"]);
        replica.run("INSERT INTO machines VALUES (1, 'web'), (2, 'db'), (3, 'dns')", []);
        command(&replica, &["run", &migration_file(replica.folder(), COLUMN)]).expect(0);
        replica.run("UPDATE machines SET owner = 'ada' WHERE id = 2", []);

        match way {
            "file" => {
                let file = replica.folder().join("end.sql").display().to_string();
                std::fs::write(&file, END).unwrap();
                let library = extension().display().to_string();
                command(&replica, &["run", &file, "--crsqlite", &library]).expect(0);
            }
            "run" => {
                replica.execute_batch(END).unwrap();
                command(&replica, &["doctor"]).expect_words(&["FAILS"]);
                command(&replica, &["run", "owner"]).expect(0);
            }
            _ => {
                let _follower = start(&["run", "owner", "--follow", "--db", replica.db()]);
                replica.run("UPDATE machines SET app = 'www' WHERE id = 1", []);
                eventually("following", || replica.value::<String>(OWNERS, []).contains("www"));
                replica.execute_batch(&format!("BEGIN IMMEDIATE; {END} COMMIT")).unwrap();
                eventually("the repair", || replica.execute_batch(WRITE).is_ok());
            }
        }

        replica.execute_batch(WRITE).unwrap();
        command(&replica, &["run", "owner"]).expect(0);
        replica.run("UPDATE machines SET app = 'x'", []);
        command(&replica, &["run", "owner"]).expect(0);
        assert_eq!(replica.value::<String>(OWNERS, []), "o-x,ada,bo", "{way}");
    }
}
