"""What every framework's adapter promises. Each test runs one project with and without dotfill."""

import contextlib
import json
import os
import sqlite3
import threading

LONG = os.environ.get("DOTFILL_TEST_LONG") == "1"
ROWS = 5000
FILL = (
    f"WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {ROWS}) "
    "INSERT INTO item (name, price) SELECT 'n' || x, x FROM c"
)
WARNING = "under the write lock"
SLOW = json.dumps({"rows_per_second": 200, "batch_rows_max": 20, "online_indexes": True})
HAS_TRIGGER = "SELECT 1 FROM sqlite_master WHERE type = 'trigger'"


class Promise:
    """Mixed into a `Scene` whose first migration has created `item(id, name, price, old)`. The scene defines:

    - `CHANGE`, `INDEX`, `REMOVE`, `DOUBLE`: operations that make `name` required, index `price`, remove `old` and
      double `price`; `COUNTED` doubles it and checks the count; `RAISE` fails if FAIL is set;
    - `change(*operations)`, which writes the second migration; `FILE`, its path; `NAME`, what messages call it;
    - `UP` and `DOWN`, the commands.
    """

    def fill(self):
        self.python(*self.UP)
        self.rows(FILL)
        self.make_twin()

    def operations(self):
        return [self.DOUBLE, self.CHANGE, self.INDEX, self.REMOVE]

    def both(self, *words):
        output = self.python(*words)
        self.python(*words, DB="alone.db")
        self.assert_same_as_alone()
        return output

    @contextlib.contextmanager
    def writer(self):
        """Inserts rows that no operation changes, and then gives the twin the same."""
        insert, written, errors, done = "INSERT INTO item (name, price) VALUES (?, 0)", [], [], threading.Event()

        def write():
            with contextlib.closing(sqlite3.connect(self.folder / "online.db", isolation_level=None, timeout=60)) as db:
                while not done.wait(0.02):
                    try:
                        db.execute(insert, [f"w{len(written)}"])
                        written.append([f"w{len(written)}"])
                    except sqlite3.Error as error:
                        errors.append(error)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
        self.assertEqual(errors, [])
        self.assertTrue(written)
        with contextlib.closing(sqlite3.connect(self.folder / "alone.db")) as db, db:
            db.executemany(insert, written)

    def test_forwards_and_backwards_beside_a_writer(self):
        self.change(*self.operations())
        self.rows("PRAGMA journal_mode = WAL")
        for words in (self.UP, self.DOWN):
            # A fork must not inherit the writer's connection.
            process = self.start(*words)
            with self.writer():
                process.join(200)
            output = (self.folder / "log").read_text()
            self.assertEqual(process.exitcode, 0, output)
            self.assertNotIn(WARNING, output)
            self.python(*words, DB="alone.db")
            self.assert_same_as_alone()

    def test_a_failure_leaves_nothing(self):
        operations = self.operations()
        for count in range(1 if LONG else len(operations), len(operations) + 1):
            self.change(*operations[:count], self.RAISE)
            self.assertIn("on purpose", self.python(*self.UP, code=1, FAIL="1"))
            self.assert_same_as_alone()
        for db in ("online.db", "alone.db"):
            self.rows(f"UPDATE item SET name = NULL WHERE id = {ROWS - 9}", db)
        output = self.python(*self.UP, code=1)
        self.assertRegex(output, f"{self.NAME}.*, `.*`: .*row \\({ROWS - 9}\\): NOT NULL")
        self.assertNotRegex(output, r"\.sql\b")
        self.assert_same_as_alone()

    def test_a_killed_migration_is_continued_or_withdrawn(self):
        for operations in [[one] for one in self.operations() if LONG] + [self.operations()]:
            self.change(*operations)
            self.kill_when(HAS_TRIGGER, self.start(*self.UP, OPTIONS=SLOW))
            (self.folder / self.FILE).unlink()
            self.both(*self.UP)
            self.change(*operations)
            self.kill_when(HAS_TRIGGER, self.start(*self.UP, OPTIONS=SLOW))
            self.assertEqual(self.rows("SELECT * FROM item"), self.rows("SELECT * FROM item", "alone.db"))
            self.both(*self.UP)
            if len(operations) == 1:
                self.both(*self.DOWN)

    def test_the_framework_runs_a_migration_that_uses_a_result(self):
        self.change(self.DOUBLE, self.CHANGE, self.COUNTED, self.RAISE)
        self.assertIn("on purpose", self.python(*self.UP, code=1, FAIL="1"))
        self.assert_same_as_alone()
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)
        self.assertEqual(self.rows("SELECT price FROM item WHERE id = 3"), [(12,)])
