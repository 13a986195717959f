"""The client of `dotfill adapter`, for a connection of the `sqlite3` module. See `dotfill guide adapters`."""

from __future__ import annotations

import contextlib
import json
import logging
import math
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from ._commands import Option, command_line
from ._functions import Functions
from ._outside import watching_outside
from ._results import ERRORS, Error, Failed, Result

PROTOCOL = 1
EXIT_SECONDS = 10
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


class Session:
    """A running `dotfill adapter`."""

    def __init__(self, process: subprocess.Popen[bytes], history_table: str) -> None:
        self.process = process
        ready = self.ask("hello", protocol=PROTOCOL, history_tables=[history_table])
        self.describe: str = ready["describe"]
        #: Whether the database has no table but the history, so that no application can be using it.
        self.is_new: bool = ready["is_new"]

    def ask(self, request: str, **members: object) -> dict[str, Any]:
        assert self.process.stdin and self.process.stdout
        try:
            with contextlib.suppress(BrokenPipeError):
                self.process.stdin.write(json.dumps({"request": request, **members}).encode() + b"\n")
                self.process.stdin.flush()
            line = self.process.stdout.readline()
        except BaseException:
            # dotfill saves its progress, and the next command continues from there.
            self.process.send_signal(signal.SIGTERM)
            raise
        answer: dict[str, Any] = json.loads(line or "{}")
        if answer.get("answer", "failed") != "failed":
            return answer
        code = answer.get("exit_code") or self.process.wait()
        reason = answer.get("reason") or f"dotfill ended with exit code {code} and no answer; repeat the command"
        raise ERRORS.get(code, Failed)(reason, Result(id=None, outcome=answer.get("outcome", "failed"), reason=reason))

    def abandon(self) -> None:
        """Rolls back unfinished attempts. The caller holds no transaction."""
        self.ask("abandon")


@contextlib.contextmanager
def session(
    path: str, history_table: str, options: Mapping[str, Option], functions: Functions = ()
) -> Iterator[Session]:
    with command_line("adapter", functions, {**options, "db": path}) as (words, environment):
        process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        try:
            yield Session(process, history_table)
        finally:
            try:
                process.communicate(timeout=EXIT_SECONDS)
            except subprocess.TimeoutExpired:
                # A process that the migration has forked keeps the pipe open.
                process.kill()
                process.wait()


class Bypassed(Exception):
    """A migration has used the driver's connection behind the framework's back. Nothing has changed."""


class Attempt:
    """One migration in one direction. It begins online, and continues on the connection if dotfill says so.

    `begin` opens the transaction that the framework would have open by now, and `end` rolls it back.
    """

    def __init__(
        self, session: Session, name: str, connection: Any, begin: Callable[[], None], end: Callable[[], None]
    ) -> None:
        self.session, self.name, self.connection = session, name, connection
        self.begin, self.end = begin, end
        self.is_online = False
        #: What an earlier release has applied of this migration.
        self.earlier: dict[str, Any] = {}
        self._held: list[tuple[str, Any]] = []
        #: The error of a held statement. It is raised at a later one, where the migration must not catch it.
        self._failure: Exception | None = None
        self._has_begun = False
        #: Whether a held statement would be committed by now without dotfill, so that other connections saw it.
        self._holds_committed = False
        self._guarded: sqlite3.Connection | None = None
        self._is_trusted = False
        self._is_bypassed = False

    def start(self, is_offline: bool = False) -> None:
        connection = None if is_offline else self._describe()
        answer = self.session.ask("begin", migration=self.name, connection=connection, offline=is_offline)
        self.is_online, self.earlier = answer["online"], answer["earlier"] or {}
        if not self.is_online:
            self.continue_directly(answer["warning"])

    @contextlib.contextmanager
    def guarding(self, driver: sqlite3.Connection | None) -> Iterator[None]:
        """Runs the migration's code. Raises `Bypassed` if it uses `driver` without offering its statements."""
        if self.is_online and driver:
            self._guarded = driver
            driver.set_authorizer(self._authorize)
        try:
            with watching_outside(self._before_outside):
                yield
        except BaseException as error:
            # A name that only a held statement creates fails before the authorizer is asked. Frameworks wrap
            # the errors of their own statements.
            self._is_bypassed |= self.is_online and isinstance(error, sqlite3.Error)
            if not self._is_bypassed or not isinstance(error, Exception):
                self._give_up(keeps_work=isinstance(error, Error) or not isinstance(error, Exception))
                raise
        finally:
            self._stop_guarding()
        if self._is_bypassed:
            self._give_up(keeps_work=False)
            log.warning(
                "dotfill: %s starts again on the framework's own connection, under the write lock, because it uses "
                "the driver's connection itself; move that part into a migration of its own",
                self.name,
            )
            raise Bypassed

    @contextlib.contextmanager
    def trusted(self) -> Iterator[None]:
        """Lets the block use the connection."""
        was_trusted, self._is_trusted = self._is_trusted, True
        try:
            yield
        finally:
            self._is_trusted = was_trusted

    def offer(self, sql: str, rows: Sequence[Any], **facts: object) -> str | None:
        """Offers a statement once for each row of parameters. Returns the query to run in its place, if any."""
        held_before, instead = len(self._held), None
        for row in rows:
            answer = self.session.ask("offer", sql=sql, parameters=encode(row), **facts)
            kind = answer["answer"]
            if kind == "error":
                raise sqlite3.OperationalError(answer["message"])
            if kind == "held":
                self._held.append((sql, row))
                self._holds_committed |= not facts["in_transaction"]
            elif kind == "direct":
                del self._held[held_before:]
                self.continue_directly(answer["warning"])
                return None
            elif kind == "run":
                if answer["reads_rows"]:
                    self._begin()
                return None
            instead = answer.get("sql", NOTHING)
        return instead

    def commit(self, history: Sequence[str], recorded_if: str, checks_foreign_keys: bool = False) -> bool:
        """Returns whether the migration has taken effect. If not, the framework has to record it itself."""
        if self._failure:
            raise self._failure
        if self.is_online:
            self.is_online = False
            self._end()
            facts = {"connection": self._describe(), "checks_foreign_keys": checks_foreign_keys}
            answer = self.session.ask("commit", history=history, recorded_if=recorded_if, **facts)
            if answer["answer"] == "done":
                for setting in answer["settings"]:
                    query(self.connection, setting)
                return True
            self.continue_directly(answer["warning"])
        if self.earlier:
            query(self.connection, self.earlier["forget_sql"])
        return False

    def leave(self, reason: str) -> None:
        """Continues on the connection, for a reason that dotfill cannot see."""
        self.continue_directly(self.session.ask("leave", reason=reason)["warning"])

    def continue_directly(self, warning: str | None) -> None:
        if self._is_bypassed:
            raise Bypassed
        if warning:
            log.warning("dotfill: %s", warning)
        self.is_online = False
        self._stop_guarding()
        try:
            self._begin()
            for sql, row in self._held:
                query(self.connection, sql, row)
        except Exception as error:
            self._failure = error
            raise

    def _before_outside(self, reason: str) -> None:
        if self.is_online and self._holds_committed:
            self.leave(reason)

    def _begin(self) -> None:
        if not self._has_begun:
            self._has_begun = True
            with self.trusted():
                self.begin()

    def _end(self) -> None:
        if self._has_begun:
            self._has_begun = False
            with self.trusted():
                self.end()

    def _give_up(self, keeps_work: bool) -> None:
        """Ends the rehearsal after an exception. `keeps_work` leaves an earlier attempt for the next command."""
        if self.is_online:
            self.is_online = False
            self._end()
            if not keeps_work:
                self.session.abandon()

    def _describe(self) -> list[list[str]] | None:
        try:
            with self.trusted():
                return [list(map(text, row)) for row in query(self.connection, self.session.describe)]
        except sqlite3.Error:
            return None

    def _authorize(self, action: int, *_: object) -> int:
        # Queries of constants are harmless: Django uses one to quote the parameters in its log.
        if self._is_trusted or action in (sqlite3.SQLITE_SELECT, sqlite3.SQLITE_FUNCTION):
            return sqlite3.SQLITE_OK
        self._is_bypassed = True
        return sqlite3.SQLITE_DENY

    def _stop_guarding(self) -> None:
        driver, self._guarded = self._guarded, None
        if driver:
            with contextlib.suppress(sqlite3.ProgrammingError):
                driver.set_authorizer(None if sys.version_info >= (3, 11) else lambda *_: sqlite3.SQLITE_OK)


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
