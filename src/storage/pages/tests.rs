//! `SQLite` is the oracle: it encodes the records, reads the placed trees, and checks the file.

mod sabotage;

use std::collections::BTreeMap;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

use super::access::{Pages, Purpose};
use super::*;
use crate::db::schema::Object;
use crate::db::{self, Access, Datum};

const TREE: &str = "_dotfill_tree";
const ALL: std::ops::RangeInclusive<i64> = i64::MIN..=i64::MAX;

pub(super) struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        usize::try_from(self.0 % bound as u64).expect("below the bound")
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// A database with an empty tree, and a private one with the rows that the tree is to get.
struct Scene {
    _folder: tempfile::TempDir,
    conn: Connection,
    source: PageReader,
    format: Format,
    keys: Keys,
    records: Vec<(i64, Vec<u8>)>,
    rows: Vec<Vec<Datum>>,
}

impl Scene {
    fn random(dice: &mut Dice) -> Self {
        let page_bytes = dice.pick(&[512, 512, 512, 1024, 4096, 8192, 65_536]);
        let format = Format { page_bytes, usable_bytes: page_bytes - dice.pick(&[0, 0, 12, 32]) };
        let encoding = dice.pick(&["UTF-8", "UTF-16le", "UTF-16be"]);
        let keys = dice.pick(&[Keys::Rowids, Keys::Records]);
        let create = match keys {
            Keys::Rowids => format!("CREATE TABLE {TREE} (k INTEGER PRIMARY KEY, v)"),
            Keys::Records => format!("CREATE TABLE {TREE} (k PRIMARY KEY, v) WITHOUT ROWID"),
        };

        let source = PageReader::private(format, encoding).expect("a database");
        source.conn().execute_batch(&create).expect("a table");
        let longest = dice.pick(&[1, 30, page_bytes / 5, page_bytes / 2, page_bytes * 3]);
        let step = dice.pick(&[1, 1000, 1 << 50]);
        let mut key: i64 = dice.pick(&[i64::MIN, -300, 0, 1 << 56]);
        for _ in 0..dice.pick(&[0, 1, 2, 300, 3000]).min(1_500_000 / longest) {
            let insert = format!("INSERT INTO {TREE} VALUES (?1, ?2)");
            source.conn().run("", &insert, (key, "x".repeat(dice.below(longest)))).expect("a row");
            key += 1 + i64::try_from(dice.below(step)).expect("a small step");
        }

        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.db");
        source.conn().execute("VACUUM INTO ?1", [path.to_str()]).expect("a file");
        let conn = db::open(&path, Access::Write).expect("a database");
        conn.execute_batch(&format!(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA cache_size = {}; \
             DELETE FROM {TREE}; CREATE TABLE other (a); \
             {}",
            dice.pick(&[10, 2000]),
            dice.pick(&["", "VACUUM"]),
        ))
        .expect("a schema");
        assert_eq!(Format::of(&conn).expect("a format"), format);
        let records = records(source.conn(), format, ALL);
        let rows = rows(source.conn());
        assert_eq!(records.len(), rows.len());
        Self { _folder: folder, conn, source, format, keys, records, rows }
    }

    /// Gives the file that `mode` of `auto_vacuum`.
    fn with_auto_vacuum(self, mode: u64) -> Self {
        self.sql(&format!("PRAGMA auto_vacuum = {mode}; VACUUM"));
        assert_eq!(self.conn.setting::<u64>("auto_vacuum").expect("a mode"), mode);
        self
    }

    /// Has an application free and take pages, and move some from the end of the file.
    fn vacuum_a_little(&self, dice: &mut Dice) {
        let application =
            Connection::open(self.conn.path().expect("a file")).expect("a connection");
        let (bytes, pages) = (dice.below(8 * self.format.page_bytes), dice.pick(&[1, 3, 40, 0]));
        let sql = format!(
            "PRAGMA synchronous = OFF; INSERT INTO other VALUES (zeroblob({bytes})); \
             DELETE FROM other WHERE rowid = (SELECT min(rowid) FROM other)"
        );
        application.execute_batch(&sql).expect("writes");
        application.pragma(None, "incremental_vacuum", pages, |_| Ok(())).expect("moved pages");
    }

    /// The first scene from `seed` on with a tree of several levels.
    fn large(seed: u64) -> Self {
        let mut scenes = (seed * 100..).map(|seed| Self::random(&mut Dice(seed)));
        scenes.find(|it| it.rows.len() >= 300 && it.format.page_bytes == 512).expect("endless")
    }

    fn pack(&self, rows: std::ops::Range<usize>) -> Leaves {
        let mut packer = Packer::new(self.format, self.keys);
        self.records[rows].iter().for_each(|(rowid, record)| packer.push(*rowid, record));
        packer.finish()
    }

    fn sql(&self, sql: &str) {
        self.conn.execute_batch(sql).expect(sql);
    }

    fn insert(&self, rows: std::ops::Range<usize>) {
        for row in &self.rows[rows] {
            let insert = format!("INSERT INTO {TREE} VALUES (?1, ?2)");
            self.conn.run("", &insert, rusqlite::params_from_iter(row)).expect("a row");
        }
    }

    /// Asks the writing connection, with its cache, and a new one.
    fn check_file(&self) {
        let fresh = Connection::open(self.conn.path().expect("a file")).expect("a connection");
        for conn in [&self.conn, &fresh] {
            assert_eq!(conn.setting::<String>("integrity_check").expect("a verdict"), "ok");
        }
    }
}

fn root(conn: &Connection) -> u32 {
    Object::existing(conn, TREE).expect("the tree").root_page.try_into().expect("a page")
}

fn rows(conn: &Connection) -> Vec<Vec<Datum>> {
    conn.all("", &format!("SELECT * FROM {TREE}"), [], db::cells).expect("rows")
}

fn records(
    conn: &Connection,
    format: Format,
    rowids: std::ops::RangeInclusive<i64>,
) -> Vec<(i64, Vec<u8>)> {
    let mut found = Vec::new();
    walk(&mut pages_of(conn).expect("pages"), format, root(conn), rowids, &mut |rowid, record| {
        found.push((rowid, record.to_vec()));
        Ok(())
    })
    .expect("a sound tree");
    found
}

fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var_os("DOTFILL_TEST_LONG").is_some() { 600 } else { 60 }
}

#[test]
fn every_commit_of_placing_and_freeing_leaves_a_sound_file() {
    let mut prunings = 0;
    for seed in seeds() {
        let mut dice = Dice(seed);
        let mut scene = Scene::random(&mut dice);
        if seed % 3 == 2 {
            scene = scene.with_auto_vacuum(2);
        }
        assert_eq!(obstacle(&scene.conn).expect("an answer"), None, "seed {seed}");
        fill(&scene, &mut dice);
        assert_eq!(records(&scene.conn, scene.format, ALL), scene.records, "seed {seed}");
        if scene.keys == Keys::Rowids && !scene.records.is_empty() {
            let part = &scene.records[dice.below(scene.records.len())..];
            let part = &part[..=dice.below(part.len())];
            let rowids = part[0].0..=part[part.len() - 1].0;
            assert_eq!(records(&scene.conn, scene.format, rowids), part, "seed {seed}");
        }
        prunings += free(&scene, &mut dice);
    }
    assert!(prunings > 20, "{prunings}");
}

/// Between a plan and its transaction, the application moves pages.
#[test]
fn pointer_maps_stay_right_beside_an_application_that_vacuums() {
    let (mut applied, mut outdated) = (0, 0);
    for seed in seeds() {
        let mut dice = Dice(seed + 1000);
        let scene = Scene::random(&mut dice).with_auto_vacuum(1 + seed % 2);
        assert_eq!(obstacle(&scene.conn).expect("an answer"), None, "seed {seed}");
        scene
            .sql("INSERT INTO other VALUES (zeroblob(90000)), (zeroblob(9000)), (zeroblob(90000))");
        let total = scene.rows.len();
        let mut done = 0;
        while done < total {
            let end = total.min(done + 1 + dice.below(total / 3 + 1));
            let leaves = scene.pack(done..end);
            let trees = [(TREE, &[&leaves][..])];
            let placing = Placing::prepare(&scene.conn, &trees).expect("a plan");
            scene.vacuum_a_little(&mut dice);
            scene.sql("BEGIN IMMEDIATE");
            placing.apply(&scene.conn).expect("placed");
            scene.sql(dice.pick(&["COMMIT", "DELETE FROM other WHERE rowid % 2; COMMIT"]));
            scene.check_file();
            done = end;
        }
        // A new root takes the place of a page of the tree.
        scene.sql("CREATE TABLE later (a)");
        assert!(rows(&scene.conn) == scene.rows, "seed {seed}");

        let page_count: usize = scene.conn.setting("page_count").expect("a count");
        loop {
            let mark = db::WalMark::take(&scene.conn);
            scene.sql("BEGIN");
            let pruning = plan_pruning(&scene, page_count / 2, &mut dice);
            scene.sql("COMMIT");
            let Some(pruning) = pruning.expect("a plan") else { break };
            if dice.below(2) == 0 {
                scene.vacuum_a_little(&mut dice);
            }
            scene.sql("BEGIN IMMEDIATE");
            let written = mark.pages_written(&scene.conn);
            let is_applied = written
                .is_some_and(|written| pruning.apply(&scene.conn, &written).expect("an answer"));
            *if is_applied { &mut applied } else { &mut outdated } += 1;
            scene.sql("COMMIT");
            scene.check_file();
        }
        scene.sql(&format!("DROP TABLE {TREE}"));
        scene.vacuum_a_little(&mut dice);
        scene.check_file();
    }
    assert!(applied > 20 && outdated > 3, "{applied} {outdated}");
}

#[test]
fn a_damaged_pointer_map_is_refused() {
    let scene = Scene::large(0).with_auto_vacuum(2);
    scene.insert(0..300);
    scene.sql("BEGIN IMMEDIATE");
    let pruning = Pruning::plan(&scene.conn, TREE, usize::MAX).expect("a plan").expect("pages");
    let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
    pages.write(2, &[]);
    pages.flush().expect("an empty map");
    let error = pruning.apply(&scene.conn, &[]).expect_err("damage");
    assert!(error.to_string().contains("wrong entry in its pointer map"), "{error}");
}

/// Places all rows, with SQL on the same tree before and after in a transaction, and rollbacks.
fn fill(scene: &Scene, dice: &mut Dice) {
    let total = scene.rows.len();
    let mut committed = 0;
    while committed < total {
        let mut done = committed;
        let mut take = |dice: &mut Dice| {
            let most = dice.pick(&[1, 2, 5, total / 6 + 2]);
            let start = done;
            done = total.min(done + dice.below(most));
            start..done
        };
        scene.sql("BEGIN IMMEDIATE; INSERT INTO other VALUES (zeroblob(3000))");
        for _ in 0..=dice.below(3) {
            scene.insert(take(dice));
            let leaves: Vec<Leaves> = (0..dice.below(5)).map(|_| scene.pack(take(dice))).collect();
            place(&scene.conn, &[(TREE, &leaves.iter().collect::<Vec<_>>())]).expect("placed");
        }
        scene.insert(take(dice));
        scene.sql("DELETE FROM other WHERE rowid % 3 = 0");

        if dice.below(6) == 0 {
            scene.sql("ROLLBACK");
        } else {
            scene.sql("COMMIT");
            committed = done;
        }
        scene.check_file();
        assert!(rows(&scene.conn) == scene.rows[..committed]);
    }
}

/// Plans a step alone, or with helpers.
fn plan_pruning(
    scene: &Scene,
    pages_max: usize,
    dice: &mut Dice,
) -> Result<Option<Pruning>, DbError> {
    let (conn, pages) = (&scene.conn, 1 + dice.below(pages_max));
    if pages % 3 == 0 {
        return Pruning::plan(conn, TREE, pages);
    }
    Pruning::plan_with_helpers(conn, TREE, pages, |leaves| super::find_plain(conn, leaves))
}

/// A table in WAL mode with pages of 512 bytes. Row `i` has a BLOB of that `size`.
fn table_of_blobs(rows: u32, size: &str, ending: &str) -> (tempfile::TempDir, Connection) {
    let folder = tempfile::tempdir().expect("a folder");
    let conn = Connection::open(folder.path().join("a.db")).expect("a database");
    conn.execute_batch(&format!(
        "PRAGMA page_size = 512; PRAGMA journal_mode = WAL; CREATE TABLE {TREE} (k INTEGER PRIMARY KEY, v) {ending};
         WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})
         INSERT INTO {TREE} SELECT i, zeroblob({size}) FROM n"
    ))
    .expect("a table");
    (folder, conn)
}

#[test]
fn helpers_read_the_leaves_of_a_plan_and_no_overflow_page_is_lost() {
    for size in ["300", "iif(i = 500, 3000, 300)"] {
        let (_folder, conn) = table_of_blobs(1000, size, "");
        conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
        let plan = Pruning::plan_with_helpers(&conn, TREE, usize::MAX, |leaves| {
            assert_eq!(leaves.len(), 999);
            super::find_plain(&conn, leaves)
        });
        assert!(plan.expect("a plan").expect("pages").apply(&conn, &[]).expect("freed"));
        conn.execute_batch("COMMIT").expect("a commit");
        assert_eq!(conn.setting::<String>("integrity_check").expect("a verdict"), "ok");
        assert!(conn.setting::<u32>("freelist_count").expect("a count") > 990);
    }
}

#[test]
fn stripes_together_have_each_record_once() {
    for (rows, stripes) in [(0, 2), (3, 2), (8000, 1), (8000, 3), (8000, 40)] {
        let (_folder, conn) = table_of_blobs(rows, "iif(i % 97, 60, 900)", "WITHOUT ROWID");
        let (format, root) = (Format::of(&conn).expect("a format"), root(&conn));
        let mut keys = Vec::new();
        for own in 0..stripes {
            let (before, source) = (keys.len(), &mut pages_of(&conn).expect("pages"));
            let visit = &mut |_, record: &[u8]| {
                keys.extend(db::record::values(record).next().and_then(|key| key.as_i64().ok()));
                Ok(())
            };
            walk_stripe(source, format, root, (own, stripes), visit).expect("a walk");
            assert!(stripes == 1 || keys.len() - before < 4000);
        }
        keys.sort_unstable();
        assert!(keys.into_iter().eq(1..=i64::from(rows)), "{rows} rows in {stripes} stripes");
    }
}

/// Returns the number of steps.
fn free(scene: &Scene, dice: &mut Dice) -> usize {
    let page_count: usize = scene.conn.setting("page_count").expect("a count");
    let mut steps = 0;
    loop {
        let mark = db::WalMark::take(&scene.conn);
        scene.sql("BEGIN");
        let pruning = plan_pruning(scene, page_count / 3, dice);
        scene.sql("COMMIT; INSERT INTO other VALUES (zeroblob(3000))");
        let Some(pruning) = pruning.expect("a plan") else { break };

        scene.sql("BEGIN IMMEDIATE");
        let written = mark.pages_written(&scene.conn).expect("the WAL has that insert");
        assert!(pruning.apply(&scene.conn, &written).expect("freed"));
        assert!(!pruning.apply(&scene.conn, &written).expect("an answer"), "the plan is outdated");
        scene.sql("INSERT INTO other VALUES (zeroblob(3000)); COMMIT");
        scene.check_file();
        steps += 1;
    }
    let widest =
        "SELECT ifnull(max(ncell), 1) FROM dbstat WHERE name = ?1 AND pagetype = 'internal'";
    assert_eq!(scene.conn.value::<i64>("", widest, [TREE]).expect("a count"), 1);
    scene.sql(&format!("DROP TABLE {TREE}"));
    scene.check_file();
    steps
}

#[derive(Clone, Default)]
struct Memory(BTreeMap<u32, Vec<u8>>);

impl PageSource for Memory {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        to.copy_from_slice(self.0.get(&page).ok_or_else(|| damaged(page, "does not exist"))?);
        Ok(())
    }
}

impl PageStore for Memory {
    fn write(&mut self, page: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.0.insert(page, bytes.to_vec());
        Ok(())
    }

    fn allocate(&mut self) -> Result<u32, DbError> {
        let page = self.0.last_key_value().map_or(2, |(last, _)| last + 1);
        self.write(page, &[0; 512]).map(|()| page)
    }
}

#[test]
fn a_damaged_page_is_an_error_and_never_a_panic() {
    let mut refused = 0;
    for seed in 0..6 {
        let mut scene = Scene::large(seed);
        let mut sound = Memory::default();
        for page in 1..=scene.source.conn().setting("page_count").expect("a count") {
            let bytes = sound.0.entry(page).or_insert_with(|| vec![0; 512]);
            scene.source.read(page, bytes).expect("a page");
        }
        let root = root(scene.source.conn());
        let mut packer = Packer::new(scene.format, scene.keys);
        packer.push(i64::MAX, &[7; 900]);
        let leaves = packer.finish();

        let mut dice = Dice(seed);
        for _ in 0..100 {
            let mut store = sound.clone();
            let any = 1 + u32::try_from(dice.below(store.0.len())).expect("a page");
            let page = store.0.get_mut(&dice.pick(&[root, any])).expect("a page");
            let reach = dice.pick(&[16, 512]);
            page[dice.below(reach)] ^= 1 << dice.below(8);
            let walked = walk(&mut store, scene.format, root, ALL, &mut |_, _| Ok(()));
            for error in
                [walked, append(&mut store, root, &[&leaves])].into_iter().filter_map(Result::err)
            {
                assert!(is_damage(&error), "{error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn a_rowid_that_is_not_above_the_last_is_refused() {
    let scene = (0..100).map(Scene::large).find(|it| it.keys == Keys::Rowids).expect("a table");
    scene.insert(0..100);
    scene.sql("BEGIN IMMEDIATE");
    let error = place(&scene.conn, &[(TREE, &[&scene.pack(99..200)])]).expect_err("a duplicate");
    assert!(error.to_string().contains("not below"), "{error}");
}

#[test]
#[should_panic(expected = "does not belong to dotfill")]
fn a_tree_of_the_application_is_never_written() {
    let scene = Scene::large(0);
    scene.sql("BEGIN IMMEDIATE");
    let _ = place(&scene.conn, &[("other", &[&scene.pack(0..1)])]);
}

/// A scene whose file has about 300 free pages, in three trunks.
fn with_free_pages(auto_vacuum: u64) -> Scene {
    let scene = Scene::large(0).with_auto_vacuum(auto_vacuum);
    scene.sql("INSERT INTO other VALUES (zeroblob(150000)); DELETE FROM other");
    scene
}

#[test]
fn a_freelist_that_names_a_page_twice_or_a_missing_one_is_refused() {
    let scene = with_free_pages(0);
    let leaves = scene.pack(0..300);
    for is_twice in [true, false] {
        scene.sql("BEGIN IMMEDIATE");
        let pages = Pages::open(&scene.conn, Purpose::Migrating).expect("pages");
        let mut trunk = pages.read(pages.header.first_trunk).expect("a trunk");
        let wrong = if is_twice { pages.header.first_trunk } else { pages.header.page_count + 1 };
        access::write_u32(&mut trunk, 8, wrong);
        pages.write(pages.header.first_trunk, &trunk);
        pages.flush().expect("written");
        let error = place(&scene.conn, &[(TREE, &[&leaves])]).expect_err("damage");
        assert!(error.to_string().contains("the file is damaged"), "{error}");
        scene.sql("ROLLBACK");
    }
}

#[test]
fn placing_keeps_to_the_most_pages_that_the_connection_allows() {
    let scene = Scene::large(0);
    scene.sql("VACUUM; PRAGMA max_page_count = 1; BEGIN IMMEDIATE");
    let error = place(&scene.conn, &[(TREE, &[&scene.pack(0..300)])]).expect_err("no room");
    assert!(error.to_string().contains("full"), "{error}");
    let _ = scene.conn.execute_batch("ROLLBACK");
    scene.check_file();
}

/// The connection has parsed the pages as parts of the former tree, and has them in its cache.
#[test]
fn pages_that_were_freed_or_rolled_back_are_parsed_again() {
    let scene = Scene::large(0);
    scene.sql("PRAGMA cache_size = 20000; BEGIN IMMEDIATE; SAVEPOINT trial");
    scene.insert(100..300);
    scene.sql("ROLLBACK TO trial; RELEASE trial");
    for first in [0, 7] {
        place(&scene.conn, &[(TREE, &[&scene.pack(first..300)])]).expect("placed");
        assert!(rows(&scene.conn) == scene.rows[first..300]);
        let pruning = Pruning::plan(&scene.conn, TREE, usize::MAX).expect("a plan").expect("pages");
        assert!(pruning.apply(&scene.conn, &[]).expect("freed"));
        scene.sql(&format!("DELETE FROM {TREE}"));
    }
    scene.sql("COMMIT");
    scene.check_file();
}

#[test]
fn the_lock_byte_page_is_left_out() {
    place_across_the_lock_byte_page(Scene::large(0));
    place_across_the_lock_byte_page(Scene::large(0).with_auto_vacuum(2));
}

fn place_across_the_lock_byte_page(scene: Scene) {
    scene.sql("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)");
    // A sparse file that ends just before that page. Its new pages belong to nothing.
    let path = std::path::PathBuf::from(scene.conn.path().expect("a file"));
    let leaves = scene.pack(0..300);
    drop(scene.conn);
    let file = std::fs::OpenOptions::new().write(true).open(&path).expect("the file");
    let page_count: u32 = (1 << 30) / 512 - 1;
    file.set_len(u64::from(page_count) * 512).expect("a sparse file");
    std::os::unix::fs::FileExt::write_all_at(&file, &page_count.to_be_bytes(), 28).expect("a size");

    let conn = db::open(&path, Access::Write).expect("a database");
    conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
    place(&conn, &[(TREE, &[&leaves])]).expect("placed");
    conn.execute_batch("COMMIT").expect("committed");
    assert!(conn.setting::<u32>("page_count").expect("a count") > page_count + 2);
    assert!(rows(&conn) == scene.rows[..300]);
}

#[test]
fn a_rollback_journal_is_refused_when_placing() {
    let scene = Scene::large(0);
    scene.sql("PRAGMA journal_mode = DELETE; BEGIN IMMEDIATE");
    assert_eq!(obstacle(&scene.conn).expect("an answer"), None);
    let error = place(&scene.conn, &[(TREE, &[&scene.pack(0..1)])]).expect_err("no WAL");
    assert!(error.to_string().contains("--no-pages"), "{error}");
}

/// The application can take the pages of several trunks, and free them so that only the first trunk is as it was.
#[test]
fn a_write_transaction_notices_a_changed_trunk_below_an_unchanged_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("a.db");
    let create = "PRAGMA page_size = 512; PRAGMA journal_mode = WAL; CREATE TABLE t (a);
                  INSERT INTO t VALUES (zeroblob(220000)); DELETE FROM t";
    Connection::open(&path).and_then(|conn| conn.execute_batch(create)).expect("free pages");
    let conn = db::open(&path, Access::Write).expect("a database");
    let transact = |work: &mut dyn FnMut(&Pages<'_>)| {
        conn.execute_batch("BEGIN IMMEDIATE").expect("the lock");
        work(&Pages::open(&conn, Purpose::Shrinking).expect("pages"));
        conn.execute_batch("COMMIT").expect("a commit");
    };
    let mut list = freelist::Freelist::default();
    let mut refresh = || -> Vec<u32> {
        transact(&mut |pages| list.refresh_exactly(pages).expect("a freelist"));
        list.trunks.iter().map(|trunk| trunk.page).collect()
    };
    let mut expected = refresh();
    assert_eq!(expected.len(), 4);

    expected.swap(2, 3);
    let links = [(expected[1], expected[2]), (expected[2], expected[3]), (expected[3], 0)];
    transact(&mut |pages| {
        for (page, next) in links {
            let mut bytes = pages.read(page).expect("a trunk");
            access::write_u32(&mut bytes, 0, next);
            pages.write(page, &bytes);
        }
        pages.flush().expect("the trunks");
    });
    assert_eq!(conn.setting::<String>("integrity_check").expect("a verdict"), "ok");
    assert_eq!(refresh(), expected);
}
