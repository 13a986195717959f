"""`manage.py migrate` with dotfill ends as it does without."""

import django.core.management.commands.migrate  # noqa: F401 (for the forks)
from scene import Scene

SETTINGS = """
    import json, os
    SECRET_KEY = "x"
    INSTALLED_APPS = ["django.contrib.contenttypes", "shop"] + ["dotfill.django"] * (os.environ["DB"] != "alone.db")
    options = {"transaction_mode": os.environ.get("MODE", "IMMEDIATE")}
    DATABASES = {
        alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": name, "OPTIONS": options}
        for alias, name in [("default", ":memory:"), ("live", os.environ["DB"])]
    }
    DOTFILL = json.loads(os.environ.get("OPTIONS", "{}"))
"""
FIRST = """
    CreateModel("Shelf", [("id", AutoField(primary_key=True))]),
    CreateModel("Item", [("id", AutoField(primary_key=True)), ("name", TextField(null=True)),
        ("price", IntegerField()), ("old", TextField(null=True))], options={"unique_together": {("id", "name")}}),
    RunSQL("WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 50) "
           "INSERT INTO shop_item (name, price) SELECT nullif('n' || x, 'n7'), x FROM c", RunSQL.noop),
"""
HEAD = """
import os, uuid
from django.db.migrations import *
from django.db.models import *
from dotfill.django import Backfill

def shout(name): return name and [name.upper()]

def bulk(apps, editor):
    items = apps.get_model("shop", "Item").objects.using(editor.connection.alias)
    items.filter(name="n1").update(price=F("price") - -7)

def loop(apps, editor):
    items = apps.get_model("shop", "Item").objects.using(editor.connection.alias)
    assert items.filter(id__lt=4).update(price=F("price") + 1) == 3
    for item in items.filter(name__regex="2$"):
        item.price += 1
        item.save()
    assert "FAIL" not in os.environ
"""
DOUBLE = 'RunSQL("UPDATE shop_item SET price = price * 2", "UPDATE shop_item SET price = price / 2"),'


class Django(Scene):
    def setUp(self):
        super().setUp()
        self.write("settings.py", SETTINGS)
        self.write("shop/migrations/__init__.py", "")
        self.migration(1, FIRST)
        self.migrate()
        self.make_twin()

    def migration(self, number, operations, more=""):
        before = [("shop", f"m{number - 1}")] if number > 1 else []
        body = f"class Migration(Migration):\n dependencies = {before}\n {more}\n operations = [{operations}]"
        self.write(f"shop/migrations/m{number}.py", HEAD + body)

    WORDS = ("-m", "django", "migrate", "--settings=settings", "--database=live")

    def migrate(self, *words, **variables):
        return self.python(*self.WORDS, *words, **variables)

    def both(self, *words):
        self.migrate(*words, **self.spy())
        self.migrate(*words, DB="alone.db")
        self.assert_same_as_alone()

    def test_forwards_backwards_and_forwards_again(self):
        self.migration(2, DOUBLE)
        self.migration(3, DOUBLE, "online = False")
        self.migration(4, DOUBLE + """
            AlterField("item", "name", TextField(default="it's 100%")), AlterUniqueTogether("item", set()),
            AddIndex("item", Index("price", name="by_price")), RemoveField("item", "old"),
            AddField("item", "shelf", ForeignKey("shop.Shelf", CASCADE, null=True)),""")
        self.migration(5, """
            RunPython(loop, RunPython.noop), RunPython(bulk, RunPython.noop),
            Backfill([("UPDATE shop_item SET name = shout(name) WHERE price-%s > 9", [-1])], [], functions=shout),""")
        self.both()
        self.assertEqual(self.rows("SELECT name, price FROM shop_item WHERE id = 1"), [('["N1"]', 16)])
        self.assertEqual(self.files().count("price * 2"), 2)
        for online in ("new__shop_item", "by_price", "DROP INDEX", "(-7)", "shout("):
            self.assertIn(online, self.files())
        self.both("shop", "m1")
        self.both("shop", "m2")

    def test_a_failed_or_killed_command_is_repeated(self):
        self.migration(2, f'AddField("item", "a", TextField(null=True)), {DOUBLE} RunPython(loop), {DOUBLE}')
        slow = self.start(*self.WORDS, OPTIONS='{"rows_per_second": 10, "batch_rows_max": 5}')
        self.kill_when("SELECT 1 FROM shop_item WHERE id = 1 AND price = 2", slow)
        self.assertIn("AssertionError", self.migrate(code=1, FAIL="1"))
        self.both()

    def test_a_failed_migration_is_edited(self):
        self.migration(2, f'{DOUBLE} AddConstraint("item", CheckConstraint(condition=Q(price__lt=99), name="cheap"))')
        self.assertIn("cheap", self.migrate(code=1))
        self.migration(2, 'AddField("item", "shelf", ForeignKey("shop.Shelf", CASCADE, default=9))')
        self.assertRegex(self.migrate(code=1), "(?i)foreign key")
        self.migration(2, 'AddField("item", "shelf", ForeignKey("shop.Shelf", CASCADE, null=True))')
        self.migration(3, 'RunSQL("UPDATE shop_item SET shelf_id = 9")')
        self.assertIn("invalid foreign key", self.migrate(code=1))
        self.migration(3, DOUBLE)
        self.both()

    def test_memory_and_the_system_check(self):
        self.migration(2, 'Backfill("UPDATE shop_item SET name = shout(name)", functions=[shout])')
        output = self.migrate("--database=default", MODE="DEFERRED")
        self.assertIn("shop.m2... OK", output)
        self.assertEqual(output.count("dotfill.W001"), 1)
