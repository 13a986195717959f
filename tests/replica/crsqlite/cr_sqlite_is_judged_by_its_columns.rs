//! A version number does not tell the layout of cr-sqlite's tables: 0.16 says 150000, as 0.15 does.

use std::io::Write;
use std::process::{Command, Stdio};

use rusqlite::Connection;
use tempfile::TempDir;

use crate::common::{Output, dotfill, merge_both_ways, migration_file};
use crate::crsqlite::scenario::{DERIVE, Pair, command};

/// The clock table of a file that is older than 0.16, in which the local site is NULL.
const NULL_SITES: &str = "
    ALTER TABLE machines__crsql_clock RENAME TO before;
    CREATE TABLE machines__crsql_clock (key INTEGER NOT NULL, col_name TEXT NOT NULL,
      col_version INTEGER NOT NULL, db_version INTEGER NOT NULL, site_id INTEGER, seq INTEGER NOT NULL,
      PRIMARY KEY (key, col_name)) WITHOUT ROWID, STRICT;
    INSERT INTO machines__crsql_clock
      SELECT key, col_name, col_version, db_version, nullif(site_id, 0), seq FROM before;
    DROP TABLE before;";

/// What builds of 0.17 have since late 2025.
const SITE_TRIGGER: &str = "
    CREATE TRIGGER crsql_site_id_insert_trig AFTER INSERT ON crsql_site_id WHEN NEW.ordinal != 0
    BEGIN VALUES (crsql_update_site_id(NEW.site_id, NEW.ordinal)); END";

const SET: &str = r#"
id = "machines-apps"
epoch = "v2"
[[change]]
kind = "or_set"
table = "machines"
source = "app"
format = "csv"
adds = "adds"
removes = "removes"
view = "apps"
"#;

/// A replica whose application has cr-sqlite 0.16.
struct Old {
    db: String,
    folder: TempDir,
}

impl Old {
    fn new(more_columns: &str, rows: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let old = Self { db: folder.path().join("old.db").display().to_string(), folder };
        old.sql(&format!(
            "CREATE TABLE machines (id INTEGER PRIMARY KEY NOT NULL, app TEXT{more_columns});
             SELECT crsql_as_crr('machines'); INSERT INTO machines VALUES {rows}"
        ));
        old
    }

    fn sql(&self, sql: &str) -> String {
        let mut engine = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/crsqlite16"));
        engine.arg(&self.db).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut engine = engine.spawn().unwrap();
        engine.stdin.take().unwrap().write_all(sql.as_bytes()).unwrap();
        let output = engine.wait_with_output().unwrap();
        assert!(output.status.success(), "{sql}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Its change records, as the statements that merge them.
    fn records(&self) -> String {
        let fields = "[table] pk cid val col_version db_version site_id cl seq".split(' ');
        let fields: Vec<String> = fields.map(|field| format!("quote({field})")).collect();
        self.sql(&format!(
            "SELECT 'INSERT INTO crsql_changes VALUES (' || {} || ');' FROM crsql_changes \
             WHERE db_version > 0",
            fields.join(" || ',' || ")
        ))
    }

    fn dotfill(&self, args: &[&str], toml: &str) -> Output {
        let file = migration_file(self.folder.path(), toml);
        dotfill(&[args, &[&file, "--db", &self.db, "--json"]].concat())
    }

    fn owners(&self) -> String {
        let sql = "SELECT group_concat(owner, ' ' ORDER BY id) FROM machines";
        Connection::open(&self.db).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn two_replicas_of_0_16_derive_the_same_and_users_win() {
    let (a, b) = (Old::new("", "(1, 'a'), (2, 'b'), (3, 'c')"), Old::new("", "(4, 'd')"));
    let before = a.records();
    b.sql(&before);
    for replica in [&a, &b] {
        replica.dotfill(&["plan"], DERIVE).expect(0);
        replica.dotfill(&["run"], DERIVE).expect_complete();
    }
    assert_eq!(a.records(), before, "nothing crosses the wire");

    // 'A' would lose a tie with what is derived, and the alter would stamp a cell without a clock row.
    a.sql("UPDATE machines SET owner = 'A' WHERE id = 1; INSERT INTO machines (id, app) VALUES (5, 'e')");
    b.sql(
        "SELECT crsql_begin_alter('machines'); SELECT crsql_commit_alter('machines');
         UPDATE machines SET app = 'x' WHERE id = 2; DELETE FROM machines WHERE id = 3",
    );
    b.sql(&a.records());
    a.sql(&b.records());
    for replica in [&a, &b] {
        replica.dotfill(&["run"], DERIVE).expect_complete();
        assert_eq!(replica.owners(), "A o-x o-d o-e");
        dotfill(&["doctor", "--db", &replica.db]).expect(0);
    }
    a.dotfill(&["verify", "--against", &b.db], DERIVE).expect(0);
    a.dotfill(&["close"], DERIVE).expect_complete();
    let raised = a.sql(
        "DELETE FROM machines__crsql_clock WHERE col_name = 'owner' AND key = 2;
         UPDATE machines SET owner = NULL WHERE id IN (2, 4); DELETE FROM machines WHERE id = 1;
         INSERT INTO machines (id) VALUES (6);
         SELECT count(*) FROM crsql_changes WHERE cid = 'owner' AND col_version = 2",
    );
    assert_eq!(raised.trim(), "2", "the closed column's triggers raise both updates");
    b.dotfill(&["rollback"], DERIVE).expect_complete();
    assert_eq!(b.owners(), "A");
}

#[test]
#[ignore = "slow"]
fn a_value_whose_site_is_null_is_a_users() {
    let old = Old::new(", owner TEXT", "(1, 'a', 'mine'), (2, 'b', NULL)");
    Connection::open(&old.db).unwrap().execute_batch(NULL_SITES).unwrap();
    old.dotfill(&["plan"], DERIVE).expect(0);
    assert_eq!(old.dotfill(&["run"], DERIVE).expect_complete().counter("rows_user_owned"), 1);
    assert_eq!(old.owners(), "mine o-b");
}

#[test]
#[ignore = "slow"]
fn what_writes_change_records_is_refused_on_0_16() {
    let old = Old::new("", "(1, 'a,b')");
    let replicate = DERIVE.replace("derive", "replicate");
    old.dotfill(&["run"], &replicate).expect(2).expect_words(&["crsql_db_versions", "derive"]);
    old.sql(
        "CREATE TABLE adds (id INTEGER NOT NULL, element NOT NULL, dot BLOB NOT NULL,
           PRIMARY KEY (id, element, dot));
         CREATE TABLE removes (dot BLOB NOT NULL PRIMARY KEY);
         SELECT crsql_as_crr('adds'), crsql_as_crr('removes')",
    );
    assert_eq!(old.dotfill(&["run"], SET).expect_complete().counter("rows_written"), 2);
    old.dotfill(&["export", "--snapshot", &format!("{}.json", old.db)], SET).expect(0);
    let advance = |to| old.dotfill(&["advance", "--alone", "--to", to], SET);
    advance("read-new-write-old").expect(0);
    advance("read-new-write-new").expect(2).expect_words(&["crsql_db_versions"]);
}

#[test]
fn triggers_on_the_sites_do_not_stop_records() {
    let pair = Pair::without_column(&DERIVE.replace("derive", "replicate"));
    pair.b.alter("machines", "ALTER TABLE machines ADD COLUMN owner TEXT");
    // Ours is a connection without triggers, unless the application has one on the table.
    pair.a.run("CREATE TABLE log (id)", []);
    pair.a.run(
        "CREATE TRIGGER logs AFTER UPDATE ON machines BEGIN INSERT INTO log VALUES (NEW.id); END",
        [],
    );
    let is_older =
        pair.a.count("SELECT count(*) FROM sqlite_schema WHERE name = 'crsql_site_id_insert_trig'")
            == 0;
    if is_older {
        pair.a.run(SITE_TRIGGER, []);
    }
    command("run", &pair.migration, &pair.a).expect_complete();
    if is_older {
        pair.a.run("DROP TRIGGER crsql_site_id_insert_trig", []);
    }
    merge_both_ways(&pair.a, &pair.b);
    assert_eq!(pair.b.count("SELECT count(*) FROM machines WHERE owner IS NOT 'o-' || app"), 0);
}

#[test]
fn anything_else_is_refused_by_what_differs() {
    for (change, words) in [
        ("DROP TABLE machines__crsql_pks", "no table machines__crsql_pks"),
        ("ALTER TABLE machines__crsql_clock RENAME seq TO __crsql_seq", "no column seq"),
        ("ALTER TABLE machines__crsql_clock ADD hlc INT", "unknown column hlc"),
        ("DROP TABLE crsql_db_versions", "no table crsql_db_versions"),
    ] {
        let pair = Pair::without_column(DERIVE);
        pair.a.run(change, []);
        let schema = pair.a.schema();
        command("run", &pair.migration, &pair.a).expect(2).expect_words(&["cr-sqlite", words]);
        assert_eq!(pair.a.schema(), schema);
    }
}
