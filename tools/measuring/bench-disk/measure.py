"""Compares the disk that `dotfill plan` announces with the most that `dotfill run` then takes. Needs Linux.

The peak is the growth of the database, its WAL, and the temporary files that the process has open, sampled every two
milliseconds. The databases are made in TMPDIR. Exits with 1 unless every estimate is within 1.5 times its peak, or
within 1 MiB of it. A proof that cannot run in parts may also take the temporary disk that the plan lists separately.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

MIB = 1 << 20
FACTOR = 1.5

COLUMNS = "id TEXT PRIMARY KEY NOT NULL, shop INTEGER, email TEXT, state INTEGER, {}, note TEXT"
INDEXES = "CREATE INDEX orders_shop ON orders (shop); CREATE INDEX orders_email ON orders (email);"
# The view `n` has the numbers from 1 to `size.rows`. The writer changes `orders.note`.
ORDERS = f"""CREATE TABLE orders ({COLUMNS.format("cents INTEGER")});
    INSERT INTO orders SELECT noise(16), i * 7919 % 5003, 'Buyer' || noise(5) || '@Example.org', i * 31 % 4,
        i * 104729 % 100003, noise(40) FROM n; {INDEXES}"""
FAMILY = """CREATE TABLE orders (id INTEGER PRIMARY KEY, note TEXT);
    INSERT INTO orders SELECT i, noise(40) FROM n, size WHERE i <= rows / 10;
    CREATE TABLE items (id INTEGER PRIMARY KEY, parent INTEGER {}, body TEXT);
    INSERT INTO items SELECT i, {}, noise(80) FROM n, size; CREATE INDEX items_parent ON items (parent);"""
CASCADE, EVEN, SKEWED = "REFERENCES orders ON DELETE CASCADE", "1 + (i - 1) / 10", "iif(i % 5, 77, 1 + (i - 1) / 10)"
TRIGGER = "CREATE TRIGGER tidy AFTER DELETE ON orders BEGIN DELETE FROM items WHERE parent = old.id; END;"
SEARCH = "CREATE VIRTUAL TABLE search USING fts5(email, note); INSERT INTO search SELECT email, note FROM orders;"
FILL = "ALTER TABLE orders ADD domain TEXT; UPDATE orders SET domain = substr(email, instr(email, '@'))"
LOWER = "UPDATE orders SET email = lower(email)"
PURGE = "DELETE FROM orders WHERE state > 0"
COPY = "CREATE TABLE mails (id TEXT PRIMARY KEY NOT NULL, email TEXT); INSERT INTO mails SELECT id, email FROM orders"
INDEX = "CREATE INDEX orders_note ON orders (state, note)"
ONE_PARENT = "DELETE FROM orders WHERE id = 77"


class Job(NamedTuple):
    sql: str
    flags: str = ""
    schema: str = ORDERS


def rebuild(column: str, value: str, options: str = "") -> str:
    return f"""CREATE TABLE fresh ({COLUMNS.format(column)}) {options};
        INSERT INTO fresh SELECT id, shop, email, state, {value}, note FROM orders;
        DROP TABLE orders; ALTER TABLE fresh RENAME TO orders; {INDEXES}"""


JOBS = {
    "column": Job(FILL),
    "column-atomic": Job(FILL, "--atomic"),
    "indexed-column": Job(LOWER),
    "indexed-column-atomic": Job(LOWER, "--atomic"),
    "purge": Job(PURGE),
    "purge-no-undo": Job(PURGE, "--no-undo"),
    "purge-atomic": Job(PURGE, "--atomic"),
    "expire": Job("DELETE FROM orders WHERE rowid <= (SELECT max(rowid) / 50 FROM orders)"),
    "rare-rows": Job("UPDATE orders SET state = 9 WHERE rowid = 1"),
    "newest-rows": Job("DELETE FROM orders WHERE rowid > (SELECT max(rowid) * 0.995 FROM orders)"),
    "grouped": Job("CREATE TABLE latest AS SELECT email, max(note) AS note FROM orders GROUP BY email"),
    "copy": Job(COPY),
    "copy-atomic": Job(COPY, "--atomic"),
    "constraint": Job(rebuild("cents INTEGER NOT NULL", "cents")),
    "convert": Job(rebuild("euros REAL", "cents / 100.0")),
    "convert-reversible": Job(rebuild("euros REAL", "cents / 100.0"), "--reversible"),
    "convert-in-place": Job(rebuild("euros REAL", "cents / 100.0"), "--in-place"),
    "without-rowid": Job(rebuild("cents INTEGER", "cents", "WITHOUT ROWID")),
    "drop-column": Job("ALTER TABLE orders DROP cents"),
    "few-rows": Job("UPDATE orders SET state = 9 WHERE cents < 100; ALTER TABLE orders RENAME state TO stage"),
    "duplicates": Job(
        "DELETE FROM orders WHERE rowid NOT IN (SELECT min(rowid) FROM orders GROUP BY email);"
        "CREATE UNIQUE INDEX orders_one ON orders (email)"
    ),
    "index": Job(INDEX, "--online-indexes"),
    "index-locked": Job(INDEX, "--max-lock 10m"),
    "search": Job(SEARCH),
    "search-purge": Job("DELETE FROM search WHERE rowid % 2", "", ORDERS + SEARCH),
    "locked": Job(f"{LOWER}; CREATE TABLE total AS SELECT changes() AS n", "--max-lock 10m"),
    "vacuum": Job("VACUUM", "--max-lock 10m"),
    "free-pages": Job(
        "ALTER TABLE orders DROP cents", "", ORDERS + "CREATE TABLE gone AS SELECT * FROM orders; DROP TABLE gone;"
    ),
    "cascade": Job("DELETE FROM orders WHERE id % 3 = 0", "", FAMILY.format(CASCADE, EVEN)),
    "one-parent": Job(ONE_PARENT, "", FAMILY.format(CASCADE, SKEWED)),
    "one-parent-scattered": Job(ONE_PARENT, "", FAMILY.format(CASCADE, "70 + i % 20")),
    "one-parent-adjacent": Job(ONE_PARENT, "", FAMILY.format(CASCADE, "76 + i * 3 / rows")),
    "one-parent-atomic": Job(ONE_PARENT, "--atomic", FAMILY.format(CASCADE, SKEWED)),
    "one-parent-trigger": Job(ONE_PARENT, "", FAMILY.format("", SKEWED) + TRIGGER),
    "one-parent-set-null": Job(ONE_PARENT, "", FAMILY.format("REFERENCES orders ON DELETE SET NULL", SKEWED)),
    "large-rows-last": Job(
        "ALTER TABLE orders DROP cents",
        "",
        ORDERS + "UPDATE orders SET note = noise(100000) WHERE rowid > (SELECT rows * 0.998 FROM size);",
    ),
}


def make(path: Path, schema: str, rows: int) -> None:
    seeded = random.Random(1)
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as conn:
        conn.create_function("noise", 1, lambda length: seeded.randbytes(length).hex())
        conn.executescript(f"""PRAGMA cache_size = -500000; CREATE TEMP VIEW size AS SELECT {rows} AS rows;
            CREATE TEMP VIEW n AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows}) SELECT i FROM n;
            BEGIN; {schema} COMMIT; PRAGMA journal_mode = WAL""")


@contextlib.contextmanager
def writer(db: Path, rows: int) -> Iterator[None]:
    """Commits 100 times a second."""
    began, ended = threading.Event(), threading.Event()

    def write() -> None:
        with contextlib.closing(sqlite3.connect(db, timeout=600, isolation_level=None)) as conn:
            conn.execute("PRAGMA synchronous = NORMAL")
            [(key,)] = conn.execute("SELECT id FROM orders WHERE rowid = ?", (rows // 100,))
            began.set()
            while not ended.wait(0.01):
                conn.execute("UPDATE orders SET note = hex(randomblob(40)) WHERE id = ?", (key,))

    thread = threading.Thread(target=write)
    thread.start()
    try:
        began.wait(10)
        yield
    finally:
        ended.set()
        thread.join()


def usage(db: Path, pid: int) -> tuple[int, int, int]:
    """The bytes of the database, of its WAL, and of the temporary files."""
    own, temporary = {str(db): 0, f"{db}-wal": 0}, {}
    with contextlib.suppress(OSError):
        for entry in os.scandir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                name, stat = os.readlink(entry), entry.stat()
                if name in own:
                    own[name] = os.stat(name).st_size
                elif name.startswith(str(db.parent)) and name == os.readlink(entry):
                    temporary[stat.st_ino] = stat.st_blocks * 512
    return own[str(db)], own[f"{db}-wal"], sum(temporary.values())


def measure(program: Path, job: Job, db: Path) -> tuple[int, int, tuple[int, int, int]]:
    """The estimate, the plan's limit for a proof that has needed disk, and the parts of the peak."""
    file = db.with_name("job.sql")
    file.write_text(job.sql)
    arguments = [str(file), "--db", str(db), "--json", *job.flags.split()]
    environment = {**os.environ, "TMPDIR": str(db.parent), "SQLITE_TMPDIR": str(db.parent)}
    plan = json.loads(subprocess.check_output([program, "plan", *arguments], env=environment))

    before = db.stat().st_size
    peak = (before, 0, 0)
    with tempfile.TemporaryFile("w+") as log:
        run = subprocess.Popen([program, "run", "-q", *arguments], env=environment, stdout=log)
        while run.poll() is None:
            peak = max(peak, usage(db, run.pid), key=sum)
            time.sleep(0.002)
        log.seek(0)
        if run.returncode:
            sys.exit(f"dotfill run has failed: {log.read()}")
        proof = plan["proof_bytes"] or 0 if json.load(log).get("copy_proof_bytes") else 0
    return plan["disk_bytes"], proof, (peak[0] - before, peak[1], peak[2])


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/bench-disk", description=__doc__)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"by default all: {', '.join(JOBS)}")
    parser.add_argument("--dotfill", type=Path, default=Path(__file__).parents[3] / "target/release/dotfill")
    parser.add_argument("--rows", type=int, default=200_000, help="at least 1,000")
    parser.add_argument("--live", action="store_true", help="beside a writer that commits 100 times a second")
    options = parser.parse_args()
    if options.rows < 1000 or set(options.jobs) - set(JOBS):
        parser.error("give at least 1,000 rows, and only the jobs that --help lists")
    if not options.dotfill.is_file():
        parser.error(f"{options.dotfill} does not exist; run `cargo build --release`, or pass --dotfill")

    names, within = options.jobs or list(JOBS), 0
    print(f"{'MiB':24}" + "".join(f"{head:>10}" for head in ("plan", "peak", "file", "WAL", "temporary", "plan/peak")))
    with tempfile.TemporaryDirectory() as root:
        for name in names:
            job = JOBS[name]
            base = Path(root, f"{hash(job.schema)}.db")
            if not base.exists():
                make(base, job.schema, options.rows)
            with tempfile.TemporaryDirectory(dir=root) as folder:
                db = Path(shutil.copy(base, folder)).resolve()
                with writer(db, options.rows) if options.live else contextlib.nullcontext():
                    planned, proof, parts = measure(options.dotfill.resolve(), job, db)
            peak = max(sum(parts), 1)
            holds = planned / FACTOR <= peak <= planned * FACTOR + proof or abs(planned - peak) <= MIB
            within += holds
            sizes = "".join(f"{size / MIB:10.1f}" for size in (planned, peak, *parts))
            remark = (f"  and up to {proof / MIB:.0f} for the proof" if proof else "") + ("" if holds else "  outside")
            print(f"{name:24}{sizes}{planned / peak:10.2f}{remark}", flush=True)
    print(f"{within} of {len(names)} are within {FACTOR} times or 1 MiB")
    return int(within < len(names))


if __name__ == "__main__":
    sys.exit(main())
