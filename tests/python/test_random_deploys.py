"""Random deploys with triggers, search indexes and loops, beside an old version that keeps writing.

Each chore has a query for the rows that no single moment of the deploy explains. The old version writes only while
dotfill has a trigger, so it never uses the gap between two transactions that the plain tool has too.
"""

import contextlib
import random
import sqlite3
import time
from multiprocessing.process import BaseProcess
from typing import NamedTuple

import django.core.management.commands.migrate  # noqa: F401 (for the forks)
from promise import LONG
from scene import Scene

ROWS = 400
RATE = 1500
BASE = f"""
    PRAGMA journal_mode = WAL;
    CREATE TABLE posts (id INTEGER PRIMARY KEY, price INTEGER, title TEXT, cents INTEGER, label TEXT,
        n INTEGER DEFAULT 0);
    CREATE TABLE comments (id INTEGER PRIMARY KEY, post INTEGER);
    CREATE INDEX by_post ON comments (post);
    WITH c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {ROWS})
    INSERT INTO posts (id, price, title) SELECT x, x, 'word' || x FROM c;
    INSERT INTO comments SELECT id, id FROM posts;
    CREATE TABLE django_migrations (id INTEGER PRIMARY KEY, app TEXT, name TEXT, applied TEXT);
    INSERT INTO django_migrations VALUES (1, 'shop', 'm0', '2020-01-01 00:00:00');
"""
SETTINGS = f"""
    INSTALLED_APPS = ["shop", "dotfill.django"]
    options = dict(transaction_mode="IMMEDIATE", timeout=60)
    DATABASES = dict(default=dict(ENGINE="django.db.backends.sqlite3", NAME="online.db", OPTIONS=options))
    DOTFILL = dict(rows_per_second={RATE})
"""
HEAD = "from django.db.migrations import *\nfrom django.db.models import *\nfrom dotfill.django import each\n"
MODEL = """CreateModel("Post", [("id", AutoField(primary_key=True)), ("price", IntegerField()),
    ("cents", IntegerField()), ("label", TextField())], dict(db_table="posts"))"""
LOOPS = (
    "[convert(post) for post in posts]",
    "each(posts, convert)",
    "each(posts, convert, repeatable=True)",
    "each(posts, convert, repeatable=True)",
)
#: The price of each written post is its id plus this.
WRITTEN = 10_000


class Step(NamedTuple):
    sql: str
    #: The columns of the same change as a loop, and its expression.
    loop: tuple[str, str, str] | None = None


class Chore(NamedTuple):
    steps: list[Step]
    wrong_rows: str


def triggers(name: str, table: str, timing: str, **bodies: str) -> Step:
    head = f"CREATE TRIGGER {name}_{{0}} {timing} {{1}} ON {table} BEGIN {{2}}; END;"
    return Step("".join(head.format(event, event.replace("_", " "), body) for event, body in bodies.items()))


def chores(dice: random.Random) -> list[Chore]:
    def either(*steps: Step) -> list[Step]:
        return dice.sample(steps, len(steps))

    cents = Step("UPDATE posts SET cents = price * 100;", ("price", "cents", "post.price * 100"))
    label = Step("UPDATE posts SET label = coalesce(cents, 'none');", ("cents", "label", "str(post.cents or 'none')"))
    keep = "UPDATE posts SET cents = NEW.price * 100 WHERE id = NEW.id"
    prices = [
        Chore([cents, Step("ALTER TABLE posts DROP price;")], "SELECT id FROM posts WHERE cents IS NULL"),
        Chore([cents, label], "SELECT id FROM posts WHERE label = 'none'"),
        Chore(
            either(cents, triggers("cents", "posts", "AFTER", insert=keep, update_of_price=keep)),
            "SELECT id FROM posts WHERE cents IS NOT price * 100",
        ),
    ]
    count = "(SELECT count(*) FROM comments WHERE post = posts.id)"
    counter = triggers("n", "comments", "AFTER", insert="UPDATE posts SET n = n + 1 WHERE id = NEW.post")
    view = triggers("view", "comments", "INSTEAD OF", insert="INSERT INTO remarks (post) VALUES (NEW.post)")
    rename = Step("ALTER TABLE comments RENAME TO remarks;")
    comments = [
        Chore(either(counter, Step(f"UPDATE posts SET n = {count};")), f"SELECT id FROM posts WHERE n <> {count}"),
        Chore(
            [rename, Step(f"CREATE VIEW comments AS SELECT * FROM remarks; {view.sql}")],
            "SELECT id FROM posts EXCEPT SELECT post FROM remarks",
        ),
    ]
    put = "INSERT INTO search (rowid, title) VALUES (NEW.id, NEW.title)"
    indexer = triggers("search", "posts", "AFTER", insert=put)
    index = Step("INSERT INTO search (rowid, title) SELECT id, title FROM posts;")
    search = Chore(
        [Step("CREATE VIRTUAL TABLE search USING fts5(title);"), *either(indexer, index)],
        "SELECT id FROM posts EXCEPT SELECT rowid FROM search('word*')",
    )
    return [dice.choice(prices), *dice.sample([dice.choice(comments), search], dice.randint(0, 2))]


def cut_into_migrations(dice: random.Random, chosen: list[Chore]) -> list[list[Step]]:
    """Interleaves the chores, and keeps the order of each."""
    turns = [steps for chore in chosen for steps in [iter(chore.steps)] * len(chore.steps)]
    migrations: list[list[Step]] = []
    for steps in dice.sample(turns, len(turns)):
        if len(migrations) < 2 or dice.random() < 0.7:
            migrations.append([])
        migrations[-1].append(next(steps))
    return migrations


class RandomDeploys(Scene):
    def write_operation(self, dice: random.Random, step: Step, name: str) -> str:
        if not step.loop:
            return f"def {name}(): return RunSQL({step.sql!r})\n"
        source, target, value = step.loop
        return f"""def {name}():
    def convert(post):
        post.{target} = {value}
        post.save(update_fields=[{target!r}])
    def run(apps, editor):
        posts = apps.get_model("shop", "Post").objects.only({source!r})
        {dice.choice(LOOPS)}
    return RunPython(run)
"""

    def start_django(self, dice: random.Random, migrations: list[list[Step]]) -> BaseProcess:
        self.write("settings.py", SETTINGS)
        self.write("shop/migrations/__init__.py", "")
        self.write("shop/migrations/m0.py", f"{HEAD}class Migration(Migration):\n operations = [{MODEL}]")
        for number, steps in enumerate(migrations, 1):
            code = "".join(self.write_operation(dice, step, f"step{at}") for at, step in enumerate(steps))
            operations = ", ".join(f"step{at}()" for at in range(len(steps)))
            body = f" dependencies = [('shop', 'm{number - 1}')]\n operations = [{operations}]"
            self.write(f"shop/migrations/m{number}.py", f"{HEAD}{code}class Migration(Migration):\n{body}")
        return self.start("-m", "django", "migrate", "--settings=settings")

    def start_folder(self, migrations: list[list[Step]]) -> BaseProcess:
        for number, steps in enumerate(migrations, 1):
            self.write(f"deploy/{number}.sql", "".join(step.sql for step in steps))
        limits = f"--rows-per-second={RATE}", "--batch-rows-max=50", "--max-lock=0s", "--tool=none"
        return self.start("-m", "dotfill", "run", "deploy", "--db=online.db", *limits)

    def write_beside(self, process: BaseProcess) -> int:
        """Adds posts with a comment, and changes old ones at both ends of the table. Returns how often."""
        has_stage = "SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND name GLOB '_dotfill*'"
        has_price = "SELECT 1 FROM pragma_table_info('posts') WHERE name = 'price'"
        count = 0
        with contextlib.closing(sqlite3.connect(self.folder / "online.db", isolation_level=None, timeout=60)) as db:
            while process.is_alive() and count < 40:
                db.execute("BEGIN IMMEDIATE")
                if db.execute(has_stage).fetchall() and db.execute(has_price).fetchall():
                    count += 1
                    old = count if count % 2 else ROWS - count
                    insert = "INSERT INTO posts (id, price, title) VALUES (?1, ?1 + ?2, 'word')"
                    db.execute(insert, [ROWS + count, WRITTEN])
                    db.execute("UPDATE posts SET price = id + ? WHERE id = ?", [WRITTEN, old])
                    db.executemany("INSERT INTO comments (post) VALUES (?)", [[ROWS + count], [old]])
                db.execute("COMMIT")
                time.sleep(0.03)
        return count

    def check(self, seed: int, is_django: bool) -> int:
        dice = random.Random(seed)
        chosen = chores(dice)
        migrations = cut_into_migrations(dice, chosen)
        self.setUp()
        with contextlib.closing(sqlite3.connect(self.folder / "online.db")) as db:
            db.executescript(BASE)
        process = self.start_django(dice, migrations) if is_django else self.start_folder(migrations)
        count = self.write_beside(process)
        about = f"seed {seed}: {migrations}\n{self.finish(process)}"

        for chore in chosen:
            self.assertEqual(self.rows(chore.wrong_rows), [], about)
        # Each new post and each changed one has its written price, in one of the two columns.
        has_price = self.rows("SELECT 1 FROM pragma_table_info('posts') WHERE name = 'price'")
        price = "price" if has_price else "cents / 100"
        self.assertEqual(self.rows(f"SELECT count(*) FROM posts WHERE {price} = id + {WRITTEN}"), [(2 * count,)], about)
        return count

    def test_folders(self) -> None:
        writes = sum(self.check(seed, is_django=False) for seed in range(60 if LONG else 5))
        self.assertGreater(writes, 0)

    def test_django(self) -> None:
        writes = sum(self.check(seed, is_django=True) for seed in range(60 if LONG else 6))
        self.assertGreater(writes, 0)
