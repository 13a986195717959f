//! The oracle is `fts5vocab`.

use proptest::prelude::*;

use super::*;

/// Replaces row `id` by one whose columns have about `size` squared words. A size of 0 only deletes it.
fn replace_row(conn: &Connection, (id, size, seed): (i64, usize, usize)) {
    let text = |step: usize| -> String {
        (0..size * size).map(|at| format!("w{} ", (seed + at * step) % (1 + seed % 40))).collect()
    };
    conn.run("delete", "DELETE FROM s WHERE rowid = ?1", [id]).expect("a delete");
    if size > 0 {
        let sql = "INSERT INTO s (rowid, a, b) VALUES (?1, ?2, ?3)";
        conn.run("insert", sql, (id, text(1), text(7))).expect("a row");
    }
}

fn create(options: &str) -> Connection {
    let conn = Connection::open_in_memory().expect("a database");
    conn.execute_batch(&format!("CREATE VIRTUAL TABLE s USING fts5(a, b{options})"))
        .expect(options);
    conn
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Small leaves split the lists of rows and of positions, and small merges stay unfinished.
    #[test]
    fn the_entries_are_those_that_a_search_finds(
        options in prop::sample::select(vec!["", ", prefix = 2"]),
        leaf_bytes in prop::sample::select(vec![32, 100, 4050]),
        transactions in prop::collection::vec(
            (prop::collection::vec((-20_i64..60, 0_usize..9, 0_usize..200), 1..25), -3..4),
            1..20,
        ),
    ) {
        let conn = create(options);
        conn.execute_batch(&format!(
            "INSERT INTO s (s, rank) VALUES ('pgsz', {leaf_bytes}), ('usermerge', 2);
             CREATE VIRTUAL TABLE v USING fts5vocab(s, instance)"
        )).expect("the settings");
        // Equal positions must have one hash, and different ones another.
        let (mut hashes, mut texts) = (HashMap::new(), HashMap::new());
        for (rows, merged_pages) in transactions {
            conn.execute_batch("BEGIN").expect("a transaction");
            for row in rows {
                replace_row(&conn, row);
            }
            let merge = format!("COMMIT; INSERT INTO s (s, rank) VALUES ('merge', {merged_pages})");
            conn.execute_batch(&merge).expect("a merge");

            let sql = "SELECT term, doc, group_concat(col || offset) FROM v GROUP BY 1, 2 ORDER BY 1, 2";
            let expected: Vec<(String, i64, String)> =
                conn.all("list", sql, [], |row| row.try_into()).expect("the entries");
            let index = Leaves::of_default_format(&conn, "s").expect("a format").expect("the default");
            let mut found = Vec::new();
            index.each_term(&mut |term, rows| {
                found.extend(rows.iter().map(|(rowid, hash)| (term.to_vec(), *rowid, *hash)));
            }).expect("leaves");
            prop_assert_eq!(found.len(), expected.len());
            for ((term, rowid, hash), (word, doc, positions)) in found.into_iter().zip(expected) {
                prop_assert_eq!((term, rowid), (word.into_bytes(), doc));
                prop_assert_eq!(*hashes.entry(positions.clone()).or_insert(hash), hash);
                prop_assert_eq!(&*texts.entry(hash).or_insert_with(|| positions.clone()), &positions);
            }
        }
    }
}

#[test]
fn other_formats_are_left_to_sqlite() {
    for (options, command) in [
        (", detail = none", ""),
        (", d = col", ""),
        (", content = '', contentless_delete = 1", ""),
        ("", "INSERT INTO s (s, rank) VALUES ('secure-delete', 1)"),
    ] {
        let conn = create(options);
        conn.execute_batch(command).expect(command);
        replace_row(&conn, (1, 2, 3));
        let index = Leaves::of_default_format(&conn, "s").expect("a format");
        assert!(index.is_none(), "{options}{command}");
    }
}
