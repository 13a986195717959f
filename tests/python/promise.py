"""What every framework's adapter promises. Each test runs one project with and without dotfill."""

import contextlib
import json
import os
import sqlite3
import threading

LONG = os.environ.get("DOTFILL_TEST_LONG") == "1"
ROWS = 5000
#: With shorter rows the table would count as small, and an index on it would not be built in batches.
FILL = (
    f"WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {ROWS}) "
    "INSERT INTO item (name, price, old) SELECT 'n' || x, x, printf('%040d', x) FROM c"
)
WARNING = "under the write lock"
SLOW = json.dumps({"rows_per_second": 200, "batch_rows_max": 20, "online_indexes": True})
#: A command that continues a killed one inherits its limits, unless it has its own.
FAST = json.dumps({"rows_per_second": 10**6, "batch_rows_max": 10_000})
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
                while not (written or errors) or not done.wait(0.02):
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

    def beside_a_writer(self, *words, code=0, **variables):
        self.rows("PRAGMA journal_mode = WAL")
        # A fork must not inherit the writer's connection.
        process = self.start(*words, **variables)
        with self.writer():
            return self.finish(process, code)

    def kill_beside_a_writer(self):
        self.rows("PRAGMA journal_mode = WAL")
        process = self.start(*self.UP, OPTIONS=SLOW)
        with self.writer():
            self.kill_when(HAS_TRIGGER, process)
        self.assertEqual(self.dump("online.db", without="_dotfill*"), self.dump("alone.db"))

    def migrate_online_and_alone(self, *words):
        self.assertNotRegex(self.beside_a_writer(*words, OPTIONS=FAST), f"{WARNING}|rolling back the")
        self.python(*words, DB="alone.db")
        self.assert_same_as_alone()

    def test_forwards_and_backwards_beside_a_writer(self):
        self.change(*self.operations())
        self.migrate_online_and_alone(*self.UP)
        self.migrate_online_and_alone(*self.DOWN)

    def test_a_rollback_journal_returns(self):
        # The database must be too large for a job of one transaction.
        self.rows("CREATE TABLE ballast AS SELECT zeroblob(9000000)")
        self.rows("PRAGMA journal_mode = DELETE")
        self.make_twin()
        self.change(self.DOUBLE, self.CHANGE)
        self.assertNotRegex(self.both(*self.UP), f"{WARNING}|WAL mode")
        self.assertEqual(self.rows("PRAGMA journal_mode"), self.rows("PRAGMA journal_mode", "alone.db"))
        self.assertEqual(list(self.folder.glob("online.db-*")), [])

    def test_a_failure_in_the_code_leaves_nothing(self):
        operations = self.operations()
        for count in range(1 if LONG else len(operations), len(operations) + 1):
            self.change(*operations[:count], self.RAISE)
            self.assertIn("on purpose", self.beside_a_writer(*self.UP, code=1, FAIL="1"))
            self.assert_same_as_alone()

    def test_a_failing_row_leaves_nothing_of_each_operation(self):
        self.rows(f"UPDATE item SET name = NULL WHERE id = {ROWS - 9}")
        self.make_twin()
        for operation in self.operations():
            self.change(*dict.fromkeys([operation, self.CHANGE]))
            output = self.beside_a_writer(*self.UP, code=1)
            self.assertRegex(output, f"{self.NAME}.*, `.*`: .*row \\({ROWS - 9}\\): NOT NULL")
            self.assertNotRegex(output, r"\.sql\b")
            self.assert_same_as_alone()
        self.python(*self.UP, code=1, DB="alone.db")
        self.assert_same_as_alone()

    def test_each_killed_operation_is_continued(self):
        self.copy("online.db", "first.db")
        for operations in [[one] for one in self.operations()] + [self.operations()]:
            self.copy("first.db", "online.db")
            self.make_twin()
            self.change(*operations)
            self.kill_beside_a_writer()
            self.migrate_online_and_alone(*self.UP)

    def test_a_killed_migration_is_withdrawn(self):
        for operations in [[one] for one in self.operations() if LONG] + [self.operations()]:
            self.change(*operations)
            self.kill_beside_a_writer()
            (self.folder / self.FILE).unlink()
            self.python(*self.UP)
            self.assert_same_as_alone()

    def test_the_framework_runs_a_migration_that_uses_a_result(self):
        self.change(self.DOUBLE, self.CHANGE, self.COUNTED, self.RAISE)
        self.assertIn("on purpose", self.python(*self.UP, code=1, FAIL="1"))
        self.assert_same_as_alone()
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)
        self.assertEqual(self.rows("SELECT price FROM item WHERE id = 3"), [(12,)])
