"""The database and the application of the oracles for SQL files in place.

The application reads all rows at the start and at the end of each of its transactions. So it knows exactly which cells
it has changed, and which the job has. An item is identified by its `tag`, which nobody changes. Its *record* is a
dictionary of its cells and those of its copies, such as {"items.price": 3, "copies.name": "ann"}, without the NULLs.
"""

import collections
import dataclasses
import functools
import itertools
import json
import sqlite3

from beside import columns_of, connect, literal, transaction
from harness import require

# The type of `id`, the end of the table's definition, and the key by which `--left` names a row.
KEYS = [
    ("INTEGER PRIMARY KEY", ")", "id"),
    ("INTEGER PRIMARY KEY", ")", "id"),
    ("TEXT NOT NULL PRIMARY KEY", ")", "id"),
    ("TEXT COLLATE NOCASE PRIMARY KEY", ") WITHOUT ROWID", "id"),
    ("INT", ", PRIMARY KEY (shelf, id DESC)) WITHOUT ROWID", "shelf, id"),
    ("INT", ")", "rowid"),
]
TABLES = ["items", "copies", "words", "kinds", "colours"]
# A trigger of the application counts updates here, whoever makes them.
COUNTER = "items.edits"


@dataclasses.dataclass(frozen=True)
class Statement:
    """`sql` has `{}` where a condition can limit it to one item."""

    sql: str
    has_lookup: bool = False
    is_join: bool = False

    def without_condition(self):
        if self.sql.startswith("UPDATE") and not self.is_join:
            return dataclasses.replace(self, sql=self.sql.split("{}")[0] + "{}")
        return self

    def __str__(self):
        return self.sql.replace(" WHERE {} AND", " WHERE").replace(" WHERE {}", "")


class Snapshot:
    """The rows of the application's tables at one moment."""

    def __init__(self, db, schema):
        self.schema = schema
        self.columns = {table: columns for table in TABLES if (columns := columns_of(db, table))}
        self.rows = {table: set() for table in TABLES}
        for table, columns in self.columns.items():
            self.rows[table] = set(db.execute(f"SELECT {', '.join(columns)} FROM {table}"))

    def changed_tags(self, other):
        return sorted({row[0] for table in TABLES[:3] for row in self.rows[table] ^ other.rows[table]})

    @functools.cached_property
    def plain(self):
        """A private database with these rows, in which plain SQLite evaluates statements."""
        db = sqlite3.connect(":memory:", isolation_level=None)
        db.executescript(self.schema + "CREATE INDEX by_tag ON items (tag); CREATE INDEX by_id ON items (id); BEGIN")
        for table, columns in self.columns.items():
            db.executemany(insert_sql(table, columns), self.rows[table])
        db.execute("COMMIT")
        return db

    def evaluate(self, statement, tag, record):
        """Returns what the statement makes of one record, if all other rows are those of this snapshot."""
        db = self.plain
        db.execute("BEGIN")
        for table in TABLES[:3]:
            db.execute(f"DELETE FROM {table} WHERE tag = ?", [tag])
            cells = {cell.split(".")[1]: value for cell, value in record.items() if cell.startswith(table + ".")}
            if "tag" in cells:
                db.execute(insert_sql(table, cells), list(cells.values()))
        db.executemany(insert_sql("words", ["tag", "word"]), [(tag, word) for word in record.get("words", [])])
        try:
            db.execute(statement.sql.format("items.tag = ?"), [tag])
            return read_record(db, tag)
        except sqlite3.IntegrityError:
            return record
        finally:
            db.execute("ROLLBACK")


def insert_sql(table, columns):
    return f"REPLACE INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})"


def read_record(db, tag, tables=TABLES):
    record = {}
    for table in {"items", "copies"}.intersection(tables):
        cursor = db.execute(f"SELECT * FROM {table} WHERE tag = ?", [tag])
        for row in cursor.fetchall():
            require(f"{table}.tag" not in record, f"{table} has tag {tag} twice")
            cells = zip(cursor.description, row, strict=True)
            record |= {f"{table}.{column[0]}": value for column, value in cells if value is not None}
    record.pop("items.gross", None)
    if words := sorted(word for (word,) in db.execute("SELECT word FROM words WHERE tag = ?", [tag])):
        record["words"] = words
    return record


def changed_cells(old, new):
    return {cell for cell in old.keys() | new.keys() if old.get(cell) != new.get(cell)} - {COUNTER}


def with_cells(record, source, cells):
    """Returns `record` with these cells as they are in `source`."""
    kept = {cell: value for cell, value in record.items() if cell not in cells}
    return kept | {cell: source[cell] for cell in cells if cell in source}


class Shop:
    """Tells `judge` of every snapshot and every changed record: see `observe` and `write`."""

    def __init__(self, history):
        self.history, self.random = history, history.random
        self.size = 500 if history.seed % 50 == 49 else self.random.randrange(30, 70)
        self.id_type, end, self.key = self.random.choice(KEYS)
        self.numbers = itertools.count(1)
        self.db = connect(history, "app.db")
        self.create_tables(end)
        self.judge = None
        self.snapshot = Snapshot(self.db, self.schema)
        self.records = {
            row[0]: read_record(self.db, row[0], self.snapshot.columns) for row in self.snapshot.rows["items"]
        }
        self.past = {tag: [f"at first {record}"] for tag, record in self.records.items()}
        # The items that the job and the application have written last, and all that have shared a key with another.
        self.front, self.recent, self.reused = [], [], set()
        self.holders = collections.defaultdict(set)
        self.note_keys()
        self.writes_left = 0
        writes = [self.set_result, self.set_note, self.save, self.replace, self.insert, self.delete, self.move]
        writes += [self.change_and_restore, self.roll_back, self.write_copy, self.write_kind, self.change_case]
        self.writes = [self.set_source, *self.random.sample(writes, self.random.randrange(2, len(writes)))]

    def create_tables(self, end):
        rng = self.random
        schema = f"""
            CREATE TABLE kinds (id INTEGER PRIMARY KEY, title TEXT, rate INT);
            CREATE TABLE colours (id INTEGER PRIMARY KEY, colour TEXT UNIQUE);
            CREATE TABLE items (tag INT {rng.choice(["", "UNIQUE"])}, id {self.id_type}, shelf INT,
                name TEXT {rng.choice(["", "COLLATE NOCASE"])}, price INT, qty INT, state TEXT, colour TEXT, parent INT,
                kind INT REFERENCES kinds ON DELETE SET NULL, note TEXT, total INT, edits INT,
                gross AS (price + qty){end};
            CREATE TABLE words (tag INT, word TEXT, id INTEGER PRIMARY KEY);
            CREATE INDEX words_tag ON words (tag);
            CREATE VIEW priced AS SELECT tag, name, price * qty AS amount FROM items;
        """
        if rng.random() < 0.4:
            schema += f"CREATE INDEX items_index ON items ({rng.choice(['price', 'kind', 'state, total', 'name'])});"
        if rng.random() < 0.2:
            schema += """CREATE TRIGGER count_edits AFTER UPDATE OF price, total ON items
                BEGIN UPDATE items SET edits = edits + 1 WHERE tag = NEW.tag; END;"""
        key = rng.choice(["INTEGER PRIMARY KEY", "INT UNIQUE"])
        copies = f"CREATE TABLE copies (tag {key}, name TEXT, amount INT, note TEXT);\n"
        additions = ["ALTER TABLE items ADD COLUMN label TEXT;\n", copies]
        self.schema = schema + "".join(additions)
        # The migration begins with these statements.
        self.additions = [sql for sql in additions if rng.random() < 0.3]
        self.db.executescript(schema + "".join(sql for sql in additions if sql not in self.additions) + "BEGIN")
        self.db.executemany("INSERT INTO kinds VALUES (?, ?, ?)", [(n, f"kind {n}", n + 2) for n in range(8)])
        for place in range(self.size):
            self.db.execute(self.new_item("INSERT", 10000 + place * 10))
        self.has_copies = copies not in self.additions and rng.random() < 0.5
        if self.has_copies:
            self.db.execute("INSERT INTO copies SELECT tag, 'old', 0, 'old' FROM items WHERE tag % 3 = 0")
        self.db.execute("COMMIT")
        self.db.executescript(f"PRAGMA foreign_keys = ON; PRAGMA recursive_triggers = {rng.randrange(2)}")

    def new_item(self, verb, key):
        rng, tag = self.random, next(self.numbers)
        return (
            f"{verb} INTO items (tag, id, shelf, name, price, qty, state, colour, parent, kind, edits) "
            f"VALUES ({tag}, {key}, {key // 400}, 'Item n{tag}', {rng.randrange(1, 999)}, {rng.randrange(1, 9)}, "
            f"'{rng.choice(['open', 'open', 'done'])}', 'c{tag % 5}', {rng.randrange(self.size)}, "
            f"(SELECT id FROM kinds WHERE id = {rng.randrange(9)}), 0)"
        )

    def write_file(self, statements):
        text = "".join(self.additions) + "".join(f"{statement};\n" for statement in statements)
        (self.history.folder / "job.sql").write_text(text)
        self.description = f"id {self.id_type}, key {self.key}\n{text}"

    def require(self, condition, tag, message):
        if not condition:
            require(False, "\n".join([f"{message}: item {tag}", *self.past[tag], self.description]))

    def note_keys(self):
        """Remembers which items have had each key. A row that was replaced is listed under its former rowid."""
        for columns in [self.key] + ["rowid"] * (self.id_type == "TEXT NOT NULL PRIMARY KEY"):
            for row in self.db.execute(f"SELECT tag, {columns} FROM items"):
                holders = self.holders[row[1:]]
                if holders and row[0] not in holders:
                    self.reused |= holders | {row[0]}
                holders.add(row[0])

    def read_left(self):
        """Maps each tag that `--left` may have listed to all tags that have had that key."""
        holders = {"items": self.holders}
        for table in self.snapshot.columns.keys() & {"copies", "words"}:
            holders[table] = {(rowid,): {tag} for rowid, tag in self.db.execute(f"SELECT rowid, tag FROM {table}")}
        rows = [json.loads(line) for line in (self.history.folder / "left.jsonl").read_text().splitlines()]
        self.history.counts["rows listed"] += len(rows)
        listed = {}
        for row in rows:
            key = self.db.execute(f"SELECT {row['key']}").fetchone()
            tags = holders.get(row["table"], {}).get(key, [])
            for tag in tags:
                self.past[tag].append(f"listed {row}")
                listed.setdefault(tag, set()).update(tags)
        return listed

    def has_foreign_triggers(self):
        return bool(
            self.db.execute("SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND name != 'count_edits'").fetchall()
        )

    def read_changes(self, writer, also=()):
        former, self.snapshot = self.snapshot, Snapshot(self.db, self.schema)
        changes = []
        for tag in sorted({*self.snapshot.changed_tags(former), *also}):
            old, new = self.records.get(tag, {}), read_record(self.db, tag, self.snapshot.columns)
            if old != new or tag in also:
                self.records[tag] = new
                cells = {cell: new.get(cell) for cell in sorted(changed_cells(old, new))}
                self.past.setdefault(tag, []).append(f"{self.history.processes[-1].name} {writer}: {cells}")
                changes.append((tag, old, new))
        return changes

    def observe(self):
        changes = self.read_changes("job")
        self.judge.observe(self.snapshot)
        for change in changes:
            self.judge.job_wrote(*change)
        self.front = [tag for tag, _, _ in changes] or self.front

    def step(self):
        """Judges what the job has written, and writes beside it."""
        with transaction(self.history, self.db):
            self.observe()
            if self.writes_left <= 0:
                return
            for tag in self.choose_items():
                if "items.tag" in self.records[tag]:
                    self.write(self.random.choice(self.writes), tag)
            self.judge.observe(self.snapshot)

    def write(self, write, tag):
        sql = write(tag)
        self.history.note(sql)
        self.history.counts["writes"] += 1
        self.writes_left -= 1
        for statement in sql.split(";"):
            self.db.execute(statement)
        self.recent = [*self.recent[-5:], tag]
        unseen = [tag] if write in (self.replace, self.change_and_restore) else []
        for change in self.read_changes(write.__name__, unseen):
            self.judge.application_wrote(*change, write == self.replace)
        if write in (self.insert, self.move, self.replace):
            self.note_keys()

    def choose_items(self):
        """Mostly chooses items of the job's next batch, or of its last one."""
        rng = self.random
        order = [tag for tag, _ in self.db.execute("SELECT tag, note FROM items")]
        if not order:
            return []
        front = set(self.front)
        place = max((place for place, tag in enumerate(order) if tag in front), default=0)
        near = [order[(place + offset) % len(order)] for offset in range(-self.size // 12, self.size // 5)]
        return [rng.choice(rng.choice([near, near, near, order, self.recent or near])) for _ in range(rng.randrange(4))]

    def set_source(self, tag):
        number = next(self.numbers)
        cells = [f"price = {number}", f"qty = {number}", f"name = 'New n{number}'", f"parent = {number % self.size}"]
        cells += [
            "state = iif(state = 'open', 'done', 'open')",
            f"kind = (SELECT id FROM kinds WHERE id = {number % 8})",
        ]
        return f"UPDATE items SET {self.random.choice(cells)} WHERE tag = {tag}"

    def set_result(self, tag):
        column = self.random.choice([name for name in ("total", "label") if name in self.snapshot.columns["items"]])
        value = self.random.choice([None, -next(self.numbers), -next(self.numbers)])
        return f"UPDATE items SET {column} = {literal(value)} WHERE tag = {tag}"

    def set_note(self, tag):
        return f"UPDATE items SET note = 'n{next(self.numbers)}' WHERE tag = {tag}"

    def change_case(self, tag):
        return f"UPDATE items SET name = lower(name) WHERE tag = {tag}"

    def save(self, tag):
        cells = ", ".join(f"{column} = {column}" for column in self.snapshot.columns["items"])
        return f"UPDATE items SET {cells} WHERE tag = {tag}"

    def change_and_restore(self, tag):
        return ";".join(f"UPDATE items SET qty = qty {sign} 1 WHERE tag = {tag}" for sign in "+-")

    def roll_back(self, tag):
        return f"SAVEPOINT attempt; {self.set_source(tag)}; {self.delete(tag)}; ROLLBACK TO attempt"

    def replace(self, tag):
        columns = ", ".join(self.snapshot.columns["items"] + ["rowid"] * (self.key == "rowid"))
        values = columns.replace("qty", self.random.choice(["qty", "qty + 1"]))
        return f"REPLACE INTO items ({columns}) SELECT {values} FROM items WHERE tag = {tag}"

    def insert(self, tag):
        key = int(self.records[tag]["items.id"]) + self.random.choice([0, 1, 10, self.size * 10])
        return self.new_item("REPLACE", key)

    def delete(self, tag):
        return f"DELETE FROM items WHERE tag = {tag}"

    def move(self, tag):
        distance = self.random.choice([-303, -10, 10, 303])
        return f"UPDATE OR {self.random.choice(['IGNORE', 'REPLACE'])} items SET id = id + {distance} WHERE tag = {tag}"

    def write_copy(self, tag):
        if "copies" not in self.snapshot.columns:
            return self.set_note(tag)
        number, column = next(self.numbers), self.random.choice(["amount", "note"])
        update = f"UPDATE copies SET {column} = -{number} WHERE tag = {tag}"
        insert = f"INSERT OR IGNORE INTO copies VALUES ({tag}, 'own', -{number}, 'own')"
        return self.random.choice([update, update, insert, insert, f"DELETE FROM copies WHERE tag = {tag}"])

    def write_kind(self, tag):
        number, kind = next(self.numbers), self.records[tag].get("items.kind", 0)
        if self.random.random() < 0.1:
            return f"DELETE FROM kinds WHERE id = {kind}"
        return f"UPDATE kinds SET title = 'kind {number}', rate = {number} WHERE id = {kind}"

    def check_file(self):
        require(self.db.execute("PRAGMA integrity_check").fetchall() == [("ok",)], "the database is damaged")
        require(not self.db.execute("PRAGMA foreign_key_check").fetchall(), "a foreign key is violated")
        require(not self.has_foreign_triggers(), "a trigger is left")


class Lookups:
    """The snapshots in which a statement may have looked up other rows: any since the file began."""

    def __init__(self):
        self.snapshots = []

    def add(self, snapshot):
        # Only the file fills `colours`, and it must have finished that before it looks a colour up.
        if self.snapshots and self.snapshots[-1].rows["colours"] != snapshot.rows["colours"]:
            self.snapshots.clear()
        if not self.snapshots or self.snapshots[-1].rows != snapshot.rows:
            self.snapshots.append(snapshot)

    def results(self, statement, tag, record):
        """Yields each record that the statement may make of this one."""
        seen = []
        for snapshot in self.snapshots[:1] + (self.snapshots[:0:-1] if statement.has_lookup else []):
            result = snapshot.evaluate(statement, tag, record)
            if result not in seen:
                seen.append(result)
                yield result

    def leads_to(self, statements, tag, record, goal, kept=(), may_have_matched=False):
        """Whether the statements can turn `record` into `goal`, if they do not change the cells `kept`."""
        if not statements:
            return not changed_cells(record, goal)
        first, *rest = statements
        forms = dict.fromkeys([first, first.without_condition()] if may_have_matched else [first])
        results = (with_cells(result, record, kept) for form in forms for result in self.results(form, tag, record))
        return any(self.leads_to(rest, tag, result, goal, kept, may_have_matched) for result in results)
