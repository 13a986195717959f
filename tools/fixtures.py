#!/usr/bin/env python3
"""Records what a release of dotfill stores and answers, for `tools/test --test releases`.

    tools/fixtures.py PROGRAM RELEASE [--sql-only]

PROGRAM is that release's build. The result is the folder tests/releases/fixtures/RELEASE, all text:
database dumps, delta streams in hexadecimal, a digest, an acknowledgement, the flags of each command,
and the exit codes and JSON keys of the commands in script.txt. Record each release once.
--sql-only records only the databases of SQL files, for a release that is not published yet.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FIXTURES = ROOT / "tests/releases/fixtures"

# The application's writes after the last command: a value of its own, a changed source, a new row.
WRITES = (
    "UPDATE people SET loud = 'mine' WHERE id = 2; UPDATE people SET name = 'Al' WHERE id = 1;"
    "INSERT INTO people(id, name) VALUES (7, 'Gus');"
)
BOTH = [f"advance labels --alone --to read-new-write-{form}" for form in ("old", "both")]
CLOSE = "advance labels --alone --to read-new-write-new"
CANARY = [
    "run labels.toml",
    *BOTH,
    f"{CLOSE} --object 1 --object 2",
    "INSERT INTO label_adds VALUES (1, 'z', x'01');",
]
OBJECT_DATABASES = {
    "set-named": CANARY,
    "set-guarded": [*CANARY, "rollback labels --to read-new-write-both --keep-guards"],
}
READY = "--writers-on-new-form --old-clients-blocked --repair-tools-moved --snapshots-moved --dashboards-moved"
# One rollout on cr-sqlite, recorded after each stage. Post 1 was deleted and created again.
LIFE_STAGES = {
    "read-old-write-old": [
        """SELECT crsql_as_crr('posts'); DELETE FROM posts WHERE id = 1; INSERT INTO posts VALUES (1, '["a","b"]');
CREATE TABLE label_adds (id INTEGER NOT NULL, element NOT NULL, dot BLOB NOT NULL, PRIMARY KEY (id, element, dot));
CREATE TABLE label_removes (dot BLOB NOT NULL PRIMARY KEY);
SELECT crsql_as_crr('label_adds'); SELECT crsql_as_crr('label_removes');""",
        "run labels.toml",
    ],
    "read-new-write-old": BOTH[:1],
    "read-new-write-both": [
        BOTH[1],
        """UPDATE posts SET labels = '["a","b","z"]' WHERE id = 1; INSERT INTO label_adds VALUES (1, 'z', x'01');""",
        "run labels",
    ],
    "read-new-write-new": [CLOSE, "INSERT INTO label_removes SELECT dot FROM label_adds WHERE element = 'a';"],
    "compact-old": [
        """SELECT writefile('fleet/fleet.toml', 'replica = [{id = "' || hex(crsql_site_id()) || '"}]');""",
        f"ack labels --fleet fleet --oldest-client 2.0 {READY}",
        "advance labels --fleet fleet --to compact-old --no-export",
        "UPDATE _dotfill_fleet SET place = 'fleet';",
    ],
    "closed": ["close labels"],
    "forgotten": ["forget labels --anyway"],
}
LIFE_DATABASES = {
    f"set-recreated-{stage}": steps for stage, steps in zip(LIFE_STAGES, accumulate(LIFE_STAGES.values()), strict=True)
}


def merged(sql: str) -> str:
    """A write that arrives by replication."""
    return f"BEGIN; INSERT INTO _dotfill_merging VALUES (1); {sql}; DELETE FROM _dotfill_merging; COMMIT;"


# Each step is SQL if it ends in a semicolon, else a command for app.db.
DATABASES = {
    "half": ["run upper.toml --stage 50 --batch-rows-max 2", WRITES],
    "following": ["run upper.toml", WRITES],
    "crsqlite": ["SELECT crsql_as_crr('people');", "run upper.toml", WRITES],
    "nulls": ["run nulls.toml", "UPDATE people SET loud = NULL WHERE id = 3;"],
    "applied": ["run upper.toml --db other.db", "export upper --db other.db --deltas out", "apply out", WRITES],
    "closed": ["run indexed.toml", WRITES, "close upper"],
    "set-both": ["run labels.toml", *BOTH, """UPDATE posts SET labels = '["d"]' WHERE id = 3;"""],
    "set-cohort": [
        "run labels.toml",
        *BOTH,
        f"{CLOSE} --percent 99",
        merged("""UPDATE posts SET labels = '["d"]' WHERE id = 3"""),
    ],
    "set-held": [
        "run labels.toml",
        *BOTH,
        CLOSE,
        merged("""UPDATE posts SET labels = '["a","b","held"]' WHERE id = 1"""),
        "run labels.toml",
        merged("""UPDATE posts SET labels = '["d"]' WHERE id = 3"""),
    ],
    "set-rows": ["run rows.toml", *BOTH, CLOSE, merged("INSERT INTO post_labels VALUES (3, 'd')")],
    "set-forgotten": [
        "run labels.toml",
        *BOTH,
        CLOSE,
        f"ack labels --fleet fleet --replica a --oldest-client 2.0 {READY}",
        "advance labels --fleet fleet --to compact-old --no-export",
        "close labels",
        "forget labels",
    ],
}

# The same for releases that run SQL files: a changed row, a deleted one and a new one, on both sides of the checkpoint.
ROW_WRITES = (
    "UPDATE people SET name = 'Al' WHERE id = 1; DELETE FROM people WHERE id = 5;"
    "INSERT INTO people(id, name) VALUES (7, 'Gus');"
)
HALF = "--stage 50 --batch-rows-max 2"
SQL_DATABASES = {
    "sql-half": [f"run mark.sql {HALF}", ROW_WRITES],
    "sql-done": ["run mark.sql", ROW_WRITES],
    "sql-closed": ["run mark.sql --close", ROW_WRITES],
    "sql-archived": ["run archive.sql", ROW_WRITES],
    "rebuild-half": [f"run rebuild.sql {HALF}", ROW_WRITES],
    "rebuild-done": ["run rebuild.sql", ROW_WRITES],
    "index-half": [f"run index.sql --online-indexes {HALF}", ROW_WRITES],
}

# The same for releases with a cut-over. A table that fits one batch gets no copy.
PREPARE = "--prepare --batch-rows-max 2"
CUT_OVER_DATABASES = {
    "cut-half": [f"run shout.sql --atomic {HALF}", ROW_WRITES],
    "cut-prepared": [f"run shout.sql {PREPARE}", ROW_WRITES],
    "cut-small-prepared": ["run shout.sql --prepare", ROW_WRITES],
    "cut-switched": [f"run shout.sql {PREPARE}", "run shout.sql --batch-rows-max 2", ROW_WRITES],
    "cut-random-prepared": [f"run tokens.sql {PREPARE}", ROW_WRITES],
    "rebuild-prepared": [f"run rebuild.sql {PREPARE}", ROW_WRITES],
}

# The same for releases with a way back. The file converts names, so the rollback needs its down file.
REVERSIBLE = [f"run shout.sql --reversible {PREPARE}", "run shout.sql --reversible --batch-rows-max 2"]
WAY_BACK_DATABASES = {
    "back-kept": [*REVERSIBLE, ROW_WRITES],
    "back-prepared": [*REVERSIBLE, f"rollback shout.sql --down shout.down.sql {PREPARE}", ROW_WRITES],
}

# Up to 2026-12.5, the triggers of a table with a column without a type have another text.
WAY_BACK_DATABASES["back-typeless"] = ["ALTER TABLE people ADD share DEFAULT 5;", *REVERSIBLE, ROW_WRITES]

# Those releases also have shortcuts, which small tables take only with lowered thresholds.
SEARCH = (
    "CREATE VIRTUAL TABLE names USING fts5(name); INSERT INTO names(rowid, name) SELECT id, name FROM people;"
    "CREATE TRIGGER added AFTER INSERT ON people BEGIN INSERT INTO names(rowid, name) VALUES (new.id, new.name); END;"
    "CREATE TRIGGER changed AFTER UPDATE ON people BEGIN UPDATE names SET name = new.name WHERE rowid = old.id; END;"
    "CREATE TRIGGER gone AFTER DELETE ON people BEGIN DELETE FROM names WHERE rowid = old.id; END;"
)
SHORTCUT_DATABASES = {
    "shortcut-search-prepared": [SEARCH, f"run mark.sql {PREPARE}", ROW_WRITES],
    "shortcut-few-switched": ["INSERT INTO people VALUES (9, 'Bob');", "run prune.sql --batch-rows-max 4", ROW_WRITES],
    "shortcut-rebuild-half": [f"run require.sql {HALF}", ROW_WRITES],
    "shortcut-rebuild-prepared": [f"run require.sql {PREPARE}", ROW_WRITES],
}

# It stores the translation of a SQL file.
DERIVED_DATABASES = {"derived-file": ["SELECT crsql_as_crr('people');", "run loud.sql --derive", WRITES]}

# They store the triggers of a column whose default sorts above its values, and its publication.
ZONE = ["SELECT crsql_as_crr('people');", "run zone.sql --derive", "INSERT INTO people(id, name) VALUES (7, 'Gus');"]
PUBLISH = "publish zone --crsqlite crsqlite.so"
PUBLICATION_DATABASES = {
    "publish-open": ZONE,
    "publish-closed": [*ZONE, "close zone"],
    "publish-half": [*ZONE, "close zone", f"{PUBLISH} --stage 50 --records-per-transaction 2"],
    "publish-done": [*ZONE, "close zone", PUBLISH],
}

# It stores the digest of a virtual table.
SPANS = "CREATE VIRTUAL TABLE spans USING rtree(id, low, high); INSERT INTO spans SELECT id, id, id FROM people;"
DIGEST_DATABASES = {"virtual-half": [SPANS, f"run spans.sql --in-place {HALF}"]}

# It stores how far a statement on a virtual table has come.
NOTES = "CREATE VIRTUAL TABLE notes USING fts5(body); INSERT INTO notes SELECT 'a' FROM generate_series(1, 4);"
WALK_DATABASES = {"virtual-rows-half": [NOTES, f"run notes.sql {HALF}"]}

# They store which table drives a join, if that is not the largest. With low thresholds, 30 rows are many.
VISITS = "CREATE TABLE visits(person INTEGER); INSERT INTO visits SELECT value FROM generate_series(1, 60, 2);"
JOIN_DATABASES = {"join-prepared": [VISITS, f"run visitors.sql {PREPARE}", ROW_WRITES]}

# Since 2027-01.3, the log of a large join marks the writes of a column that the file does not read.
MARKED_DATABASES = {
    "marked-prepared": [
        "ALTER TABLE people ADD seen;" + VISITS.replace("60", "4010"),
        "run visitors.sql --prepare",
        ROW_WRITES + "UPDATE people SET seen = 1;",
    ]
}

# Their undo logs also describe updated rows. The application replaces the last member, an admin, and adds one.
MEMBERS = (
    "CREATE TABLE members(id INTEGER PRIMARY KEY, name, role, seen, mail);"
    "INSERT INTO members SELECT id, name, iif(id % 2, 'user', 'admin'), 0, NULL FROM people;"
)
REUSE = (
    "UPDATE members SET seen = 1 WHERE id = 2; DELETE FROM members WHERE id = 6;"
    "INSERT INTO members(name, role, seen) VALUES ('Gus', 'user', 0), ('Hal', 'user', 0);"
)
REUSED_DATABASES = {
    "reused-in-place": [MEMBERS, "run demote.sql", REUSE],
    "reused-switched": [MEMBERS, "run demote.sql --atomic", REUSE],
}

# Since 2026-12.7, the undo log says which rows an insert has replaced.
REPLACED_DATABASES = {"replaced-done": ["run replace.sql --in-place"]}

# Up to 2026-12.6, these stop in the copy and in the DELETE. Later releases store the keys that both share.
PURGE_DATABASES = {
    f"purge-{name}-half": [f"run retire.sql --stage {percent} --batch-rows-max 1", ROW_WRITES]
    for name, percent in (("first", 10), ("second", 70))
}

# They keep the rowids of a table without a key. The last one stops a rollback that has just found renumbered rows.
SCORES = "CREATE TABLE scores(points); INSERT INTO scores SELECT id FROM people; DELETE FROM scores WHERE points = 2;"
NEGATE = "run negate.sql --batch-rows-max 2"
KEYLESS_DATABASES = {
    "keyless-half": [SCORES, f"run negate.sql --in-place {HALF}"],
    "keyless-indexed": [SCORES, "CREATE INDEX scores_points ON scores(points);", f"{NEGATE} --in-place"],
    "keyless-reversible": [SCORES, f"{NEGATE} --reversible"],
    "keyless-renumbered": [
        SCORES,
        f"run negate.sql {PREPARE}",
        NEGATE,
        "VACUUM;",
        "rollback negate.sql --bytes-written-max 60000",
    ],
}

# Since 2027-01.4, undo records have declared keys, and a way back says which rows get other rowids.
ROWID_DATABASES = {
    "rowids-declared": [
        SCORES.replace("(points)", "(name TEXT PRIMARY KEY, points)").replace("SELECT id", "SELECT name, id"),
        f"{NEGATE} --in-place",
    ],
    "rowids-prepared": [
        SCORES,
        f"{NEGATE} --in-place",
        "run trim.sql --reversible",
        "INSERT INTO scores VALUES (-3);",
        "rollback trim.sql --prepare",
    ],
}

# Since 2027-01.4, a looked-up table has a write log, whose note of a deleted row has the declared key.
LOOKUP_DATABASES = {
    "lookup-half": [
        "CREATE TABLE rates(code TEXT PRIMARY KEY, factor); INSERT INTO rates VALUES ('a', 1), ('b', 2);"
        "CREATE TABLE bills(id INTEGER PRIMARY KEY, code, total);"
        "INSERT INTO bills SELECT value, 'b', NULL FROM generate_series(1, 4);",
        "run rate.sql --stage 50 --batch-rows-max 1",
        "DELETE FROM rates WHERE code = 'b';",
    ]
}

# After 2027-01.4, a fill of new columns catches up with the application's writes.
FILL_DATABASES = {"fill-half": [f"run zone.sql {HALF}", ROW_WRITES]}

TOGETHER = "run mark.sql require.sql --together"
GROUP_DATABASES = {"group-prepared": [f"{TOGETHER} {PREPARE}", ROW_WRITES], "group-done": [ROW_WRITES, TOGETHER]}
# --prepare makes the files a group although the database is small. `close` then takes the second out.
SPARED_DATABASES = {"group-spared": ["run mark.sql zone.sql --prepare", "run mark.sql zone.sql", "close mark.sql"]}

# One for each cause of a way. A small file or table would run in place, so both are padded at first.
PRICES = (
    "CREATE TABLE prices(id INTEGER PRIMARY KEY, net, shown);"
    "INSERT INTO prices SELECT value, value, 0 FROM generate_series(1, 1500);"
    "CREATE TABLE padding AS SELECT zeroblob(20000000); DROP TABLE padding;"
)
TRIM = "DELETE FROM prices WHERE id > 2;"
CAUSE_DATABASES = {
    "cause-mixed-values": [PRICES, "run cents.sql --bytes-written-max 200000", TRIM, "run cents.sql"],
    "cause-file": [PRICES, "run cents.sql --atomic --bytes-written-max 200000", TRIM, "run cents.sql"],
    "cause-statement": ["run rebuild.sql"],
}

# A purge that has given up its copy: the sample has the first 40 of each 200 rows, and so expects an empty one.
HITS = (
    "CREATE TABLE hits(id INTEGER PRIMARY KEY, visitor, path); INSERT INTO hits SELECT value, value * 7919 % 5003,"
    "printf('%08x%070d', value * 2654435761 % 4294967296, 0) FROM generate_series(1, 20000);"
    "CREATE INDEX by_visitor ON hits(visitor); CREATE INDEX by_path ON hits(path);"
    "CREATE TABLE padding AS SELECT zeroblob(9000000); DROP TABLE padding;"
)
WRITES_DATABASES = {
    "writes-half": [
        HITS,
        "run thin.sql --no-undo --bytes-written-max 4MiB",
        "DELETE FROM hits WHERE id NOT BETWEEN 19843 AND 19846;",
    ]
}

# A trigger stops a purge that copies. Up to 2027-01.4, that has write logs too, and spares the application's rows.
COPY_DATABASES = {
    "copy-half": [
        HITS,
        "run mark.sql --close",
        "CREATE TRIGGER stop AFTER UPDATE ON _dotfill_scripts WHEN NEW.state ->> '$.cutover.copies[0].rows_done' "
        "BEGIN UPDATE _dotfill_lease SET stop = 1; END;",
        "run drain.sql",
        "DROP TRIGGER stop; DELETE FROM hits WHERE id NOT BETWEEN 199 AND 201;",
        # These are the effects of catching up, and keep the dump small.
        "DELETE FROM _dotfill_cut_2_copy0 WHERE id <> 200; DELETE FROM _dotfill_cut_2_wrote0 WHERE rowid <> 200;"
        "DELETE FROM _dotfill_cut_2_log0; DELETE FROM _dotfill_notes_2_1;",
    ]
}

# They stop an online crsql_as_crr before and after its switch. A table without rowids gets a numbering.
HOSTS = (
    "CREATE TABLE hosts(id TEXT NOT NULL PRIMARY KEY) WITHOUT ROWID; SELECT crsql_as_crr('hosts');"
    "SELECT crsql_as_table('hosts'); INSERT INTO hosts SELECT value FROM generate_series(1, 30);"
)
REPLICATE = "run replicate.sql --crsqlite crsqlite.so --batch-rows-max 16 --records-per-transaction 1"
ALTER_DATABASES = {
    "alter-copying": [HOSTS, f"{REPLICATE} --stage 30"],
    "alter-publishing": [HOSTS, f"{REPLICATE} --bytes-written-max 1100000"],
}

# An index is postponed, and a trigger stops the run while a new table is filled aside.
BULK_DATABASES = {
    "bulk-half": [
        "CREATE TABLE parts(id INTEGER PRIMARY KEY, n);"
        "INSERT INTO parts SELECT value, value FROM generate_series(1, 24);",
        "run pairs.sql --stage 10 --batch-rows-max 2",
        "CREATE TRIGGER stop AFTER UPDATE ON _dotfill_scripts WHEN NEW.state ->> 'void_after' "
        "BEGIN UPDATE _dotfill_lease SET stop = 1; END;",
        "run pairs.sql --stage 100",
        "DROP TRIGGER stop; DELETE FROM parts WHERE id > 3;",
    ]
}

# After 2027-01.4, a finished file closes. Beside an open migration, its record also has an outline of its statements.
CLOSED_DATABASES = {
    "closed-fill": ["run zone.sql", ROW_WRITES],
    "closed-switched": ["run shout.sql --batch-rows-max 2", ROW_WRITES],
    "closed-outlined": ["run mark.sql --in-place", "run zone.sql", ROW_WRITES],
}

# After 2027-01.4, a purge judges each row as it is. The application changes a row that goes, and one that stays.
EXACT_DATABASES = {
    "exact-half": [
        "run archive.sql --stage 50 --batch-rows-max 1",
        f"{ROW_WRITES} UPDATE people SET name = 'Fay' WHERE id = 6;",
    ]
}

# The notes of a rollback: a row that has returned under another rowid, and a parent whose key is taken.
# Up to 2027-01.4 they are among the rows that were left alone.
MOVE = ["run trim.sql --in-place", "INSERT INTO scores VALUES (-3);", "rollback trim.sql"]
PETS = (
    "CREATE TABLE pets(id INTEGER PRIMARY KEY, owner REFERENCES people ON DELETE CASCADE);"
    "INSERT INTO pets SELECT id, id FROM people;"
)
NOTE_DATABASES = {
    "notes-moved": [SCORES, f"{NEGATE} --in-place", *MOVE],
    "notes-unrestored": [
        PETS,
        "run archive.sql --in-place --foreign-keys on",
        "INSERT INTO people VALUES (2, 'New');",
        "rollback archive.sql",
    ],
}
# Since 2027-01.6, a way back has the sums of its columns, and a stopped repeating purge has digests of parents.
CHECKSUM_DATABASES = {
    "summed-kept": WAY_BACK_DATABASES["back-kept"],
    "summed-prepared": WAY_BACK_DATABASES["back-prepared"],
    "relatives-stopped": [PETS, "run rehome.sql --repeat --stage 50 --batch-rows-max 1"],
}
# In that release, the files of a history are packed and stay open.
PACKED_NOTE_DATABASES = {"notes-packed": [SCORES, "run negate.sql zone.sql", *MOVE]}

# After 2027-01.4, only --in-place leaves these states.
IN_PLACE = {"sql-half", "sql-done", "sql-archived", "reused-in-place", "lookup-half", "virtual-rows-half"}
IN_PLACE |= {"rebuild-half", "rebuild-done", *PURGE_DATABASES}
# After 2027-01.4, no command leaves these: most have the undo log of a cut-over.
FORMER = {"cut-switched", "shortcut-few-switched", "reused-switched", "keyless-renumbered", *CAUSE_DATABASES}
# Their estimate is no longer misled by that sample.
FORMER |= {*WRITES_DATABASES}
# The bulk fill is deleted.
FORMER |= {"bulk-half"}

# Keys whose values scripts compare with a word. tests/releases/scripts.rs has the same list.
WORDS = {"outcome", "phase", "mode", "verdict", "delivery", "strategy", "way", "severity", "name", "evaluated_by"}


class Scene:
    """A temporary folder with the migration files and three new databases."""

    def __init__(self, program: Path, folder: Path) -> None:
        self.program, self.folder = program, folder
        self.crsqlite = False
        self.environment = dict(os.environ)
        for file in [*FIXTURES.glob("*.toml"), *FIXTURES.glob("files/*.sql")]:
            shutil.copy(file, folder)
        (folder / "fleet").mkdir()
        (folder / "fleet/fleet.toml").write_text('[[replica]]\nid = "a"\n')
        for db in ("app.db", "other.db", "late.db"):
            self.sql((FIXTURES / "app.sql").read_text(), db)

    def sql(self, text: str, db: str = "app.db") -> str:
        self.crsqlite |= "crsql_as_crr" in text
        if self.crsqlite and not text.startswith(".dump"):
            extension = subprocess.check_output([ROOT / "tools/crsqlite"], text=True).strip()
            shutil.copy(extension, self.folder / "crsqlite.so")
            text = f".load '{extension}' sqlite3_crsqlite_init\n{text}\nSELECT crsql_finalize();"
        return subprocess.check_output(["sqlite3", "-bail", db], input=text, text=True, cwd=self.folder)

    def call(self, line: str) -> subprocess.CompletedProcess[bytes]:
        command = [str(self.program), *line.split()]
        return subprocess.run(command, cwd=self.folder, env=self.environment, capture_output=True, check=False)

    def step(self, line: str) -> bytes:
        if line.endswith(";"):
            return self.sql(line).encode()
        done = self.call(line if "--db" in line else f"{line} --db app.db")
        stopped = 7 if re.match("run .* --bytes-written-max", line) else 4
        if done.returncode != (stopped if re.search("--(stage|prepare|bytes-written-max)|drain", line) else 0):
            sys.exit(f"{line}: exit code {done.returncode}\n{done.stdout.decode()}{done.stderr.decode()}")
        return done.stdout


@contextmanager
def scene(program: Path) -> Iterator[Scene]:
    with tempfile.TemporaryDirectory() as folder:
        yield Scene(program, Path(folder))


def record_databases(program: Path, out: Path, sql_only: bool) -> None:
    usage = subprocess.check_output([program, "run", "--help"])
    databases = ({} if sql_only else DATABASES) | (SQL_DATABASES if b"--no-undo" in usage else {})
    if b"--prepare" in usage:
        databases |= CUT_OVER_DATABASES
        # These releases build an index without a copy of its table, and --stage does not stop that.
        del databases["index-half"]
    if b"--derive" in usage:
        databases |= DERIVED_DATABASES | DIGEST_DATABASES | WALK_DATABASES
    if b"--reversible" in usage:
        databases |= WAY_BACK_DATABASES | SHORTCUT_DATABASES | JOIN_DATABASES | REUSED_DATABASES
    if b"--together" in usage:
        databases |= GROUP_DATABASES | PURGE_DATABASES
    if b"--keep-guards" in subprocess.check_output([program, "rollback", "--help"]):
        databases |= OBJECT_DATABASES | LIFE_DATABASES
    if b"--ignore-sqlite-version" in subprocess.check_output([program, "rollback", "--help"]):
        databases |= KEYLESS_DATABASES | SPARED_DATABASES | CAUSE_DATABASES | REPLACED_DATABASES
    if b"publish" in subprocess.check_output([program, "--help"]):
        databases |= PUBLICATION_DATABASES
    if out.name >= "2027-01":
        databases |= ALTER_DATABASES | WRITES_DATABASES
    if out.name >= "2027-01.3":
        databases |= BULK_DATABASES | MARKED_DATABASES
    if out.name >= "2027-01.4":
        databases |= ROWID_DATABASES | LOOKUP_DATABASES | NOTE_DATABASES
    if out.name == "2027-01.4":
        databases |= COPY_DATABASES | PACKED_NOTE_DATABASES
    if out.name > "2027-01.4":
        databases |= FILL_DATABASES | CLOSED_DATABASES | EXACT_DATABASES
        databases = {name: steps for name, steps in databases.items() if name not in FORMER}
        databases["notes-unrestored"][-1] += " --anyway"
        for name in IN_PLACE:
            databases[name] = [f"{step} --in-place" if step.startswith("run ") else step for step in databases[name]]
    if out.name >= "2027-01.6":
        databases |= CHECKSUM_DATABASES
    for name, steps in databases.items():
        with scene(program) as here:
            if name in SHORTCUT_DATABASES:
                here.environment["DOTFILL_TEST_THRESHOLDS"] = "shortcuts"
            elif name in JOIN_DATABASES | BULK_DATABASES:
                here.environment["DOTFILL_TEST_THRESHOLDS"] = "low"
            for step in steps:
                here.step(step)
            dump = here.sql(".dump" if name in DATABASES else ".dump --preserve-rowids")
            dump = dump.replace(f'"{socket.gethostname()}:', '"host:').replace(str(here.folder), "/srv/app")
            (out / f"{name}.sql").write_text(dump)


def record_documents(program: Path, out: Path) -> None:
    def stream(name: str, data: bytes) -> None:
        (out / f"{name}.hex").write_text("\n".join(re.findall(".{1,120}", data.hex())) + "\n")

    with scene(program) as here:
        for db in ("app.db", "late.db"):
            here.sql((FIXTURES / "wide.sql").read_text(), db)
        for name in ("wide", "labels", "upper"):
            here.step(f"run {name}.toml")
        for name in ("wide", "labels"):
            stream(name, here.step(f"export {name} --deltas -"))
        (out / "digest.json").write_bytes(here.step("digest upper"))
        here.step("ack labels --fleet fleet --replica a --oldest-client 2.0")
        shutil.copy(here.folder / "fleet/labels/a.json", out / "ack.json")


def paths(value: object, path: str = "") -> set[str]:
    """The path of every member, with the value if it is a word."""
    if isinstance(value, list):
        return {found for item in value for found in paths(item, path + "[]")}
    if isinstance(value, dict):
        return {found for key, item in value.items() for found in paths(item, f"{path}.{key}") | {f"{path}.{key}"}}
    is_word = path.rsplit(".")[-1] in WORDS and isinstance(value, str) and " " not in value
    return {f"{path}={value}"} if is_word else set()


def flags(here: Scene, command: str) -> Iterator[str]:
    """One line for the command and for each of its subcommands."""
    text = here.call(f"{command} --help").stdout.decode()
    own = re.findall(r"^ {2,6}(?:-\w, )?(--[a-z-]+)", text, re.MULTILINE)
    if command:
        yield f"{command}: {' '.join(own)}\n"
    if "<COMMAND>" in text:
        described, _, grouped = text.split("Options:")[0].split("Examples:")[0].partition("More commands:")
        names = re.findall(r"^  ([a-z]+)  ", described, re.MULTILINE)
        for name in names + [name for line in grouped.splitlines() for name in line.split()[1:]]:
            if name != "help":
                yield from flags(here, f"{command} {name}".strip())


def record_commands(program: Path, out: Path) -> None:
    with scene(program) as here:
        (out / "flags.txt").write_text("".join(flags(here, "")))
        answers = []
        for line in (FIXTURES / "script.txt").read_text().splitlines():
            done = here.call(line)
            answers.append(f"{line}\n{done.returncode} {' '.join(sorted(paths(json.loads(done.stdout))))}\n")
        (out / "answers.txt").write_text("".join(answers))


def main() -> None:
    sql_only = sys.argv[3:] == ["--sql-only"]
    if len(sys.argv) != 3 and not sql_only:
        sys.exit(__doc__)
    program, out = Path(sys.argv[1]).resolve(), FIXTURES / sys.argv[2]
    out.mkdir(exist_ok=True)
    record_databases(program, out, sql_only)
    if not sql_only:
        record_documents(program, out)
        record_commands(program, out)


if __name__ == "__main__":
    main()
