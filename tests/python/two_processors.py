"""Two builds for different processors continue each other's work, and write the same bytes. Run by tools/aarch64."""

import json
import os
import shutil
import sqlite3
import subprocess
import tempfile
import time
import unittest
from contextlib import closing
from pathlib import Path

PROGRAMS = [os.environ["DOTFILL_TEST_NATIVE"], os.environ["DOTFILL_TEST_EMULATED"]]
ROWS = 5000
SCHEMA = f"""
PRAGMA journal_mode = WAL;
CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, price REAL, picture BLOB);
CREATE INDEX by_name ON products (name);
WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < {ROWS})
INSERT INTO products
SELECT n * 7 - 900, char(200 + n % 3000) || n, nullif(n % 97, 0) / 7.0 - 3, randomblob(n % 9) FROM r;
"""
CUT_OVER = """
ALTER TABLE products ADD COLUMN cents INTEGER;
UPDATE products SET cents = round(price * 100);
ALTER TABLE products DROP COLUMN price;
"""
WRITES = """
UPDATE products SET price = price + 0.005 WHERE id % 50 = 0;
DELETE FROM products WHERE id % 333 = 0;
INSERT INTO products VALUES (-5000, 'first', 1e15, x'ff00'), (90000, 'last', -0.125, NULL);
"""
COLUMNS = 'id = "labels"\n' + "".join(
    f'[[change]]\nkind = "column"\ntable = "products"\ncolumn = "{name}"\ntype = "{kind}"\nvalue = "{value}"\n'
    for name, kind, value in [
        ("label", "TEXT", "name || ' ' || price"),
        ("gross", "REAL", "price * 1.19 + 0.1"),
        ("whole", "INTEGER", "CAST(price * 1e17 AS INTEGER)"),
        ("bytes", "BLOB", "CAST(name || hex(picture) AS BLOB)"),
    ]
)


class TwoProcessors(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.folder / "cents.sql").write_text(CUT_OVER)
        (self.folder / "labels.toml").write_text(COLUMNS)
        self.execute("original.db", SCHEMA)

    def execute(self, db, script):
        with closing(sqlite3.connect(self.folder / db)) as connection:
            connection.executescript(script)

    def rows(self, db):
        with closing(sqlite3.connect(self.folder / db)) as connection:
            self.assertEqual(connection.execute("PRAGMA integrity_check").fetchall(), [("ok",)])
            return connection.execute("SELECT * FROM products ORDER BY id").fetchall()

    def copy(self, db):
        shutil.copy(self.folder / "original.db", self.folder / db)
        return db

    def call(self, program, words, code=0):
        done = subprocess.run([program, *words.split()], cwd=self.folder, capture_output=True, check=False)
        self.assertEqual(done.returncode, code, done)
        return done.stdout

    def copied_rows(self, db):
        """The rows in the cut-over's copy of the table."""
        with closing(sqlite3.connect(self.folder / db, timeout=30)) as connection:
            names = connection.execute(
                "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill*' AND sql LIKE '%cents%'"
            ).fetchall()
            counts = [connection.execute(f'SELECT count(*) FROM "{name}"').fetchone()[0] for (name,) in names]
            return max(counts, default=0)

    def kill_midway(self, program, db):
        words = f"run cents.sql --db {db} --quiet --batch-rows-max 100 --rows-per-second 500".split()
        with subprocess.Popen([program, *words], cwd=self.folder) as run:
            try:
                while self.copied_rows(db) < ROWS // 5:
                    self.assertIsNone(run.poll())
                    time.sleep(0.05)
            finally:
                run.kill()
        self.assertLess(self.copied_rows(db), ROWS)

    def test_a_cut_over_that_one_has_begun_is_finished_by_the_other(self):
        self.execute(self.copy("plain.db"), WRITES + CUT_OVER)
        for number, (first, second) in enumerate([PROGRAMS, PROGRAMS[::-1]]):
            killed, prepared = self.copy(f"killed{number}.db"), self.copy(f"prepared{number}.db")
            self.kill_midway(first, killed)
            self.call(first, f"run cents.sql --db {prepared} --prepare", code=4)
            for db in (killed, prepared):
                with self.subTest(db=db):
                    self.execute(db, WRITES)
                    report = json.loads(self.call(second, f"run cents.sql --db {db} --json"))
                    self.assertEqual(report["outcome"], "done")
                    self.assertEqual(self.rows(db), self.rows("plain.db"))

    def test_digests_and_deltas_are_equal(self):
        digests, deltas = [], []
        for number, program in enumerate(PROGRAMS):
            db = self.copy(f"{number}.db")
            self.call(program, f"run labels.toml --db {db}")
            digests.append(self.call(program, f"digest labels.toml --db {db} --json"))
            self.call(program, f"export labels.toml --db {db} --deltas deltas{number}")
            deltas.append({file.name: file.read_bytes() for file in (self.folder / f"deltas{number}").iterdir()})
        self.assertEqual(digests[0], digests[1])
        self.assertEqual(deltas[0], deltas[1])
        for number, program in enumerate(PROGRAMS):
            late = self.copy(f"late{number}.db")
            self.call(program, f"apply deltas{1 - number} --db {late}")
            self.assertEqual(self.rows(late), self.rows(f"{number}.db"))


if __name__ == "__main__":
    unittest.main()
