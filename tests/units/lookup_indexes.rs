//! The temporary indexes for subqueries.

use rusqlite::Connection;

use crate::analyse::lookups::LookupIndexes;
use crate::db::{self, Sql};
use crate::migration::script::ParsedSql;

const SCHEMA: &str = "CREATE TABLE c (id INTEGER PRIMARY KEY, up INT, word TEXT COLLATE NOCASE);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2001)
    INSERT INTO c SELECT i, i * 13 % 20, substr('aAbB', i % 4 + 1, 1) FROM n;
    CREATE TEMP TABLE map AS SELECT * FROM c;
    CREATE TABLE small AS SELECT * FROM c LIMIT 2000;
    CREATE TABLE p (id INTEGER PRIMARY KEY, v); INSERT INTO p SELECT id, word FROM c LIMIT 25";

#[test]
fn an_index_is_kept_only_if_the_rows_come_in_the_same_order() {
    for (subquery, indexes) in [
        ("SELECT id FROM c WHERE up = p.id", 1),
        ("SELECT id FROM c AS x WHERE p.id IS x.up ORDER BY id DESC", 1),
        ("SELECT group_concat(id) FROM c WHERE word = v AND id < p.id", 1),
        ("SELECT id FROM map WHERE up = p.id ORDER BY word", 1),
        ("SELECT id FROM small WHERE up = p.id", 0),
        ("SELECT id FROM c WHERE up = p.id OR up = p.id + 1", 0),
        ("SELECT id + (up = p.id) FROM c WHERE up > p.id", 0),
        ("SELECT id + (SELECT up FROM c) FROM c WHERE up = p.id", 0),
        ("SELECT (SELECT count(*) FROM sqlite_schema) FROM c WHERE up = p.id", 0),
    ] {
        let sql = ParsedSql::new(format!("UPDATE p SET v = ({subquery})"));
        let [plain, helped] = [(); 2].map(|()| {
            let conn = Connection::open_in_memory().expect("a database");
            conn.execute_batch(SCHEMA).expect("a schema");
            conn
        });
        let created = LookupIndexes::create(&helped, &sql).expect(subquery);
        assert_eq!(created.0.len(), indexes, "{subquery}");
        plain.execute_batch(&sql).and_then(|()| helped.execute_batch(&sql)).expect(subquery);
        created.remove(&helped).expect(subquery);
        let all = "SELECT v FROM p UNION ALL SELECT name FROM sqlite_schema UNION ALL SELECT name FROM sqlite_temp_schema";
        let left = |conn: &Connection| conn.all("", all, [], db::cells).expect(subquery);
        assert_eq!(left(&helped), left(&plain), "{subquery}");
    }
}
