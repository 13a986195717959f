"""Plays one history twice: with default flags, which edit pages, and with `--no-pages`.

The manual says that the flag changes no result. The application makes the same writes in both plays, but at other
moments, so it makes only writes whose result does not depend on the moment.
"""

import contextlib
import shutil
import sqlite3

from beside import columns_of, complete, connect
from harness import main, require
from replicas import connect_with_crsqlite

SMALL_TABLES = {"DOTFILL_TEST_THRESHOLDS": "low"}
# The definition of the key, and its values for row number `i`.
KEYS = [
    ("id INTEGER NOT NULL", "id", "i * 3"),
    ("id TEXT NOT NULL", "id", "printf('k%06d', i * 7919 % 100003)"),
    ("zone TEXT NOT NULL, id INT NOT NULL", "zone, id", "'z' || (i % 3), -i"),
]
VALUES = [
    "src",
    "src * 100000",
    "src / 4.0",
    "'v' || src",
    "CAST(src AS TEXT)",
    "zeroblob(src % 30)",
    "iif(src % 151, printf('%.*c', src % 40, 'é'), NULL)",
    "printf('%.*c', iif(src % 89, 3, 70000), 'w')",
]
# Their affinities are NUMERIC, NUMERIC, INTEGER, NUMERIC, INTEGER and none.
ODD_TYPES = ['""', "' '", "FLOATING POINT", "STRING", "CHARINT", "DOUBLE BLOB"]
# SQLite shows NULL for the first four in a row that is older than the column.
DEFAULTS = ["(json_array())", "(1 + 2)", "('a' COLLATE NOCASE)", "(upper('x'))", "(CAST(4 AS TEXT))", "-7", "bare"]


class Scene:
    """The choices that both plays share."""

    def __init__(self, history):
        rng = history.random
        self.kind = ["in place", "replicated", "derived", "applied"][history.seed % 4]
        self.is_replicated = self.kind == "replicated" or (self.kind == "applied" and rng.random() < 0.5)
        self.key, self.key_names, self.key_values = rng.choice(KEYS)
        self.ending = rng.choice(["", "WITHOUT ROWID"])
        self.page_bytes = rng.choice([512, 512, 1024, 4096, 16384])
        self.encoding = "UTF-8" if self.is_replicated else rng.choice(["UTF-8"] * 8 + ["UTF-16le", "UTF-16be"])
        self.auto_vacuum = rng.choice(["NONE", "FULL", "INCREMENTAL"])
        self.rows = rng.randrange(600, 2500)
        self.width = self.page_bytes // rng.choice([12, 30])
        self.value = rng.choice(VALUES)
        self.column = rng.choice(["", "TEXT", "INTEGER", "REAL", "NUMERIC"]) + rng.choice(["", "", " DEFAULT 'none'"])
        self.flags = ["--batch-rows-max", self.rows // rng.choice([2, 4, 7]), "--threads", history.threads(2, 3)]
        self.writes = [self.choose_write(rng, number) for number in range(rng.randrange(25))]
        # The last three do not fire for the new column.
        events = ["AFTER UPDATE", "BEFORE UPDATE", "AFTER UPDATE OF c"]
        events += ["AFTER UPDATE OF n", "AFTER INSERT", "BEFORE INSERT"]
        self.trigger = rng.choice(events) if not self.is_replicated and rng.random() < 0.3 else None
        self.late_columns, self.virtual = [], None
        if not self.is_replicated:
            types = [*ODD_TYPES, "TEXT", "REAL", ""]
            self.late_columns = [(rng.choice(types), rng.choice(DEFAULTS)) for _ in range(rng.randrange(4))]
            self.virtual = rng.choice([None, None, "json_extract(src, '$')", "length(pad) > n"])
        if self.kind == "in place" and rng.random() < 0.4:
            self.column = rng.choice(ODD_TYPES)
        # A statement with such a subquery is evaluated whole before its first write.
        self.condition = rng.choice(["", " WHERE n IN (SELECT n FROM picked)"]) if self.kind == "in place" else ""
        history.note(str({name: value for name, value in vars(self).items() if name != "writes"}))

    def select_rows(self, first, count):
        """Every 97th row has overflow pages."""
        return (
            f"WITH RECURSIVE numbers(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM numbers LIMIT {count}) "
            f"SELECT {self.key_values}, i, i, printf('%.*c', iif(i % 97, {self.width}, {self.page_bytes}), 'p')"
        )

    def choose_write(self, rng, number):
        rows = rng.choice([f"n % {rng.randrange(60, 600)} = {rng.randrange(60)}", f"n / 40 = {rng.randrange(60)}"])
        new = self.select_rows(self.rows + 1 + 20 * number, 20)
        writes = [
            f"UPDATE t SET pad = zeroblob({rng.randrange(2 * self.page_bytes)}) WHERE {rows}",
            f"UPDATE t SET c = 'mine {number}' WHERE {rows}",
            f"DELETE FROM t WHERE {rows}",
            f"INSERT INTO t ({self.key_names}, n, src, pad, c) {new}, 'own' FROM numbers",
            f"DELETE FROM spare; INSERT INTO spare VALUES (zeroblob({rng.randrange(9 * self.page_bytes)}))",
            "PRAGMA incremental_vacuum",
        ]
        if self.kind != "in place":
            writes.append(f"INSERT INTO t ({self.key_names}, n, src, pad) {new} FROM numbers")
        if self.kind in ("replicated", "derived"):
            writes.append(f"UPDATE t SET src = src + 151 * 89 WHERE {rows}")
        # A statement in place is refused once the hidden rowids may have changed.
        if rng.random() < 0.3 and (self.ending or self.kind != "in place"):
            writes.append("VACUUM")
        return rng.choice(writes)

    def create(self, history):
        with contextlib.closing(sqlite3.connect(history.folder / "start.db")) as db:
            db.executescript(
                f"PRAGMA page_size = {self.page_bytes}; PRAGMA encoding = '{self.encoding}';"
                f"PRAGMA auto_vacuum = {self.auto_vacuum}; CREATE TABLE spare (x); CREATE TABLE seen (n PRIMARY KEY);"
                f"CREATE TABLE t ({self.key}, n INT, src INT, pad, PRIMARY KEY ({self.key_names})) {self.ending}"
            )
        db = self.connect(history, "start.db")
        if self.is_replicated:
            db.execute("SELECT crsql_as_crr('t')")
        db.execute(f"INSERT INTO t {self.select_rows(1, self.rows)} FROM numbers")
        db.execute("CREATE TABLE picked AS SELECT n FROM t WHERE n % 4")
        self.add_late_columns(db)
        if self.trigger:
            db.execute(f"CREATE TRIGGER sees {self.trigger} ON t BEGIN REPLACE INTO seen VALUES (new.n); END")
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        directive = "" if self.kind == "in place" else "-- dotfill: derive\n-- dotfill: keep-defaults\n"
        (history.folder / "m.sql").write_text(
            f"{directive}ALTER TABLE t ADD COLUMN c {self.column};\nUPDATE t SET c = {self.value}{self.condition};\n"
        )
        if self.kind == "applied":
            shutil.copy(history.folder / "start.db", history.folder / "source.db")
            history.run("run", "m.sql", "--db", "source.db", "--no-pages", "--deltas", "deltas").expect(0)

    def add_late_columns(self, db):
        """Leaves records of each length. Only an edit of the schema can give older rows an expression as a default."""
        for number, (type_name, default) in enumerate(self.late_columns):
            db.executescript(
                f"ALTER TABLE t ADD COLUMN late{number} {type_name} DEFAULT 'to be replaced';"
                f"UPDATE t SET late{number} = n WHERE n % {41 + 100 * number} = 0; PRAGMA writable_schema = ON"
            )
            db.execute("UPDATE sqlite_schema SET sql = replace(sql, ?, ?)", ["'to be replaced'", default])
            db.execute("PRAGMA writable_schema = RESET")
        if self.virtual:
            db.execute(f"ALTER TABLE t ADD COLUMN computed AS ({self.virtual})")

    def connect(self, history, name):
        return (connect_with_crsqlite if self.is_replicated else connect)(history, name)


def read(history, scene, name, moment):
    """The rows and the clock rows of a sound database, and the filled rows for which no trigger has fired."""
    db = scene.connect(history, name)
    verdict = db.execute("PRAGMA integrity_check").fetchall()
    require(verdict == [("ok",)], f"{name} is damaged {moment}: {verdict[:3]}")
    cells = ", ".join(f"typeof({column}), hex({column})" for column in columns_of(db, "t"))
    # The extension gives a write any timestamp unless the application sets one. A lowered clock row keeps that.
    timestamp = "iif(db_version OR seq, 0, ts)"
    # A user's write to a new row gets at least this version, and may get one more if it precedes the fill of that row.
    least = 3 if "DEFAULT" in scene.column else 2
    version = f"iif(key > {scene.rows} AND col_name = 'c', min(col_version, {least}), col_version)"
    clocks = f"SELECT key, col_name, {version}, db_version, site_id, seq, {timestamp} FROM t__crsql_clock"
    unseen = "SELECT n FROM t WHERE c <> 'none' AND n NOT IN seen ORDER BY n"
    return {
        "rows": db.execute(f"SELECT {cells} FROM t ORDER BY {scene.key_names}").fetchall(),
        "clock rows": db.execute(clocks).fetchall() if scene.is_replicated else [],
        "unseen rows": db.execute(unseen).fetchall() if "c" in columns_of(db, "t") else [],
    }


def lacks_values(scene, db):
    """Whether the application has inserted a row for which the deltas have no value. A default would stay."""
    lacking = f"SELECT 1 FROM t WHERE n > {scene.rows} AND c IS NULL AND ({scene.value}) IS NOT NULL"
    return scene.kind == "applied" and bool(db.execute(lacking).fetchall())


def migrate(history, scene, name, flags):
    """Returns what the database holds after the job, and after its rollback."""
    shutil.copy(history.folder / "start.db", history.folder / name)
    db, writes = scene.connect(history, name), list(reversed(scene.writes))

    def write():
        if writes and "c" in columns_of(db, "t"):
            history.note(writes[-1][:150])
            db.executescript(writes.pop())

    job = ["apply", "deltas"] if scene.kind == "applied" else ["run", "m.sql"]
    # Without that flag, a write to the new column would count only after the switch.
    job += ["--in-place"] * (scene.kind == "in place")
    command = [*job, "--db", name, "--json"]
    process = complete(history, [*command, *scene.flags, *flags], db, write, SMALL_TABLES)
    # A row may have been inserted after the job's last look, or deleted again.
    report = process.expect(*([0, 4] if scene.kind == "applied" else [0])).json()
    edited = (report.get("usage") or {}).get("rows_edited", 0)
    require(not (flags and edited), "--no-pages has edited pages")
    history.counts["edited rows"] += edited
    while writes:
        write()
    history.run(*command, *flags).expect(4 if lacks_values(scene, db) else 0)
    after = read(history, scene, name, "after the job")

    code = history.run("rollback", "m.sql", "--db", name).code
    return {"after the job": after, "after the rollback": read(history, scene, name, "in the end") | {"codes": [code]}}


def play(history):
    scene = Scene(history)
    scene.create(history)
    edited, stated = migrate(history, scene, "pages.db", []), migrate(history, scene, "rows.db", ["--no-pages"])
    for moment, parts in edited.items():
        for part, found in parts.items():
            different = sorted(set(found) ^ set(stated[moment][part]), key=str)
            require(found == stated[moment][part], f"the {part} differ {moment}: {str(different[:4])[:1500]}")


if __name__ == "__main__":
    main(play)
