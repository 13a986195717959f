"""The promises of the page `guarantees` that belong to no single feature. The seed selects one of `PROMISES`.

Limits are judged from outside, by bounds that a slow machine cannot break: a least time, and largest sizes.
"""

import os
import pwd
import sqlite3
import struct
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
    run = history.start("run", *job, limit, value, "--threads", history.threads(1, 2, 3))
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


def list_transaction_bytes(wal):
    """Returns the bytes that each transaction has written and cleared. The log must never have restarted."""
    (page,) = struct.unpack_from(">I", wal, 8)
    sizes = [[0, 0]]
    for frame in range(32, len(wal) - page, 24 + page):
        is_cleared = wal[frame + 24 : frame + 24 + page] == bytes(page)
        sizes[-1][is_cleared] += page
        # Only the last frame of a transaction has the size of the database.
        if any(wal[frame + 4 : frame + 8]):
            sizes.append([0, 0])
    return zip(*sizes, strict=True)


def writers_wait_for_one_batch(history):
    """A writer waits for one transaction. Its duration depends on the machine, so this judges its size."""
    rows, width, batch = 2400, 1000, history.random.randint(100, 300)
    db, job = create_table(history, rows, width), write_column(history)
    (history.folder / "m.sql").write_text("UPDATE t SET label = upper(source);")
    way = history.random.choice([["m.toml"], ["m.sql", "--in-place"], ["m.sql", "--atomic"]])
    # This snapshot keeps every transaction in the log.
    db.executescript("UPDATE t SET n = 0 WHERE id = 1; BEGIN; SELECT * FROM t LIMIT 1")
    history.run("run", *way, *job[1:], "--batch-rows-max", batch).expect(0)
    sizes, cleared = list_transaction_bytes((history.folder / "app.db-wal").read_bytes())
    db.execute("COMMIT")
    require(sum(sizes) >= rows * width and not count_wrong(db), f"the log lacks rows: {sizes}")
    # Pages are not full, and each transaction also stores its checkpoint.
    require(max(sizes) <= 2 * batch * width + (128 << 10), f"a transaction has more than one batch: {sizes}")
    # A cut-over clears the pages of the former rows without reading those rows, so that has its own limit.
    require(max(cleared) <= 1 << 20, f"a transaction clears too many pages: {cleared}")


class ReplicatedTable:
    def __init__(self, history, rows):
        tool = Path(__file__).parents[2] / "tools/crsqlite"
        self.extension = os.environ.get("DOTFILL_TEST_CRSQLITE") or subprocess.check_output([tool], text=True).strip()
        self.history, self.db = history, create_table(history, rows)
        self.query("ALTER TABLE t DROP COLUMN label; SELECT crsql_as_crr('t')")

    def query(self, sql):
        command = ["sqlite3", "-bail", "app.db", f'.load "{self.extension}"', sql, "SELECT crsql_finalize()"]
        return subprocess.check_output(command, cwd=self.history.folder, text=True).split()[:-1]

    def fill(self, limit, budget="", code=0):
        """Returns the number of change records in each transaction so far."""
        job = write_column(self.history, more=f'strategy = "replicate"\n[budget]\n{budget}')
        self.history.run("run", *job, "--records-per-transaction", limit, "--crsqlite", self.extension).expect(code)
        require(code or not count_wrong(self.db), "rows are not filled")
        sizes = self.query("SELECT count(*) FROM crsql_changes WHERE cid = 'label' GROUP BY site_id, db_version")
        return [int(size) for size in sizes]


def transactions_have_few_records(history):
    limit = history.random.choice([1, 7, history.random.randint(1, 200)])
    rows = history.random.randint(limit + 1, 5 * limit)
    sizes = ReplicatedTable(history, rows).fill(limit)
    require(sum(sizes) == rows and max(sizes) <= limit, f"{rows} rows went in transactions of {sizes} records")


def budgets_of_records_hold(history):
    random = history.random
    rows, limit, allowed = random.randint(300, 600), random.randint(20, 50), random.randint(1, 200)
    width = random.choice([64, 1000])
    # A record has its value, and less than 100 other bytes.
    key, per_record, enough = random.choice(
        [("wire_bytes_max", width, rows * (width + 100)), ("change_records_per_row_max", 1 / rows, 1)]
    )
    table = ReplicatedTable(history, rows)
    table.query(f"UPDATE t SET source = printf('%{width}d', id)")
    # A command that is repeated gets no new budget, but may write one more transaction.
    for runs in (1, 2):
        records = sum(table.fill(limit, f"{key} = {allowed * per_record}", code=7))
        require(records <= allowed + runs * limit, f"{key} allows {allowed} records, and there are {records}")
    records = sum(table.fill(limit, f"{key} = {enough}"))
    require(records == rows, f"{rows} rows have {records} records")


def the_proof_finds_an_unseen_write(history):
    random, rows = history.random, history.random.choice([3000, 10000])
    db, mirror = create_table(history, rows), create_table(history, rows, name="mirror.db")
    script = ";".join(["UPDATE t SET label = upper(source)", *random.sample(STATEMENTS[:5], random.randint(0, 2))])
    history.note(script)
    (history.folder / "m.sql").write_text(script)
    job = ["run", "m.sql", "--db", "app.db", "--atomic", "--json"]
    first, second = random.choice([(["--stage", 60, "--batch-rows-max", rows // 10], []), (["--prepare"], ["--prove"])])
    history.run(*job, *first).expect(4)
    # No trigger sees this write to a row that is already copied.
    key = random.randint(1, rows // 4)
    try:
        for one in (db, mirror):
            with one.blobopen("t", "source", key) as source:
                source.write(b"x")
    except sqlite3.OperationalError as error:
        require("indexed column" in str(error), f"the write fails: {error}")
        history.counts["writes that a temporary index refuses"] += 1
    run = history.run(*job, *second).expect(0)
    mirror.executescript(script)
    require(dump(db) == dump(mirror), f"the switch has lost the write to row {key}: {run}")
    require(run.json()["copy_proof"] == "passed", f"the switch is not proven: {run}")


def another_user_leaves_no_file(history):
    """Only root can become another user. Anybody else plays one by giving up the right to write the database."""
    random, folder, nobody = history.random, history.folder, pwd.getpwnam("nobody")
    db, job = create_table(history, 300), write_column(history)
    history.run("run", *job).expect(0)
    if random.random() < 0.7:
        db.close()
    for path in folder.iterdir():
        path.chmod(0o444)
    folder.parent.chmod(0o755)
    folder.chmod(random.choice([0o777, 0o777, 0o555]))
    history.cleanup.callback(folder.chmod, 0o755)
    user = dict(user=nobody.pw_uid, group=nobody.pw_gid, extra_groups=[]) if os.geteuid() == 0 else {}
    before = sorted(folder.iterdir())
    # That user may have no access to the program's folder.
    with open(history.program, "rb") as program:
        options = dict(user, executable=f"/proc/self/fd/{program.fileno()}", pass_fds=[program.fileno()])
        for command in random.sample(["status", "verify", "plan", "wait", "report"], 3):
            process = history.start(command, *job, **options).expect(0)
            require(sorted(folder.iterdir()) == before, f"the folder has {os.listdir(folder)}: {process}")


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
    writers_wait_for_one_batch,
    budgets_of_records_hold,
    the_proof_finds_an_unseen_write,
    another_user_leaves_no_file,
]


def play(history):
    promise = PROMISES[history.seed % len(PROMISES)]
    history.note(promise.__name__)
    history.counts[promise.__name__] += 1
    promise(history)


if __name__ == "__main__":
    main(play)
