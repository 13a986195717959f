"""The tables and jobs that are measured."""

import contextlib
import sqlite3
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

COLUMNS = """
    id TEXT NOT NULL PRIMARY KEY, service TEXT NOT NULL DEFAULT '', spec TEXT NOT NULL DEFAULT '{}',
    started INTEGER NOT NULL DEFAULT 0, checks INTEGER NOT NULL DEFAULT 0"""
ROW = """
    lower(hex(randomblob(8))), 'service-' || (number % 5000),
    json_object('region', 'r' || (number % 30), 'image', 'images/api:' || (number % 99991), 'cpus', 1 + number % 8),
    1700000000 + number * 5, 0"""
NARROW_COLUMNS = """
    id INTEGER PRIMARY KEY, service INTEGER NOT NULL, token TEXT NOT NULL, load REAL, started INTEGER NOT NULL,
    checks INTEGER NOT NULL"""
TOKEN = "printf('t-%012x', {0} * 11400714819 % 281474976710655)"
NARROW_ROW = f"""
    number, number * 2654435761 % 1000003, {TOKEN.format("number")}, number * 7919 % 100000 / 100.0,
    1700000000 + number, 0"""
# Of the jobs that no change was tuned to.
OTHER_COLUMNS = """
    id INTEGER PRIMARY KEY, address TEXT NOT NULL, zone TEXT COLLATE NOCASE, memory REAL NOT NULL CHECK (memory > 0),
    note TEXT, checks INTEGER NOT NULL"""
OTHER_ROW = """
    3 * number, printf('Node-%x.Example.net', number * 40503 % 16777213), 'zone-' || (number % 47),
    0.5 * (1 + number % 128), iif(number % 9 = 0, printf('%.*c', number % 200, 'n'), NULL), 0"""
DAY = "date(started, 'unixepoch')"
IMAGE = "json_extract(spec, '$.image')"
# Takes each row's JSON apart, and sorts its members.
SUMMARY = """(
    SELECT strftime('%Y-%W ', started, 'unixepoch') || group_concat(key || '=' || upper(value), ' ' ORDER BY key)
    FROM json_each(spec))"""
YEAR = "strftime('%Y', started, 'unixepoch')"
SETTINGS = "SELECT hosts.id, key, value FROM hosts, json_each(spec)"
# The first 50,000 rows.
IS_OLD = "started <= 1700250000"
SILENCE = "SELECT crsql_internal_sync_bit(1);"


@dataclass(frozen=True)
class Scene:
    """A job on the table `hosts`."""

    # What the chart calls the job.
    label: str
    sql: str
    # A query that finds the rows which the job has left wrong.
    wrong: str
    flags: tuple[str, ...] = ()
    # If this is set, the rollback is measured instead of the run, and this is its rival.
    plain_rollback: str = ""
    is_replicated: bool = False
    # Corrosion's tables have no rowids, and its files have pointer maps.
    has_corrosion_layout: bool = False
    has_service_index: bool = False
    # The key is the rowid, and the rows are narrow, so that 100 million of them take about 7 GB.
    is_large: bool = False
    has_other_columns: bool = False

    @property
    def layout(self) -> str:
        """Scenes with the same layout share a database."""
        parts = {"crr": self.is_replicated, "corrosion": self.has_corrosion_layout, "indexed": self.has_service_index}
        parts |= {"large": self.is_large, "other": self.has_other_columns}
        return "-".join(["hosts", *(name for name, applies in parts.items() if applies)])

    def migration(self) -> str:
        return ("-- dotfill: derive\n" if self.is_replicated else "") + self.sql

    def plain_sql(self, *, sends_changes: bool) -> str:
        """Without `sends_changes`, this is the least SQL that leaves the same rows and clock rows as dotfill."""
        if not self.is_replicated:
            return self.sql
        alter, update = self.sql.splitlines()
        add = f"SELECT crsql_begin_alter('hosts'); {alter} SELECT crsql_commit_alter('main', 'hosts', 1);"
        clocks = "INSERT INTO hosts__crsql_clock SELECT __crsql_key, 'added', 0, 0, 0, 0, '0' FROM hosts__crsql_pks;"
        return add + (update if sends_changes else SILENCE + update + clocks)

    @contextlib.contextmanager
    def connect(self, path: Path, crsqlite: Path) -> Iterator[sqlite3.Connection]:
        with contextlib.closing(sqlite3.connect(path, timeout=600, isolation_level=None)) as conn:
            conn.execute("PRAGMA synchronous = NORMAL")
            if self.is_replicated:
                conn.enable_load_extension(True)
                conn.load_extension(str(crsqlite))
            yield conn
            if self.is_replicated:
                conn.execute("SELECT crsql_finalize()")

    def create(self, path: Path, rows: int, crsqlite: Path) -> None:
        """Text keys arrive in random order, so the leaves are as full as those of a real table."""
        columns, row = (NARROW_COLUMNS, NARROW_ROW) if self.is_large else (COLUMNS, ROW)
        columns, row = (OTHER_COLUMNS, OTHER_ROW) if self.has_other_columns else (columns, row)
        auto_vacuum, ending = ("INCREMENTAL", "WITHOUT ROWID") if self.has_corrosion_layout else ("NONE", "")
        with contextlib.closing(sqlite3.connect(path)) as conn:
            conn.executescript(f"PRAGMA auto_vacuum = {auto_vacuum}; CREATE TABLE hosts ({columns}) {ending}")
        with self.connect(path, crsqlite) as conn:
            conn.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -2000000")
            if self.is_replicated:
                conn.executescript(f"SELECT crsql_as_crr('hosts'); {SILENCE}")
            conn.execute(
                "WITH RECURSIVE numbers(number) AS (SELECT 1 UNION ALL SELECT number + 1 FROM numbers LIMIT ?) "
                f"INSERT INTO hosts SELECT {row} FROM numbers",
                (rows,),
            )
            if self.is_replicated:
                # cr-sqlite's triggers would take many times as long for the same clock rows.
                conn.executescript(f"""
                    INSERT INTO hosts__crsql_pks SELECT (started - 1700000000) / 5, id FROM hosts ORDER BY 1;
                    INSERT INTO hosts__crsql_clock SELECT __crsql_key, column1, 1, __crsql_key, 0, column2, '0'
                        FROM hosts__crsql_pks NOT INDEXED
                        CROSS JOIN (VALUES ('checks', 3), ('service', 0), ('spec', 1), ('started', 2));
                    REPLACE INTO crsql_db_versions VALUES (crsql_site_id(), {rows})""")
            if self.has_service_index:
                conn.execute("CREATE INDEX hosts_service ON hosts (service)")
            conn.execute("PRAGMA journal_mode = WAL")


def fill(label: str, value: str, column_type: str = "TEXT", between: str = "") -> Scene:
    """Gives the table the column `added`."""
    sql = f"ALTER TABLE hosts ADD COLUMN added {column_type};{between}\nUPDATE hosts SET added = {value};\n"
    return Scene(label, sql, f"SELECT 1 FROM hosts WHERE added IS NOT {value}")


def update(label: str, column: str, value: str) -> Scene:
    """Rewrites a column with a value that a second run would not change."""
    return Scene(label, f"UPDATE hosts SET {column} = {value};", f"SELECT 1 FROM hosts WHERE {column} IS NOT {value}")


INDEXED = replace(update("indexed column", "service", "upper(service)"), has_service_index=True)
CHILDREN = f"""
    CREATE TABLE settings (host TEXT NOT NULL REFERENCES hosts, name TEXT NOT NULL, value, PRIMARY KEY (host, name));
    INSERT INTO settings {SETTINGS};"""
LAST_ID = "(SELECT max(id) FROM hosts)"
WRONG_TOKENS = f"SELECT 1 WHERE (SELECT count(*) FROM hosts WHERE token = {TOKEN.format('id')}) <> {LAST_ID}"
BACKFILLS = {
    "fill": fill("simple fill", DAY),
    "fill-corrosion": replace(fill("fill, Corrosion", DAY), has_corrosion_layout=True),
    "fill-costly": fill("costly expression", SUMMARY),
    "derive": replace(fill("derived column", IMAGE), is_replicated=True),
    "derive-corrosion": replace(fill("derived, Corrosion", IMAGE), is_replicated=True, has_corrosion_layout=True),
}
SHAPES = {
    "converted": fill("converted value", YEAR, "INTEGER"),
    "blank": update("emptied column", "spec", "'{}'"),
    "index-then-fill": fill("index, then fill", IMAGE, between=" CREATE INDEX hosts_added ON hosts (added);"),
    "indexed": INDEXED,
    "children": Scene("JSON into a table", CHILDREN, f"{SETTINGS} EXCEPT SELECT * FROM settings"),
    "purge": Scene("purge", f"DELETE FROM hosts WHERE {IS_OLD};", f"SELECT 1 FROM hosts WHERE {IS_OLD}"),
    "rollback": replace(
        fill("rollback of a fill", DAY),
        wrong="SELECT 1 FROM pragma_table_info('hosts') WHERE name = 'added'",
        plain_rollback="ALTER TABLE hosts DROP COLUMN added;",
    ),
}
LARGE = {
    name: replace(scene, is_large=True, has_service_index=True)
    for name, scene in {
        "large-fill": fill("fill", "CAST(round(load * 100) AS INTEGER)", "INTEGER"),
        "large-conversion": Scene(
            "conversion",
            "UPDATE hosts SET load = load * 100;",
            "SELECT 1 FROM hosts WHERE load IS NOT id * 7919 % 100000 / 100.0 * 100",
        ),
        "large-drop": Scene(
            "dropped column",
            "ALTER TABLE hosts DROP COLUMN load;",
            f"SELECT 1 FROM pragma_table_info('hosts') WHERE name = 'load' UNION ALL {WRONG_TOKENS}",
        ),
        "large-index": Scene(
            "index",
            "CREATE INDEX hosts_token ON hosts (token);",
            "SELECT 1 WHERE (SELECT count(*) FROM hosts INDEXED BY hosts_token WHERE token > '') <> " + LAST_ID,
        ),
    }.items()
}
OTHERS = {
    "other-fill": replace(fill("fill", "substr(address, 1, instr(address, '.') - 1)"), has_other_columns=True),
    "other-conversion": replace(update("conversion", "address", "lower(address)"), has_other_columns=True),
}
SCENES = BACKFILLS | SHAPES | LARGE | OTHERS
