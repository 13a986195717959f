//! Filling a column by edits of pages: drafting leaves on several threads, the writer's splice, and
//! the statement that they replace.

use std::path::Path;
use std::sync::Arc;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use dotfill::internal::db::{self, Access, Datum};
use dotfill::internal::stages::{Edits, Selection, Splice, Tree};
use dotfill_storage::db::WalMark;
use rusqlite::Connection;

/// A part is about one transaction beside a writer.
const PARTS: u32 = 64;
const PART_ROWS: u32 = 2000;
const VALUE: &str = "2027-01-03";

fn database(path: &Path, ending: &str) -> Connection {
    std::fs::File::create(path).expect("a file");
    let conn = db::open(path, Access::Write).expect("a database");
    conn.execute_batch(&format!(
        "PRAGMA journal_mode = WAL; PRAGMA cache_size = -100000;
         CREATE TABLE _dotfill_changes (was_plain);
         CREATE TABLE t (id INTEGER PRIMARY KEY, body) {ending};
         WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT {})
         INSERT INTO t SELECT i, printf('%0120d', i) FROM n;
         ALTER TABLE t ADD COLUMN day TEXT; PRAGMA wal_checkpoint(TRUNCATE)",
        PARTS * PART_ROWS
    ))
    .expect("a table");
    conn
}

fn encoded(value: &Datum) -> Vec<u8> {
    let mut bytes = Vec::new();
    db::encode(value.as_ref(), &mut bytes);
    bytes
}

/// Drafts all parts on so many threads.
fn draft(path: &Path, tree: &Arc<Tree>, threads: usize) -> Vec<(u32, Arc<Edits>)> {
    let (old, new) = (encoded(&Datum::Null), encoded(&Datum::Text(VALUE.into())));
    let draft_some = |thread: usize| {
        let conn = db::open(path, Access::Read).expect("a reader");
        let draft_part = |part: u32| {
            let mut edits = Edits::with_capacity(tree, PART_ROWS as usize);
            for id in part * PART_ROWS..(part + 1) * PART_ROWS {
                edits.set(&encoded(&Datum::Integer(id.into())), &old, &new);
            }
            (
                part,
                edits
                    .try_drafted(&conn, WalMark::before_snapshot(&conn))
                    .expect("drafts")
                    .expect("dense edits"),
            )
        };
        (0..PARTS).skip(thread).step_by(threads).map(draft_part).collect::<Vec<_>>()
    };
    let mut parts: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|n| scope.spawn(move || draft_some(n))).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker")).collect()
    });
    parts.sort_by_key(|(part, _)| *part);
    parts
}

fn edits(c: &mut Criterion) {
    let mut group = c.benchmark_group("edits");
    group.sample_size(10);
    group.throughput(Throughput::Elements((PARTS * PART_ROWS).into()));
    for (name, ending) in [("rowids", ""), ("without rowids", "WITHOUT ROWID")] {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.db");
        let conn = database(&path, ending);
        let tree = Tree::try_for_update(&conn, "t", &["day".to_owned()], &[]).expect("an answer");
        let tree = tree.expect("a plain table");
        for threads in [1, 2, 4, 8] {
            group.bench_function(BenchmarkId::new(format!("{name}, draft"), threads), |b| {
                b.iter(|| draft(&path, &tree, threads));
            });
        }

        // Both ways are rolled back, so neither time includes writing the WAL.
        let parts = draft(&path, &tree, 1);
        let rolled_back = |work: &dyn Fn()| {
            conn.execute_batch("BEGIN IMMEDIATE").expect("a transaction");
            work();
            conn.execute_batch("ROLLBACK; PRAGMA shrink_memory").expect("a rollback");
        };
        let splice = |(_, edits): &(u32, Arc<Edits>)| {
            let all =
                Selection { edits: Arc::clone(edits), numbers: 0..edits.len(), omitted: vec![] };
            let plan = Splice::plan(&conn, vec![all], usize::MAX).expect("a plan");
            plan.expect("pages").apply(&conn).expect("written");
        };
        group.bench_function(format!("{name}, splice"), |b| {
            b.iter(|| rolled_back(&|| parts.iter().for_each(splice)));
        });
        group.bench_function(format!("{name}, statement"), |b| {
            b.iter(|| {
                rolled_back(&|| _ = conn.execute("UPDATE t SET day = ?1", [VALUE]).expect("rows"));
            });
        });
    }
    group.finish();
}

criterion_group!(benches, edits);
criterion_main!(benches);
