"""A migration on the framework's own connection: its limit on the lock, and the statements that dotfill must hear."""

from __future__ import annotations

import re
import sqlite3
import time
from collections.abc import Mapping, Sequence
from typing import Any

from ._adapter import query
from ._results import Blocked

#: The `sqlite3` module begins a transaction before these, unless its `isolation_level` is None.
IMPLICIT_BEGIN = ("INSERT", "UPDATE", "DELETE", "REPLACE")
NEEDS_NO_TRANSACTION = re.compile(r"\s*(PRAGMA(?! (\w+\.)?(table_|index_|foreign_key_))|VACUUM|BEGIN|..TACH)", re.I)
CHANGES_SCHEMA = re.compile(r"\s*(CREATE|ALTER|DROP|PRAGMA)", re.I)
VALUES = re.compile(r"\b[xX]'\w*'|(?:'[^']*')+|\b\d+\b|(?<=SAVEPOINT ).*")
SHAPES_MAX = 10_000
REPORT_LENGTH_MAX = 1_000_000
#: SQLite's instructions between two looks at the clock.
INSTRUCTIONS = 10_000


def is_usable(driver: Any) -> bool:
    """Whether this thread can call `driver`, which is not so if it is closed or belongs to aiosqlite's."""
    try:
        driver.cursor().close()
    except sqlite3.ProgrammingError:
        return False
    return True


class Direct:
    def __init__(self, connection: Any, driver: Any) -> None:
        self.connection, self.driver = connection, driver
        #: Whether the driver would begin a transaction at the first write, which the framework then ends.
        self.may_begin_early = False
        #: Whether that transaction is open although the migration has not written yet.
        self.has_begun_early = False
        #: Whether the framework had a transaction open before the migration.
        self.has_outer_transaction = False
        self._shapes: set[str] = set()
        self._limit: Mapping[str, Any] | None = None
        self._began = 0.0
        self._is_overdue = False

    def begin_early(self) -> None:
        if self.may_begin_early and not self.driver.in_transaction:
            query(self.connection, "BEGIN IMMEDIATE")
            self.has_begun_early = True

    def commit_early(self) -> None:
        if self.has_begun_early and self.driver.in_transaction:
            query(self.connection, "COMMIT")
        self.has_begun_early = False

    def prepare_for(self, sql: str) -> None:
        if self.has_begun_early:
            if NEEDS_NO_TRANSACTION.match(sql):
                self.commit_early()
            self.has_begun_early &= not sql.lstrip()[:7].upper().startswith(IMPLICIT_BEGIN)
        if self._limit:
            self.check_limit()

    def run(self, sql: str, row: Any = ()) -> None:
        self.prepare_for(sql)
        try:
            query(self.connection, sql, row)
        finally:
            self.check_limit()

    def replay(self, statements: Sequence[str]) -> None:
        """Runs the statements of earlier migrations. They do not count as a write of this one."""
        # The last batch of a loop may have begun the transaction.
        self.has_begun_early |= self.may_begin_early and not self.has_outer_transaction
        try:
            for sql in statements:
                query(self.connection, sql)
        finally:
            self.check_limit()

    def report_of(self, sql: str) -> str | None:
        """What to tell dotfill of a statement; nothing if it only differs from an earlier one in its values."""
        if sql in self._shapes or (shape := VALUES.sub("0", sql)) in self._shapes:
            return None
        if CHANGES_SCHEMA.match(sql) or len(self._shapes) > SHAPES_MAX:
            self._shapes.clear()
        else:
            self._shapes.update((sql, shape))
        return sql if len(sql) <= REPORT_LENGTH_MAX else shape[:REPORT_LENGTH_MAX]

    def set_limit(self, limit: Mapping[str, Any] | None) -> None:
        if (limit or self._limit) and is_usable(self.driver):
            self.driver.set_progress_handler(self._look_at_clock if limit else None, INSTRUCTIONS)
        self._limit, self._began = limit, time.monotonic()

    def restart(self, limit: Mapping[str, Any] | None) -> None:
        """Begins the part of a migration after a loop."""
        self.has_begun_early = False
        self._shapes.clear()
        self.set_limit(limit)

    def check_limit(self) -> None:
        if not self._limit:
            return
        if not self.driver.in_transaction:
            self._began = time.monotonic()
        if self._look_at_clock():
            raise Blocked(self._limit["reason"]) from None

    def _look_at_clock(self) -> bool:
        if self._limit and time.monotonic() - self._began > self._limit["ms"] / 1000:
            self._is_overdue = True
        return self._is_overdue
