//! The check before the commit refuses a merge that has built a wrong page.

use super::*;
use crate::db::Sql;
use crate::db::raw_pages::open_in_memory;
use crate::db::schema::Object;
use crate::pages::access::Purpose;
use crate::pages::format::{read_u16, read_u32};

/// The offsets of the words that matter in `page`: its header, the places of its cells, and those.
fn used_offsets(page: &Builder) -> impl Iterator<Item = usize> + use<> {
    let content = read_u16(page.bytes(), 5).expect("a header");
    let head = page.shape.header_bytes() + 2 * page.count();
    (0..head - 3).chain(content..page.bytes().len() - 3)
}

#[test]
fn a_damaged_page_is_refused_unless_the_rows_stay_right() {
    for ending in ["(k INTEGER PRIMARY KEY, v)", "(k PRIMARY KEY, v) WITHOUT ROWID"] {
        let conn = open_in_memory().expect("a database");
        conn.execute_batch(&format!(
            "PRAGMA page_size = 512; CREATE TABLE t {ending};
             WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 600)
             INSERT INTO t SELECT x * 3, printf('%0*d', iif(x % 25, 40, 700), x) FROM n;
             DELETE FROM t WHERE k % 2"
        ))
        .expect("a sparse table");
        let root = Object::existing(&conn, "t").expect("the table").root();
        let rows = || conn.value::<String>("", "SELECT group_concat(k || v) FROM t", []);
        let expected = rows().expect("the rows");

        let mut refused = 0;
        for trial in 0..400 {
            conn.execute_batch("BEGIN").expect("a transaction");
            let pages = Pages::open(&conn, Purpose::Shrinking).expect("the pages");
            let mut merge = Merge::plan(&pages, root, &[0, 3], RUN_LEAVES).expect("a plan");
            let victim = trial % merge.built.len();
            let page = &mut merge.built[victim].1;
            let offsets: Vec<usize> = used_offsets(page).collect();
            let at = offsets[trial * 37 % offsets.len()];
            page.set_pointer(at, read_u32(page.bytes(), at).expect("a word") ^ 1 << (trial % 32));

            if merge.apply(&pages).is_err() {
                refused += 1;
            } else {
                // A divider may be any number between two rowids.
                let verdict: String = conn.setting("integrity_check").expect("a verdict");
                assert_eq!((verdict.as_str(), &rows().expect("the rows")), ("ok", &expected));
            }
            conn.execute_batch("ROLLBACK").expect("a rollback");
        }
        assert!(refused > 380, "{ending}: {refused}");
    }
}
