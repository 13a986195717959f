"""The application: `writer.py JOB DATABASE CRSQLITE` updates random rows until its standard input ends.

It prints an empty line once it is warm, and at the end the wait of each write in ms, counted from when it was due.
"""

import random
import select
import sqlite3
import sys
import time
from pathlib import Path

from scenes import SCENES

WRITES_PER_SECOND = 100
# A server has long since compiled its statements, filled its cache and created the WAL.
WARM_UP_WRITES = 200


def write(conn: sqlite3.Connection, choices: random.Random, last_id: int | str) -> None:
    after = choices.randrange(last_id) if isinstance(last_id, int) else choices.randbytes(8).hex()
    conn.execute("BEGIN IMMEDIATE")
    conn.execute("UPDATE hosts SET checks = checks + 1 WHERE id = (SELECT min(id) FROM hosts WHERE id > ?)", (after,))
    conn.execute("COMMIT")


def main() -> None:
    job, db, crsqlite = sys.argv[1:]
    choices = random.Random()
    waits: list[float] = []
    with SCENES[job].connect(Path(db), Path(crsqlite)) as conn:
        last_id = conn.execute("SELECT max(id) FROM hosts").fetchall()[0][0]
        for _ in range(WARM_UP_WRITES):
            write(conn, choices, last_id)
        print(flush=True)
        due = time.monotonic()
        while not waits or not select.select([sys.stdin], [], [], 0)[0]:
            due += choices.expovariate(WRITES_PER_SECOND)
            time.sleep(max(0.0, due - time.monotonic()))
            write(conn, choices, last_id)
            waits.append(1000 * (time.monotonic() - due))
    print(*waits)


if __name__ == "__main__":
    main()
