"""One migration in one direction, on a connection of the `sqlite3` module."""

from __future__ import annotations

import contextlib
import re
import sqlite3
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from ._adapter import NOTHING, Again, Session, encode, log, query, text
from ._direct import Direct, is_usable
from ._outside import watching_outside
from ._results import Error

USES_DRIVER = "it uses the driver's connection itself"


class Attempt:
    """It begins online, and continues directly on the connection if dotfill says so.

    `connections` are the DB-API connection and the driver's. `begin` opens the transaction that the framework would
    have open by now.
    """

    def __init__(
        self, session: Session, name: str, position: int, connections: tuple[Any, Any], begin: Callable[[], None]
    ) -> None:
        self.session, self.name, self.position, self.begin = session, name, position, begin
        self.connection, self.driver = connections
        self.direct = Direct(self.connection, self.driver)
        self.is_online = self.is_direct = self.is_looping = False
        #: A query that has a row once the migration is recorded.
        self.recorded_if = ""
        #: What an earlier release has applied of this migration.
        self.earlier: dict[str, Any] = {}
        #: What the code has offered earlier in this command. These statements run in place of that code.
        self.statements: list[str] | None = None
        #: Whether the framework would commit each statement by itself.
        self.autocommits = False
        #: An error that the migration must not catch. Each later statement raises it again.
        self.failure: BaseException | None = None
        self._held: list[tuple[str, Any]] = []
        #: Whether a held statement would be committed by now without dotfill, so that other connections saw it.
        self._holds_committed = False
        #: Whether the open transaction only exists so that the authorizer sees the driver's `commit` and `rollback`.
        self._has_placeholder = False
        self._is_guarded = self._is_trusted = self._is_bypassed = self._is_between_batches = False

    def ask(self, request: str, **members: object) -> dict[str, Any]:
        if self.failure:
            raise self.failure
        try:
            with self.trusted():
                if self._is_bypassed:
                    self.session.ask("leave", reason=USES_DRIVER, bypasses=True)
                self._end_placeholder()
                answer = self.session.ask(request, **members)
                while answer["answer"] == "revisit":
                    answer = self.session.ask("next", **self.session.revisits[answer["key"]](self, answer))
                return answer
        except (Again, Error) as error:
            self.failure = error
            raise

    def start(self, is_offline: bool = False, runs_once: bool = False, driver_pattern: str = "") -> None:
        """Code that `runs_once` is not repeated. If it has `driver_pattern`, it probably uses the driver."""
        if self.session.keeps_lock:
            self._begin(is_needed=True)
        facts = {"position": self.position, "offline": is_offline, "locked": self.driver.in_transaction}
        facts.update(runs_once=runs_once, autocommits=self.autocommits)
        recorded_if = self.recorded_if or None
        answer = self.ask("begin", migration=self.name, connection=self.describe(), recorded_if=recorded_if, **facts)
        self.is_online, self.earlier = answer["online"], answer["earlier"] or {}
        self.statements = answer.get("statements")
        if not self.is_online:
            self.continue_directly(answer)
            return

        # Code that the authorizer has stopped could not start again.
        source = "".join(self.session.sources[self.position : self.position + 1])
        if runs_once and re.search(driver_pattern, source) and not re.search(r"\beach\(", source):
            self.continue_directly(self.ask("leave", reason=USES_DRIVER, bypasses=True, is_waiting=True))

    def stop(self) -> None:
        """Leaves the connection to the framework."""
        self.is_online = self.is_direct = False
        self._stop_guarding()
        self.direct.set_limit(None)

    @contextlib.contextmanager
    def guarding(self, in_transaction: bool) -> Iterator[None]:
        """Runs the migration's code. Raises `Again` if it uses the driver without offering its statements."""
        self._start_guarding()
        self._begin_placeholder(in_transaction)
        try:
            with watching_outside(self._before_outside):
                yield
        except Exception as error:
            if self.failure and self.failure is not error:
                raise self.failure from None
            self.direct.check_limit()
            # A name that only a held statement creates fails before the authorizer is asked. Frameworks wrap
            # the errors of their own statements.
            self._is_bypassed |= self.is_online and isinstance(error, sqlite3.Error)
            is_own = self.is_online and not isinstance(error, (Again, Error))
            if self._is_bypassed or is_own and not (self.session.shares_transaction and self.session.keeps_lock):
                self.ask("abandon")
            raise
        finally:
            self._stop_guarding()

    @contextlib.contextmanager
    def trusted(self) -> Iterator[None]:
        """Lets the block use the connection."""
        was_trusted, self._is_trusted = self._is_trusted, True
        try:
            yield
        finally:
            self._is_trusted = was_trusted

    @contextlib.contextmanager
    def looping(self, direct: Direct) -> Iterator[None]:
        """Lets the function of `each` use the connection. `direct` knows which of its statements dotfill has heard."""
        before = self.is_online, self.is_direct, self.direct, self.is_looping
        self.is_online, self.is_direct, self.direct, self.is_looping = False, True, direct, True
        try:
            yield
        finally:
            self.is_online, self.is_direct, self.direct, self.is_looping = before

    @contextlib.contextmanager
    def between_batches(self) -> Iterator[None]:
        """Lets the callbacks of a committed batch use the connection, like the application."""
        self._is_between_batches = True
        try:
            yield
        finally:
            self._is_between_batches = False

    def offer(self, sql: str, rows: Sequence[Any], **facts: object) -> str | None:
        """Offers a statement once for each row of parameters. Returns the query to run in its place, if any."""
        held_before, instead = len(self._held), None
        for row in rows:
            answer = self.ask("offer", sql=sql, parameters=encode(row), **facts)
            kind = answer["answer"]
            if kind == "direct":
                del self._held[held_before:]
                self.continue_directly(answer)
                self.watch(sql)
                return None
            if answer.get("reads_rows"):
                self._begin()
            self._begin_placeholder(bool(facts["in_transaction"]))
            if kind == "error":
                raise sqlite3.OperationalError(answer["message"])
            if kind == "run":
                return None
            if kind == "held":
                self._held.append((sql, row))
                self._holds_committed |= not facts["in_transaction"]
            instead = answer.get("sql", NOTHING)
        return instead

    def note_removal(self, kind: str, table: str, names: Sequence[str]) -> None:
        """Says that the next rebuild of `table` leaves out an index, or the key over some columns, on purpose."""
        if self.is_online:
            has_placeholder = self._has_placeholder
            self.ask("remove", kind=kind, table=table, names=names)
            self._begin_placeholder(has_placeholder)

    def watch(self, sql: str) -> None:
        """Precedes a statement that runs directly."""
        if self.failure:
            raise self.failure
        if self._is_between_batches:
            return
        if not self.is_looping:
            self.direct.prepare_for(sql)
        elif not self.driver.in_transaction:
            self.check_batch_is_open()
        if (report := self.direct.report_of(sql)) is not None:
            for first in self.ask("watch", sql=report, in_transaction=self.driver.in_transaction).get("first", []):
                query(self.connection, first)

    def check_batch_is_open(self) -> None:
        """Fails if the function of `each` has caught an error of dotfill's, or one that has ended the transaction."""
        if self.failure or not self.driver.in_transaction:
            self.ask("watch", sql="ROLLBACK", in_transaction=False)

    def commit(self, history: Sequence[str], checks_foreign_keys: bool = False) -> bool:
        """Returns whether dotfill applies the migration. If not, the framework has to record it itself."""
        try:
            if self.failure:
                raise self.failure
            if self.is_online:
                request = "hold" if self.position + 1 < self.session.count else "commit"
                facts = {"connection": self.describe(), "checks_foreign_keys": checks_foreign_keys}
                answer = self.ask(request, history=history, recorded_if=self.recorded_if, **facts)
                if answer["answer"] != "direct":
                    for setting in answer["settings"]:
                        self.direct.run(setting)
                    return True
                self.continue_directly(answer)
            if self.earlier:
                self.direct.run(self.earlier["forget_sql"])
            self.direct.check_limit()
            self.session.first_replayed = None
            return False
        finally:
            self.stop()

    def pass_lock_on(self, verb: str, between: Sequence[str] = ()) -> bool:
        """If the next migration needs the lock, ends the transaction with `verb`, and begins another at once."""
        continues = self.position + 1 < self.session.count if verb == "COMMIT" else isinstance(self.failure, Again)
        if self.is_online or self.is_direct or not (continues and self.session.keeps_lock):
            return False
        if not is_usable(self.driver) or not self.driver.in_transaction:
            return False

        # A checkpoint would run in between, without the lock.
        [(pages,)] = query(self.driver, "PRAGMA wal_autocheckpoint")
        for sql in ("PRAGMA wal_autocheckpoint = 0", verb, *between, "BEGIN IMMEDIATE"):
            self.driver.execute(sql).fetchall()
        query(self.driver, f"PRAGMA wal_autocheckpoint = {pages}")
        return True

    def leave(self, reason: str, remedy: str = "separate") -> None:
        """Continues on the connection, because the code ends the transaction or needs another connection."""
        if self.is_online:
            self.continue_directly(self.ask("leave", reason=reason, remedy=remedy))
        self.direct.commit_early()

    def continue_directly(self, answer: Mapping[str, Any]) -> None:
        if answer["warning"]:
            log.warning("dotfill: %s", answer["warning"])
        held = self._held
        self.stop_offering()
        try:
            if "may_stop" not in answer:
                self.direct.commit_early()
            self._begin(is_needed="may_stop" in answer)
            self.watch("")
            if "limit" in answer:
                self.direct.set_limit(answer["limit"])
            if "replay" in answer:
                self.session.first_replayed = answer["replay"]["position"]
                self.direct.replay(answer["replay"]["statements"])
            for sql, row in held:
                self.direct.run(sql, row)
        except Exception as error:
            self.failure = error
            raise

    def stop_offering(self) -> None:
        self.is_online, self.is_direct, self._held = False, True, []
        self._stop_guarding()

    def resume_offering(self) -> None:
        """Continues online after a loop."""
        self.is_online, self.is_direct, self._holds_committed = True, False, False
        self._start_guarding()

    def _before_outside(self, reason: str) -> None:
        if self.is_direct or self._holds_committed:
            self.leave(reason)
        elif self.session.first_held is not None or self.direct.has_begun_early:
            answer = self.ask("apply")
            if answer["answer"] == "direct":
                self.continue_directly(answer)
                self.direct.commit_early()

    def _begin(self, is_needed: bool = False) -> None:
        with self.trusted():
            if not self.driver.in_transaction:
                self.begin()
            if is_needed:
                self.direct.begin_early()

    def _begin_placeholder(self, in_transaction: bool) -> None:
        if in_transaction and self._is_guarded and not self.driver.in_transaction:
            with self.trusted():
                self.driver.execute("BEGIN /* placeholder */")
            self._has_placeholder = True

    def _end_placeholder(self) -> None:
        if self._has_placeholder:
            self._has_placeholder = False
            if self.driver.in_transaction:
                self.driver.execute("ROLLBACK /* placeholder */")

    def describe(self) -> list[list[str]] | None:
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

    def _start_guarding(self) -> None:
        if self.is_online and is_usable(self.driver):
            self._is_guarded = True
            self.driver.set_authorizer(self._authorize)

    def _stop_guarding(self) -> None:
        if self._is_guarded:
            self._is_guarded = False
            with contextlib.suppress(sqlite3.ProgrammingError):
                self.driver.set_authorizer(None if sys.version_info >= (3, 11) else lambda *_: sqlite3.SQLITE_OK)
                self._end_placeholder()
