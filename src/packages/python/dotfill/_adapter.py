"""The client of `dotfill adapter`, for a connection of the `sqlite3` module. See `dotfill guide protocol`."""

from __future__ import annotations

import contextlib
import inspect
import json
import logging
import math
import os
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from ._commands import Option, command_line
from ._functions import Functions
from ._results import ERRORS, Failed, Result

PROTOCOL = 2
EXIT_SECONDS = 10
#: How long other connections may take to close, before the database stays in WAL mode.
CLOSING_SECONDS = 2
SOURCE_LENGTH_MAX = 10_000
#: Takes the place of a statement that has been held.
NOTHING = "SELECT 1 WHERE 0"

log = logging.getLogger("dotfill")


def is_ours(table: str) -> bool:
    return table.startswith(("_dotfill", "__dotfill")) or table == "dotfill_progress"


def query(connection: Any, sql: str, parameters: Any = ()) -> list[Any]:
    """Runs a statement on a DB-API connection."""
    with contextlib.closing(connection.cursor()) as cursor:
        cursor.execute(sql, parameters)
        rows = cursor.fetchall() if cursor.description else []
    return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]


def path_of(connection: Any) -> str:
    """Empty for a database that no other process can open: one in memory, or one that the connection keeps locked."""
    if text(query(connection, "PRAGMA main.locking_mode")[0][0]) == "exclusive":
        return ""
    return text(query(connection, "PRAGMA database_list")[0][2])


def text(value: str | bytes) -> str:
    """A text of a connection with any `text_factory`."""
    return value.decode() if isinstance(value, bytes) else value


def quote(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


class Again(Exception):
    """The framework has to repeat the migrations from `position`. None of them has changed anything."""

    def __init__(self, position: int, settings: list[str]) -> None:
        super().__init__("dotfill starts this migration again")
        self.position, self.settings = position, settings

    def rewind(self, connection: Any) -> int:
        """Undoes their pragmas, and returns the position."""
        for setting in self.settings:
            query(connection, setting)
        return self.position


class Process:
    """A running `dotfill adapter`, which ends with its `with` block."""

    def __init__(self, words: list[str], environment: Mapping[str, str] | None) -> None:
        self.child = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        self.last_answer: dict[str, Any] = {}

    def __enter__(self) -> Process:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        finish = json.dumps({"request": "finish", "has_failed": error_type is not None})
        try:
            self.child.communicate(f"{finish}\n".encode(), timeout=EXIT_SECONDS)
        except subprocess.TimeoutExpired:
            # A process that the migration has forked keeps the pipe open.
            self.child.kill()
            self.child.wait()

    def exchange(self, request: str, members: Mapping[str, object]) -> dict[str, Any]:
        assert self.child.stdin and self.child.stdout
        try:
            with contextlib.suppress(BrokenPipeError):
                self.child.stdin.write(json.dumps({"request": request, **members}).encode() + b"\n")
                self.child.stdin.flush()
            line = self.child.stdout.readline()
        except BaseException:
            # dotfill saves its progress, and the next command continues from there.
            self.child.send_signal(signal.SIGTERM)
            raise
        answer: dict[str, Any] = json.loads(line or "{}")
        self.last_answer = answer
        if answer.get("answer", "failed") != "failed":
            return answer
        code = answer.get("exit_code") or self.child.wait()
        reason = answer.get("reason") or f"dotfill ended with exit code {code} and no answer; repeat the command"
        raise ERRORS.get(code, Failed)(reason, Result(id=None, outcome=answer.get("outcome", "failed"), reason=reason))


class Session:
    """The migrations of one command. `release` commits the framework's transaction, if one is open."""

    def __init__(self, process: Process, hello: Mapping[str, Any], release: Callable[[], None]) -> None:
        self.process, self.release = process, release
        #: The position of the first migration that is rehearsed and has not taken effect.
        self.first_held: int | None = None
        #: The position of the first migration that only takes effect if the current one succeeds.
        self.first_replayed: int | None = None
        #: Whether the next migration has to take the write lock as soon as it would without dotfill.
        self.keeps_lock = False
        #: Whether the command has left tables that only `abandon` removes.
        self.needs_abandon = False
        #: For each loop that has stayed open, what runs a batch for an attempt, and returns the members of `next`.
        self.revisits: list[Callable[[Any, Mapping[str, Any]], dict[str, object]]] = []
        self.sources: list[str] = hello["migrations"]
        self.count = len(self.sources)
        self.shares_transaction: bool = hello.get("one_transaction", False)

        ready = self.ask("hello", protocol=PROTOCOL, **hello)
        self.describe: str = ready["describe"]
        #: Whether the database has no table but the history, so that no application can be using it.
        self.is_new: bool = ready["is_new"]
        #: The file that exists while the database must get its rollback journal back.
        self.journal_note: str = ready.get("journal_note", "")

    def ask(self, request: str, **members: object) -> dict[str, Any]:
        answer = self._exchange(request, members)
        while answer["answer"] == "release":
            self.release()
            answer = self._exchange("released", {})
        if answer["answer"] == "again":
            raise Again(answer["position"], answer["settings"])
        return answer

    def count_applied(self, ended: int) -> int:
        """How many migrations have taken effect, of those whose code has `ended`."""
        return min(one for one in (self.first_held, self.first_replayed, ended) if one is not None)

    def _exchange(self, request: str, members: Mapping[str, object]) -> dict[str, Any]:
        try:
            return self.process.exchange(request, members)
        finally:
            answer = self.process.last_answer
            self.first_held, self.keeps_lock = answer.get("first_held", 0), answer.get("keeps_lock", False)
            self.needs_abandon |= "needs_abandon" in answer

    def abandon(self) -> None:
        """Applies the migrations before a failed one, and rolls back unfinished attempts."""
        self.ask("abandon")


@contextlib.contextmanager
def session(
    driver: Callable[[], Any],
    hello: Mapping[str, Any],
    release: Callable[[], None],
    options: Mapping[str, Option],
    functions: Functions = (),
) -> Iterator[Session]:
    """`driver` returns the framework's connection, or None while that is closed."""
    path, started = path_of(driver()), None
    with command_line("adapter", functions, {**options, "db": path}) as (words, environment):
        try:
            with Process(words, environment) as process:
                yield (started := Session(process, hello, release))
        finally:
            if started and os.path.exists(started.journal_note):
                restore_journal(driver(), started.journal_note)


def restore_journal(connection: Any, note: str) -> None:
    """Ends WAL mode, which only the last open connection can do."""
    deadline = time.monotonic() + CLOSING_SECONDS
    while connection and not getattr(connection, "in_transaction", False) and time.monotonic() < deadline:
        with contextlib.suppress(sqlite3.Error):
            if text(query(connection, "PRAGMA main.journal_mode = DELETE")[0][0]) != "wal":
                with contextlib.suppress(FileNotFoundError):
                    os.remove(note)
                return
        time.sleep(0.02)
    log.warning(
        "dotfill: the database stays in WAL mode until a later command finds it unused; to keep that mode, delete %s",
        note,
    )


def source_of(function: Any) -> str:
    """The code of a function, or nothing if Python cannot find it."""
    try:
        return inspect.getsource(function)[:SOURCE_LENGTH_MAX]
    except (OSError, TypeError):
        return ""


def encode(row: Any) -> object:
    """The parameters of a statement as JSON, after the adapters that are registered with `sqlite3`."""
    with contextlib.closing(sqlite3.connect(":memory:")) as plain:
        if isinstance(row, Mapping):
            return {name: encode_value(plain, value) for name, value in row.items()}
        return [encode_value(plain, value) for value in row]


def encode_value(plain: sqlite3.Connection, value: object) -> object:
    try:
        stored = plain.execute("SELECT ?", [value]).fetchone()[0]
    except (sqlite3.Error, OverflowError, UnicodeError):
        # This is no value, so the framework's connection gets the statement, and raises the error.
        return []
    if isinstance(stored, bytes):
        return {"blob": stored.hex()}
    return {"real": repr(stored)} if isinstance(stored, float) and math.isinf(stored) else stored
