"""dotfill and a real migration tool take turns on one database, and the tool alone migrates its twin.

Between the commands, files are added, edited, broken and removed, and the application writes. After each command,
the schema, the rows and the history must be those of the twin, unless dotfill has refused and changed nothing. It may
refuse only once a file has been edited, removed, broken or added out of order.
"""

import contextlib
import json
import os
import shutil
import sqlite3
import subprocess
from pathlib import Path

from harness import require

STEPS = 16
ITEMS = """PRAGMA journal_mode = WAL; CREATE TABLE items (id INTEGER PRIMARY KEY, price INTEGER);
    WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {rows})
    INSERT INTO items SELECT n, n % 97 FROM s"""
# Each way up with its way down. The conversions do not commute, so a wrong order shows in the rows.
CHANGES = [
    (
        "CREATE TABLE t{n} (id INTEGER PRIMARY KEY, price); INSERT INTO t{n} SELECT id, price FROM items;",
        "DROP TABLE t{n};",
    ),
    ("CREATE TABLE t{n} (id INTEGER PRIMARY KEY, price);", "DROP TABLE t{n};"),
    ("ALTER TABLE items ADD c{n} INTEGER;\nUPDATE items SET c{n} = price + {n};", "ALTER TABLE items DROP c{n};"),
    (
        "UPDATE items SET price = price * 3 + {n};",
        "UPDATE items SET price = price - {n};\nUPDATE items SET price = price / 3;",
    ),
    ("CREATE INDEX i{n} ON items (price);", "DROP INDEX i{n};"),
]
# It compiles, and fails on the second row.
FAILURE = "\nCREATE TABLE broken (one UNIQUE); INSERT INTO broken SELECT 1 FROM items;"


def install(*flags):
    script = Path(__file__).resolve().parents[2] / "tools" / "migrators"
    return Path(subprocess.run([script, *flags], check=True, stdout=subprocess.PIPE, text=True).stdout.strip())


class Tool:
    """`files` gives the paths and texts of one migration, and `command` the words that migrate a database."""

    goes_down = True
    project = ()

    def __init__(self, root):
        self.root = root

    def list_files(self, _versions):
        return {}


class Dbmate(Tool):
    table, columns = "schema_migrations", "version"

    def files(self, version, up, down):
        return {f"{version:03}_m.sql": f"-- migrate:up\n{up}\n-- migrate:down\n{down}\n"}

    def command(self, way, db):
        # The package's own launcher would start Node.js for each call.
        [program] = self.root.glob("node_modules/@dbmate/*/bin/dbmate")
        return [program, "-u", f"sqlite:{db}", "-d", "m", "--no-dump-schema", way]


class Drizzle(Tool):
    """It has no way down, and applies all files or none, so its histories only go up and do not fail."""

    table, columns = "__drizzle_migrations", "created_at, hash"
    goes_down = False
    project = (("package.json", '{"dependencies": {"@libsql/client": "*"}}'),)

    def files(self, version, up, _down):
        return {f"{version:03}_m.sql": up.replace(";", ";--> statement-breakpoint\n").rsplit("-->", 1)[0]}

    def list_files(self, versions):
        entries = [{"tag": f"{version:03}_m", "when": version} for version in versions]
        return {"meta/_journal.json": json.dumps({"entries": entries})}

    def command(self, _way, db):
        database = f"require('drizzle-orm/libsql').drizzle('file:{db}')"
        script = f"require('drizzle-orm/libsql/migrator').migrate({database}, {{ migrationsFolder: 'm' }})"
        return ["node", "-e", script]


class Sqlx(Tool):
    table, columns = "_sqlx_migrations", "version, description, success, checksum"
    project = (("Cargo.toml", '[dependencies]\nsqlx = "0.9"\n'),)

    def files(self, version, up, down):
        return {f"{version}_m.up.sql": up, f"{version}_m.down.sql": down}

    def command(self, way, db):
        return [self.root / "debug" / "migrator", "sqlx", way, db, "m"]


class Diesel(Tool):
    table, columns = "__diesel_schema_migrations", "version"

    def files(self, version, up, down):
        return {f"{version:03}_m/up.sql": up, f"{version:03}_m/down.sql": down}

    def command(self, way, db):
        return [self.root / "debug" / "migrator", "diesel", way, db, "m"]


class Project:
    def __init__(self, history, tool):
        self.history, self.tool, self.random, self.folder = history, tool, history.random, history.folder
        self.migrations, self.highest = {}, 0
        self.is_regular = True
        # Whether a run of dotfill has failed. Its next rollback may then only give up that run.
        self.has_failed = False
        for name, text in tool.project:
            (self.folder / name).write_text(text)
        # Files form groups only on a database that is large or in use.
        is_live = self.random.random() < 0.5
        for db in "a.db", "twin.db":
            with self.connect(db) as conn:
                conn.executescript(ITEMS.format(rows=5000 if is_live else 20))
        if is_live:
            history.cleanup.enter_context(self.connect("a.db")).execute("SELECT count(*) FROM items").fetchall()

    def connect(self, db):
        return contextlib.closing(sqlite3.connect(self.folder / db, isolation_level=None, timeout=60))

    def read(self, db):
        """The application's schema and rows, and the tool's history."""
        state = {}
        with self.connect(db) as conn:
            objects = "SELECT type, name FROM sqlite_schema WHERE name NOT LIKE '%dotfill%' AND sql NOT NULL"
            for kind, name in conn.execute(objects).fetchall():
                if name == self.tool.table:
                    continue
                columns = conn.execute("SELECT name, type FROM pragma_table_info(?)", [name]).fetchall()
                rows = conn.execute(f"SELECT * FROM {name} ORDER BY 1").fetchall() if kind == "table" else []
                state[name] = columns, len(rows), hash(tuple(rows))
            has_history = conn.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", [self.tool.table]).fetchall()
            query = f"SELECT {self.tool.columns} FROM {self.tool.table} ORDER BY 1"
            state["history"] = conn.execute(query).fetchall() if has_history else []
        return state

    def save(self, step):
        self.history.note(step)
        shutil.rmtree(self.folder / "m", ignore_errors=True)
        files = self.tool.list_files(sorted(self.migrations))
        for version, (up, down, line_end) in self.migrations.items():
            for name, text in self.tool.files(version, up, down).items():
                files[name] = text.replace("\n", line_end)
        for name, text in files.items():
            path = self.folder / "m" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())

    def add(self, version=None, tail=""):
        if version is None:
            version = self.highest = self.highest + 10
        up, down = (sql.format(n=version) for sql in self.random.choice(CHANGES))
        self.migrations[version] = up + tail, down, self.random.choice(["\n", "\n", "\r\n"])
        self.save(f"add {version}: {self.migrations[version]}")

    def disturb(self):
        self.is_regular = False
        version = self.random.choice(sorted(self.migrations))
        up, down, line_end = self.migrations[version]
        kind = self.random.choice(["older", "edit", "remove"] + ["break"] * self.tool.goes_down)
        if kind == "older" and version - 1 not in self.migrations:
            self.add(version - 1)
        elif kind == "break":
            self.add(tail=FAILURE)
        elif kind == "remove" and len(self.migrations) > 1:
            del self.migrations[version]
            self.save(f"remove {version}")
        else:
            self.migrations[version] = f"UPDATE items SET price = price + 1 WHERE id = 1;\n{up}", down, line_end
            self.save(f"edit {version}")

    def repair(self):
        for version, (up, down, line_end) in self.migrations.items():
            self.migrations[version] = up.replace(FAILURE, ""), down, line_end
        self.save("repair the broken files")

    def write(self):
        row = self.random.randint(1, 20)
        self.history.note(f"the application writes row {row}")
        for db in "a.db", "twin.db":
            with self.connect(db) as conn:
                conn.execute("UPDATE items SET price = price + 7 WHERE id = ?", [row])

    def run_tool(self, way, db):
        env = os.environ | {"NODE_PATH": str(self.tool.root / "node_modules")}
        done = subprocess.run(self.tool.command(way, db), cwd=self.folder, env=env, capture_output=True, check=False)
        self.history.note(f"the tool goes {way} on {db}: exit code {done.returncode} {done.stderr[-200:]}")
        return done.returncode

    def migrate_by_tool(self, way):
        for db in "a.db", "twin.db":
            self.run_tool(way, db)
        require(self.read("a.db") == self.read("twin.db"), "the tool does something else after dotfill")
        self.history.counts[f"{way} by the tool"] += 1

    def migrate_by_dotfill(self, way):
        before = self.read("a.db")
        shutil.copy(self.folder / "twin.db", self.folder / "former.db")
        self.run_tool(way, "twin.db")
        wanted = self.read("twin.db")
        words = ["run", "m"] if way == "up" else ["rollback", *self.choose_argument(before, wanted)]
        process = self.history.run(*words, "--db", "a.db", "--json")
        self.history.note(f"exit code {process.code}: {process.stderr[:300]}")
        require(process.code in (0, 1, 2, 6), f"unexpected exit code: {process}")
        after = self.read("a.db")

        result = "agrees"
        if after != wanted:
            require(after == before, f"dotfill has left {after}, and the tool {wanted}: {process}")
            gives_up = way == "down" and self.has_failed and process.code == 0
            require(process.code != 0 or gives_up, f"dotfill succeeds, but the tool has left {wanted}: {process}")
            lacks_record = words == ["rollback"] and process.code == 2
            require(not self.is_regular or lacks_record, f"dotfill refuses without a reason: {process}")
            shutil.copy(self.folder / "former.db", self.folder / "twin.db")
            result = "gives up a failed run" if gives_up else "refuses"
        self.has_failed |= way == "up" and process.code == 1
        self.history.counts[f"{way} by dotfill {result}"] += 1

    def choose_argument(self, before, wanted):
        """The folder, nothing, or the file that the tool has undone."""
        undone = [int(row[0]) for row in before["history"] if row not in wanted["history"]]
        files = [[f"m/{next(iter(self.tool.files(version, '', '')))}"] for version in undone]
        return self.random.choice([["m"], ["m"], [], *files])


def play_with(history, tool):
    project, random = Project(history, tool), history.random
    project.add()
    disturbance = random.choice([0, 0.15, 0.3])
    for _ in range(STEPS if tool.goes_down else STEPS // 3):
        if random.random() < disturbance:
            project.disturb()
        elif random.random() < disturbance:
            project.repair()
        if random.random() < 0.3:
            project.write()
        way = "down" if tool.goes_down and random.random() < 0.55 else "up"
        for _ in range(random.choice([0, 1, 1, 2]) if way == "up" else 0):
            project.add()
        (project.migrate_by_dotfill if random.random() < 0.7 else project.migrate_by_tool)(way)
