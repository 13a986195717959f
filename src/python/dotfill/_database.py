"""Running the parts of another tool's migration with dotfill, so that a killed command can be repeated.

While a migration is unfinished, the table `dotfill_progress` has these rows for it:

| `is_done` | written | `file` | `state` |
|---|---|---|---|
| 0 | before dotfill starts | the file's id | the schema from which the statements were made |
| 1 | by the file, after the migration's statements | that id, until it is forgotten | how far the migration is |

The last part has no `state`, and writes the tool's history. The table is dropped when it has no rows.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
import re
import tempfile
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from . import _commands as commands
from ._functions import Functions
from ._results import Error, Result
from ._script import Script, literal

TABLE = "dotfill_progress"
CREATE = f"CREATE TABLE IF NOT EXISTS {TABLE} (migration TEXT, is_done INTEGER, file TEXT, state TEXT)"
#: The options of `run` that the commands around it need too.
SHARED_OPTIONS = ("crsqlite", "agent", "load_extension", "user_triggers", "linked")

log = logging.getLogger("dotfill")


def is_ours(table: str) -> bool:
    return table.startswith("_dotfill") or table == TABLE


def digest(statements: Sequence[str]) -> str:
    return hashlib.sha256(json.dumps(statements).encode()).hexdigest()[:10]


class Part(NamedTuple):
    """Statements of one migration that run as one file."""

    migration: str
    #: The schema from which they were made.
    schema: list[list[str]]
    statements: Sequence[str]
    #: How far the migration is after them. None for its last part, which has `history`.
    state: object = None
    history: Sequence[str] = ()
    functions: Functions = ()


class Database:
    """A database, through the DB-API connection of the tool."""

    def __init__(self, connection: Any, options: Mapping[str, commands.Option]) -> None:
        self.connection = connection
        self.options = options
        #: Empty for a database in memory, which no other process can open.
        self.path: str = self.execute("PRAGMA database_list")[0][2]

    def execute(self, sql: str, *parameters: object) -> list[Any]:
        with contextlib.closing(self.connection.cursor()) as cursor:
            cursor.execute(sql, parameters)
            return list(cursor.fetchall()) if cursor.description else []

    def is_new(self, history: str) -> bool:
        """Whether it has no table but the tool's history, so that no application can be using it."""
        tables = self.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
        return all(name == history or name.startswith("sqlite_") for (name,) in tables)

    def script(self, migration: str, schema: list[list[str]] | None = None) -> Script:
        """An empty script, for the schema from before any unfinished attempt at `migration`."""
        attempts = self._rows("state", "migration = ? AND NOT is_done AND state IS NOT NULL", migration)
        schema = schema or (json.loads(attempts[0][0]) if attempts else self._schema())
        attached = [row for row in self.execute("PRAGMA database_list") if row[1] not in ("main", "temp")]
        return Script(schema, bool(attached or self.execute("SELECT 1 FROM sqlite_temp_master")))

    def settings(self, foreign_keys: bool | None = None) -> list[str]:
        """The pragmas with which a file behaves as this connection does."""
        is_on = self.execute("PRAGMA foreign_keys")[0][0] if foreign_keys is None else foreign_keys
        legacy = ["PRAGMA legacy_alter_table = ON"] if self.execute("PRAGMA legacy_alter_table")[0][0] else []
        return [f"PRAGMA foreign_keys = {'ON' if is_on else 'OFF'}", *legacy]

    def has_begun(self, migration: str) -> bool:
        return bool(self._rows("1", "migration = ?", migration))

    def progress(self, migration: str) -> Any:
        """The state that the last finished part of an unfinished migration has saved, or None."""
        rows = self._rows("state", "migration = ? AND is_done AND state IS NOT NULL", migration)
        return json.loads(rows[-1][0]) if rows else None

    def save(self, migration: str, state: object) -> None:
        """Saves progress in the caller's transaction. None says that the migration is complete."""
        if state is not None:
            self.execute(CREATE)
            self.execute(f"INSERT INTO {TABLE} VALUES (?, 1, NULL, ?)", migration, json.dumps(state))
        else:
            self._delete("migration = ?", migration)

    def run(self, part: Part) -> str:
        """Runs a part, or continues the same one. Returns its file's id, for `finish` or `roll_back`."""
        name = re.sub(r"[^a-z0-9]+", "-", part.migration.lower())[:48].strip("-")
        file = f"{name}-{digest([part.migration, *part.statements, *part.history])}"
        self.abandon(keep=file)
        if not self._rows("1", "file = ?", file):
            self.execute(CREATE)
            self.execute(f"INSERT INTO {TABLE} VALUES (?, 0, ?, ?)", part.migration, file, json.dumps(part.schema))
        self.connection.commit()
        state = None if part.state is None else json.dumps(part.state)
        done = f"INSERT INTO {TABLE} VALUES ({literal(part.migration)}, 1, '{file}', {literal(state)})"
        with tempfile.TemporaryDirectory(prefix="dotfill-") as folder:
            path = os.path.join(folder, f"{file}.sql")
            with open(path, "w", encoding="utf-8", newline="") as out:
                out.writelines(map(terminate, [*part.statements, done, *part.history]))
            try:
                result = commands.execute("run", (path,), part.functions, {**self.options, "db": self.path})
            except Error:
                self._after_failure(file, part)
                raise
        report(part.migration, result)
        return file

    def finish(self, file: str) -> None:
        """Removes all traces of a file that has run."""
        self._command("close", file)
        self._command("forget", file)
        self._remove(file)

    def roll_back(self, file: str) -> None:
        """Undoes a file, and removes all traces of it."""
        if file in self._known():
            self._command("rollback", file)
            self._command("forget", file)
        self._delete("file = ?", file)
        self.connection.commit()

    def abandon(self, keep: str = "", unless_of: str = "") -> None:
        """Rolls back unfinished attempts, except for the file `keep` and those at the migration `unless_of`."""
        others = self._rows("file, migration", "NOT is_done AND file <> ? AND migration <> ?", keep, unless_of)
        for file, migration in others:
            log.warning("dotfill: rolling back the unfinished attempt at %s", migration)
            self.roll_back(file)

    def tidy(self) -> None:
        """Finishes the files of an earlier command that was killed after their statements had taken effect."""
        files = {file for (file,) in self._rows("file", "file IS NOT NULL")}
        known = self._known() if files else {}
        for file in files & set(known):
            # dotfill continues if only the tool is killed.
            if known[file]["running"]:
                with contextlib.suppress(Error):
                    self._command("wait", file)
        for (file,) in self._rows("file", "is_done AND file IS NOT NULL"):
            if file in known:
                self._command("run", file, close=True)
                self._command("forget", file)
            self._remove(file)

    def _after_failure(self, file: str, part: Part) -> None:
        if file not in self._known():
            self._delete("file = ?", file)
        elif self._schema() == part.schema:
            # The operator may change the schema before the next attempt.
            self.execute(f"UPDATE {TABLE} SET state = NULL WHERE file = ? AND NOT is_done", file)
        self.connection.commit()

    def _remove(self, file: str) -> None:
        self._delete(f"migration IN (SELECT migration FROM {TABLE} WHERE file = ? AND is_done AND state IS NULL)", file)
        if self._rows("1", "file = ?", file):
            self._delete("file = ? AND NOT is_done", file)
            self.execute(f"UPDATE {TABLE} SET file = NULL WHERE file = ?", file)
        self.connection.commit()

    def _command(self, name: str, file: str, **more: commands.Option) -> Result:
        shared = {"forget": ("linked",), "wait": ()}.get(name, SHARED_OPTIONS)
        options = {key: value for key, value in self.options.items() if key in shared}
        self.connection.commit()
        return commands.execute(name, (file,), (), {**options, **more, "db": self.path, "quiet": True})

    def _known(self) -> dict[str, Any]:
        self.connection.commit()
        return {migration["id"]: migration for migration in commands.status(db=self.path, quiet=True).migrations}

    def _schema(self) -> list[list[str]]:
        rows = self.execute(
            "SELECT name, tbl_name, sql FROM sqlite_master WHERE sql IS NOT NULL ORDER BY type <> 'table', "
            "sql NOT LIKE 'CREATE VIRTUAL%', rowid"
        )
        return [[table, sql] for name, table, sql in rows if not is_ours(name) and not table.startswith("sqlite_")]

    def _rows(self, columns: str, condition: str, *parameters: object) -> list[Any]:
        if not self.execute("SELECT 1 FROM sqlite_master WHERE name = ?", TABLE):
            return []
        return self.execute(f"SELECT {columns} FROM {TABLE} WHERE {condition} ORDER BY rowid", *parameters)

    def _delete(self, condition: str, *parameters: object) -> None:
        if self._rows("1", condition, *parameters):
            self.execute(f"DELETE FROM {TABLE} WHERE {condition}", *parameters)
            if not self._rows("1", "1"):
                self.execute(f"DROP TABLE {TABLE}")


def terminate(sql: str) -> str:
    """A definition can end in a comment."""
    return f"{sql}\n;\n" if "--" in sql.rpartition("\n")[2] else f"{sql};\n"


def report(migration: str, result: Result) -> None:
    """Warns of rows that the migration has not changed, since their record is about to be deleted."""
    if result.get("rows_skipped"):
        log.warning("dotfill: %s failed for %d rows, which were skipped", migration, result.rows_skipped)
    if result.get("rows_left_matching"):
        message = "dotfill: %s left %d matching rows alone, because the application wrote them meanwhile"
        log.warning(message, migration, result.rows_left_matching)
