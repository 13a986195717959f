"""The application: `writer.py JOB DATABASE CRSQLITE` updates random rows until its standard input ends.

It prints an empty line when it is ready, and at the end the wait of each write in ms, counted from when it was due.
"""

import random
import select
import sys
import time
from pathlib import Path

from scenes import SCENES

WRITES_PER_SECOND = 100


def main() -> None:
    job, db, crsqlite = sys.argv[1:]
    choices, waits = random.Random(1), []
    with SCENES[job].connect(Path(db), Path(crsqlite)) as conn:
        print(flush=True)
        due = time.monotonic()
        while not select.select([sys.stdin], [], [], 0)[0]:
            due += choices.expovariate(WRITES_PER_SECOND)
            time.sleep(max(0.0, due - time.monotonic()))
            conn.execute("BEGIN IMMEDIATE")
            conn.execute(
                "UPDATE hosts SET checks = checks + 1 WHERE id = (SELECT min(id) FROM hosts WHERE id > ?)",
                (choices.randbytes(8).hex(),),
            )
            conn.execute("COMMIT")
            waits.append(1000 * (time.monotonic() - due))
    print(*waits)


if __name__ == "__main__":
    main()
