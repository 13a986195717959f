"""Measures `each` against the plain loop, and the longest wait of a writer beside it. `tools/bench-each` runs this.

Times are those of the whole command, less those of a command with nothing to do. The exit code is 1 if `each` takes
over 1.3 times as long, or if the writer waits for over 100 ms.
"""

import argparse
import contextlib
import sqlite3
import statistics
import sys
import time

from promise import FILL, ROWS
from test_alembic import Alembic
from test_django import Django
from test_knex import Knex
from test_rails import Rails

SCENES = {scene.__name__.lower(): scene for scene in (Django, Alembic, Rails, Knex)}


def timed(scene, db):
    began = time.monotonic()
    scene.python(*scene.UP, DB=db)
    return time.monotonic() - began


def longest_wait(scene, db):
    """The writer connects when the loop is running, and waits with SQLite's own busy handler."""
    process, longest = scene.start(*scene.UP, DB=db), 0
    while process.is_alive() and not scene.rows("SELECT 1 FROM item WHERE id = 500 AND name = old", db):
        time.sleep(0.05)
    with contextlib.closing(sqlite3.connect(scene.folder / db, isolation_level=None, timeout=60)) as writer:
        writer.execute("PRAGMA synchronous = NORMAL")
        while process.is_alive():
            began = time.monotonic()
            writer.execute("UPDATE item SET price = price + 1 WHERE id = 1")
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.01)
    scene.finish(process)
    return longest


def time_of(scene, loop, db):
    scene.copy("first.db", db)
    scene.deploy(loop)
    return timed(scene, db)


def measure(scene, rows, writer_rows, rounds):
    scene.rows("PRAGMA journal_mode = WAL")
    scene.rows(FILL.replace(str(ROWS), str(rows - ROWS)))
    scene.make_twin()
    scene.copy("online.db", "first.db")
    scene.copy("online.db", "busy.db")
    scene.rows(f"DELETE FROM item WHERE id > {writer_rows}", "busy.db")

    start = timed(scene, "alone.db")
    times = [(time_of(scene, scene.LOOP, "alone.db"), time_of(scene, scene.EACH, "online.db")) for _ in range(rounds)]
    plain, batched = (statistics.median(pair[side] for pair in times) - start for side in (0, 1))
    scene.assertTrue(scene.dump("online.db") == scene.dump("alone.db"), "the two loops have different results")
    return plain, batched, longest_wait(scene, "busy.db")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=SCENES, action="append")
    parser.add_argument("--rows", type=int, default=100_000, help=f"more than {ROWS}")
    parser.add_argument("--writer-rows", type=int, default=10_000, help="the rows of the run beside a writer")
    parser.add_argument("--rounds", type=int, default=1, help="alternates the two loops, and takes the medians")
    given, is_missed = parser.parse_args(), False

    print("| framework | plain loop | `each` | ratio | longest wait |\n|---|--:|--:|--:|--:|", flush=True)
    for name in given.only or SCENES:
        scene = SCENES[name]()
        try:
            scene.setUp()
            plain, batched, wait = measure(scene, given.rows, given.writer_rows, given.rounds)
        finally:
            scene.doCleanups()
        print(f"| {name} | {plain:.1f} s | {batched:.1f} s | {batched / plain:.2f} | {wait * 1e3:.0f} ms |", flush=True)
        is_missed |= batched > 1.3 * plain or wait > 0.1
    return is_missed


if __name__ == "__main__":
    sys.exit(int(main()))
