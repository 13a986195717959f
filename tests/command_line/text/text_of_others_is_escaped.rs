//! What clients have written into a database does not act on the terminal of who looks at it.

use rusqlite::config::DbConfig;

use crate::scene::Scene;

const KEY: &str = "char(27) || '[2J' || char(155) || char(8238) || char(10) || 'done'";
const VISIBLE: &str = "\\u001b[2J\\u009b\\u202e\\u000adone";

#[test]
fn in_an_error_and_in_a_result() {
    let folder = Scene::with_rows(0);
    folder
        .conn()
        .execute_batch("DROP TABLE t; CREATE TABLE t (id TEXT PRIMARY KEY, a TEXT)")
        .unwrap();
    folder.conn().execute(&format!("INSERT INTO t VALUES ({KEY}, '{{')"), []).unwrap();
    let text = crate::scene::MIGRATION.replace("'l-' || a", "json(a)");
    folder.write("m.toml", text);
    folder.run("run", &[]).expect(1).says(&[VISIBLE]);
    folder.conn().execute("UPDATE t SET a = '1'", []).unwrap();
    folder.run("run", &["--retry"]).expect(0);
    let conn = folder.conn();
    // Past the triggers, as nobody should.
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    conn.execute("UPDATE t SET label = 'wrong'", []).unwrap();
    let verified = folder.run("verify", &[]).expect(3);
    let all = verified.stdout + &verified.stderr;
    assert!(all.contains(VISIBLE), "{all}");
    assert!(!all.chars().any(|c| c.is_control() && c != '\n'), "{all:?}");
}
