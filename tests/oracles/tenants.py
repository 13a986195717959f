"""One command for a drifted fleet does what one command for each database does.

The fleet shares judgements, and takes the short way. It is compared with commands on lists of one database, which
share nothing, and with commands that name the file itself, which take the usual way. Plain SQLite gives the rows.
Some jobs run once more with a part of the judgements' key left out, and the comparison must then fail.
"""

import contextlib
import json
import os
import shutil
import sqlite3

from harness import main, require

# The words that start the program of tests/common/sabotaged.rs, if `histories` plays this oracle.
SABOTAGED = os.environ.get("DOTFILL_TEST_SABOTAGED", "").splitlines()
SCHEMA = """
CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, visits INTEGER DEFAULT 0);
CREATE TABLE notes (id INTEGER PRIMARY KEY, user_id INTEGER REFERENCES users ON DELETE CASCADE, body TEXT);
CREATE INDEX notes_user ON notes (user_id);
CREATE TABLE tags (name TEXT, uses INTEGER);
"""
DRIFTS = {
    "none": "",
    "index": "CREATE UNIQUE INDEX hotfix ON notes (body)",
    "trigger": "CREATE TRIGGER counted AFTER UPDATE ON notes BEGIN "
    "UPDATE users SET visits = visits + 1 WHERE id = new.user_id; END",
    "column": "ALTER TABLE notes ADD COLUMN title TEXT",
    "statistics": "ANALYZE",
    "orphans": "INSERT INTO notes VALUES (9000, 9000, 'orphan')",
    "letters": "INSERT INTO notes VALUES (9001, NULL, '\u00c9cole')",
    "null": "INSERT INTO notes VALUES (9002, NULL, NULL)",
    "utf-16": "",
    "old sqlite": "",
    "earlier file": "",
}
FILL = "ALTER TABLE notes ADD COLUMN title TEXT; UPDATE notes SET title = lower(body);"
REBUILD = """CREATE TABLE new_notes (id INTEGER PRIMARY KEY, user_id INTEGER REFERENCES users, body TEXT NOT NULL);
INSERT INTO new_notes SELECT id, user_id, body FROM notes; DROP TABLE notes; ALTER TABLE new_notes RENAME TO notes;
CREATE INDEX notes_user ON notes (user_id);"""
PURGE = "DELETE FROM users WHERE id % 3 = 0;"
STRICT = "CREATE TABLE flags (name TEXT PRIMARY KEY) STRICT; INSERT INTO flags VALUES ('new');"
OTHERS = [
    "UPDATE tags SET uses = uses * 10 WHERE uses > 1; DELETE FROM tags WHERE uses = 1;",
    "CREATE UNIQUE INDEX users_email ON users (email);",
    "ALTER TABLE users RENAME COLUMN email TO address; UPDATE users SET address = upper(address);",
    "UPDATE notes SET user_id = 1 WHERE id % 2 = 0;",
]
# The files of a job, and the part of the key without which it must go wrong.
JOBS = [([FILL], None), ([REBUILD], "schema"), ([PURGE], None), ([STRICT], "version"), (None, None), ([], None)]
EARLIER = "UPDATE users SET visits = visits + 5;"
RECORDS = {
    "migrations": "id, digest, phase",
    "changes": "*",
    "history": "*",
    "packed_undo": "*",
    "scripts": "n, migration, state",
}
SHOWN = ["outcome", "way", "way_reason", "can_roll_back", "ran_earlier", "rows_cleared", "kept"]


def connect(path):
    return contextlib.closing(sqlite3.connect(path, isolation_level=None))


def create(history, path, drift, rows):
    with connect(path) as db:
        db.execute(f"PRAGMA encoding = '{'UTF-16le' if drift == 'utf-16' else 'UTF-8'}'")
        db.executescript(f"PRAGMA synchronous = OFF; BEGIN; {SCHEMA}")
        db.executemany("INSERT INTO users (email) VALUES (?)", [(f"u{n}@example.com",) for n in range(rows)])
        db.executemany("INSERT INTO notes VALUES (?, ?, ?)", [(n, n % rows + 1, f"Note {n}") for n in range(2 * rows)])
        db.executemany("INSERT INTO tags VALUES (?, ?)", [(f"t{n % 4}", n % 3) for n in range(rows)])
        db.executescript(f"{DRIFTS[drift]}; PRAGMA journal_mode = {history.random.choice(['WAL', 'DELETE'])}")
    if drift == "earlier file":
        history.run("run", "earlier.sql", "--db", path).expect(0)
    if drift == "old sqlite":
        with path.open("r+b") as file:
            file.seek(96)
            file.write((3031001).to_bytes(4, "big"))


def read_rows(path):
    with connect(path) as db:
        objects = db.execute("SELECT type, name FROM sqlite_master WHERE name NOT GLOB '_dotfill*'").fetchall()
        rows = {name: None for _, name in objects if not name.startswith("sqlite_")}
        for name in (name for kind, name in objects if kind == "table" and name in rows):
            rows[name] = sorted(map(repr, db.execute(f"SELECT * FROM {name}")))
        return rows


def read_records(path):
    with connect(path) as db:
        tables = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
        present = {name: columns for name, columns in RECORDS.items() if f"_dotfill_{name}" in tables}
        found = {name: db.execute(f"SELECT {what} FROM _dotfill_{name}").fetchall() for name, what in present.items()}
    found["scripts"] = [(*row[:2], json.loads(row[2]) | {"now": None}) for row in found.get("scripts", [])]
    return found


def describe(result, path):
    """What must be equal: what the command has said of one database, and what that holds."""
    steps = [result, *result.get("migrations", [])]
    warnings = sorted(warning["message"].replace(str(path.parent.name), "") for warning in result.get("warnings", []))
    return {
        "said": [{key: step.get(key) for key in SHOWN} for step in steps],
        "warnings": warnings,
        "rows": read_rows(path),
        "records": read_records(path) if result["outcome"] == "done" else None,
    }


def run_on_list(history, command, paths, blind_spot=None):
    (history.folder / "list").write_text("".join(f"{path}\n" for path in paths))
    if blind_spot:
        start = [*SABOTAGED, f"BlindTo{blind_spot.title()}"]
        process = history.start(*command, "--db", "@list", "--threads", 1, program=start).wait()
    else:
        process = history.run(*command, "--db", "@list", "--threads", history.random.choice([1, 4]))
    # The test program that plays the sabotaged one begins with a line of its own.
    *lines, _ = map(json.loads, process.stdout.removeprefix("\nrunning 1 test\n").splitlines())
    results = {line["db"]: line for line in lines}
    require(len(results) == len(lines), f"a database has two lines: {process}")
    require((process.code == 0) == all(line["outcome"] == "done" for line in lines), f"wrong exit code: {process}")
    return [describe(results[str(path)], path) if str(path) in results else None for path in paths]


def compare(history, command, names):
    """Runs `command` in the three ways, and returns the results of the fleet."""
    together = run_on_list(history, command, [history.folder / "together" / name for name in names])
    for name, shared in zip(names, together, strict=True):
        [own] = run_on_list(history, command, [history.folder / "listed" / name])
        for part in shared:
            require(shared[part] == own[part], f"{name}, {part}: the fleet has {shared[part]}, a list {own[part]}")
        path = history.folder / "alone" / name
        alone = describe(history.run(*command, "--db", path).json(), path)
        for part in "said", "warnings", "rows":
            require(shared[part] == alone[part], f"{name}, {part}: the fleet has {shared[part]}, alone {alone[part]}")
        history.counts[f"{command[0]} {shared['said'][0]['outcome']}"] += 1
        history.counts["warnings"] += len(shared["warnings"])
    return together


def play(history):
    random, folder = history.random, history.folder
    files, blind_spot = JOBS[history.seed % len(JOBS)]
    files = files or ([random.choice(OTHERS)] if files is None else random.sample([FILL, PURGE, STRICT, OTHERS[0]], 3))
    (folder / "earlier.sql").write_text(EARLIER)
    (folder / "files").mkdir()
    for at, sql in enumerate(files):
        (folder / f"files/{at}-job.sql").write_text(sql)
    job = "files" if len(files) > 1 else "files/0-job.sql"

    # The largest database comes first, so the others get its judgement if the key allows that.
    (folder / "first").mkdir()
    tenants = {"largest.db": ("none", 400)}
    tenants |= {f"{drift.replace(' ', '-')}.db": (drift, random.choice([0, 3, 3, 120])) for drift in DRIFTS}
    for name, (drift, rows) in tenants.items():
        create(history, folder / "first" / name, drift, max(rows, 3) if drift == "index" else rows)
    for copy in "together", "listed", "alone", "blind", "plain":
        shutil.copytree(folder / "first", folder / copy)

    command = ["run", job, "--json", "--quiet", "--max-lock", "20s"]
    together = compare(history, command, list(tenants))
    done = [name for name, result in zip(tenants, together, strict=True) if result["said"][0]["outcome"] == "done"]
    require("largest.db" in done, "the job has failed without any drift")
    before_a_file = {name: [] for name in done}
    for name in done:
        for sql in files:
            before_a_file[name].append(read_rows(folder / "plain" / name))
            with connect(folder / "plain" / name) as db:
                db.executescript(f"PRAGMA foreign_keys = ON; BEGIN; {sql} COMMIT")
        require(read_rows(folder / "plain" / name) == read_rows(folder / "together" / name), f"{name} has wrong rows")
    if blind_spot and SABOTAGED:
        paths = [folder / "blind" / name for name in tenants]
        blind = run_on_list(history, command, paths, blind_spot)
        require(blind != together, f"a key without the {blind_spot} goes unnoticed")
        history.counts["sabotages noticed"] += 1

    # The rollback of a folder undoes only the newest file.
    for name, result in zip(done, compare(history, ["rollback", *command[1:]], done), strict=True):
        # The manual says that a rollback fires the application's triggers again, and leaves their effects.
        counted = {"users": None} if name == "trigger.db" else {}
        if result["said"][0]["outcome"] == "done":
            require(result["rows"] | counted == before_a_file[name][-1] | counted, f"{name} is not rolled back")


if __name__ == "__main__":
    main(play)
