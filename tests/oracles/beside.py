"""Runs a command beside an application that makes one transaction after each of the command's commits."""

import contextlib
import signal
import sqlite3
import time

from harness import WAIT_SECONDS, require


def connect(history, name):
    db = sqlite3.connect(history.folder / name, timeout=WAIT_SECONDS, isolation_level=None)
    history.cleanup.callback(db.close)
    db.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL")
    return db


def columns_of(db, table):
    return [name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", [table])]


def literal(value):
    return "NULL" if value is None else repr(value)


@contextlib.contextmanager
def transaction(history, db):
    """Often stays open after its writes, so that the job reads the old rows and then waits for the lock."""
    db.execute("BEGIN IMMEDIATE")
    yield
    time.sleep(history.random.choice([0, 0, 0, 0.004, 0.02]))
    db.execute("COMMIT")


def pace(history, rows):
    """Returns flags that spread `rows` over several batches, with time for the application between them."""
    batch = max(1, rows // history.random.choice([4, 6, 10]))
    return ["--batch-rows-max", batch, "--rows-per-second", batch * 60, "--threads", history.threads(1, 2, 3)]


def accompany(history, process, db, write, may_interrupt=True):
    """Calls `write` after each commit to `db` until the process ends. Returns whether it was interrupted."""
    rng = history.random
    commits_left = rng.randrange(1, 16) if may_interrupt and rng.random() < 0.35 else -1
    seen = db.execute("PRAGMA data_version").fetchone()
    deadline = time.monotonic() + WAIT_SECONDS
    while process.code is None:
        require(time.monotonic() < deadline, f"hang: {process.name} does not end")
        version = db.execute("PRAGMA data_version").fetchone()
        if version == seen:
            time.sleep(0.002)
            continue
        seen = version
        write()
        commits_left -= 1
        if commits_left == 0:
            time.sleep(rng.random() * 0.005)
            interrupt(history, process)
            return True
    return False


def interrupt(history, process):
    number = history.random.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGINT])
    history.note(f"{number.name} to {process.name}")
    history.counts["interruptions"] += 1
    process.signal(number)
    process.wait()
    require("panicked" not in process.stderr, str(process))


def complete(history, arguments, db, write, env=None):
    """Repeats a command until it ends without an interruption. The application also writes between the attempts."""
    while True:
        process = history.start(*arguments, env=env)
        if not accompany(history, process, db, write) or process.code == 0:
            return process
        write()
