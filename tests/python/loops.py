"""A loop before a drop ends as it does without dotfill if the application's writes come before the command."""

import contextlib
import itertools
import json
import os
import random
import re
import signal
import sqlite3
import time
from multiprocessing.process import BaseProcess
from typing import Any, NamedTuple

from promise import FAST, LONG, WARNING

ROWS = 30
TABLES = [
    "PRAGMA journal_mode = WAL",
    f"DELETE FROM item WHERE id > {ROWS}",
    "CREATE TABLE part (id INTEGER PRIMARY KEY, item INTEGER, note TEXT)",
    "INSERT INTO part SELECT id, id, 'p' || id FROM item",
    "CREATE TABLE copy (id INTEGER PRIMARY KEY, value TEXT)",
]
HAS_BEGUN = "SELECT n FROM _dotfill_changes WHERE rows_passed BETWEEN 3 AND 27 AND NOT filled"
NO_RUNNER = "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM _dotfill_lease WHERE pid IS NOT NULL)"
SLOW = {"batch_rows_max": 3, "rows_per_second": 60}
UNDONE = "the loop is undone"


class Loop(NamedTuple):
    """`$id` and `$old` stand for the visited row's, and `$value` for the result of the query `before`."""

    statements: list[str]
    where: str = "1"
    before: str = "SELECT ''"
    is_repeatable: bool = True


class Kind(NamedTuple):
    loops: list[Loop]
    #: What the application writes behind the loop. `{n}` is 1 the first time, and 2 the second.
    write: str = "UPDATE item SET old = 'edited' WHERE id = {n}"
    #: Whether one row can be undone by itself.
    is_by_row: bool = False
    #: Whether the migration is declared repeatable, so that its code may run again.
    is_declared: bool = False


NAME = "UPDATE item SET name = {} WHERE id = $id"
COPY = "INSERT INTO copy SELECT $id, '$old' WHERE NOT EXISTS (SELECT 1 FROM copy WHERE id = $id)"
#: dotfill holds this statement, and then leaves it to the framework, whose SQLite may round differently.
LOCKS = "CREATE INDEX rounded ON item (round(price, 2))"
PARTS = "(SELECT count(*) FROM part WHERE part.item = $id)"
FIRST = Loop([NAME.format("'$value' || old")], "name GLOB 'n*'", "SELECT 'a'")
SECOND = Loop([NAME.format("'b' || name")], "name NOT GLOB 'b*'")
KINDS = {
    "filter": Kind([Loop([NAME.format("'$old'")], where="name GLOB 'n*'")], is_by_row=True),
    "keeps a value": Kind([Loop([NAME.format("CASE WHEN name GLOB 'n*' THEN old ELSE name END")])], is_by_row=True),
    "dictionary": Kind(
        [Loop([NAME.format("'$value'")], before="SELECT group_concat(old) FROM item WHERE id > 27")],
        "UPDATE item SET old = 'edited' WHERE id = 28 + {n}",
        is_declared=True,
    ),
    "reads first": Kind([Loop([COPY], before="SELECT max(id) FROM part")]),
    "creates once": Kind([Loop([COPY])]),
    "creates once, declared": Kind([Loop([COPY])], is_declared=True),
    "copies a deleted row": Kind([Loop([COPY])], "DELETE FROM item WHERE id = {n}"),
    "child moves": Kind([Loop([NAME.format(f"'$old' || {PARTS}")])], "UPDATE part SET item = 9 WHERE id = {n}"),
    "two loops": Kind([Loop([NAME.format("'$old'")]), Loop([COPY])]),
    "two loops, declared": Kind([Loop([NAME.format("'$old'")]), Loop([COPY])], is_declared=True),
    "two loops on a cell": Kind([FIRST, SECOND], is_by_row=True),
    "deletes children": Kind([Loop(["DELETE FROM part WHERE item = $id AND '$old' <> 'edited'"])]),
    "moves rows": Kind(
        [Loop([COPY, "DELETE FROM item WHERE id = $id AND id % 3 = 0", "UPDATE part SET note = '$old' WHERE id = $id"])]
    ),
}
WAYS = ("once", "twice", "kill", "max_lock")


class Loops:
    """Mixed into a scene of `Deploys`, which also defines `each(loop)`, an operation."""

    #: The kinds and ways of the ordinary run.
    QUICK_LOOPS = (
        ("filter", "twice"),
        ("dictionary", "twice"),
        ("reads first", "once"),
        ("two loops", "twice"),
        ("two loops, declared", "once"),
        ("moves rows", "kill"),
        ("child moves", "max_lock"),
    )

    def write_behind(self: Any, process: BaseProcess, sql: str, undos: int = 0) -> bool:
        """Commits `sql` behind the cursor, after so many `undos`. Returns false if the command has ended first."""
        with contextlib.closing(sqlite3.connect(self.folder / "online.db", isolation_level=None, timeout=60)) as db:
            while process.is_alive():
                time.sleep(0.005)
                # The tables of dotfill come and go.
                with contextlib.suppress(sqlite3.OperationalError), db:
                    db.execute("BEGIN IMMEDIATE")
                    for (n,) in db.execute(HAS_BEGUN).fetchall():
                        has_missed = db.execute(f"SELECT 1 FROM _dotfill_missed_{n}").fetchall()
                        if not has_missed and (self.folder / "log").read_text().count(UNDONE) >= undos:
                            db.execute(sql)
                            self.rows(sql, "alone.db")
                            return True
        return False

    def play(self: Any, name: str, way: str) -> None:
        kind = KINDS[name]
        self.copy("first.db", "online.db")
        self.make_twin()
        (self.folder / "online.db.mail").unlink(missing_ok=True)
        self.numbered(2, self.MAIL, *map(self.each, kind.loops), self.MAIL)
        if kind.is_declared:
            self.declare_repeatable(2)
        self.numbered(3, self.REMOVE)
        limit = {"max_lock": "0s"} if way == "max_lock" else {}
        process = self.start(*self.UP, OPTIONS=json.dumps({**SLOW, **limit}))
        writes = self.write_behind(process, kind.write.format(n=1))
        if way == "kill":
            # It may hit the loop, its undo, or the second attempt.
            process.join(random.Random(name).random())
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.join()
            process = self.start(*self.UP, OPTIONS=FAST)
        elif way != "once":
            writes += self.write_behind(process, kind.write.format(n=2), undos=0 if kind.is_by_row else 1)

        is_predictable = len(kind.loops) == 1 or kind.is_by_row
        must_stop = way == "max_lock" and writes == 2 and not kind.is_by_row
        output = self.finish(process, self.BLOCKED if must_stop else 0)
        if way != "kill" and not kind.is_declared:
            self.assertIn(self.count_mails(), (1, 2) if must_stop else (2,), output)
        if must_stop:
            [table] = set(re.findall(r"table (_dotfill_missed_\d+) has their keys", output))
            self.assertTrue(self.rows(f"SELECT row_key FROM {table}"))
            self.assertNotIn("dotfill forget", output)
            self.python(*self.UP, OPTIONS=json.dumps({**json.loads(FAST), **limit}))
        elif way != "kill" and is_predictable:
            self.assertEqual(output.count(UNDONE), 0 if kind.is_by_row else writes, output)
            self.assertEqual(WARNING in output, writes == 2 and not kind.is_by_row, output)
        self.python(*self.UP, DB="alone.db")
        self.assert_same_as_alone()

    def test_a_loop_before_a_drop_keeps_each_kind_of_write(self: Any) -> None:
        self.write_both(*TABLES)
        self.copy("online.db", "first.db")
        cases = [case for case in itertools.product(KINDS, WAYS) if case != ("two loops, declared", "max_lock")]
        for name, way in cases if LONG else self.QUICK_LOOPS:
            with self.subTest(kind=name, way=way):
                self.play(name, way)

    def test_an_undone_loop_does_not_repeat_the_code_of_a_later_migration(self: Any) -> None:
        self.write_both(*TABLES)
        self.numbered(2, self.each(Loop([COPY])))
        self.declare_repeatable(2)
        self.numbered(3, self.MAIL, self.CHANGE, self.REMOVE)
        self.write_while_mail_waits()

    def test_an_undone_loop_does_not_repeat_the_code_after_it(self: Any) -> None:
        self.write_both(*TABLES)
        self.numbered(2, self.each(Loop([COPY])), self.MAIL)
        self.numbered(3, self.CHANGE, self.REMOVE)
        self.write_while_mail_waits()

    def test_a_loop_that_misses_a_write_just_before_a_plain_loop_repeats_no_code(self: Any) -> None:
        self.write_both(*TABLES)
        self.numbered(2, self.each(Loop([COPY])), self.MAIL, self.LOOP, self.REMOVE)
        self.write_while_mail_waits()

    def write_while_mail_waits(self: Any) -> None:
        """The code waits at its mail until a pipe has a reader. By then, the loop has passed all rows."""
        os.mkfifo(self.folder / "online.db.mail")
        process = self.start(*self.UP)
        self.wait_until(f"SELECT 1 FROM copy WHERE id = {ROWS}", process)
        self.wait_until(NO_RUNNER, process)
        self.write_both("UPDATE item SET old = 'edited' WHERE id = 1")
        with open(os.open(self.folder / "online.db.mail", os.O_RDONLY | os.O_NONBLOCK), "rb") as mails:
            self.assertIn(UNDONE, self.finish(process))
            self.assertEqual(mails.read(), b"m")
        self.python(*self.UP, DB="alone.db")
        self.assert_same_as_alone()

    def test_a_loop_stops_if_code_that_is_not_repeatable_has_read_outdated_rows(self: Any) -> None:
        self.write_both(*TABLES)
        kind = KINDS["dictionary"]
        self.numbered(2, self.MAIL, self.each(kind.loops[0]))
        self.numbered(3, self.REMOVE)
        process = self.start(*self.UP, OPTIONS=json.dumps(SLOW))
        self.assertTrue(self.write_behind(process, kind.write.format(n=1)))
        self.assertIn("what was read from item before `each`", self.finish(process, self.BLOCKED))
        self.assertEqual(self.count_mails(), 1)
        self.assertEqual(self.rows("SELECT * FROM item"), self.rows("SELECT * FROM item", "alone.db"))
        self.both(*self.UP)

    def test_loops_that_cannot_stay_open_repeat_no_code(self: Any) -> None:
        self.write_both(*TABLES)
        self.copy("online.db", "first.db")
        mail, first, second = self.MAIL, self.each(FIRST), self.each(SECOND)
        # No deploy has fewer migrations than the one before it, whose files it replaces.
        deploys = [
            ([[mail, self.sql(LOCKS), self.EACH]], {}),
            ([[mail, first, second, self.LOOP], [self.REMOVE]], {}),
            ([[mail, first], [mail, second, self.LOOP], [self.REMOVE]], {}),
            ([[mail, first], [mail, second], [mail, self.LOOP, self.REMOVE]], {}),
            ([[mail, first], [mail, second, self.EACH], [self.REMOVE]], {}),
            ([[mail, first], [mail, self.EACH], [self.REMOVE]], {"max_lock": "30s"}),
            ([[mail, first], [mail, self.EACH], [self.REMOVE]], {"max_lock": "0s"}),
        ]
        for case, (migrations, limits) in enumerate(deploys):
            with self.subTest(case=case):
                self.copy("first.db", "online.db")
                self.make_twin()
                (self.folder / "online.db.mail").unlink(missing_ok=True)
                for number, operations in enumerate(migrations, 2):
                    self.numbered(number, *operations)
                output = self.python(*self.UP, OPTIONS=json.dumps(limits))
                self.assertEqual(self.count_mails(), sum(one.count(mail) for one in migrations), output)
                self.python(*self.UP, DB="alone.db")
                self.assert_same_as_alone()

    def test_a_last_loop_warns_of_writes_that_decide_its_conflicts(self: Any) -> None:
        self.write_both(*TABLES)
        self.numbered(2, self.each(Loop(["INSERT OR REPLACE INTO copy VALUES ($id % 2, '$old')"])))
        process = self.start(*self.UP, OPTIONS=json.dumps(SLOW))
        self.wait_until("SELECT 1 FROM copy WHERE id = 1", process)
        with contextlib.closing(sqlite3.connect(self.folder / "online.db", timeout=60)) as db:
            db.executescript("BEGIN IMMEDIATE; UPDATE item SET old = 'edited' WHERE id = 1; DELETE FROM copy; COMMIT")
        output = self.finish(process)
        self.assertIn("1 rows of item after `each` had visited them (among their keys: 1)", output)
        self.assertIn("may have written copy while", output)

    def pause_in_second_loop(
        self: Any, second: Loop, *later: object, is_one_migration: bool = False, awaits_pause: bool = False
    ) -> BaseProcess:
        """Starts a deploy of `FIRST` and `second`, and writes behind both. It pauses while `gate` has a row."""
        self.write_both(*TABLES, "CREATE TABLE gate AS SELECT 1 AS is_closed")
        loops = [self.each(FIRST), self.each(second)]
        self.deploy(*loops[is_one_migration:], *later, self.REMOVE)
        if is_one_migration:
            self.numbered(2, *loops)
        limits = {"batch_rows_max": 3, "pause_when": "SELECT count(*) FROM gate, item WHERE name GLOB 'b*'"}
        process = self.start(*self.UP, OPTIONS=json.dumps({**limits, "rows_per_second": 20}))
        self.wait_until("SELECT 1 FROM item WHERE name GLOB 'b*'", process)
        while awaits_pause and "paused" not in (self.folder / "log").read_text():
            self.assertTrue(process.is_alive())
            time.sleep(0.01)
        self.write_both("UPDATE item SET old = 'edited' WHERE id = 1")
        self.write_both("INSERT INTO item (name, price, old) VALUES ('new', 1, 'added')")
        return process

    def open_gate(self: Any, process: BaseProcess) -> str:
        self.write_both("DELETE FROM gate")
        output: str = self.finish(process)
        self.python(*self.UP, DB="alone.db")
        self.assert_same_as_alone()
        return output

    def test_two_loops_visit_a_written_row_again_in_their_order(self: Any) -> None:
        """In Alembic and Rails, the code of the second also reassigns the variable `value` of the first."""
        process = self.pause_in_second_loop(SECOND, is_one_migration=True)
        self.assertNotRegex(self.open_gate(process), f"{WARNING}|{UNDONE}")

    def test_two_loops_continue_in_their_order_after_a_kill(self: Any) -> None:
        self.kill_when("SELECT 1", self.pause_in_second_loop(SECOND))
        self.assertNotRegex(self.open_gate(self.start(*self.UP, OPTIONS=FAST)), f"{WARNING}|{UNDONE}")

    def test_two_loops_part_if_the_first_would_see_what_the_second_writes(self: Any) -> None:
        second = Loop([*SECOND.statements, "UPDATE item SET old = 'gone' WHERE id <> $id"], SECOND.where)
        self.assertIn(UNDONE, self.open_gate(self.pause_in_second_loop(second)))

    def test_two_loops_keep_a_write_between_batches_that_the_second_cannot_follow(self: Any) -> None:
        second = Loop([*SECOND.statements, COPY], SECOND.where)
        self.assertIn(UNDONE, self.open_gate(self.pause_in_second_loop(second, awaits_pause=True)))
        self.assertEqual(self.rows("SELECT name FROM item WHERE id = 1"), [("baedited",)])

    def test_two_loops_keep_a_write_if_a_constraint_refuses_the_undo_of_the_second(self: Any) -> None:
        between = f"a{1:040}"
        self.write_both(f"CREATE UNIQUE INDEX taken ON item(name) WHERE name = '{between}'")
        second = Loop(SECOND.statements, f"{SECOND.where} AND price <> -1")
        process = self.pause_in_second_loop(second, awaits_pause=True)
        self.rows(f"INSERT INTO item (name, price) VALUES ('{between}', -1)")
        self.rows("DELETE FROM gate")
        table = re.findall(r"the rows of table (\w+) with the cause", self.finish(process, self.BLOCKED))[-1]
        self.assertIn(("item", "1", "not undone", "name", between), self.rows(f"SELECT * FROM {table}"))

        self.rows("DELETE FROM item WHERE price = -1")
        self.rows(f"UPDATE item SET name = '{between}' WHERE id = 1")
        self.rows(f"DELETE FROM {table}")
        self.python(*self.UP, OPTIONS=FAST)
        self.assertEqual(self.rows("SELECT name FROM item WHERE id = 1"), [("baedited",)])

    def test_two_loops_end_before_a_plain_loop(self: Any) -> None:
        self.open_gate(self.pause_in_second_loop(SECOND, self.LOOP))
        self.assertEqual(self.rows("SELECT count(*) FROM item WHERE name = 'EDITED'"), [(1,)])

    def test_two_loops_stop_a_drop_if_the_second_cannot_be_undone(self: Any) -> None:
        second = Loop([*SECOND.statements, "REPLACE INTO part VALUES ($id, $id, '$old')"], SECOND.where)
        process = self.pause_in_second_loop(second)
        self.rows("DELETE FROM gate")
        table = re.findall(r"table (\w+) has their keys", self.finish(process, self.BLOCKED))[-1]
        self.assertIn(("item", "1"), self.rows(f"SELECT table_name, row_key FROM {table}"))
        self.assertEqual(self.rows("SELECT old FROM item WHERE id = 1"), [("edited",)])

    def test_a_stop_for_a_write_behind_an_earlier_loop_has_its_keys(self: Any) -> None:
        self.write_both(*TABLES, "CREATE TABLE gate AS SELECT 1 AS is_closed")
        loops = Loop([NAME.format("'$old'")]), Loop([COPY], is_repeatable=False)
        self.deploy(*map(self.each, loops), self.REMOVE)
        self.declare_repeatable(3)
        limits = {"max_lock": "0s", "pause_when": "SELECT count(*) FROM gate, copy"}
        process = self.start(*self.UP, OPTIONS=json.dumps({**SLOW, **limits}))
        self.wait_until("SELECT 1 FROM copy", process)
        self.write_both("UPDATE item SET old = 'edited' WHERE id = 1", "DELETE FROM gate")
        outputs = [self.finish(process, self.BLOCKED)]
        self.write_both("UPDATE item SET old = 'later' WHERE id = 5")
        outputs.append(self.python(*self.UP, code=self.BLOCKED))

        for output in outputs:
            self.assertNotRegex(output, r"dotfill forget \S+-stop")
            [table] = set(re.findall(r"table (_dotfill_missed_\d+) has their keys", output))
        self.assertEqual(self.rows(f"SELECT table_name, row_key FROM {table}"), [("item", "1"), ("item", "5")])
        self.rows(f"UPDATE item SET name = old WHERE id IN (SELECT row_key + 0 FROM {table})")
        self.rows(f"DELETE FROM {table}")
        for db in ("online.db", "alone.db"):
            self.python(*self.UP, DB=db)
        # Knex gives each command another batch number.
        self.assertEqual(self.dump("online.db", "knex_migrations"), self.dump("alone.db", "knex_migrations"))

    def test_a_loop_that_is_not_repeatable_stops_where_its_undo_is_in_doubt(self: Any) -> None:
        self.write_both(*TABLES)
        loop = Loop(["UPDATE item SET price = price * 100, name = old WHERE id = $id"], is_repeatable=False)
        self.deploy(self.each(loop), self.REMOVE)
        self.python(*self.UP, code=self.STOPPED, OPTIONS=json.dumps({"stage": 20, "batch_rows_max": 3}))
        self.rows("UPDATE item SET price = price + 100 WHERE id = 2")
        for _ in range(2):
            output = self.python(*self.UP, code=self.BLOCKED)
        [table] = set(re.findall(r"_dotfill_missed_\d+", output))
        left = self.rows(f"SELECT row_key, column_name, value FROM {table} WHERE cause = 'not undone'")
        self.assertEqual(left, [("2", "price", 2)])
        self.assertEqual(self.rows("SELECT price FROM item WHERE id < 4"), [(1,), (300,), (3,)])

        self.write_both("UPDATE item SET price = 3 WHERE id = 2")
        self.rows(f"DELETE FROM {table}")
        self.assertIn("its code would have to run again", self.python(*self.UP, code=self.BLOCKED))
        self.assertEqual(self.rows("SELECT * FROM item"), self.rows("SELECT * FROM item", "alone.db"))
        self.both(*self.UP)

    def test_an_undo_leaves_what_triggers_have_written_as_after_one_visit(self: Any) -> None:
        audit = "INSERT INTO copy VALUES (NULL, NEW.name)"
        self.write_both(*TABLES, f"CREATE TRIGGER audit AFTER UPDATE OF name ON item BEGIN {audit}; END")
        self.deploy(self.each(KINDS["filter"].loops[0]), self.sql("ALTER TABLE item DROP old"))
        self.python(*self.UP, code=self.STOPPED, OPTIONS=json.dumps({"stage": 20, "batch_rows_max": 3}))
        self.write_both("UPDATE item SET old = 'edited' WHERE id = 2")
        self.assertIn(UNDONE, self.both(*self.UP))
