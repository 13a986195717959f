"""Conversations with `dotfill adapter` that no framework of the other tests has."""

import contextlib
import json
import os
import re
import sqlite3
import subprocess
from pathlib import Path

from scene import Scene

FILL, DROP = "UPDATE goods SET cents = euros * 100", "ALTER TABLE goods DROP euros"
FIXTURES = Path(__file__).resolve().parents[1] / "releases/fixtures"


class Protocol(Scene):
    def setUp(self):
        super().setUp()
        self.db = sqlite3.connect(self.folder / "online.db", isolation_level=None, timeout=60)
        self.enterContext(contextlib.closing(self.db)).executescript("""
            PRAGMA journal_mode = WAL; CREATE TABLE history (name); CREATE TABLE goods (name, euros, cents);
            INSERT INTO goods VALUES ('a', 1, NULL), ('b', 2, NULL)""")

    def hello(self, protocol, *flags, **members):
        words = ["dotfill", "adapter", f"--db={self.folder / 'online.db'}", "--batch-rows-max=2", *flags]
        self.process = self.enterContext(subprocess.Popen(words, stdin=-1, stdout=-1, text=True))
        self.describe = self.ask("hello", protocol=protocol, history_tables=["history"], **members)["describe"]

    def ask(self, request, **members):
        print(json.dumps({"request": request, **members}), file=self.process.stdin, flush=True)
        answer = json.loads(self.process.stdout.readline())
        return self.ask("released") if answer["answer"] == "release" else answer

    def begin(self, name, *statements, **members):
        self.name = name
        answer = self.ask("begin", migration=name, connection=self.rows(self.describe), **members)
        for sql in statements:
            answer = self.ask("offer", sql=sql, in_transaction=True, needs_result=False)
        return answer

    def end(self, request="commit", **members):
        history = [f"INSERT INTO history VALUES ('{self.name}')"]
        recorded_if = f"SELECT 1 FROM history WHERE name = '{self.name}'"
        members.update(history=history, recorded_if=recorded_if, connection=self.rows(self.describe))
        return self.ask(request, **members)

    def fill_write_and_drop(self, write):
        self.hello(2)
        self.begin("fill", FILL)
        self.end("hold")
        self.begin("drop", position=1, offline=True)
        self.rows(write)
        self.db.execute("BEGIN IMMEDIATE")
        answer = self.ask("watch", sql=DROP, in_transaction=True)
        self.db.execute("ROLLBACK")
        self.process.communicate()
        return answer

    def test_doctor_finds_what_run_would_refuse(self) -> None:
        self.db.executescript("PRAGMA journal_mode = DELETE; CREATE TABLE ballast AS SELECT zeroblob(9000000)")
        (self.folder / "link.db").hardlink_to(self.folder / "online.db")
        doctor = subprocess.run(["dotfill", "doctor", "--db=online.db"], cwd=self.folder, stdout=-1, text=True)
        self.assertEqual(doctor.returncode, 1)
        for problem in (f"process {os.getpid()} has the database open", "journal_mode = WAL", "2 hard links"):
            self.assertIn(problem, " ".join(doctor.stdout.split()))

    def test_another_protocol_is_refused(self):
        self.hello(2)
        for protocol in 1, 3:
            answer = self.ask("hello", protocol=protocol)
            self.assertEqual((answer["answer"], answer["exit_code"]), ("failed", 2))

    def test_a_write_of_replicated_rows_needs_the_option(self) -> None:
        self.db.executescript("CREATE TABLE goods__crsql_clock (key); CREATE TABLE goods__crsql_pks (key)")
        self.hello(2)
        for sql in FILL, "WITH one AS (SELECT 1) INSERT OR IGNORE INTO main.goods (name) SELECT * FROM one":
            answer = self.begin("fill", sql)
            self.assertEqual(answer["exit_code"], 2)
            self.assertIn("option replicate", answer["reason"])
        self.assertEqual(self.begin("purge", "DELETE FROM goods")["answer"], "held")

        self.assertTrue(self.begin("fill", "VACUUM")["may_stop"])
        self.assertEqual(self.ask("watch", sql=FILL, in_transaction=True)["exit_code"], 2)
        self.begin("fill", offline=True)
        self.assertEqual(self.ask("watch", sql=FILL, in_transaction=True)["answer"], "run")
        self.hello(2, "--replicate")
        self.assertEqual(self.begin("fill", FILL)["answer"], "held")

    def test_an_unforeseen_drop_on_the_frameworks_connection_is_stopped(self):
        self.hello(2)
        self.begin("fill", FILL)
        self.assertEqual(self.end("hold")["first_held"], 0)
        self.assertIsNone(self.begin("drop", position=1, offline=True)["first_held"])
        self.rows("UPDATE goods SET euros = 7 WHERE name = 'a'")
        self.assertEqual(self.ask("watch", sql="ALTER TABLE goods DROP name", in_transaction=True)["answer"], "run")
        self.db.executescript("INSERT INTO goods VALUES ('c', 3, NULL); BEGIN IMMEDIATE")
        answer = self.ask("watch", sql=DROP, in_transaction=True)
        self.db.execute("ROLLBACK")
        self.process.communicate()
        self.assertEqual((answer["exit_code"], self.keys(answer)), (6, ["1", "3"]))

    def keys(self, stop: dict) -> list[str | None]:
        [table] = re.findall(r"table (\w+) has their keys", stop["reason"])
        return [key for (key,) in self.rows(f"SELECT row_key FROM {table} ORDER BY 1")]

    def test_a_stop_that_the_user_has_ended_returns_after_a_further_write(self) -> None:
        self.assertEqual(self.keys(self.fill_write_and_drop("DELETE FROM goods WHERE name = 'b'")), ["2"])
        self.rows("DELETE FROM _dotfill_missed_1")
        self.hello(2)
        self.rows("UPDATE goods SET euros = 7 WHERE name = 'a'")
        self.begin("drop", DROP)
        self.assertEqual(self.keys(self.end()), ["1"])

    def test_forget_still_ends_a_stop(self) -> None:
        self.fill_write_and_drop("UPDATE goods SET euros = 7")
        [stop] = json.loads(self.python("-m", "dotfill", "status", "--json", "--db=online.db", code=4))["migrations"]
        self.rows(FILL)
        self.python("-m", "dotfill", "forget", stop["id"], "--db=online.db")
        self.assertEqual(self.drop()["answer"], "done")
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB '_dotfill*'"), [])

    def drop(self) -> dict:
        self.hello(2)
        self.begin("drop", DROP)
        answer = self.end()
        self.process.communicate()
        return answer

    def kill_after_fill(self) -> None:
        self.hello(2)
        self.begin("fill", FILL)
        self.end("hold")
        self.begin("other", position=1, offline=True)
        self.process.kill()

    def test_the_sources_outlast_a_kill_between_two_migrations(self) -> None:
        self.kill_after_fill()
        self.rows("UPDATE goods SET euros = 7")
        self.assertEqual(self.keys(self.drop()), [None])

    def test_a_kill_between_two_migrations_stops_nothing_without_a_write(self) -> None:
        self.kill_after_fill()
        self.assertEqual(self.drop()["answer"], "done")
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB '_dotfill*'"), [])

    def test_stored_sources_of_a_killed_command_stop_a_drop_after_a_write(self) -> None:
        """The fixture is a dump after `kill_after_fill`."""
        self.restore("2026-12.7/loop-sources-killed")
        self.rows("UPDATE goods SET euros = 7")
        self.assertEqual(self.keys(self.drop()), [None])

    def test_in_place_runs_migrations_apart_only_if_they_lose_nothing(self) -> None:
        self.db.executemany("INSERT INTO goods VALUES ('c', ?, NULL)", [[n] for n in range(40)])
        self.rows("CREATE TABLE labels (cents)")
        for sql, group in [("INSERT INTO labels SELECT cents FROM goods", None), (DROP, ["fill", "next"])]:
            self.hello(2, "--in-place", "--stage=50")
            self.begin("fill", FILL)
            self.end("hold")
            self.begin("next", sql, position=1)
            self.assertEqual(self.end()["exit_code"], 4)
            status = json.loads(self.python("-m", "dotfill", "status", "--json", "--db=online.db", code=4))
            self.assertEqual([one.get("applies") for one in status["migrations"]], [group])

    def test_a_later_reader_keeps_the_lock_however_it_reaches_a_filled_table(self) -> None:
        self.db.executescript("CREATE TABLE labels (text); CREATE TABLE journal (line)")
        readers = ["Good.all.map { |one| Tag.create!(text: one.sticker.text) }", "Order.joins(:label).pluck(:text)"]
        for number, code in enumerate([*readers, "Order.all.map(&:touch)"]):
            self.hello(2, migrations=["", "", code])
            self.begin("fill", offline=True)
            for sql in ("SELECT name FROM goods", "INSERT INTO labels VALUES ('a')"):
                self.ask("watch", sql=sql, in_transaction=True)
            self.begin(f"slow {number}", "UPDATE journal SET line = upper(line)", position=1)
            self.end("hold")
            answer = self.begin("reader", position=2, offline=True)["answer"]
            self.assertEqual(answer, "again" if code in readers else "begun", code)

    def end_at_max_lock(self) -> None:
        self.hello(2, "--max-lock=0s")
        self.begin("fill", offline=True)
        self.ask("watch", sql=FILL, in_transaction=True)
        self.rows(FILL)
        self.begin("drop", DROP, position=1)
        self.assertIn("longer than max_lock", self.end()["reason"])
        self.process.communicate()

    def test_the_sources_outlast_a_command_that_max_lock_has_ended(self) -> None:
        self.end_at_max_lock()
        self.rows("UPDATE goods SET euros = 7")
        self.hello(2)
        self.begin("drop", DROP)
        self.assertEqual(self.keys(self.end()), [None])

    def test_unwritten_sources_go_with_their_withdrawn_migration(self) -> None:
        self.end_at_max_lock()
        self.hello(2)
        self.ask("abandon")
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB '_dotfill*'"), [])

    def test_a_group_without_an_online_way_keeps_to_a_stage(self) -> None:
        self.db.executemany("INSERT INTO goods VALUES ('c', ?, NULL)", [[n] for n in range(40)])
        self.hello(2, "--stage=50")
        self.begin("fill", FILL)
        self.end("hold")
        self.begin("drop", DROP, position=1)
        self.db.executescript("CREATE TABLE orphans (parent REFERENCES missing); INSERT INTO orphans VALUES (1)")
        answer = self.end(checks_foreign_keys=True)
        self.assertEqual(answer.get("exit_code"), 4, answer)
        self.assertEqual(self.rows("SELECT count(euros), count(cents) FROM goods"), [(42, 0)])

    def test_the_schema_is_answered_through_a_named_subquery_beside_a_temporary_table(self):
        self.hello(2)
        query = "WITH everything AS (SELECT name FROM sqlite_temp_master) SELECT name FROM everything"
        self.assertEqual(self.begin("m", "CREATE TEMP TABLE copy (a)", query)["rows"], [["copy"]])
        self.assertEqual(self.begin("m", "CREATE TEMP TABLE copy (a)", "SELECT a FROM copy")["answer"], "direct")

    def test_a_fill_takes_the_lock_only_if_later_code_seems_to_change_its_table(self):
        removing = ["Remove field euros from good", "remove_column :goods, :euros", 'knex("goods").del()', DROP]
        removing += ["UPDATE goods SET name = cents", "add_index :goods, :cents, unique: true"]
        keeping = ["Remove field euros from shop", "remove_index :goods, :euros", "REFERENCES goods ON DELETE CASCADE"]
        for number, code in enumerate(removing + keeping):
            self.hello(2, migrations=["", "", code])
            self.begin(f"fill {number}", FILL)
            self.end("hold")
            answer = self.begin("loop", position=1, offline=True)["answer"]
            self.assertEqual(answer, "again" if code in removing else "begun", code)

    def test_the_members_before_a_failing_one_are_applied(self):
        self.hello(2)
        for position, statements in enumerate([[FILL], []]):
            self.begin(f"m{position}", *statements, position=position)
            self.end("hold")
        self.begin("bad", DROP, "CREATE UNIQUE INDEX one ON goods (cents > 0)", position=2)
        self.assertRegex(self.end()["reason"], "^bad, `CREATE UNIQUE")
        self.assertEqual(self.rows("SELECT * FROM history"), [("m0",), ("m1",)])

    def test_a_loop_visits_each_row_once_although_keys_change(self):
        self.db.execute("CREATE TABLE t (k1 TEXT, n INT, v, PRIMARY KEY (k1 COLLATE NOCASE DESC, n)) WITHOUT ROWID")
        self.db.executemany("INSERT INTO t VALUES (?, ?, ?)", [("aBc'"[v % 4], v // 4, v) for v in range(12)])
        self.hello(2)
        self.begin("loop")
        batch, visited = self.ask("each", table="t", recorded_if="SELECT 1 FROM history"), []
        while batch["answer"] == "batch":
            self.db.executescript(";".join(["BEGIN IMMEDIATE", *batch["before"]]))
            values = [v for v, in self.db.execute(f"SELECT v FROM t WHERE {batch['condition']}")]
            for value in values:
                self.db.execute("UPDATE t SET k1 = 'z' || k1 WHERE v = ?", [value])
                self.db.execute("INSERT INTO t VALUES ('y', ?, -1)", [value])
            self.db.execute(batch["count"], [len(values)])
            [(report,)] = self.db.execute(batch["report"])
            for sql in [*batch["after"], "COMMIT"]:
                self.db.execute(sql)
            visited += values
            batch = self.ask("next", rows=len(values), microseconds=1, report=report)
        self.assertEqual((batch["answer"], sorted(visited)), ("done", list(range(12))))

        self.hello(2)
        self.assertIn("the loop of loop over t is unfinished", self.begin("other")["reason"])

    def begin_counting(self, **members: object) -> dict:
        self.hello(2)
        self.begin("count", "ALTER TABLE t ADD visits DEFAULT 0")
        members.update(recorded_if="SELECT 1 FROM history", connection=self.rows(self.describe))
        return self.ask("each", table="t", **members)

    def count_visits(self, batch: dict) -> dict:
        self.db.executescript(";".join(["BEGIN IMMEDIATE", *batch["before"]]))
        rows = self.db.execute(f"UPDATE t SET visits = visits + 1 WHERE {batch['condition']}").rowcount
        self.db.execute(batch["count"], [rows])
        [(report,)] = self.db.execute(batch["report"])
        for sql in [*batch["after"], "COMMIT"]:
            self.db.execute(sql)
        return self.ask("next", rows=rows, microseconds=1, report=report)

    def restore(self, fixture: str) -> None:
        self.db.executescript("DROP TABLE history; DROP TABLE goods")
        self.db.executescript((FIXTURES / f"{fixture}.sql").read_text())

    def continue_stored_loop(self, release: str) -> None:
        """The fixture is a dump after `begin_counting`, one `count_visits`, and the end of the adapter's input.

        That of version 3 is repeatable, so that it shows its undo log.
        """
        self.restore(f"{release}/loop-half")
        self.assertEqual(self.rows("SELECT min(visits), max(visits) FROM t"), [(0, 1)])

        batch = self.begin_counting()
        while batch["answer"] == "batch":
            batch = self.count_visits(batch)
        self.assertEqual((batch["answer"], self.rows("SELECT visits FROM t")), ("done", [(1,)] * 6))

    def test_a_stored_loop_of_version_1_continues_after_its_cursor(self) -> None:
        self.continue_stored_loop("2026-12.5")

    def test_a_stored_loop_of_version_2_continues_after_its_cursor(self) -> None:
        self.continue_stored_loop("2026-12.6")

    def test_a_stored_loop_of_version_3_continues_after_its_cursor(self) -> None:
        self.continue_stored_loop("2026-12.7")

    def test_a_stored_loop_of_version_3_undoes_a_written_row_by_its_log(self) -> None:
        self.restore("2026-12.7/loop-half")
        self.rows("UPDATE t SET id = id WHERE visits")
        answer = self.begin_counting(repeatable=True, rest="DROP TABLE t")
        while answer["answer"] == "batch":
            answer = self.count_visits(answer)
        self.assertEqual((answer["answer"], self.rows("SELECT visits FROM t")), ("done", [(1,)] * 6))

    def test_a_stored_stop_of_version_3_lasts_until_its_table_is_empty(self) -> None:
        """The fixture is a dump after `fill_write_and_drop` with an update of row 2."""
        self.restore("2026-12.7/loop-stopped")
        self.rows("UPDATE goods SET euros = 8 WHERE name = 'a'")
        self.hello(2)
        self.assertEqual(self.keys(self.begin("drop")), ["1", "2"])
        self.rows("DELETE FROM _dotfill_missed_1")
        self.hello(2)
        self.begin("drop", DROP)
        self.assertEqual(self.end()["answer"], "done")
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB '_dotfill*'"), [])

    def test_stored_sources_of_version_3_let_a_drop_pass_while_they_are_unchanged(self) -> None:
        """The fixture is a dump after `end_at_max_lock`."""
        self.restore("2026-12.7/loop-sources")
        self.hello(2)
        self.begin("drop", DROP)
        self.assertEqual(self.end()["answer"], "done")
        self.process.communicate()
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB '_dotfill*'"), [])

    def test_a_stored_loop_of_version_2_stops_a_drop_until_its_written_rows_are_corrected(self) -> None:
        self.restore("2026-12.6/loop-half")
        self.db.executescript("UPDATE t SET visits = 1 WHERE visits; INSERT INTO _dotfill_pending_1 VALUES ('74')")
        for has_notes in (True, True, False):
            if not has_notes:
                self.rows("DELETE FROM _dotfill_missed_1")
            answer = self.begin_counting(rest="DROP TABLE t")
            while answer["answer"] == "batch":
                answer = self.count_visits(answer)
            if has_notes:
                self.assertRegex(answer["reason"], "kept no undo log.* _dotfill_missed_1 has their keys")
                causes = self.rows("SELECT DISTINCT table_name, cause FROM _dotfill_missed_1")
                self.assertEqual(causes, [("t", "looked up"), ("t", "visited")])
        self.assertEqual((answer["answer"], self.rows("SELECT visits FROM t")), ("done", [(1,)] * 6))

    def test_only_a_query_that_treats_each_row_by_itself_runs_in_batches(self):
        self.rows("CREATE TABLE t (a NOT NULL, b NOT NULL, n, PRIMARY KEY (a, b))")
        queries = {
            "SELECT max(a, n) FROM t ORDER BY a ASC, t.b, n DESC": "batch",
            "SELECT DISTINCT t.* FROM t JOIN goods": "batch",
            "SELECT b AS x, a, count(*) FROM t, goods GROUP BY x, 2 ORDER BY 2": "batch",
            "SELECT * FROM t WHERE n > (SELECT count(*) FROM t AS u WHERE u.a = t.a)": "batch",
            "SELECT * FROM t WHERE n > (SELECT avg(n) FROM t)": "direct",
            "SELECT n AS a FROM t ORDER BY a": "direct",
            "SELECT DISTINCT a FROM t": "direct",
            "SELECT a FROM t GROUP BY a": "direct",
            "SELECT count(*) FROM t": "direct",
            "SELECT *, rank() OVER () FROM t": "direct",
            "SELECT * FROM t LIMIT ?": "direct",
            "SELECT * FROM (SELECT * FROM t LIMIT 1) AS t": "direct",
        }
        self.hello(2)
        for sql, expected in reversed(queries.items()):
            self.begin("loop")
            answer = self.ask("each", table="t", sql=sql, recorded_if="SELECT 1 WHERE 0")
            self.assertEqual(answer["answer"], expected, sql)
            self.ask("abandon")

    def test_batches_shrink_for_a_slow_function_and_not_for_a_slow_query(self):
        self.db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t SELECT NULL FROM goods, goods")
        self.hello(2)
        for query_microseconds, rows in ((100, 1), (49_000, 2)):
            self.begin("loop")
            batch = self.ask("each", table="t", recorded_if="SELECT 1 WHERE 0")
            times = {"microseconds": 50_000, "query_microseconds": query_microseconds}
            for expected in (1, rows):
                self.db.executescript(";".join(["BEGIN IMMEDIATE", *batch["before"]]))
                [(count,)] = self.db.execute(f"SELECT count(*) FROM t WHERE {batch['condition']}")
                [(report,)] = self.db.execute(batch["report"])
                self.db.execute("ROLLBACK")
                self.assertEqual(count, expected)
                batch = self.ask("next", rows=count, report=report, **times)
            self.ask("abandon")
