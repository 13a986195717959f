//! The cost of finding the rows that match changed ones.

use dotfill_script::units::{Direction, matching};
use rusqlite::Connection;
use rusqlite::StatementStatus;

use crate::db::Table;
use crate::job::thresholds::thresholds;
use crate::lineage::{Key, Source};

#[test]
fn a_table_is_read_at_most_once_for_all_values_of_an_expression() {
    for key in [
        "(id INTEGER PRIMARY KEY, v)",
        "(id PRIMARY KEY NOT NULL, v)",
        "(id, v, PRIMARY KEY (id DESC)) WITHOUT ROWID",
    ] {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(&format!(
            "CREATE TABLE t {key};
             WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 500)
             INSERT INTO t SELECT i, 'a' || nullif(i % 250, 0) FROM c"
        ))
        .expect(key);
        let keys = [Key {
            from: "lower(v)".to_owned(),
            to: "upper(v)".to_owned(),
            collation: "NOCASE".to_owned(),
            is_null_equal: true,
            is_safe: false,
        }];
        let search = |rows: u64, has_expression_index: bool| {
            let table = Table::read(&conn, "t").expect(key);
            let source = Source {
                table,
                columns: Vec::new(),
                unique_keys: Vec::new(),
                has_expression_index,
                rows,
            };
            let from = matching("t", &source, &keys, Direction::Forward, "t WHERE id > 400");
            let mut count = conn.prepare(&format!("SELECT count(*) FROM {from}")).expect(&from);
            assert_eq!(count.query_row([], |row| row.get(0)), Ok(200), "{from}");
            count.get_status(StatementStatus::FullscanStep)
        };
        assert!(search(thresholds().shared_rows, false) < 2000, "{key}");
        assert!(search(thresholds().shared_rows + 1, false) < 2000, "{key}");
        conn.execute_batch("CREATE INDEX by_word ON t (upper(v) COLLATE NOCASE)").expect(key);
        assert!(search(thresholds().shared_rows, true) < 2000, "{key}");
        assert!(search(thresholds().shared_rows + 1, true) < 400, "{key}");
    }
}
