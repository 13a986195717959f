"""An operator runs, stops, kills, edits and rolls back one file in random order, beside a writer.

All commands have default flags. After every exit code 0 of `run`, the database equals the plain run of the present text
at one moment among the writes. After every exit code 0 of `rollback`, it equals the writes alone. Any other exit code
needs a cause that SQLite confirms.
"""

import collections
import contextlib
import sqlite3

import beside
import harness
from harness import require

ROWS = 900
FAILED, REFUSED, STOPPED, BLOCKED = 1, 2, 4, 6
SCHEMA = f"""
CREATE TABLE users (id INTEGER PRIMARY KEY, seen INT, email TEXT, doc TEXT, bio TEXT);
CREATE TABLE messages (id INTEGER PRIMARY KEY, user INT REFERENCES users ON DELETE CASCADE, year INT);
CREATE TABLE invoices (user INT REFERENCES users);
CREATE TABLE replies (message INT REFERENCES messages);
CREATE INDEX messages_user ON messages (user);
WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {ROWS})
INSERT INTO users SELECT i, 2015 + i % 10, 'user' || i, json_object('a', i, 'b', -i), printf('%160d', i) FROM c;
INSERT INTO messages SELECT id, {ROWS} + 1 - id, seen FROM users;
"""
# The first text of each route fails for one row near the end of its table. The others succeed, with different results.
BAD_ROW = ROWS - 95
OBSTACLES = f"""
UPDATE users SET doc = 'broken', email = 'USER1' WHERE id = {BAD_ROW};
INSERT INTO invoices VALUES ({BAD_ROW});
INSERT INTO replies VALUES ({BAD_ROW});
"""
REBUILD = """CREATE TABLE new (id INTEGER PRIMARY KEY, seen INT, email TEXT, doc TEXT {}, bio TEXT);
INSERT INTO new SELECT * FROM users; DROP TABLE users; ALTER TABLE new RENAME TO users"""
ROUTES = {
    "fill": [
        f"ALTER TABLE users ADD COLUMN score INT; UPDATE users SET score = {value}"
        for value in ["(doc ->> 'a') + seen", "iif(json_valid(doc), doc ->> 'b', 0) - seen", "seen * 2"]
    ],
    "purge of parents": [f"DELETE FROM users WHERE seen < {year}" for year in [2022, 2017, 2019]],
    "purge of children": [f"DELETE FROM messages WHERE year < {year}" for year in [2022, 2017, 2019]],
    "purge by a lookup": [
        f"DELETE FROM messages WHERE user IN (SELECT id FROM users WHERE {condition})"
        for condition in ["seen < 2023", "seen < 2017", "seen = 2018"]
    ],
    "conversion": [
        f"UPDATE users SET seen = {value}" for value in ["seen + (doc ->> 'a')", "seen - 2000", "seen * 2 + id"]
    ],
    "index": [
        f"CREATE {kind} by_email ON users ({terms})"
        for kind, terms in [("UNIQUE INDEX", "lower(email)"), ("INDEX", "email, seen"), ("INDEX", "seen")]
    ],
    "rebuild": [REBUILD.format(rule) for rule in ["CHECK (json_valid(doc))", "NOT NULL", "DEFAULT '{}'"]],
}


def read(db):
    """The application's schema and rows."""
    objects = db.execute("SELECT type, name, sql FROM sqlite_schema WHERE name NOT GLOB '*dotfill*'").fetchall()
    found = {name: "".join((sql or "").replace('"', "").split()) for _, name, sql in objects}
    for name in (name for kind, name, _ in objects if kind == "table"):
        found[f"rows of {name}"] = collections.Counter(db.execute(f"SELECT * FROM {name}"))
    return found


def describe(found, wanted):
    lines = []
    for name in sorted(found.keys() | wanted.keys()):
        own, other = found.get(name), wanted.get(name)
        if isinstance(own, collections.Counter) and isinstance(other, collections.Counter) and own != other:
            lines.append(f"{name} have {list(own - other)[:2]}, and lack {list(other - own)[:2]}")
        elif own != other:
            lines.append(f"{name} is {own}, and not {other}")
    return "; ".join(lines)[:1500]


def open_image(image):
    db = sqlite3.connect(":memory:", isolation_level=None)
    db.deserialize(image)
    db.execute("PRAGMA foreign_keys = ON")
    return db


class Application:
    """Writes the database, and a twin on which no file runs."""

    def __init__(self, history, is_purge):
        self.history, self.random, self.is_purge = history, history.random, is_purge
        self.db, self.twin = beside.connect(history, "a.db"), sqlite3.connect(":memory:", isolation_level=None)
        for db in (self.db, self.twin):
            db.executescript(f"PRAGMA foreign_keys = ON; {SCHEMA} {OBSTACLES}")
        self.writes, self.images = [], [self.twin.serialize()]
        self.unlogged_left = 0

    def choose(self):
        """A condition for the database, and statements. They never make a row match a purge that has not matched it."""
        number, fresh = self.random.randrange(1, BAD_ROW - 1), ROWS + 1 + len(self.writes)
        number += number == ROWS + 1 - BAD_ROW
        exists = f"SELECT 1 FROM users WHERE id = {number}"
        # A write that saves the message is only made while that exists.
        has_message = f"SELECT 1 FROM messages WHERE user = {number}"
        add = "INSERT INTO users (id, seen, email, doc, bio) VALUES ({0}, 2030, 'new{1}', '{{}}', '')".format
        return self.random.choice([
            (has_message, [f"UPDATE users SET seen = 2030 WHERE id = {number}"]),
            (has_message, [f"UPDATE messages SET year = 2030 WHERE user = {number}"]),
            (exists, [f"UPDATE users SET email = 'other{fresh}' WHERE id = {number}"]),
            ("SELECT 1", [add(fresh, fresh), f"INSERT INTO messages VALUES ({fresh}, {fresh}, 2030)"]),
            (exists, [f"DELETE FROM users WHERE id = {number}"]),
            (exists, [f"DELETE FROM users WHERE id = {number}", add(number, fresh)]),
        ])  # fmt: skip

    def write(self):
        condition, statements = self.choose()
        is_unlogged = self.unlogged_left > 0 and statements[0].startswith("UPDATE")
        with beside.transaction(self.history, self.db):
            if self.db.execute(condition).fetchall():
                if is_unlogged:
                    self.unlogged_left -= 1
                    self.history.counts["writes without triggers"] += 1
                    # A temporary trigger fires first, and this one keeps all others from firing.
                    event = f"AFTER UPDATE ON main.{statements[0].split()[1]}"
                    self.db.execute(f"CREATE TEMP TRIGGER quiet {event} BEGIN SELECT RAISE(IGNORE); END")
                for sql in statements:
                    self.db.execute(sql)
                    self.twin.execute(sql)
                self.history.note("; ".join(statements) + " -- without triggers" * is_unlogged)
                self.writes.append(statements)
                self.images.append(self.twin.serialize())
                self.db.execute("DROP TRIGGER IF EXISTS temp.quiet")

    def run_plain(self, text, moment):
        """The result if `text` runs after so many writes. None if it fails."""
        with contextlib.closing(open_image(self.images[moment])) as db:
            try:
                keys = "OFF" if "DROP TABLE" in text else "ON"
                db.executescript(f"PRAGMA foreign_keys = {keys}; BEGIN; {text}; COMMIT; PRAGMA foreign_keys = ON")
            except sqlite3.Error:
                return None
            for statements in self.writes[moment:]:
                db.executescript(";".join(statements))
            return read(db)

    def has_result_of(self, text, since):
        """Whether the file has taken effect after the first `since` writes. The writes come before a row's purge."""
        found, last = read(self.db), len(self.writes)
        moments = [last] if self.is_purge else range(last, since - 1, -1)
        return any(self.run_plain(text, moment) == found for moment in moments)


class Operator:
    def __init__(self, history):
        self.history, self.random = history, history.random
        route = list(ROUTES)[history.seed % len(ROUTES)]
        history.note(route)
        self.texts, self.application = ROUTES[route], Application(history, route.startswith("purge"))
        self.flags = ["--online-indexes"] * (route == "index")
        self.env = {"DOTFILL_TEST_THRESHOLDS": "low"} if route == "rebuild" or self.random.random() < 0.3 else {}
        # Each such write may cost an index one of its three attempts.
        if self.random.random() < 0.5:
            self.application.unlogged_left = 2 if route == "index" else 8
        self.text, self.has_run, self.is_edited, self.is_rolling_back = "", False, False, False
        self.edit(self.texts[0] if self.random.random() < 0.7 else self.random.choice(self.texts))

    def edit(self, text):
        self.is_edited |= self.has_run and text != self.text
        self.text = text
        self.history.note(text)
        (self.history.folder / "m.sql").write_text(f"{text};\n")

    def command(self, *arguments, may_interrupt):
        pace = beside.pace(self.history, ROWS // 2)
        process = self.history.start(*arguments, "m.sql", "--db", "a.db", "--lease-seconds", 1, *pace, env=self.env)
        application = self.application
        is_interrupted = beside.accompany(self.history, process, application.db, application.write, may_interrupt)
        self.history.note(f"{process.name} has exit code {process.code}")
        check = application.db.execute("PRAGMA integrity_check").fetchall()
        require(process.code != 0 or check == [("ok",)], f"{check} after {process}")
        return process, is_interrupted

    def run(self, *flags, may_interrupt=False):
        """Returns whether the file has taken effect."""
        application, since = self.application, len(self.application.writes)
        process, is_interrupted = self.command("run", *self.flags, *flags, may_interrupt=may_interrupt)
        self.has_run, has_result = True, application.has_result_of(self.text, since)
        wanted = application.run_plain(self.text, len(application.writes))
        if process.code == 0:
            require(wanted, f"the plain file fails, but {process}")
            require(has_result, f"{describe(read(application.db), wanted)} after {process}")
        elif has_result and (is_interrupted or process.code == STOPPED):
            self.command("run", *self.flags, may_interrupt=False)[0].expect(0)
            require(application.has_result_of(self.text, since), "the repeated command has changed the result")
        elif process.code == REFUSED and (self.is_edited or self.is_rolling_back):
            require("rollback" in process.stderr, f"the refusal names no rollback: {process}")
            self.history.counts["refused runs"] += 1
            self.roll_back()
        elif process.code == FAILED and not wanted:
            self.history.counts["failures"] += 1
        else:
            require(is_interrupted or flags and process.code == STOPPED, f"unexpected: {process}")
        return has_result

    def roll_back(self, *flags, may_interrupt=False):
        process, is_interrupted = self.command("rollback", *flags, may_interrupt=may_interrupt)
        self.is_rolling_back = process.code != 0
        if process.code == BLOCKED and "not restored" in process.stderr and self.application.is_purge and not flags:
            # The application has deleted the parent of a purged row, so the twin lacks that row too.
            self.history.counts["blocked rollbacks"] += 1
            self.roll_back("--anyway")
        elif process.code == 0 or not is_interrupted:
            found, wanted = read(self.application.db), read(self.application.twin)
            require(process.code == 0 or process.code == REFUSED and "never" in process.stderr, str(process))
            require(found == wanted, f"{describe(found, wanted)} after {process}")
            self.history.counts["rollbacks"] += 1
            self.has_run = self.is_edited = self.is_rolling_back = False

    def step(self):
        """Returns whether the file has taken effect."""
        match self.random.choice(["run", "run", "stage", "edit", "edit", "rollback"]):
            case "run":
                return self.run(may_interrupt=True)
            case "stage":
                return self.run("--stage", self.random.choice([20, 50, 80]))
            case "edit":
                self.edit(self.random.choice(self.texts))
            case "rollback" if self.has_run:
                self.roll_back(may_interrupt=True)
        self.application.write()
        return False


def play(history):
    operator = Operator(history)
    if operator.run(may_interrupt=True) or any(operator.step() for _ in range(5)):
        return
    if operator.text == operator.texts[0]:
        operator.edit(history.random.choice(operator.texts[1:]))
    require(operator.run() or operator.run(), "the corrected file has not run")


if __name__ == "__main__":
    harness.main(play)
