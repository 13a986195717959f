"""Replicas of one table with a derived column or a set, their clients, and their replication.

Each replica has a record of the clients' writes that have reached it. A row's *life* counts its inserts and deletes,
so it is odd while the row exists. Only the first replica inserts rows and writes their source. No source repeats.
"""

import _sqlite3
import collections
import ctypes
import functools
import itertools
import json
import os
import subprocess
from pathlib import Path

from beside import columns_of, connect, literal, transaction
from harness import require

# A user's write of the column, or the add or remove of an element.
Edit = collections.namedtuple("Edit", "number verb value dot")
# The columns of the key, and their values for a row's number.
KEYS = [
    ({"id": "INTEGER"}, lambda n: (n,)),
    ({"id": "TEXT"}, lambda n: (f"k{n * 7919 % 100003}",)),
    ({"zone": "TEXT", "id": "INT"}, lambda n: (f"z{n % 3}", -n)),
]


@functools.cache
def crsqlite():
    tool = Path(__file__).parents[2] / "tools/crsqlite"
    return os.environ.get("DOTFILL_TEST_CRSQLITE") or subprocess.check_output([tool], text=True).strip()


def connect_with_crsqlite(history, name):
    """Works also with a Python that was built without `load_extension`."""
    library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    library.sqlite3_auto_extension(ctypes.CDLL(crsqlite()).sqlite3_crsqlite_init)
    try:
        db = connect(history, name)
    finally:
        library.sqlite3_reset_auto_extension()
    history.cleanup.callback(db.execute, "SELECT crsql_finalize()")
    return db


class Column:
    users_may_empty = True

    def __init__(self, rng):
        self.empty = rng.choice([None, None, "pending"])
        self.change = 'kind = "column"\ncolumn = "owner"\ntype = "TEXT"\nvalue = "\'o-\' || source"\n'
        self.change += 'where = "source IS NOT NULL"\nstrategy = "derive"\n'
        self.change += "constraints = \"NOT NULL DEFAULT 'pending'\"\n" if self.empty else ""

    def next_source(self, rng, former, fresh):
        return fresh

    def derive(self, source):
        return self.empty if source is None else f"o-{source}"

    def exists(self, replica):
        return "owner" in columns_of(replica.db, "things")

    def read(self, replica):
        return dict(replica.db.execute("SELECT n, owner FROM things"))

    read_stored = read

    def fits(self, shown, derived, edits):
        return shown in [edit.value for edit in edits] if edits else shown == derived

    def choose_edit(self, replica, n, number):
        values = [f"a{number}", f"u{number}"] + [self.empty] * self.users_may_empty
        return Edit(number, "set", replica.random.choice(values), None)

    def edit(self, replica, n, edit):
        # Storing the value that a cell has would be no write.
        latest = max([edit, *replica.edits_of(n)]).value
        for value in ["draft", latest] if latest == self.empty else [latest]:
            replica.db.execute(f"UPDATE things SET owner = {literal(value)} WHERE n = {n}")


class Set:
    empty = frozenset()
    change = (
        'kind = "or_set"\nsource = "source"\nformat = "json"\nadds = "adds"\nremoves = "removes"\nview = "members"\n'
    )

    def next_source(self, rng, former, fresh):
        kept = [element for element in json.loads(former or "[]") if rng.random() < 0.6]
        return json.dumps(kept + [f"{fresh}.{index}" for index in range(rng.randrange(1, 4))])

    def derive(self, source):
        return frozenset(json.loads(source or "[]"))

    def exists(self, replica):
        return bool(columns_of(replica.db, "members"))

    def read(self, replica, table="members"):
        elements, key = collections.defaultdict(set), replica.fleet.key
        for row in replica.db.execute(f"SELECT {key}, element FROM {table}"):
            elements[row[:-1]].add(row[-1])
        return {row[0]: frozenset(elements[row[1:]]) for row in replica.db.execute(f"SELECT n, {key} FROM things")}

    def read_stored(self, replica):
        return self.read(replica, "adds WHERE element NOT LIKE 'u%'")

    def fits(self, shown, derived, edits):
        added, removed = ({edit.value for edit in edits if edit.verb == verb} for verb in ("add", "remove"))
        return shown == (derived | added) - removed

    def choose_edit(self, replica, n, number):
        sql = "SELECT element, dot FROM things NATURAL JOIN members NATURAL JOIN adds WHERE n = ? ORDER BY 1"
        if replica.random.random() < 0.5 and (adds := replica.db.execute(sql, [n]).fetchall()):
            return Edit(number, "remove", *replica.random.choice(adds))
        return Edit(number, "add", f"u{number}", replica.random.randbytes(16))

    def edit(self, replica, n, edit):
        key, dot = replica.fleet.key, f"x'{edit.dot.hex()}'"
        if edit.verb == "add":
            replica.db.execute(f"INSERT INTO adds SELECT {key}, '{edit.value}', {dot} FROM things WHERE n = {n}")
        else:
            replica.db.execute(f"INSERT OR IGNORE INTO removes VALUES ({dot})")


class Fleet:
    """What all replicas of one history have in common."""

    def __init__(self, history):
        self.history, rng = history, history.random
        self.is_replicated, self.is_set = history.seed % 2 == 1, history.seed % 4 > 1
        self.kind = Set() if self.is_set else Column(rng)
        self.key_types, self.key_of = rng.choice(KEYS)
        self.key = ", ".join(self.key_types)
        self.size = rng.randrange(24, 48)
        self.numbers = itertools.count(1)
        self.flags = ["--crsqlite", crsqlite()] if self.is_replicated and (self.is_set or rng.random() < 0.3) else []
        self.past = collections.defaultdict(list)
        self.description = f"{type(self.kind).__name__}, cr-sqlite {self.is_replicated}, key {self.key_types}"
        (history.folder / "job.toml").write_text(f'id = "job"\n[[change]]\ntable = "things"\n{self.kind.change}')

    def note(self, n, event):
        self.past[n].append(f"p{len(self.history.processes) - 1} {event}")

    def require(self, condition, n, message):
        if not condition:
            require(False, "\n".join([message, f"row {n}; {self.description}", *self.past[n]]))


class Replica:
    def __init__(self, fleet, name, has_source=True):
        self.fleet, self.kind, self.history, self.random = fleet, fleet.kind, fleet.history, fleet.history.random
        self.name, self.has_source = name, has_source
        self.db = (connect_with_crsqlite if fleet.is_replicated else connect)(self.history, name)
        key = "".join(f"{column} {kind} NOT NULL, " for column, kind in fleet.key_types.items())
        columns = f"{key}n INT, {'source TEXT, ' * has_source}note TEXT, PRIMARY KEY ({fleet.key})"
        self.db.execute(f"CREATE TABLE things ({columns}) {self.random.choice(['', '', 'WITHOUT ROWID'])}")
        if fleet.is_replicated:
            self.db.execute("SELECT crsql_as_crr('things')")
        self.lives, self.sources, self.edits = collections.Counter(), {}, collections.defaultdict(set)
        self.merged, self.shown, self.front = set(), {}, []
        self.writes_left = 0
        # The rows whose source was last written by `save`.
        self.saved_last = set()
        # By row and life. A merge that skips a delete leaves the former life's value in the column.
        self.first_shown = {}
        # Each of these functions is called with the number of every row that a client or a merge writes.
        self.watchers = []

    def has(self, n):
        return self.lives[n] % 2 == 1

    def edits_of(self, n):
        return self.edits[n, self.lives[n]] | self.edits[n, None]

    def record(self, n, edit):
        # In a plain table, a remove also holds for the next object with that key.
        is_lasting = edit.verb == "remove" and not self.fleet.is_replicated
        self.edits[n, None if is_lasting else self.lives[n]].add(edit)

    def derived(self, n):
        return self.kind.derive(self.sources.get(n))

    def wrote(self, n, event):
        self.fleet.note(n, f"{self.name}: {event}")
        for watcher in self.watchers:
            watcher(n)

    def read(self, writer):
        former = self.shown
        if self.kind.exists(self):
            self.shown = self.kind.read(self)
        else:
            self.shown = {n: self.kind.empty for (n,) in self.db.execute("SELECT n FROM things")}
        require(self.shown.keys() == set(filter(self.has, self.lives)), f"{self.name} has lost or gained a row")
        changed = [n for n, value in self.shown.items() if former.get(n, self.kind.empty) != value]
        for n, value in self.shown.items():
            self.first_shown.setdefault((n, self.lives[n]), value)
        for n in changed:
            self.fleet.note(n, f"{self.name} shows {self.shown[n]} after {writer}")
        return changed

    def observe(self):
        changed = self.read("dotfill")
        self.front = changed or self.front
        for n in [] if self.fleet.is_set else changed:
            self.fleet.require(not self.edits_of(n), n, f"dotfill has changed a user's value in {self.name}")

    def step(self, writes):
        """Makes one transaction of some of the `writes`, mostly on the rows that dotfill writes next."""
        rng = self.random
        with transaction(self.history, self.db):
            self.observe()
            order = list(self.shown) or [0]
            place = order.index(self.front[-1]) if self.front and self.front[-1] in order else 0
            for _ in range(min(rng.randrange(4), self.writes_left)):
                self.writes_left -= 1
                self.history.counts["writes"] += 1
                near = order[(place + rng.randrange(-2, 10)) % len(order)]
                rng.choice(writes)(rng.choice([near, near, rng.randrange(self.fleet.size + 15)]))
            self.read("its clients")

    def insert(self, n, source):
        cells = dict(zip(self.fleet.key_types, self.fleet.key_of(n), strict=True)) | {"n": n}
        cells |= {"source": source} if self.has_source else {}
        self.db.execute(f"INSERT INTO things ({', '.join(cells)}) VALUES ({', '.join(map(literal, cells.values()))})")

    def put(self, n):
        """Writes a new source, and inserts the row if it does not exist."""
        former, fresh = self.sources[n] if self.has(n) else None, f"s{next(self.fleet.numbers)}"
        self.sources[n] = self.kind.next_source(self.random, former, fresh) if self.random.random() < 0.85 else None
        if self.has(n):
            self.db.execute(f"UPDATE things SET source = {literal(self.sources[n])} WHERE n = {n}")
        else:
            self.lives[n] += 1
            self.insert(n, self.sources[n])
        self.saved_last.discard(n)
        self.wrote(n, f"source {self.sources[n]} in life {self.lives[n]}")

    def delete(self, n):
        if self.has(n):
            self.lives[n] += 1
            self.db.execute(f"DELETE FROM things WHERE n = {n}")
            self.wrote(n, "deleted")

    def recreate(self, n):
        self.delete(n)
        self.put(n)

    def save(self, n):
        """Changes another column, and writes the rest back, as an ORM does."""
        cells = [f"{column} = {column}" for column in columns_of(self.db, "things") if column in ("source", "owner")]
        self.db.execute(f"UPDATE things SET {', '.join([*cells, f'note = {next(self.fleet.numbers)}'])} WHERE n = {n}")
        self.saved_last.add(n)
        self.wrote(n, "saved")

    def edit(self, n):
        if self.has(n) and self.kind.exists(self):
            edit = self.kind.choose_edit(self, n, next(self.fleet.numbers))
            self.kind.edit(self, n, edit)
            self.record(n, edit)
            self.wrote(n, f"{edit.verb} {edit.value}")

    def merge(self, other, takes_sources):
        """Receives all that `other` knows, but for columns and tables that this replica does not have yet."""
        is_migrated, is_plain = self.kind.exists(self), not self.fleet.is_replicated
        if not is_plain:
            self.merge_records(other, is_migrated)
        for n, life in sorted(other.lives.items()):
            if life > self.lives[n]:
                if is_plain:
                    self.db.execute(f"DELETE FROM things WHERE n = {n}")
                    if other.has(n):
                        self.insert(n, other.sources[n])
                self.lives[n], self.sources[n] = life, other.sources[n]
                self.wrote(n, f"receives life {life}")
            if life < self.lives[n] or not self.has(n):
                continue
            if takes_sources and self.sources[n] != other.sources[n]:
                self.sources[n] = other.sources[n]
                if is_plain and self.has_source:
                    self.db.execute(f"UPDATE things SET source = {literal(self.sources[n])} WHERE n = {n}")
                self.wrote(n, f"receives the source {self.sources[n]}")
            for edit in sorted(other.edits_of(n) - self.edits_of(n)) if is_migrated else []:
                if is_plain:
                    self.kind.edit(self, n, edit)
                self.record(n, edit)
                self.wrote(n, f"receives {edit.verb} {edit.value}")

    def records(self):
        # Without a commit after this read, cr-sqlite would miss the next change of the schema.
        self.db.execute("BEGIN IMMEDIATE")
        records = self.db.execute("SELECT * FROM crsql_changes WHERE db_version > 0").fetchall()
        self.db.execute("COMMIT")
        return records

    def merge_records(self, other, is_migrated):
        columns = [*columns_of(self.db, "things"), "-1"]
        (site,) = self.db.execute("SELECT crsql_site_id()").fetchone()
        for record in other.records():
            is_known = record[2] in columns if record[0] == "things" else is_migrated
            if is_known and record[6] != site and record not in self.merged:
                self.merged.add(record)
                self.db.execute(f"INSERT INTO crsql_changes VALUES ({', '.join('?' * len(record))})", record)

    def receive(self, other, takes_sources=True):
        with transaction(self.history, self.db):
            self.observe()
            self.merge(other, takes_sources)
            self.read("a merge")
