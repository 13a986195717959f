"""The promises of the page `guarantees` that belong to no single feature. The seed selects one of `PROMISES`.

Limits are judged from outside, by bounds that a slow machine cannot break: a least time, and largest sizes.
"""

import os
import sqlite3
import subprocess
import time
from pathlib import Path

from harness import WAIT_SECONDS, eventually, main, require

# These are valid in any order.
STATEMENTS = [
    "UPDATE t SET n = n + 1",
    "DELETE FROM t WHERE id % 7 = 0",
    "INSERT INTO t (id, source, n) SELECT id + 100000, source, n FROM t WHERE id < 20",
    "ALTER TABLE t ADD COLUMN added TEXT DEFAULT 'x'",
    "ALTER TABLE t DROP COLUMN filler",
    "CREATE TABLE copied AS SELECT id, n FROM t",
    "CREATE INDEX by_n ON t (n)",
    "PRAGMA user_version = 7",
]
# Whether some of these are mistakes depends on the statements before them.
SUSPECTS = [
    "UPDATE t SET added = source",
    "UPDATE t SET filler = NULL",
    "DELETE FROM copied WHERE n > 5",
    "DROP INDEX by_n",
    "UPDATE t SET n = unknown(n)",
    "INSERT INTO t (id, n) VALUES (0)",
    "UPDATE t SET n = 1 WHERE",
    "ALTER TABLE t ADD COLUMN source",
    "CREATE TRIGGER broken AFTER UPDATE ON t BEGIN DELETE FROM copied; END; UPDATE t SET n = 0",
]
FATES = [
    "DROP TABLE t",
    "ALTER TABLE t RENAME TO moved",
    "ALTER TABLE t RENAME source TO origin",
    "ALTER TABLE t RENAME label TO caption",
    "ALTER TABLE t DROP COLUMN filler",
    "CREATE TABLE new AS SELECT * FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t",
    "DROP TABLE t; CREATE TABLE t (id TEXT PRIMARY KEY, n)",
    "ALTER TABLE t RENAME TO moved; CREATE VIEW t AS SELECT * FROM moved",
    "VACUUM",
]


def create_table(history, rows, width=10, name="app.db"):
    db = sqlite3.connect(history.folder / name, timeout=WAIT_SECONDS, isolation_level=None)
    history.cleanup.callback(db.close)
    db.executescript(f"""
        PRAGMA synchronous = OFF;
        CREATE TABLE t (id INTEGER PRIMARY KEY NOT NULL, source TEXT, n INTEGER, filler BLOB, label TEXT);
        WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {rows})
        INSERT INTO t SELECT i, 's' || i, i % 10, zeroblob({width}), NULL FROM s;
        PRAGMA journal_mode = WAL;
        SELECT * FROM t LIMIT 1;""")
    return db


def write_column(history, value="upper(source)", more=""):
    change = f'kind = "column"\ntable = "t"\ncolumn = "label"\ntype = "TEXT"\nvalue = "{value}"'
    (history.folder / "m.toml").write_text(f'id = "m"\n[[change]]\n{change}\n{more}')
    return ["m.toml", "--db", "app.db"]


def count_wrong(db):
    return db.execute("SELECT count(*) FROM t WHERE label IS NOT upper(source)").fetchone()[0]


def dump(db):
    objects = db.execute("SELECT type, name FROM sqlite_schema WHERE name NOT GLOB '*_dotfill*' ORDER BY 2").fetchall()
    rows = [db.execute(f"SELECT * FROM {name} ORDER BY 1").fetchall() for kind, name in objects if kind == "table"]
    return objects, rows, db.execute("PRAGMA user_version").fetchall()


def compare_with_plain_file(history, suspect, prefix, flags):
    """Returns the run if SQLite rejects the file, and whether it has committed anything."""
    random, rows = history.random, history.random.choice([50, 10000])
    db, mirror = create_table(history, rows), create_table(history, rows, name="mirror.db")
    statements = random.sample(STATEMENTS, random.randint(2, 5))
    statements.insert(random.randint(1, len(statements)), suspect)
    script = ";\n".join([*prefix, *statements, ""])
    history.note(script)
    (history.folder / "m.sql").write_text(script)
    before, version = dump(db), db.execute("PRAGMA data_version").fetchall()
    run = history.run("run", "m.sql", "--db", "app.db", "--max-lock", "10m", *flags)
    try:
        mirror.executescript(script)
    except sqlite3.Error:
        require(dump(db) == before, f"a file that fails has changed the tables: {run}")
        return run, version != db.execute("PRAGMA data_version").fetchall()
    require(run.code == 0 and dump(db) == dump(mirror), f"the result is not that of the file in one go: {run}")
    return None, True


def mistakes_come_first(history):
    flags = history.random.choice([[], ["--atomic"], ["--in-place"]])
    run, has_written = compare_with_plain_file(history, history.random.choice(SUSPECTS), [], flags)
    require(not run or run.code == 2 and not has_written, f"the mistake was not refused before any write: {run}")


def a_locked_file_is_atomic(history):
    key = history.random.choice([0, history.random.randint(1, 50)])
    suspect = f"UPDATE t SET source = json(source) WHERE id = {key}"
    create_table(history, 1, name="other.db")
    attach = [f"ATTACH '{history.folder}/other.db' AS other", "UPDATE t SET n = n + (SELECT n FROM other.t)"]
    run, _ = compare_with_plain_file(history, suspect, attach, [])
    require(not run or run.code == 1, f"the failure is not reported: {run}")


def rates_and_sizes_hold(history):
    random = history.random
    rows = random.choice([100, 1000, 10000])
    limit = random.choice(["--rows-per-second", "--bytes-per-second", "--wal-bytes-max", "--bytes-written-max"])
    # The job must rewrite each of these bytes.
    size = rows * 10 if limit == "--rows-per-second" else 8 << 20
    db, job = create_table(history, rows, size // rows), write_column(history)
    value = {"--rows-per-second": rows, "--bytes-per-second": 2 * size, "--wal-bytes-max": size}.get(limit, 2 << 20)
    value = int(value * random.uniform(0.5, 1))
    began, wal = time.monotonic(), [0]
    run = history.start("run", *job, limit, value, "--threads", random.randint(1, 3))
    eventually("it ends", lambda: wal.append((history.folder / "app.db-wal").stat().st_size) or run.code is not None)
    seconds = time.monotonic() - began
    if limit == "--bytes-written-max":
        require(run.code == 7 and count_wrong(db) > rows / 4, f"the budget does not hold: {run}")
        run = history.run("run", *job)
    elif limit == "--wal-bytes-max":
        require(max(wal) <= value, f"the WAL had {max(wal)} bytes")
    else:
        # Each page is written twice. No wait follows the last batch.
        amount = rows if limit == "--rows-per-second" else 2 * size
        require(seconds >= 0.75 * amount / value, f"{amount} took only {seconds} s")
    require(run.code == 0 and not count_wrong(db), f"rows are not filled: {run}")


def transactions_have_few_records(history):
    tool = Path(__file__).parents[2] / "tools/crsqlite"
    extension = os.environ.get("DOTFILL_TEST_CRSQLITE") or subprocess.check_output([tool], text=True).strip()

    def query(sql):
        command = ["sqlite3", "-bail", "app.db", f'.load "{extension}"', sql, "SELECT crsql_finalize()"]
        return subprocess.check_output(command, cwd=history.folder, text=True).split()[:-1]

    limit = history.random.choice([1, 7, history.random.randint(1, 200)])
    rows = history.random.randint(limit + 1, 5 * limit)
    db = create_table(history, rows)
    query("ALTER TABLE t DROP COLUMN label; SELECT crsql_as_crr('t')")
    job = write_column(history, more='strategy = "replicate"')
    history.run("run", *job, "--records-per-transaction", limit, "--crsqlite", extension).expect(0)
    sizes = [*map(int, query("SELECT count(*) FROM crsql_changes WHERE cid = 'label' GROUP BY site_id, db_version"))]
    require(sum(sizes) == rows and max(sizes) <= limit, f"{rows} rows went in transactions of {sizes} records")
    require(not count_wrong(db), "rows are not filled")


def success_compares_every_row(history):
    rows = history.random.choice([50, 10000])
    db, job = create_table(history, rows), write_column(history)
    history.run("run", *job, *history.random.choice([[], ["--stage", 50, "--batch-rows-max", rows // 10]])).expect(0, 4)
    # No trigger sees this write.
    with db.blobopen("t", "source", history.random.choice([1, rows, history.random.randint(1, rows)])) as source:
        source.write(b"x")
    command = history.random.choice(["run", "run", "verify", "close"])
    for process in [history.start(command, *job) for _ in range(2 if command == "run" else 1)]:
        require(process.wait().code != 0 or not count_wrong(db), f"success with a wrong row: {process}")


def a_migration_is_harmless(history):
    random = history.random
    db, job = create_table(history, 300), write_column(history, "json(n) || source")
    history.run("run", *job, *random.choice([[], ["--stage", 30, "--batch-rows-max", 30]])).expect(0, 4)
    fate = random.choice(FATES)
    history.note(fate)
    # The migration's expression fails for these values.
    writes = """REPLACE INTO {0} (id, n) VALUES (1, '['), (1000, x'ff'); UPDATE OR FAIL {0} SET n = '[' WHERE id < 9;
                UPDATE OR REPLACE {0} SET id = 3 WHERE id = 4; DELETE FROM {0} WHERE id = 5;"""
    db.executescript(writes.format("t") + fate)
    tables = [name for kind, name in dump(db)[0] if kind == "table"]
    db.executescript("".join(writes.format(name) for name in tables))
    kept = [db.execute(f"SELECT id, n FROM {name}").fetchall() for name in tables]
    db.close()
    before = {path: path.read_bytes() for path in history.folder.iterdir()}
    for command in random.sample([["status", *job], ["verify", *job], ["plan", *job], ["doctor", *job[1:]]], 2):
        process = history.run(*command)
        require(before == {path: path.read_bytes() for path in history.folder.iterdir()}, f"it has written: {process}")
    history.run("rollback", *job)
    history.run("forget", *job).expect(0)
    db = sqlite3.connect(history.folder / "app.db")
    history.cleanup.callback(db.close)
    names = db.execute("SELECT type, name FROM sqlite_schema ORDER BY 2").fetchall()
    require(names == dump(db)[0], f"objects are left: {names}")
    require(kept == [db.execute(f"SELECT id, n FROM {name}").fetchall() for name in tables], "rows have changed")


PROMISES = [
    mistakes_come_first,
    a_locked_file_is_atomic,
    rates_and_sizes_hold,
    transactions_have_few_records,
    success_compares_every_row,
    a_migration_is_harmless,
]


def play(history):
    promise = PROMISES[history.seed % len(PROMISES)]
    history.note(promise.__name__)
    history.counts[promise.__name__] += 1
    promise(history)


if __name__ == "__main__":
    main(play)
