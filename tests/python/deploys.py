"""What every adapter promises for several migrations, for code that reads rows, and for `each`."""

import contextlib
import json
import sqlite3
import threading
from collections.abc import Iterator

from instances import Instances
from loops import UNDONE, Loops
from promise import LONG, WARNING

FILL = "UPDATE item SET name = upper(old)"
OLD_VERSION = ["UPDATE item SET old = 'edited' WHERE id = 2", "INSERT INTO item (price, old) VALUES (1, 'new')"]


def options(**flags):
    return {"OPTIONS": json.dumps(flags)}


class Deploys(Instances, Loops):
    """Mixed into a scene of `Promise`, which also defines:

    - `numbered(number, *operations)`, which writes a migration, and `declare_repeatable(number)`;
    - `sql(text)`, an operation;
    - `LOOP`, `EACH`, `REPEATABLE`: loops that copy `old` to `name` in upper case. The first two also add 1 to `price`;
    - `ORDERED`, which numbers the rows from the last to the first with `each`; `COMMITS`, whose function commits;
    - `CLEAN`, which reads the highest id, and deletes the rows above it and row 1;
    - `MAIL`, which appends `m` to the file with the database's name and `.mail`;
    - `REFUSED`, `STOPPED`, `BLOCKED`: the framework's exit codes for these outcomes.
    """

    REFUSED = STOPPED = BLOCKED = 1

    def __init_subclass__(cls, **more):
        """What mostly tests dotfill's side of the protocol runs for one framework, except in a long run."""
        super().__init_subclass__(**more)
        if not LONG and cls.__name__ != "Django":
            cls.test_together_applies_nothing_if_one_migration_fails = None
            cls.test_a_loop_that_is_not_repeatable_takes_the_lock_before_a_drop = None
            cls.test_a_loop_that_is_not_repeatable_stops_where_its_undo_is_in_doubt = None
            cls.test_an_undo_leaves_what_triggers_have_written_as_after_one_visit = None
            cls.test_a_stop_for_a_write_behind_an_earlier_loop_has_its_keys = None
            cls.test_two_loops_part_if_the_first_would_see_what_the_second_writes = None
            cls.test_two_loops_end_before_a_plain_loop = None
            cls.test_two_loops_stop_a_drop_if_the_second_cannot_be_undone = None
            cls.QUICK_LOOPS = (("creates once", "twice"), ("creates once, declared", "twice"), ("two loops", "twice"))

    def deploy(self, *migrations):
        for number, operation in enumerate(migrations, 2):
            self.numbered(number, operation)

    def write_both(self, *statements):
        for db in ("online.db", "alone.db"):
            for sql in statements:
                self.rows(sql, db)

    def shrink(self):
        self.write_both("DELETE FROM item WHERE id > 300")

    def test_a_fill_and_the_drop_of_its_source_are_prepared_and_switch_together(self):
        self.deploy(self.sql(FILL), self.INDEX, self.REMOVE)
        output = self.python(*self.UP, code=self.STOPPED, **options(prepare=True))
        self.assertIn("prepared, and not applied", output)
        self.assertNotRegex(output, r"\bOK\b|migrated \(")
        self.assertEqual(self.dump("online.db", without="_dotfill*"), self.dump("alone.db"))

        self.write_both(*OLD_VERSION)
        self.assertNotRegex(self.both(*self.UP), f"{WARNING}|rolling back the")

    def test_together_applies_nothing_if_one_migration_fails(self):
        self.shrink()
        self.deploy(self.INDEX, self.sql("UPDATE item SET id = 1"))
        self.assertIn("UNIQUE", self.python(*self.UP, code=1, **options(together=True)))
        self.assert_same_as_alone()

    def test_the_drop_after_a_plain_loop_keeps_the_lock(self):
        self.shrink()
        self.deploy(self.LOOP, self.INDEX, self.REMOVE)
        output = self.both(*self.UP)
        # The index between them is small, so it gets no warning.
        self.assertEqual(output.count(WARNING), 2, output)
        self.assertRegex(output, r"write `.*each\(")

    def test_code_that_reads_rows_keeps_the_lock(self) -> None:
        self.shrink()
        self.numbered(2, self.CLEAN, self.MAIL)
        self.assertIn("declare the migration repeatable", self.both(*self.UP))
        self.assertEqual((self.folder / "online.db.mail").read_text(), "m")

    def test_code_runs_once_if_the_framework_has_to_run_its_group(self) -> None:
        self.shrink()
        self.numbered(2, self.sql(FILL), self.MAIL)
        self.numbered(3, self.MAIL, self.LOOP)
        self.numbered(4, self.REMOVE)
        self.assertIn(WARNING, self.both(*self.UP))
        self.assertEqual((self.folder / "online.db.mail").read_text(), "mm")

    def test_code_runs_once_if_the_framework_has_to_run_it_after_a_loop(self) -> None:
        self.shrink()
        self.numbered(2, self.REPEATABLE, self.MAIL)
        self.numbered(3, self.MAIL, self.sql("UPDATE item SET price = price + 1"))
        self.numbered(4, self.MAIL, self.LOOP)
        self.numbered(5, self.REMOVE)
        self.assertIn(WARNING, self.both(*self.UP))
        self.assertEqual(self.count_mails(), 3)

    def test_a_command_ends_with_a_table_of_its_locks(self) -> None:
        self.deploy(self.RAISE, self.COUNTED)
        table = "dotfill: 1 migration in .*; none locked; 1 more not reached\n.*2.* not applied\n"
        self.assertRegex(self.python(*self.UP, code=1, FAIL="1"), table)
        locked = r"locked for [\d.]+ m?s +because .* the (result of|number of rows that) a write"
        table = f"dotfill: 2 migrations in .*; 1 locked, for .* in all\n.*2.* online\n.*3.* {locked}"
        self.assertRegex(self.python(*self.UP), table)

    def test_a_refusal_names_the_migration_that_would_lock(self) -> None:
        self.deploy(self.sql(FILL), self.CLEAN)
        output = self.python(*self.UP, code=self.BLOCKED, **options(together=True, prepare=True))
        self.assertRegex(output, f"leave out the option together\\. \\S*3.* then runs {WARNING}")

    def test_a_command_removes_the_sources_that_it_has_stored(self) -> None:
        self.write_both("CREATE TABLE other AS SELECT 1 AS n")
        self.deploy(self.sql("UPDATE other SET n = n + 1"), self.COUNTED)
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)

    def test_max_lock_limits_a_fallback(self):
        self.rows("INSERT INTO item (price, old) SELECT 0, 'a' FROM item, (SELECT 1 FROM item LIMIT 3)")
        self.make_twin()
        self.deploy(self.LOOP)
        self.assertIn("longer than max_lock", self.python(*self.UP, code=self.BLOCKED, **options(max_lock="25ms")))
        self.assert_same_as_alone()

    @contextlib.contextmanager
    def adding_to_prices(self, added):
        done = threading.Event()

        def write():
            with contextlib.closing(sqlite3.connect(self.folder / "online.db", isolation_level=None, timeout=60)) as db:
                while not added or not done.wait(0.005):
                    added.append(len(added) * 7 % 300 + 1)
                    db.execute("UPDATE item SET price = price + 1000 WHERE id = ?", added[-1:])

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def test_a_killed_loop_loses_no_write_and_visits_no_row_twice(self):
        self.shrink()
        self.rows("PRAGMA journal_mode = WAL")
        self.numbered(2, self.INDEX, self.EACH)
        added = []
        process = self.start(*self.UP, **options(rows_per_second=40))
        with self.adding_to_prices(added):
            self.kill_when("SELECT 1 FROM item WHERE id = 9 AND name = old", process)
        status = json.loads(self.python("-m", "dotfill", "status", "--json", "--db=online.db", code=4))
        [(visited,)] = self.rows("SELECT count(*) FROM item WHERE name = old")
        self.assertEqual(status["migrations"][0]["rows_passed"], visited)

        process = self.start(*self.UP, **options(rows_per_second=100_000))
        with self.adding_to_prices(added):
            self.assertNotIn(WARNING, self.finish(process))
        self.python(*self.UP, DB="alone.db")
        with contextlib.closing(sqlite3.connect(self.folder / "alone.db")) as db, db:
            db.executemany("UPDATE item SET price = price + 1000 WHERE id = ?", [[key] for key in added])
        self.assert_same_as_alone()

    def test_an_ordered_query_keeps_its_order(self):
        self.shrink()
        self.deploy(self.ORDERED)
        self.assertIn("another order than the primary key", self.python(*self.UP))
        self.assertEqual(self.rows("SELECT DISTINCT id + price FROM item"), [(300,)])

    def test_the_function_cannot_commit_part_of_a_batch(self):
        self.shrink()
        self.deploy(self.COMMITS)
        self.assertIn("must not commit", self.python(*self.UP, code=self.REFUSED))
        self.deploy(self.EACH)
        self.both(*self.UP)

    @contextlib.contextmanager
    def old_version(self, written: list[str]) -> Iterator[None]:
        """Inserts and updates values of `old`, until that column is gone."""
        done = threading.Event()

        def write() -> None:
            with contextlib.closing(sqlite3.connect(self.folder / "online.db", isolation_level=None, timeout=60)) as db:
                while not done.wait(0.05):
                    value, key = f"w{len(written)}", len(written) // 2 + 1
                    update = f"UPDATE item SET old = ? WHERE id = {key}"
                    insert = "INSERT INTO item (price, old) VALUES (1, ?)"
                    try:
                        db.execute(update if len(written) % 2 else insert, [value])
                    except (sqlite3.OperationalError, sqlite3.IntegrityError):
                        return
                    written.append(value.upper())
                    if key == 300:
                        return

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def test_a_repeatable_loop_switches_together_with_not_null_and_a_drop(self) -> None:
        self.shrink()
        self.rows("UPDATE item SET name = NULL")
        self.rows("PRAGMA journal_mode = WAL")
        self.deploy(self.REPEATABLE, self.CHANGE, self.REMOVE)
        written: list[str] = []
        # The deploy cannot end before the old version has made its third insert.
        is_early = "SELECT count(name) >= 280 AND count(*) < 303 FROM item"
        process = self.start(*self.UP, **options(rows_per_second=300, pause_when=is_early))
        self.wait_until("SELECT 1 FROM item WHERE id = 280 AND name IS NOT NULL", process)
        with self.old_version(written):
            self.assertNotIn(WARNING, self.finish(process))

        self.assertGreater(len(written), 3)
        self.assertCountEqual([name for (name,) in self.rows("SELECT name FROM item WHERE name GLOB 'W*'")], written)
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB '_dotfill*'"), [])

    def test_a_loop_that_is_not_repeatable_takes_the_lock_before_a_drop(self) -> None:
        self.shrink()
        self.deploy(self.EACH, self.REMOVE)
        self.assertRegex(self.both(*self.UP), f"{WARNING}.*repeatable=True")

    def test_a_staged_loop_keeps_the_writes_between_two_commands(self) -> None:
        self.shrink()
        self.deploy(self.REPEATABLE, self.REMOVE)
        self.python(*self.UP, code=self.STOPPED, **options(stage=10))
        self.write_both(*OLD_VERSION)
        self.copy("online.db", "half.db")
        self.assertNotIn(WARNING, self.both(*self.UP))

        self.deploy(self.EACH)
        self.assertIn(UNDONE, self.python(*self.UP, code=self.BLOCKED, DB="half.db"))
        self.python(*self.UP, DB="half.db")
        self.assertEqual(self.rows("SELECT name, price FROM item WHERE id = 2", "half.db"), [("EDITED", 3)])
