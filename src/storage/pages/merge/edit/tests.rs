//! `SQLite` is the oracle: a twin database gets each edit as a statement, and checks the file.

use rusqlite::params_from_iter;

use super::cursor::{Below, Cursor};
use super::interior::Layout;
use super::*;
use crate::db::{Access, Datum, Sql, cells, encoded};
use crate::pages::Format;
use crate::pages::audit::split_varint;
use crate::pages::builder::{Builder, write_varint};
use crate::pages::format::read_u32;
use crate::pages::opened::Opened;
use crate::pages::tests::Dice;

const COLUMNS: [&str; 2] = ["late", "real"];

/// A database that gets edits, and its twin.
struct Scene {
    _folder: tempfile::TempDir,
    conn: Connection,
    application: Connection,
    twin: Connection,
}

impl Scene {
    fn new(page_bytes: usize, auto_vacuum: usize, schema: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.db");
        let application = Connection::open(&path).expect("a database");
        let settings = format!(
            "PRAGMA page_size = {page_bytes}; PRAGMA auto_vacuum = {auto_vacuum};
             PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF"
        );
        application.execute_batch(&settings).expect("a format");
        let conn = db::open(&path, Access::Write).expect("a database");
        let twin = Connection::open_in_memory().expect("a twin");
        let scene = Self { _folder: folder, conn, application, twin };
        scene.write(schema);
        scene
    }

    fn write(&self, sql: &str) {
        for conn in [&self.application, &self.twin] {
            conn.execute_batch(sql).expect(sql);
        }
    }

    /// Stores a selection in one transaction, and the declined edits by `store`. The application
    /// writes `meanwhile`, between the plan and the lock. Returns whether it has written pages.
    fn store(
        &self,
        selection: &Selection,
        meanwhile: &dyn Fn(),
        store: &dyn Fn(&Connection, usize),
    ) -> bool {
        let selected = || selection.numbers.clone().filter(|at| !selection.omitted.contains(at));
        let plan =
            || Splice::plan(&self.conn, vec![selection.clone()], usize::MAX).expect("a plan");
        let (mark, early) = (db::WalMark::take(&self.conn), plan());
        meanwhile();
        self.conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
        let written = mark.pages_written(&self.conn);
        let is_valid =
            |splice: &Splice| written.as_ref().is_some_and(|it| !splice.is_outdated_by(it));
        let splice = early.filter(is_valid).or_else(plan);
        let mut declined: Vec<usize> = selected().collect();
        if let Some(splice) = &splice {
            declined.clone_from(&splice.declined()[0]);
            splice.apply(&self.conn).expect("pages");
        }
        for at in declined {
            store(&self.conn, at);
        }
        self.conn.execute_batch("COMMIT").expect("a commit");
        selected().for_each(|at| store(&self.twin, at));
        splice.is_some()
    }

    /// Stores all `edits` in parts, between writes of the application. Returns the parts that were pages.
    fn store_all(
        &self,
        dice: &mut Dice,
        edits: &Arc<Edits>,
        writes: &dyn Fn(&mut Dice) -> String,
        store: &dyn Fn(&Connection, usize),
    ) -> usize {
        let (mut start, mut paged) = (0, 0);
        while start < edits.len() {
            let [before, meanwhile] = [(); 2].map(|()| (dice.below(3) == 0).then(|| writes(dice)));
            let write = |sql: &Option<String>| {
                let Some(sql) = sql else { return };
                self.write(sql);
                self.application.pragma(None, "incremental_vacuum", 5, |_| Ok(())).expect("moves");
            };
            write(&before);
            let end = edits.end_between_drafts(start, 1 + dice.below(edits.len()), usize::MAX);
            let omitted = (dice.below(4) == 0).then(|| start + dice.below(end - start));
            let (numbers, omitted) = (start..end, omitted.into_iter().collect());
            let selection = Selection { edits: Arc::clone(edits), numbers, omitted };
            paged += usize::from(self.store(&selection, &|| write(&meanwhile), store));
            start = end;
        }
        paged
    }

    fn assert_equal(&self, seed: u64) {
        let rows = |conn: &Connection| {
            conn.all("", "SELECT * FROM t", [], |row| Ok(encoded(&cells(row)?))).expect("rows")
        };
        for conn in [&self.conn, &self.application] {
            assert_eq!(
                conn.setting::<String>("integrity_check").expect("a verdict"),
                "ok",
                "{seed}"
            );
            assert!(rows(conn) == rows(&self.twin), "seed {seed}");
        }
    }
}

fn numbers(count: usize) -> String {
    format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})")
}

fn random_value(dice: &mut Dice, longest: usize) -> Datum {
    match dice.below(6) {
        0 => Datum::Null,
        1 => Datum::Integer(dice.pick(&[-1, 1]) * (1 << dice.below(63)) - dice.pick(&[0, 1])),
        2 => Datum::Real(dice.pick(&[0.5, 3.0, -1e300])),
        3 => Datum::Blob(vec![7; dice.below(longest)]),
        _ => Datum::Text(vec![b'x'; dice.below(longest)]),
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var_os("DOTFILL_TEST_LONG").is_some() { 600 } else { 40 }
}

#[test]
fn set_fields_equal_an_update() {
    let mut paged = 0;
    for seed in seeds() {
        let mut dice = Dice(seed);
        let page_bytes = dice.pick(&[512, 512, 1024, 4096, 65_536]);
        let (key, ending) = dice.pick(&[
            ("k INTEGER PRIMARY KEY", ""),
            ("k INTEGER PRIMARY KEY", "WITHOUT ROWID"),
            ("k TEXT PRIMARY KEY", "WITHOUT ROWID"),
        ]);
        let (rows, width) =
            (page_bytes.min(3000) + dice.below(1000), 1 + page_bytes / dice.pick(&[12, 60]));
        let scene = Scene::new(page_bytes, dice.below(3), &format!(
            "CREATE TABLE t (real REAL, {key}, pad) {ending}; {}
             INSERT INTO t SELECT i / 2.0, i * 7 - 900, printf('%.*c', iif(i % 97, {width}, {page_bytes}), 'p') FROM n;
             ALTER TABLE t ADD COLUMN skipped DEFAULT 'd'; ALTER TABLE t ADD COLUMN late DEFAULT 5;
             ALTER TABLE t ADD COLUMN last DEFAULT 6; UPDATE t SET pad = pad || '!' WHERE k % 5 = 0",
            numbers(rows)
        ));
        // One in so many rows changes. If the other records are complete, some leaves stay as they are.
        let period = dice.pick(&[1, 1, 15, 70]);
        if period > 1 {
            scene.write("UPDATE t SET last = last");
        }
        let tree = Tree::try_for_update(&scene.conn, "t", &COLUMNS.map(String::from), &[]);
        let mut edits = Edits::with_capacity(&tree.expect("an answer").expect("a plain table"), 0);
        let (mut values, longest) = (Vec::new(), dice.pick(&[2, 20, page_bytes / 6]));
        for old in
            scene.twin.all("", "SELECT k, late, real FROM t ORDER BY k", [], cells).expect("rows")
        {
            let new = if dice.below(period) == 0 {
                [random_value(&mut dice, longest), Datum::Real(dice.pick(&[0.25, 8.0, 1e18]))]
            } else {
                [old[1].clone(), old[2].clone()]
            };
            edits.set(&encoded(&old[..1]), &encoded(&old[1..]), &encoded(&new));
            values.push([&old[..], &new].concat());
        }
        let Ok(edits) = edits
            .try_drafted(&scene.conn, db::WalMark::before_snapshot(&scene.conn))
            .expect("drafts")
        else {
            continue;
        };

        let store = |conn: &Connection, at: usize| {
            let sql =
                "UPDATE t SET late = ?4, real = ?5 WHERE k = ?1 AND late IS ?2 AND real IS ?3";
            conn.run("", sql, params_from_iter(&values[at])).expect("a row");
        };
        let writes = |dice: &mut Dice| {
            let rows = format!("k % {} = {}", 50 + dice.below(900), dice.below(50));
            match dice.below(4) {
                0 => format!(
                    "DELETE FROM t WHERE {rows} OR k + 0 BETWEEN {0} AND {0} + 400",
                    dice.below(9000)
                ),
                1 => format!(
                    "INSERT OR IGNORE INTO t (k, pad) SELECT k + 1, pad FROM t WHERE {rows}"
                ),
                2 => format!("UPDATE t SET late = 'mine' WHERE {rows}"),
                _ => {
                    format!("UPDATE t SET pad = zeroblob({}) WHERE {rows}", dice.below(page_bytes))
                }
            }
        };
        paged += scene.store_all(&mut dice, &edits, &writes, &store);
        scene.assert_equal(seed);
    }
    assert!(paged > seeds().count(), "{paged}");
}

fn clock_scene(page_bytes: usize, auto_vacuum: usize, keys: usize) -> (Scene, Edits) {
    let scene = Scene::new(page_bytes, auto_vacuum, &format!(
        "CREATE TABLE t (version, k INTEGER, name TEXT, ts TEXT NOT NULL DEFAULT '0', PRIMARY KEY (k, name)) WITHOUT ROWID;
         CREATE INDEX versions ON t (version); {}
         INSERT INTO t SELECT i, i, column1, printf('%.*c', iif(i % 89, 1, {page_bytes}), 't')
         FROM n, (VALUES ('a'), ('z')) WHERE i % 13",
        numbers(keys)
    ));
    let tree = Tree::try_for_insert(&scene.conn, "t", &["k", "name", "version"].map(String::from));
    let mut edits = Edits::with_capacity(&tree.expect("an answer").expect("a plain table"), 0);
    for key in (0..).take(keys + 50) {
        edits.add(&[ValueRef::Integer(key), "new".into(), ValueRef::Integer(0)]);
    }
    (scene, edits)
}

#[test]
fn added_records_and_their_index_entries_equal_an_insert() {
    let mut paged = 0;
    for seed in seeds().take(seeds().count() / 2) {
        let mut dice = Dice(seed);
        let (scene, edits) =
            clock_scene(dice.pick(&[512, 1024, 4096]), dice.below(3), 700 + dice.below(2000));
        let edits = edits
            .try_drafted(&scene.conn, db::WalMark::before_snapshot(&scene.conn))
            .expect("drafts")
            .expect("dense edits");
        let store = |conn: &Connection, at: usize| {
            let sql = "INSERT OR IGNORE INTO t (k, name, version) VALUES (?1, 'new', 0)";
            conn.run("", sql, [at]).expect("a row");
        };
        let writes = |dice: &mut Dice| {
            let rows = format!("k % {} = {}", 20 + dice.below(300), dice.below(20));
            match dice.pick(&["", "new", "m", "o"]) {
                "" => format!("DELETE FROM t WHERE {rows}"),
                name => {
                    format!("INSERT OR IGNORE INTO t SELECT 9, k, '{name}', ts FROM t WHERE {rows}")
                }
            }
        };
        paged += scene.store_all(&mut dice, &edits, &writes, &store);
        scene.assert_equal(seed);
    }
    assert!(paged > seeds().count() / 2, "{paged}");
}

#[test]
fn only_a_statement_that_just_stores_its_record_gets_a_tree() {
    let has_tree = |schema: &str| {
        let scene = Scene::new(512, 0, schema);
        scene.conn.execute_batch("PRAGMA foreign_keys = ON").expect("a setting");
        Tree::try_for_update(&scene.conn, "t", &["c".to_owned()], &[]).expect(schema).is_ok()
    };
    for schema in [
        "CREATE TABLE t (a, c)",
        "CREATE TABLE t (a, g AS (json(a)) NOT NULL UNIQUE, c, h AS (lower(c) || a))",
        "CREATE TABLE t (a UNIQUE CHECK (a > 0), c REAL NOT NULL DEFAULT 0)",
        "CREATE TABLE t (a INT, b TEXT, c ANY, PRIMARY KEY (b, a)) STRICT, WITHOUT ROWID",
        "CREATE TABLE t (a, c); CREATE TRIGGER r AFTER UPDATE OF a ON t BEGIN SELECT 1; END",
    ] {
        assert!(has_tree(schema), "{schema}");
    }
    for schema in [
        "CREATE TABLE t (a, c UNIQUE)",
        "CREATE TABLE t (a, c INTEGER PRIMARY KEY)",
        "CREATE TABLE t (a, c CHECK (c IS NULL))",
        "CREATE TABLE t (a, c, CHECK (a < c))",
        "CREATE TABLE t (a, c, g AS (c) STORED)",
        "CREATE TABLE t (a, c, g AS (c), h AS (abs(g)))",
        "CREATE TABLE t (a ANY, c ANY, g INT AS (c)) STRICT",
        "CREATE TABLE p (k PRIMARY KEY); CREATE TABLE t (a, c REFERENCES p DEFERRABLE INITIALLY DEFERRED)",
        "CREATE TABLE t (a, c); CREATE INDEX i ON t (a) WHERE c",
        "CREATE TABLE t (a, c); CREATE INDEX i ON t (a + c)",
        "CREATE TABLE t (a, c); CREATE TRIGGER r BEFORE UPDATE ON t BEGIN SELECT 1; END",
        "CREATE TABLE t (a COLLATE NOCASE PRIMARY KEY, c) WITHOUT ROWID",
        "CREATE TABLE t (a, c, PRIMARY KEY (a DESC)) WITHOUT ROWID",
    ] {
        assert!(!has_tree(schema), "{schema}");
    }
}

#[test]
fn a_value_that_violates_a_constraint_is_declined() {
    let schema = format!(
        "CREATE TABLE t (k INTEGER PRIMARY KEY, c INT NOT NULL) STRICT; {} INSERT INTO t SELECT i, 0 FROM n",
        numbers(900)
    );
    let scene = Scene::new(512, 0, &schema);
    let tree = Tree::try_for_update(&scene.conn, "t", &["c".to_owned()], &[]).expect("an answer");
    let mut edits = Edits::with_capacity(&tree.expect("a plain table"), 0);
    for key in 1..=900 {
        let new = match key {
            300 => Datum::Null,
            400 => Datum::Text(b"x".to_vec()),
            _ => Datum::Integer(key),
        };
        edits.set(
            &encoded(&[Datum::Integer(key)]),
            &encoded(&[Datum::Integer(0)]),
            &encoded(&[new]),
        );
    }
    let edits = edits
        .try_drafted(&scene.conn, db::WalMark::before_snapshot(&scene.conn))
        .expect("drafts")
        .expect("dense edits");
    let all = vec![Selection { edits, numbers: 0..900, omitted: Vec::new() }];
    assert!(Splice::plan(&scene.conn, all.clone(), 5).expect("an answer").is_none());
    let splice = Splice::plan(&scene.conn, all, usize::MAX).expect("a plan").expect("pages");
    assert_eq!(splice.declined(), [[299, 399]]);
}

#[test]
fn a_write_after_the_snapshot_of_a_draft_stays_whatever_the_wal_still_shows() {
    let restart = "PRAGMA wal_checkpoint(RESTART); UPDATE t SET a = 'ROW 1' WHERE k = 1";
    for (is_marked_late, then) in [(false, ""), (true, ""), (false, restart)] {
        let (scene, edits) = update_scene("");
        let early = db::WalMark::before_snapshot(&scene.conn);
        db::begin_snapshot(&scene.conn).expect("a snapshot");
        scene.write("UPDATE t SET a = 'ROW 1501' WHERE k = 1501");
        let mark = if is_marked_late { db::WalMark::before_snapshot(&scene.conn) } else { early };
        let edits = edits.try_drafted(&scene.conn, mark).expect("drafts").expect("dense edits");
        scene.conn.execute_batch("COMMIT").expect("its end");
        scene.write(then);

        let all = Selection { numbers: 0..edits.len(), edits, omitted: Vec::new() };
        assert!(scene.store(&all, &|| (), &|_, _| ()));
        let kept =
            scene.conn.value::<String>("", "SELECT a FROM t WHERE k = 1501 AND c NOT NULL", []);
        assert_eq!(kept.expect("an edited row"), "ROW 1501");
    }
}

#[test]
fn a_write_of_the_planning_transaction_stays() {
    let (Scene { conn, _folder, .. }, edits) = update_scene("");
    let edits = edits
        .try_drafted(&conn, db::WalMark::before_snapshot(&conn))
        .expect("drafts")
        .expect("dense edits");
    conn.execute_batch("BEGIN; UPDATE t SET a = 'ROW 1501' WHERE k = 1501").expect("a write");
    let all = Selection { numbers: 0..edits.len(), edits, omitted: Vec::new() };
    let splice = Splice::plan(&conn, vec![all], usize::MAX).expect("a plan").expect("pages");
    splice.apply(&conn).expect("written");
    let kept = conn.value::<String>("", "SELECT a FROM t WHERE k = 1501 AND c NOT NULL", []);
    assert_eq!(kept.expect("an edited row"), "ROW 1501");
}

#[test]
fn a_splice_is_refused_after_the_schema_has_changed() {
    let (scene, edits) = update_scene("");
    let edits = edits
        .try_drafted(&scene.conn, db::WalMark::before_snapshot(&scene.conn))
        .expect("drafts")
        .expect("dense edits");
    let all = Selection { numbers: 0..edits.len(), edits, omitted: Vec::new() };
    let splice = Splice::plan(&scene.conn, vec![all], usize::MAX).expect("a plan").expect("pages");
    scene.write("CREATE INDEX by_c ON t (c)");
    scene.conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
    let error = splice.apply(&scene.conn).expect_err("the index would lack the new values");
    assert!(error.to_string().contains("the schema has changed"), "{error}");
}

/// Inverts one bit of a page, and returns its offset and former word.
fn sabotage(dice: &mut Dice, page: &mut Builder) -> (usize, u32) {
    let at = dice.below(page.bytes().len() - 3);
    let word = read_u32(page.bytes(), at).expect("a word");
    page.set_pointer(at, word ^ 1 << dice.below(32));
    (at, word)
}

fn update_scene(ending: &str) -> (Scene, Edits) {
    let scene = Scene::new(
        512,
        0,
        &format!(
            "CREATE TABLE t (k INTEGER PRIMARY KEY, a, c) {ending}; {} INSERT INTO t SELECT i, 'row ' || i, NULL FROM n",
            numbers(3000)
        ),
    );
    let tree = Tree::try_for_update(&scene.conn, "t", &["c".to_owned()], &[]).expect("an answer");
    let mut edits = Edits::with_capacity(&tree.expect("a plain table"), 0);
    for key in (1..=3000).filter(|key| key % 3 > 0) {
        let [key, old, new] = [Datum::Integer(key), Datum::Null, Datum::Integer(key << 20)];
        edits.set(&encoded(&[key]), &encoded(&[old]), &encoded(&[new]));
    }
    (scene, edits)
}

/// Untouched fields lie before, between and after the two that are set. Every second record lacks the last three.
fn scene_of_short_records() -> (Scene, Edits) {
    let scene = Scene::new(512, 0, &format!(
        "CREATE TABLE t (a, first, b); {} INSERT INTO t SELECT 'row ' || i, NULL, i * 300 FROM n;
         ALTER TABLE t ADD COLUMN c DEFAULT 'c'; ALTER TABLE t ADD COLUMN second; ALTER TABLE t ADD COLUMN d;
         UPDATE t SET d = 'tail' WHERE rowid % 2",
        numbers(1000)
    ));
    let tree = Tree::try_for_update(&scene.conn, "t", &["first", "second"].map(String::from), &[]);
    let mut edits = Edits::with_capacity(&tree.expect("an answer").expect("a plain table"), 0);
    for key in 1..=1000 {
        let new = encoded(&[Datum::Integer(-key), Datum::Text(b"new".into())]);
        edits.set(&encoded(&[Datum::Integer(key)]), &encoded(&[Datum::Null, Datum::Null]), &new);
    }
    (scene, edits)
}

#[test]
fn integer_keys_of_every_width_compare_as_numbers() {
    let widths = (0..8).map(|bytes| 0x7f << (8 * bytes));
    let keys: Vec<i64> =
        widths.flat_map(|it: i64| [it, it + 1, -it, -it - 2]).chain([0, 1]).collect();
    // In the shortest records, a word that begins with the key exceeds the record.
    for rest in ["NULL", "x'ffffffff'"] {
        let scene = Scene::new(4096, 0, "CREATE TABLE t (k PRIMARY KEY, rest) WITHOUT ROWID");
        for key in &keys {
            scene.write(&format!("INSERT INTO t VALUES ({key}, {rest})"));
        }
        let _snapshot = db::ensure_snapshot(&scene.conn).expect("a snapshot");
        let tree = Tree::try_for_update(&scene.conn, "t", &["rest".to_owned()], &[]);
        let tree = tree.expect("an answer").expect("a plain table");
        let pages = tree.open(&scene.conn).expect("pages").expect("current");
        let leaf = Opened::read(&pages, tree.root).expect("a leaf");
        let sorted: Vec<i64> =
            scene.twin.all("", "SELECT k FROM t ORDER BY k", [], |row| row.get(0)).expect("keys");
        assert_eq!(leaf.count(), keys.len());
        for (cell, stored) in leaf.cells().zip(sorted) {
            let record = record::StoredKey::of_divider(&tree, cell, 4096).expect("a record");
            for key in &keys {
                let order = record::compare(&encoded(&[Datum::Integer(*key)]), record);
                assert_eq!(order, Some(key.cmp(&stored)), "{key} against {stored}");
            }
        }
    }
}

#[test]
fn the_audit_reads_varints_of_every_length_and_none_that_is_cut() {
    for value in (0..64).flat_map(|bit| [1_u64 << bit, (1 << bit) - 1]) {
        let mut bytes = [0xff; 10];
        let rest = write_varint(value, &mut bytes).len();
        let (read, after) = split_varint(&bytes).expect("a varint");
        assert_eq!((read as u64, after.len()), (value, rest));
        assert_eq!(split_varint(&bytes[..9 - rest]), None, "{value}");
    }
}

#[test]
fn the_audit_refuses_any_wrong_bit_and_any_missing_edit() {
    let mut dice = Dice(1);
    let updates = [update_scene(""), update_scene("WITHOUT ROWID"), scene_of_short_records()];
    for (scene, edits) in updates.into_iter().chain([clock_scene(512, 0, 80)]) {
        let _snapshot = db::ensure_snapshot(&scene.conn).expect("a snapshot");
        let (tree, pages) =
            (&*edits.tree, edits.tree.open(&scene.conn).expect("pages").expect("current"));
        let list: Vec<Edit<'_>> = (0..edits.len()).map(|at| edits.get(at)).collect();
        let drafter = Drafter::between_ends(&pages, tree, &list).expect("a tree");
        let mut draft = drafter.expect("leaves").next().expect("a draft").expect("an order");
        let read = |former: &draft::Former| Opened::read(&pages, former.page).expect("a leaf");
        let originals: Vec<Opened> = draft.former.iter().map(read).collect();
        let originals: Vec<&[u8]> = originals.iter().map(Opened::bytes).collect();
        let passes = |draft: &Draft| audit::check_draft(tree, &list, &originals, draft).is_ok();

        for _ in 0..500 {
            let leaf = dice.below(draft.leaves.len());
            let (at, word) = sabotage(&mut dice, &mut draft.leaves[leaf].page);
            assert!(!passes(&draft), "offset {at}");
            draft.leaves[leaf].page.set_pointer(at, word);

            let divider = draft.leaves[leaf].divider.clone();
            match &mut draft.leaves[leaf].divider {
                at_left_edge if at_left_edge.is_empty() => at_left_edge.push(1),
                bytes => bytes[dice.below(divider.len())] ^= 1 << dice.below(8),
            }
            assert!(!passes(&draft), "the divider of leaf {leaf}");
            draft.leaves[leaf].divider = divider;
        }
        assert!(passes(&draft));
        draft.edits.end += 1;
        assert!(!passes(&draft));
        draft.edits.end -= 2;
        assert!(!passes(&draft));
    }
}

#[test]
fn the_audit_refuses_wrong_interior_pages_and_wrong_numbers() {
    let mut dice = Dice(2);
    for (scene, edits) in [update_scene(""), update_scene("WITHOUT ROWID")] {
        let edits = edits
            .try_drafted(&scene.conn, db::WalMark::before_snapshot(&scene.conn))
            .expect("drafts")
            .expect("dense edits");
        let _snapshot = db::ensure_snapshot(&scene.conn).expect("a snapshot");
        let pages = edits.tree.open(&scene.conn).expect("pages").expect("current");
        let mut cursor = Cursor::new(&pages, &edits.tree).expect("a root").expect("levels");
        for (number, draft) in edits.drafts.iter().enumerate() {
            assert!(cursor.seek(&draft.key).expect("a leaf"));
            for leaf in 0..draft.former.len() {
                let (interior, place) = cursor.place();
                cursor.interiors[interior].below.insert(place, Below::Leaf(number, leaf));
                assert!(cursor.advance().expect("a leaf"));
            }
        }
        let (format, mut lent) = (Format::of(&scene.conn).expect("a format"), Vec::new());
        let mut layout = Layout::new(format, &cursor.interiors, &edits.drafts, &mut || {
            lent.push(lent.last().unwrap_or(&9000) + 1);
            lent[lent.len() - 1]
        });
        let passes = |layout: &Layout, lent: &[u32]| {
            audit::check_layout(&cursor.interiors, &edits.drafts, layout, lent).is_ok()
        };

        for _ in 0..300 {
            let page = dice.below(layout.interiors.len());
            let (at, word) = sabotage(&mut dice, &mut layout.interiors[page].1);
            assert!(!passes(&layout, &lent), "offset {at}");
            layout.interiors[page].1.set_pointer(at, word);
        }
        assert!(passes(&layout, &lent));
        assert!(!passes(&layout, &lent[1..]));
        assert!(!passes(&layout, &[&lent[..], &[8000]].concat()));
        layout.leaves[0].swap(0, 1);
        assert!(!passes(&layout, &lent));
    }
}

/// Cuts `t` as a job does, and returns the ranges with whether each was cut by its leaves.
fn cut_by_leaves(scene: &Scene, rows: u64) -> Vec<(db::Range, bool)> {
    let (conn, mut ranges) = (&scene.conn, Vec::new());
    let table = db::Table::read_to_index(conn, "t").expect("a table");
    let tree = Tree::try_for_update(conn, "t", &["c".to_owned()], &[]).expect("an answer");
    let mut leaves = LeafSplitter::new(tree.expect("a plain table"));
    let (mut splitter, mut is_by_leaves) = (db::Splitter::new(&table, rows, None), false);
    while let Some(range) = splitter
        .next_range_by(conn, &mut |rest, rows| {
            leaves.first_of(conn, rest, rows).inspect(|range| is_by_leaves = range.is_some())
        })
        .expect("a range")
    {
        ranges.push((range, is_by_leaves));
        // It follows the row that was the last at the first cut.
        scene.write("INSERT OR IGNORE INTO t (a, b) VALUES (x'ff', x'ff')");
    }
    ranges
}

#[test]
fn ranges_of_leaves_have_each_row_once_whatever_the_keys() {
    for seed in seeds() {
        let mut dice = Dice(seed);
        let page_bytes = dice.pick(&[512, 1024]);
        let (kind, first, has_order) = dice.pick(&[
            ("", "i * i - 9000", true),
            ("TEXT", "printf('%x', i * 7919 % 10007)", true),
            ("", "CASE i % 3 WHEN 0 THEN i / 9 WHEN 1 THEN 't' || char(0) || i ELSE zeroblob(i % 5) END", true),
            ("", "printf('%d%.*c', i, iif(i % 4, 1, 900), 'k')", false),
            ("", "i / 2.0", false),
            ("REAL", "i", false),
        ]);
        let ending = dice.pick(&["", "WITHOUT ROWID", "WITHOUT ROWID"]);
        let (count, rows) = (2000 + dice.below(1000), 300 + dice.below(200) as u64);
        let scene = Scene::new(page_bytes, 0, &format!(
            "CREATE TABLE t (c, b, a {kind}, PRIMARY KEY (a, b)) {ending}; {}
             INSERT INTO t SELECT zeroblob({page_bytes} / 25), i, {first} FROM n; DELETE FROM t WHERE b % 11 = 0",
            numbers(count)
        ));
        let table = db::Table::read_to_index(&scene.conn, "t").expect("a table");
        let select = |sql: &str, range: &db::Range| -> Vec<i64> {
            let bounds = params_from_iter(range.parameters());
            scene.twin.all("", sql, bounds, |row| row.get(0)).expect(sql)
        };
        let whole = db::Range::beyond(None);
        let expected = select(&table.select("b", db::Pick::Range(&whole)), &whole);

        let (ranges, mut found) = (cut_by_leaves(&scene, rows), Vec::new());
        for (range, is_by_leaves) in &ranges {
            let own = select(&table.select("b", db::Pick::Range(range)), range);
            let is_about_right = (rows / 2..2 * rows).contains(&(own.len() as u64));
            assert!(is_about_right || !is_by_leaves || !has_order, "seed {seed}: {}", own.len());
            found.extend(own);
        }
        assert_eq!(found, expected, "seed {seed}");
        let by_leaves = ranges.iter().filter(|range| range.1).count();
        if has_order || ending.is_empty() {
            assert!(by_leaves + 3 >= ranges.len(), "seed {seed}: {by_leaves}");
        } else if kind == "REAL" {
            assert_eq!(by_leaves, 0, "seed {seed}");
        }
    }
}

#[test]
fn a_worker_drafts_the_outer_leaves_only_if_it_edits_all_their_rows() {
    for ending in ["", "WITHOUT ROWID"] {
        let scene = Scene::new(
            512,
            0,
            &format!(
                "CREATE TABLE t (a INT PRIMARY KEY, b, c) {ending}; {} INSERT INTO t SELECT i, 'row ' || i, NULL FROM n",
                numbers(3000)
            ),
        );
        assert!(cut_by_leaves(&scene, 100).iter().all(|range| !range.1), "{ending}");
        let (range, is_by_leaves) = cut_by_leaves(&scene, 500).swap_remove(2);
        assert!(is_by_leaves);
        let (after, through) = range.integers().expect("bounds");
        let tree =
            Tree::try_for_update(&scene.conn, "t", &["c".to_owned()], &[]).expect("an answer");
        for (is_first_whole, is_last_whole) in [(true, true), (true, false), (false, true)] {
            let mut edits = Edits::with_capacity(tree.as_ref().expect("a plain table"), 0);
            for key in after + 1 + i64::from(!is_first_whole)..through + i64::from(is_last_whole) {
                let key = encoded(&[Datum::Integer(key)]);
                edits.set(&key, &encoded(&[Datum::Null]), &key);
            }
            let edits = edits.try_drafted(&scene.conn, db::WalMark::default()).expect("drafts");
            let edits = edits.expect("dense edits");
            let (first, last) = (&edits.drafts[0], &edits.drafts[edits.drafts.len() - 1]);
            assert_eq!(
                (first.edits.start == 0, last.edits.end == edits.len()),
                (is_first_whole, is_last_whole),
                "{ending}"
            );
        }
    }
}

#[test]
fn a_transaction_cuts_a_draft_only_if_it_would_otherwise_be_far_from_its_size() {
    let (scene, edits) = update_scene("");
    let edits =
        edits.try_drafted(&scene.conn, db::WalMark::default()).expect("drafts").expect("dense");
    let (start, end) = (edits.drafts[1].edits.start, edits.drafts[1].edits.end);
    let (size, any) = (end - start, usize::MAX);
    for (count, most, alone, after_others) in [
        (size / 3, any, start + size / 3, start),
        (size * 2 / 3, any, start + size * 2 / 3, end),
        (size * 4 / 5, any, end, end),
        (size * 4 / 5, size - 1, start + size * 4 / 5, start),
        (size * 5 / 4, any, end, end),
        (any, any, edits.len(), edits.len()),
    ] {
        assert_eq!(edits.end_between_drafts(start, count, most), alone, "{count} of {size}");
        assert_eq!(edits.end_of_whole_drafts(start, count, most), after_others, "{count}");
    }
}

#[test]
fn an_interior_page_that_overflows_keeps_most_of_its_children() {
    let scene = Scene::new(
        1024,
        2,
        &format!(
            "CREATE TABLE t (k INTEGER PRIMARY KEY, a, c) WITHOUT ROWID; {}
         INSERT INTO t SELECT i * 7919 % 20011, zeroblob(30), NULL FROM n",
            numbers(20_010)
        ),
    );
    let tree = Tree::try_for_update(&scene.conn, "t", &["c".to_owned()], &[]).expect("an answer");
    let mut edits = Edits::with_capacity(&tree.expect("a plain table"), 0);
    for key in 1..=20_010 {
        let [key, old, new] = [Datum::Integer(key), Datum::Null, Datum::Integer(1 << 40)];
        edits.set(&encoded(&[key]), &encoded(&[old]), &encoded(&[new]));
    }
    // The last four characters of a path name a page within its parent.
    let read_parents = || -> std::collections::HashMap<u32, u32> {
        let sql = "WITH pages AS MATERIALIZED (SELECT * FROM dbstat WHERE name = 't')
                   SELECT leaf.pageno, parent.pageno FROM pages AS leaf JOIN pages AS parent
                   ON parent.path = substr(leaf.path, 1, length(leaf.path) - 4) WHERE leaf.pagetype = 'leaf'";
        scene.conn.all("", sql, [], |row| row.try_into()).expect("pages").into_iter().collect()
    };
    let before = read_parents();
    let edits = edits.try_drafted(&scene.conn, db::WalMark::default()).expect("drafts");
    let all = Selection { edits: edits.expect("dense"), numbers: 0..20_010, omitted: Vec::new() };
    assert!(scene.store(&all, &|| (), &|_, _| ()));
    assert_eq!(scene.conn.setting::<String>("integrity_check").expect("a verdict"), "ok");

    let after = read_parents();
    let moved = before.iter().filter(|(leaf, parent)| after[leaf] != **parent).count();
    assert!((1..before.len() / 4).contains(&moved), "{moved} of {}", before.len());
}
