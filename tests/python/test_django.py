"""`manage.py migrate` with dotfill ends as it does without."""

import json
import os
import re
import signal

import django.core.management.commands.migrate  # noqa: F401 (for the forks)
from deploys import OLD_VERSION, Deploys, options
from loops import UNDONE, Loop
from promise import ROWS, WARNING, Promise
from scene import Scene

SETTINGS = """
    import json, os
    SECRET_KEY, DEBUG = "x", True
    INSTALLED_APPS = ["django.contrib.contenttypes", "shop"] + ["dotfill.django"] * (os.environ["DB"] != "alone.db")
    options = {"transaction_mode": os.environ.get("MODE", "IMMEDIATE"), "init_command": os.environ.get("INIT", "")}
    DATABASES = {
        alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": name, "OPTIONS": options}
        for alias, name in [("default", ":memory:"), ("live", os.environ["DB"])]
    }
    DOTFILL = json.loads(os.environ.get("OPTIONS", "{}"))
"""
FIRST = """
    CreateModel("Shelf", [("id", AutoField(primary_key=True))]),
    CreateModel("Item", [("id", AutoField(primary_key=True)), ("name", TextField(null=True)),
        ("price", IntegerField()), ("old", TextField(null=True))], options={"db_table": "item"})
"""
HEAD = f"""
import itertools, os, sqlite3
from string import Template
from django.db.migrations import *
from django.db.models import *
from django.db.models.functions import *
from dotfill.django import Backfill, each

def shout(name): return name and [name.upper()]

def items(apps, editor): return apps.get_model("shop", "Item").objects.using(editor.connection.alias)

def bulk(*both):
    items(*both).filter(name="n1").update(price=F("price") - -7)

def counted(*both):
    assert items(*both).update(price=F("price") * 2) == {ROWS}

def convert(item, step=1):
    item.name, item.price = item.old.upper(), item.price + step
    item.save()

def loop(*both):
    for item in items(*both).all(): convert(item)

def each_sql(statements, where, before, is_repeatable):
    def run(apps, editor):
        value = editor.connection.cursor().execute(before).fetchone()[0]
        def visit(item):
            for sql in statements:
                editor.execute(Template(sql).substitute(id=item.id, old=item.old, value=value), None)
        each(items(apps, editor).extra(where=[where]), visit, repeatable=is_repeatable)
    return RunPython(run)

def number(*both):
    numbers = itertools.count()
    each(items(*both).order_by("-id"), lambda item: convert(item, next(numbers) - item.price))

def clean(apps, editor):
    editor.execute("DELETE FROM item WHERE id = 1 OR id > %s", [items(apps, editor).aggregate(n=Max("id"))["n"]])

def mail(*_):
    open(os.environ["DB"] + ".mail", "a").write("m")

def fail(*_):
    assert "FAIL" not in os.environ, "on " + "purpose"

def script(_, editor):
    editor.connection.connection.execute("UPDATE item SET price = price + 1")

def unicode(_, editor):
    driver = editor.connection.connection
    driver.create_function("upper", 1, lambda text: text + "!", deterministic=True)
    driver.create_collation("NOCASE", lambda a, b: (a < b) - (a > b))
    driver.create_collation("RTRIM", lambda a, b: (a.strip() > b.strip()) - (a.strip() < b.strip()))
    driver.create_function("->>", 2, lambda *_: "replaced")
"""
MIGRATE = ("-m", "django", "migrate", "--settings=settings", "--database=live")
PROGRESS = "CREATE TABLE dotfill_progress (migration TEXT, is_done INTEGER, file TEXT, state TEXT)"


class Django(Deploys, Promise, Scene):
    UP, DOWN = MIGRATE, (*MIGRATE, "shop", "m1")
    FILE, NAME = "shop/migrations/m2.py", "shop.m2"
    CHANGE = 'AlterField("item", "name", TextField())'
    INDEX = 'AddIndex("item", Index(fields=["price"], name="by_price"))'
    REMOVE = 'RemoveField("item", "old")'
    DOUBLE = 'RunSQL("UPDATE item SET price = price * 2", "UPDATE item SET price = price / 2")'
    COUNTED, RAISE = "RunPython(counted)", "RunPython(fail)"
    LOOP, CLEAN = "RunPython(loop)", "RunPython(clean)"
    MAIL = "RunPython(mail)"
    EACH = "RunPython(lambda *both: each(items(*both), convert))"
    REPEATABLE = "RunPython(lambda *both: each(items(*both), lambda item: convert(item, 0), repeatable=True))"
    ORDERED = "RunPython(number)"
    COMMITS = "RunPython(lambda apps, editor: each(items(apps, editor), lambda _: editor.execute('COMMIT')))"
    REFUSED, STOPPED, BLOCKED = 2, 4, 6

    def sql(self, text):
        return f"RunSQL({text!r})"

    def each(self, loop: Loop) -> str:
        return f"each_sql{tuple(loop)!r}"

    def declare_repeatable(self, number):
        path = self.folder / f"shop/migrations/m{number}.py"
        path.write_text(path.read_text().replace(" dependencies =", " repeatable = True\n dependencies ="))

    def numbered(self, number, *operations):
        self.migration(number, ", ".join(operations))

    def setUp(self):
        super().setUp()
        self.write("settings.py", SETTINGS)
        self.write("shop/migrations/__init__.py", "")
        self.migration(1, FIRST)
        self.fill()

    def migration(self, number, operations, more=""):
        before = [("shop", f"m{number - 1}")] if number > 1 else []
        body = f"class Migration(Migration):\n dependencies = {before}\n {more}\n operations = [{operations}]"
        self.write(f"shop/migrations/m{number}.py", HEAD + body)

    def change(self, *operations):
        self.migration(2, ", ".join(operations))

    def test_only_migrations_that_need_the_connection_run_on_it(self):
        self.migration(2, self.DOUBLE, "online = False")
        output = self.both(*self.UP)
        self.migration(3, """
            AlterField("item", "name", TextField(default="it's 100%")), RunPython(bulk),
            AddField("item", "shelf", ForeignKey("shop.Shelf", CASCADE, null=True)),
            Backfill([("UPDATE item SET name = shout(name) WHERE price-%s < 11", [-1])], functions=shout),""")
        output += self.both(*self.UP)
        self.migration(4, f"{self.INDEX}, RunPython(script)")
        self.migration(5, 'RunPython(unicode), AddIndex("item", Index(Upper("name"), name="loud"))')
        self.migration(6, 'RunSQL("CREATE TABLE t AS SELECT max(\'a\' COLLATE NOCASE, \'b\') AS a")')
        self.migration(7, """RunSQL("CREATE TABLE u AS SELECT ' a' = 'a' COLLATE RTRIM AS a")""")
        self.migration(8, """RunSQL("CREATE TABLE v AS SELECT 1 ->> '$' AS a")""")
        self.migration(9, 'RunSQL("CREATE VIRTUAL TABLE words USING fts5(name)")')
        output += self.both(*self.UP)
        warned = [line.split("dotfill: ")[1].split()[0] for line in output.splitlines() if WARNING in line]
        self.assertEqual(warned, ["shop.m4", "shop.m5", "shop.m6", "shop.m7", "shop.m8"], output)
        self.assertEqual(self.rows("SELECT name, price FROM item WHERE id = 1"), [('["N1"]', 10)])

    def test_django_runs_a_repeatable_migration_whose_query_is_outdated(self):
        self.write_both("CREATE TABLE gate AS SELECT 1 AS is_closed")
        self.migration(2, self.CLEAN, "repeatable = True")
        process = self.start(*self.UP, **options(pause_when="SELECT is_closed FROM gate"))
        self.wait_until("SELECT 1 FROM sqlite_master WHERE name = '_dotfill_lease'", process)
        self.write_both(*OLD_VERSION, "UPDATE gate SET is_closed = 0")

        self.assertIn("has changed rows since", self.finish(process))
        self.assertEqual(self.rows("SELECT min(id), max(id) FROM item"), [(2, ROWS + 1)])

    def test_no_warning_names_an_index_that_the_migration_drops(self) -> None:
        alter, key = 'AlterField("item", "{}", {})'.format, 'ForeignKey("shop.Shelf", CASCADE, null=True{})'.format
        unique = 'AddConstraint("item", UniqueConstraint(fields=["price", "name"], name="one"))'
        fields = alter("name", "TextField(unique=True)"), alter("price", "IntegerField(db_index=True)")
        self.numbered(2, *fields, unique, f'AddField("item", "shelf", {key("")})')
        self.both(*self.UP)
        self.write_both("CREATE INDEX by_hand ON item (old)")
        fields = alter("name", "TextField()"), alter("price", "IntegerField()")
        self.numbered(3, *fields, 'RemoveConstraint("item", "one")', alter("shelf", key(", db_constraint=False")))
        self.assertEqual(re.findall(r"lacks (.*?);", self.both(*self.UP)), ['index "by_hand"'])

    def test_a_migration_may_start_a_command_that_migrates(self) -> None:
        command = ["python", *MIGRATE, "contenttypes"]
        self.migration(2, f"RunPython(lambda *_: __import__('subprocess').check_call({command}))", "atomic = False")
        self.assertNotIn("waiting for", self.both(*self.UP))

    def test_a_migration_without_a_transaction_runs_once_after_a_loop(self) -> None:
        self.shrink()
        self.numbered(2, self.REPEATABLE)
        self.migration(3, f"{self.MAIL}, {self.LOOP}, {self.REMOVE}", "atomic = False")
        self.both(*self.UP)
        self.assertEqual(self.count_mails(), 1)

    def test_foreign_keys_are_checked_before_the_migration_takes_effect(self):
        key = 'AddField("item", "shelf", ForeignKey("shop.Shelf", CASCADE, {}))'
        orphans = 'RunSQL("UPDATE item SET shelf_id = 9")'
        for operations in ([key.format("default=9")], [key.format("null=True"), orphans, self.REMOVE]):
            self.change(*operations)
            self.assertRegex(self.python(*self.UP, code=1), "(?i)foreign key")
            self.assert_same_as_alone()
        self.change(key.format("default=9"), 'RunSQL("INSERT INTO shop_shelf VALUES (9)")')
        self.assertNotIn(WARNING, self.both(*self.UP))

    def test_a_loop_fires_no_action_of_a_foreign_key(self) -> None:
        self.shrink()
        child = "CREATE TABLE tag (item REFERENCES item ON DELETE CASCADE); INSERT INTO tag SELECT id FROM item"
        self.migration(2, f'RunSQL("{child}")')
        self.both(*self.UP)
        merge = "DELETE FROM item WHERE id = %s", "UPDATE tag SET item = 10 WHERE item = %s"
        visit = f"lambda item: [both[1].execute(sql, [item.id]) for sql in {merge}]"
        self.migration(3, f"RunPython(lambda *both: each(items(*both).filter(id__lt=10), {visit}))")
        self.assertNotIn(WARNING, self.both(*self.UP))
        self.assertEqual(self.rows("SELECT count(*) FROM tag WHERE item = 10"), [(10,)])

    def test_progress_of_release_2026_12_3_is_finished(self):
        self.change(self.DOUBLE, self.COUNTED)
        self.rows(PROGRESS)
        self.rows("INSERT INTO dotfill_progress VALUES ('shop.m2', 0, 'shop-m2-0', '[]')")
        done = "INSERT INTO dotfill_progress VALUES ('shop.m2', 1, 'shop-m2-0', '[\"Raw SQL operation\"]')"
        self.write("shop-m2-0.sql", f"UPDATE item SET price = price * 2; {done};")
        half = ("shop-m2-0.sql", "--db=online.db", "--in-place", "--stage=50", "--batch-rows-max=1000")
        self.python("-m", "dotfill", "run", *half, code=4)
        for db, price in (("online.db", 14), ("alone.db", 7)):
            self.rows(f"UPDATE item SET price = {price} WHERE id = 1", db)
        self.both(*self.UP)

    def test_a_stage_holds_after_a_migration_under_the_lock(self):
        self.migration(2, 'RunSQL("UPDATE item SET price = 7")', "online = False")
        self.migration(3, self.DOUBLE)
        self.python(*self.UP, code=4, **options(stage=50, batch_rows_max=50))
        self.assertEqual(self.rows("SELECT DISTINCT price FROM item"), [(7,)])
        self.both(*self.UP)

    def test_a_connection_that_keeps_its_lock_runs_the_migration(self):
        self.change(self.CHANGE)
        for db in ("online.db", "alone.db"):
            self.python(*self.UP, DB=db, INIT="PRAGMA locking_mode = EXCLUSIVE")
        self.assert_same_as_alone()

    def test_memory_faking_and_the_system_check(self):
        self.change('Backfill("UPDATE item SET name = shout(name)", functions=[shout])')
        output = self.python(*self.UP, "--database=default", MODE="DEFERRED")
        self.assertIn("shop.m2... OK", output)
        self.assertEqual(output.count("dotfill.W001"), 1)
        self.assertIn("shop.m2... FAKED", self.both(*self.UP, "--fake"))

    def test_each_works_anywhere_in_a_migration(self):
        self.shrink()
        twice = "RunPython(lambda *both: [each(items(*both), convert) for _ in range(2)])"
        migrations = [
            (twice, "atomic = False", 0),
            (twice, "", 0),
            (f"{self.EACH}, {self.INDEX}", "", 0),
            (f"{self.REPEATABLE}, {self.CHANGE}", "", 0),
            (f"{self.EACH}, RunPython(lambda *both: items(*both).count())", "", 1),
            (f"{self.CLEAN}, {self.EACH}", "", 1),
        ]
        for number, (operations, more, warnings) in enumerate(migrations, 2):
            self.migration(number, operations, more)
            self.assertEqual(self.both(*self.UP).count(WARNING), warnings, operations)

    def copy_beside_a_delete(self, *later: str) -> None:
        """Writes a deploy whose loop fills a new table, while the application deletes its first row."""
        self.shrink()
        delete = "sqlite3.connect('online.db', isolation_level=None).execute('DELETE FROM item WHERE id = 1')"
        create = 'apps.get_model("shop", "Copy").objects.using("live").get_or_create(id=item.id)'
        once = "os.environ.pop('DELETE', '')"
        copy = f"lambda item: ({create}, {once} and editor.connection.on_commit(lambda: {delete}))"
        loop = f"RunPython(lambda apps, editor: each(items(apps, editor), {copy}, repeatable=True))"
        self.deploy('CreateModel("Copy", [("id", AutoField(primary_key=True))])', ", ".join([loop, *later]))

    def assert_is_copied_again(self) -> None:
        self.assertIn(UNDONE, self.python(*self.UP, DELETE="1"))
        self.assertEqual(self.rows("SELECT min(id), count(*) FROM shop_copy"), [(2, 299)])
        self.assertEqual(self.rows("SELECT name FROM sqlite_master WHERE name GLOB 'item*'"), [])

    def test_a_loop_fills_a_new_table_again_after_a_delete(self) -> None:
        self.copy_beside_a_delete('DeleteModel("Item")')
        self.assert_is_copied_again()

    def test_max_lock_keeps_a_loop_from_filling_a_new_table_again_under_the_lock(self) -> None:
        self.copy_beside_a_delete('DeleteModel("Item")')
        self.assertNotIn(WARNING, self.python(*self.UP, DELETE="1", **options(max_lock="0s")))
        self.assertEqual(self.rows("SELECT min(id), count(*) FROM shop_copy"), [(2, 299)])

    def test_code_that_leaves_out_its_open_loop_loses_no_write(self) -> None:
        self.shrink()
        rows = 'items(*both).filter(name__startswith="n")'
        loop = f"each({rows}, lambda item: convert(item, 0), repeatable=True)"
        self.deploy(f"RunPython(lambda *both: {rows}.exists() and {loop})", f"{self.RAISE}, {self.REMOVE}")
        self.python(*self.UP, code=1, FAIL="1")
        self.write_both("UPDATE item SET old = 'edited' WHERE id = 2")
        self.copy("online.db", "half.db")
        self.assertIn("its code would have to run again", self.python(*self.UP, code=self.BLOCKED, DB="half.db"))
        self.python(*self.UP, DB="half.db")
        self.declare_repeatable(2)
        self.assertIn(UNDONE, self.both(*self.UP))
        self.assertEqual(self.dump("half.db"), self.dump("alone.db"))

    def test_a_row_that_fails_a_migration_after_a_split_is_named(self) -> None:
        self.shrink()
        self.write_both("CREATE TABLE other AS SELECT id FROM item", "CREATE TABLE label (text NOT NULL)")
        self.migration(2, self.sql("UPDATE item SET name = old"), "online = False")
        self.migration(3, self.sql("UPDATE other SET id = 2"))
        self.migration(4, self.sql("INSERT INTO label SELECT name FROM item"))
        limits = options(max_lock="0s", pause_when="SELECT max(id) = 300 FROM item")
        process = self.start(*self.UP, **limits)
        self.wait_until("SELECT 1 FROM sqlite_master WHERE name = '_dotfill_lease'", process)
        self.rows("INSERT INTO item (id, price, old) VALUES (777, 1, 'new')")
        self.assertIn("since shop.m2 (among their keys: 777)", self.finish(process, 1))
        self.rows("UPDATE item SET name = old WHERE id = 777")
        self.python(*self.UP, **limits)

    def test_a_loop_fills_a_new_table_again_before_a_later_migration(self) -> None:
        self.copy_beside_a_delete()
        self.numbered(4, 'DeleteModel("Item")')
        self.assert_is_copied_again()

    def test_a_loop_fills_a_new_table_again_before_a_plain_loop(self) -> None:
        self.copy_beside_a_delete()
        self.numbered(4, self.LOOP, 'DeleteModel("Item")')
        self.assert_is_copied_again()

    def test_a_loop_begins_again_after_a_write_to_what_it_looks_up(self) -> None:
        self.shrink()
        insert = "sqlite3.connect('online.db', isolation_level=None).execute('INSERT INTO shop_shelf VALUES (1)')"
        count = "editor.execute('UPDATE item SET price = (SELECT count(*) FROM shop_shelf) WHERE id = %s', [item.id])"
        once = "os.environ.pop('INSERT', '')"
        visit = f"lambda item: ({count}, {once} and editor.connection.on_commit(lambda: {insert}))"
        counter = "CREATE TRIGGER n AFTER INSERT ON shop_shelf BEGIN UPDATE item SET price = price + 1; END"
        loop = f"RunPython(lambda apps, editor: each(items(apps, editor).filter(id__gt=0), {visit}, repeatable=True))"
        self.deploy(loop, f"RunSQL({[counter]})")
        self.assertIn(UNDONE, self.python(*self.UP, INSERT="1"))
        self.assertEqual(self.rows("SELECT DISTINCT price FROM item"), [(1,)])

    def test_a_loop_follows_a_write_to_another_row_that_it_looks_up(self) -> None:
        self.shrink()
        write = "sqlite3.connect('online.db', isolation_level=None).execute('UPDATE item SET old = 7 WHERE id = 300')"
        copy = "items(apps, editor).filter(id=item.id).update(name=items(apps, editor).get(id=300).old)"
        visit = f"lambda item: ({copy}, os.environ.pop('WRITE', '') and editor.connection.on_commit(lambda: {write}))"
        loop = f"RunPython(lambda apps, editor: each(items(apps, editor), {visit}, repeatable=True))"
        self.deploy(loop)
        self.assertIn("while `each` was looking up rows", self.python(*self.UP, WRITE="1"))

        self.copy("alone.db", "online.db")
        self.deploy(loop, self.REMOVE)
        self.assertIn(UNDONE, self.python(*self.UP, WRITE="1"))
        self.assertEqual(self.rows("SELECT DISTINCT name FROM item"), [("7",)])

    def test_a_loop_whose_last_batch_finds_a_missed_write_begins_again_inside_each(self) -> None:
        self.shrink()
        write = "sqlite3.connect('online.db', isolation_level=None).execute('UPDATE item SET old = 7 WHERE id = 1')"
        copy = "items(apps, editor).filter(id=item.id).update(name=items(apps, editor).get(id=1).old)"
        once = "item.id == 300 and os.environ.pop('WRITE', '')"
        visit = f"lambda item: ({copy}, {once} and editor.connection.on_commit(lambda: {write}))"
        loop = f"RunPython(lambda apps, editor: each(items(apps, editor), {visit}, repeatable=True))"
        self.migration(2, f"{self.MAIL}, {loop}, {self.REMOVE}", "online = False")
        self.assertIn(UNDONE, self.python(*self.UP, WRITE="1"))
        self.assertEqual(self.rows("SELECT DISTINCT name FROM item"), [("7",)])
        self.assertEqual(self.count_mails(), 1)

    def locked(self, *migrations: str) -> list[str]:
        """Applies the migrations, and returns those that Django has run itself."""
        self.deploy(*migrations)
        return re.findall(r"shop.(m\d) runs on", self.both(*self.UP))

    def test_code_that_only_adds_rows_keeps_no_other_migration_under_the_lock(self) -> None:
        add = 'RunPython(lambda apps, _: apps.get_model("shop", "Shelf").objects.using("live").get_or_create(id={}))'
        self.assertEqual(self.locked(add.format(1), self.DOUBLE, add.format(2)), ["m2", "m4"])

    def test_a_write_between_migrations_that_only_add_rows_is_kept_and_reported(self) -> None:
        add = 'RunPython(lambda apps, _: apps.get_model("shop", "Shelf").objects.using("live").get_or_create(id={}))'
        self.deploy(add.format(1), self.DOUBLE, add.format(2))
        process = self.start(*self.UP, **options(pause_when="SELECT max(id) < 9 FROM shop_shelf"))
        self.wait_until("SELECT 1 FROM sqlite_master WHERE name = '_dotfill_lease'", process)
        self.rows("INSERT INTO shop_shelf VALUES (9)")
        self.assertIn("shop_shelf between shop.m2 and shop.m4", self.finish(process))
        self.assertEqual(self.rows("SELECT id FROM shop_shelf"), [(1,), (2,), (9,)])

    def test_a_group_before_the_migrations_that_need_the_lock_stays_online(self) -> None:
        count = 'RunPython(lambda apps, _: print(apps.get_model("shop", "Shelf").objects.using("live").update(id=1)))'
        self.assertEqual(self.locked(self.DOUBLE, self.sql("UPDATE shop_shelf SET id = -id"), count), ["m4"])

    def test_a_write_through_a_helper_is_foreseen(self) -> None:
        add = 'RunPython(lambda apps, _: apps.get_model("shop", "Shelf").objects.using("live").create())'
        self.assertEqual(self.locked(self.DOUBLE, add, self.COUNTED), ["m2", "m3", "m4"])

    def test_a_later_reader_of_a_filled_table_keeps_the_lock(self) -> None:
        shelves = 'apps.get_model("shop", "Shelf").objects.using("live")'
        add = f"RunPython(lambda apps, editor: [{shelves}.get_or_create(id=ID) for item in items(apps, editor)[:3]])"
        self.write_both("CREATE TABLE other AS SELECT id FROM item")
        migrations = add.replace("ID", "item.id"), self.sql("UPDATE other SET id = 2"), add.replace("ID", "-item.id")
        self.assertEqual(self.locked(*migrations), ["m2", "m3", "m4"])

    def test_a_stage_is_not_passed_by_a_drop_after_a_locked_migration(self) -> None:
        self.shrink()
        self.deploy(self.LOOP, self.REMOVE)
        self.python(*self.UP, code=4, **options(stage=50))
        self.copy("online.db", "written.db")
        self.both(*self.UP)

        self.rows("UPDATE item SET old = 'edited' WHERE id = 2", "written.db")
        output = self.python(*self.UP, code=6, DB="written.db")
        self.assertEqual(self.rows("SELECT old FROM item WHERE id = 2", "written.db"), [("edited",)])
        [table] = set(re.findall(r"_dotfill_missed_\d+", output))
        self.assertEqual(self.rows(f"SELECT table_name, row_key FROM {table}", "written.db"), [("item", None)])
        self.rows(f"DELETE FROM {table}", "written.db")
        self.python(*self.UP, DB="written.db")

    def test_a_repeatable_loop_ends_under_the_lock_before_a_plain_one(self) -> None:
        self.shrink()
        self.deploy(self.REPEATABLE, self.LOOP, self.REMOVE)
        self.assertNotIn("shop.m2 runs on", self.both(*self.UP))

    def test_the_callbacks_of_each_batch_follow_its_commit(self) -> None:
        self.shrink()
        note = "lambda: editor.execute('INSERT INTO shop_shelf VALUES (%s)', [item.id])"
        visit = f"lambda item: (item.id < 200 or fail(), editor.connection.on_commit({note}))"
        self.deploy(f"RunPython(lambda apps, editor: each(items(apps, editor), {visit}))")
        self.python(*self.UP, code=1, FAIL="1")
        self.both(*self.UP)

    def test_a_loop_is_known_by_its_query(self) -> None:
        self.shrink()
        loops = "RunPython(lambda *both: [each(items(*both).filter(id__range=ids), convert) for ids in {}])".format
        self.change(loops([(1, 100), (101, 300)]), self.RAISE)
        self.python(*self.UP, code=1, FAIL="1")
        self.change(loops([(102, 300)]))
        self.assertIn("the query of `each` has changed", self.python(*self.UP, code=6))
        self.change(loops([(101, 300)]))
        self.python(*self.UP)
        self.assertEqual(self.rows("SELECT DISTINCT price - id FROM item"), [(1,)])

    def test_a_loop_does_not_continue_after_a_commit_on_the_driver(self):
        self.deploy(self.COMMITS.replace("execute('COMMIT')", "connection.connection.commit()"))
        self.python(*self.UP, code=2)
        self.deploy(self.EACH)
        self.assertIn("has committed part of a batch", self.python(*self.UP, code=2))

    def test_the_statements_before_each_run_once(self):
        self.shrink()
        shelf = self.sql("INSERT INTO shop_shelf VALUES (NULL)")
        self.change(shelf, self.CHANGE, self.REPEATABLE, self.RAISE)
        output = self.python(*self.UP, code=1, FAIL="1")
        self.assertIn("on purpose", output)
        for edited in ([shelf, self.REPEATABLE], [shelf, self.CHANGE]):
            self.change(*edited)
            self.assertIn("is unfinished", self.python(*self.UP, code=6))

        self.python("-m", "dotfill", "forget", re.findall(r"dotfill forget (\S+)", output)[-1], "--db=online.db")
        self.change(shelf, self.CHANGE, self.REPEATABLE)
        self.assertNotIn(WARNING, self.both(*self.UP))

    def test_backfills_of_one_command_may_share_a_name(self):
        self.shrink()
        backfill = """Backfill("UPDATE item SET name = f(name) || 'f('", functions=dict(f={}))""".format
        self.deploy(backfill("shout"), backfill("os.path.normpath"))
        self.assertNotIn(WARNING, self.both(*self.UP))

    def test_a_rollback_on_the_driver_takes_effect(self):
        self.change(self.DOUBLE, "RunPython(lambda _, editor: editor.connection.connection.rollback())")
        self.both(*self.UP)

    def test_ctrl_c_says_how_to_continue(self):
        self.change(self.EACH)
        process = self.start(*self.UP, **options(rows_per_second=20))
        self.wait_until("SELECT 1 FROM item WHERE name = old", process)
        os.killpg(process.pid, signal.SIGINT)
        self.assertIn("repeat the same command to continue", self.finish(process, 1))
        self.assertIn("with its framework", self.python("-m", "dotfill", "status", "--db=online.db", code=4))

    def test_status_names_a_prepared_group_that_only_django_may_switch(self):
        self.migration(2, self.CLEAN, "repeatable = True")
        self.migration(3, self.CHANGE)
        self.python(*self.UP, code=4, **options(together=True, prepare=True))
        status = self.python("-m", "dotfill", "status", "--db=online.db", code=4)
        self.assertRegex(status, "(?s)because shop-m.*applies shop.m2, shop.m3")
        status = json.loads(self.python("-m", "dotfill", "status", "--json", "--db=online.db", code=4))
        self.assertEqual(status["migrations"][0]["applies"], ["shop.m2", "shop.m3"])
        [(group,)] = self.rows("SELECT id FROM _dotfill_migrations")
        self.assertIn("has read rows", self.python("-m", "dotfill", "run", group, "--db=online.db", code=2))
        self.assertNotIn("rolling back the", self.both(*self.UP))
