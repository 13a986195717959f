"""Jobs with --pause-readers, beside transactions after a plain BEGIN, long reads, checkpoints and kills.

The application is one thread without a busy timeout, so only dotfill can make a transaction fail. The manual allows
that for a transaction of 100 ms, and for one that shares the snapshot of a long read. A busy machine can stretch
any transaction.
"""

import sqlite3
import time

from harness import main, require

ROWS = 10_000
SCHEMA = f"""PRAGMA journal_mode = WAL; CREATE TABLE visits(n); INSERT INTO visits VALUES (0);
    CREATE TABLE events(id INTEGER PRIMARY KEY, hits INTEGER, token TEXT, price INTEGER);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
    INSERT INTO events SELECT i, 0, printf('%040d', i * 7919 % 10007), i FROM n;
    CREATE INDEX by_token ON events(token)"""
JOBS = [
    ("UPDATE events SET price = price * 100", "--in-place"),
    ("UPDATE events SET price = price * 100", "--atomic"),
    ("DELETE FROM events WHERE id % 3 = 0", "--in-place"),
    ("CREATE INDEX by_hits ON events(hits, token)", "--online-indexes"),
]
#: Their seconds. Some are open when dotfill stops waiting for the read.
WRITES_BESIDE_A_READ = (0, 0.06, 0.06, 0.06)
SUMS = "SELECT count(*), sum(hits), sum(price), (SELECT n FROM visits) FROM events NOT INDEXED"


class Application:
    def __init__(self, history):
        self.history = history
        self.writer, *self.readers = (self.connect(history.folder / "a.db") for _ in range(6))
        self.mirror = self.connect(":memory:")
        for db in (self.writer, self.mirror):
            db.executescript(SCHEMA)
        self.snapshots = {}
        self.committed = time.monotonic()

    def connect(self, path):
        db = sqlite3.connect(path, isolation_level=None, timeout=0)
        # A cache would hide a snapshot whose pages were overwritten.
        db.executescript("PRAGMA synchronous = OFF; PRAGMA cache_size = 1")
        self.history.cleanup.callback(db.close)
        return db

    def write(self, seconds=0):
        """Both exceptions need 100 ms without a commit of the application."""
        rng = self.history.random
        update = f"UPDATE events SET hits = hits + 1 WHERE id = {rng.randint(1, ROWS)}"
        try:
            self.writer.execute("BEGIN")
            [(visits,)] = self.writer.execute("SELECT n FROM visits")
            time.sleep(seconds or rng.choice([0, 0.001, 0.003]))
            self.writer.execute("UPDATE visits SET n = ?", [visits + 1])
            self.writer.execute(update)
            committing = time.monotonic()
            self.writer.execute("COMMIT")
        except sqlite3.OperationalError as error:
            self.writer.rollback()
            waited = time.monotonic() - self.committed
            require("is locked" in str(error) and waited >= 0.1, f"a transaction fails after {waited:.3f} s: {error}")
            self.history.counts["slow transactions that failed"] += 1
            return
        self.committed = committing
        self.mirror.executescript(f"UPDATE visits SET n = n + 1; {update}")
        self.history.counts["transactions"] += 1

    def toggle_snapshot(self, reader):
        if reader in self.snapshots:
            require(reader.execute(SUMS).fetchall() == self.snapshots.pop(reader), "a snapshot has changed")
            reader.rollback()
            self.history.counts["snapshots"] += 1
        else:
            reader.execute("BEGIN")
            self.snapshots[reader] = reader.execute(SUMS).fetchall()
            for seconds in WRITES_BESIDE_A_READ:
                self.write(seconds)

    def checkpoint(self):
        mode = self.history.random.choice(["PASSIVE", "FULL", "RESTART", "TRUNCATE"])
        [(busy, _, _)] = self.writer.execute(f"PRAGMA wal_checkpoint({mode})")
        self.history.counts["checkpoints"] += not busy


def play(history):
    rng = history.random
    app = Application(history)
    sql, way = JOBS[history.seed % len(JOBS)]
    (history.folder / "m.sql").write_text(sql)
    rest = rng.choice([0, 0.002, 0.01])
    readers = app.readers[: rng.choice([0, 1, 2, 4, 5])]
    history.note(f"rests of {rest} s, {len(readers)} readers")
    flags = [way, "--pause-readers", "--lease-seconds", 1, "--batch-rows-max", rng.choice([200, 2000])]
    for steps in [*(rng.randint(10, 150) for _ in range(rng.randint(1, 2))), float("inf")]:
        job = history.start("run", "m.sql", "--db", "a.db", *flags)
        while job.code is None and steps > 0:
            steps -= 1
            app.write()
            if readers and rng.random() < 0.03:
                app.toggle_snapshot(rng.choice(readers))
            if rng.random() < 0.05:
                app.checkpoint()
            time.sleep(rest)
        history.counts["kills"] += job.code is None
        job.kill()
        job.expect(0, -9)
    job.expect(0)
    for reader in list(app.snapshots):
        app.toggle_snapshot(reader)
    app.mirror.execute(sql)
    for query in ("SELECT * FROM events ORDER BY id", "SELECT n FROM visits", "PRAGMA integrity_check"):
        require(app.writer.execute(query).fetchall() == app.mirror.execute(query).fetchall(), f"{query} differs")


if __name__ == "__main__":
    main(play)
