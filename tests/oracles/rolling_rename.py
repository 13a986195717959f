"""The page `rolling-rename`, with its own two files, beside both versions of an application.

Each version names only its own column. No write fails, and in every transaction each version reads exactly what the
clients have last written, from before the first file until after the second.
"""

import itertools
import re
from pathlib import Path

from beside import columns_of, complete, connect, literal, pace, transaction
from harness import main, require

PAGE = Path(__file__).parents[2] / "src/guide/reference/rolling-rename.md"


class Users:
    def __init__(self, history):
        self.history, self.random = history, history.random
        rng = self.random
        self.size = 5000 if history.seed % 10 == 9 else rng.randrange(120, 200)
        self.is_required, self.index = rng.random() < 0.3, rng.choice([None, "INDEX", "UNIQUE INDEX"])
        self.type = rng.choice(["TEXT", "TEXT", "TEXT COLLATE NOCASE"])
        self.names = {key * 2: f"User {key}" for key in range(self.size)}
        self.numbers, self.place, self.writes_left = itertools.count(), 0, 0
        self.versions = ["name"]
        self.db = connect(history, "app.db")
        self.db.executescript(f"""
            PRAGMA foreign_keys = ON; PRAGMA recursive_triggers = {rng.randrange(2)}; BEGIN;
            CREATE TABLE users (id INTEGER PRIMARY KEY, name {self.type} {"NOT NULL" * self.is_required}, visits INT)
                {rng.choice(["", "", "WITHOUT ROWID", "STRICT"])};
            CREATE TABLE posts (author INTEGER PRIMARY KEY REFERENCES users ON DELETE CASCADE ON UPDATE CASCADE);
        """)
        self.db.executemany("INSERT INTO users VALUES (?, ?, 0)", self.names.items())
        self.db.execute("INSERT INTO posts SELECT id FROM users")
        if self.index:
            self.db.execute(f"CREATE {self.index} by_name ON users (name)")
        self.db.execute("COMMIT")

    def write_files(self):
        """Adapts the page's files to the table, as its section "What to watch for" says."""
        expand, contract = re.findall(r"```sql\n(.*?)```", PAGE.read_text(), re.DOTALL)
        expand = expand.replace("full_name TEXT", f"full_name {self.type}")
        if self.is_required:
            expand = "ALTER TABLE users ALTER COLUMN name DROP NOT NULL;\n" + expand
            contract += "ALTER TABLE users ALTER COLUMN full_name SET NOT NULL;\n"
        if self.index:
            expand += f"CREATE {self.index} by_full_name ON users (full_name);\n"
            contract = "DROP INDEX by_name;\n" + contract
        (self.history.folder / "expand.sql").write_text(expand)
        (self.history.folder / "contract.sql").write_text(contract)

    def step(self):
        rng = self.random
        with transaction(self.history, self.db):
            columns = [column for column in columns_of(self.db, "users") if column.endswith("name")]
            for column in columns:
                found = dict(self.db.execute(f"SELECT id, {column} FROM users"))
                if found != self.names:
                    require(False, f"{column} differs from what was written: {found.items() ^ self.names.items()}")
            require(self.db.execute("SELECT count(*) FROM posts").fetchone() == (len(self.names),), "posts are lost")
            # The copy is not visible, so the writes sweep the table at about its speed.
            self.place += self.size // 6
            for _ in range(min(rng.randrange(5), self.writes_left)):
                key = rng.choice([self.place + rng.randrange(self.size // 4), rng.randrange(8)]) % (self.size * 2 + 9)
                self.write(rng.choice([column for column in self.versions if column in columns]), key)

    def write(self, column, key):
        rng, fresh = self.random, f"Name {next(self.numbers)}"
        present = self.names.get(key) or fresh
        name = rng.choice([fresh, fresh, present, present.swapcase(), fresh if self.is_required else None])
        insert = f"INTO users (id, {column}) VALUES ({key}, {literal(name)})"
        action, target = rng.choice(["set"] * 4 + ["delete", "move", "visit"]), rng.randrange(self.size * 2)
        if key not in self.names:
            sql, self.names[key] = f"INSERT {insert}", name
        elif action == "set":
            update = f"UPDATE users SET {column} = {literal(name)} WHERE id = {key}"
            upsert = f"INSERT {insert} ON CONFLICT (id) DO UPDATE SET {column} = excluded.{column}"
            sql, self.names[key] = rng.choice([update, update, upsert, f"REPLACE {insert}"]), name
        elif action == "delete":
            sql = f"DELETE FROM users WHERE id = {key}"
            del self.names[key]
        elif action == "move" and target not in self.names:
            sql, self.names[target] = (
                f"UPDATE users SET id = {target}, {column} = {literal(name)} WHERE id = {key}",
                name,
            )
            del self.names[key]
        else:
            sql = f"UPDATE users SET visits = visits + 1, {column} = {column} WHERE id = {key}"
        self.history.note(sql)
        self.history.counts[f"writes of {column}"] += 1
        self.writes_left -= 1
        require(self.db.execute(sql).rowcount == 1, "a write reports another number of rows than 1")
        self.db.execute("INSERT OR IGNORE INTO posts SELECT id FROM users WHERE id = ?", [key])

    def migrate(self, file, *flags):
        # A large table is copied as pages, which a limit on rows would prevent.
        arguments = ["run", file, "--db", "app.db", *(pace(self.history, self.size) if self.size < 5000 else [])]
        stages = [(["--prepare"], 4)] * (self.random.random() < 0.3) + [(flags, 0)]
        for extra, code in stages:
            self.place, self.writes_left = 0, 120
            complete(self.history, [*arguments, *extra], self.db, self.step).expect(code)
            self.writes_left = 30
            for _ in range(10):
                self.step()
        require(self.db.execute("PRAGMA integrity_check").fetchall() == [("ok",)], "the database is damaged")


def play(history):
    users = Users(history)
    users.write_files()
    users.versions = ["name", "full_name"]
    users.migrate("expand.sql", "--close")
    users.versions = ["full_name"]
    users.migrate("contract.sql")
    require(columns_of(users.db, "users") == ["id", "visits", "full_name"], "the old column is left")
    require(not users.db.execute("SELECT 1 FROM sqlite_schema WHERE type = 'trigger'").fetchall(), "a trigger is left")


if __name__ == "__main__":
    main(play)
