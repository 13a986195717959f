"""Runs Alembic's revisions online: call `dotfill.alembic.install()` in `env.py`. See `dotfill guide alembic`.

Each statement of a revision is offered to dotfill, which runs all of them together with the change of
`alembic_version`. Meanwhile the driver's transaction is closed. It is opened again, in the caller's own way, before
anything runs on Alembic's connection.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import functools
import sqlite3
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from alembic import context as environment
from sqlalchemy import event
from sqlalchemy.engine import Engine

from ._adapter import Attempt, Bypassed, Session, is_ours, log, path_of, query, quote, session
from ._caller import ignores_result, may_catch_error
from ._commands import Option

__all__ = ["install"]

WRITERS = ("sqlalchemy.engine.base.execute", "sqlalchemy.engine.base.exec_driver_sql")
#: The `sqlite3` module begins a transaction before these, unless its `isolation_level` is None.
IMPLICIT_BEGIN = ("INSERT", "UPDATE", "DELETE", "REPLACE")


def install(**options: Option) -> None:
    """Makes `context.run_migrations()` run online. `options` are flags of `dotfill run`, such as `max_lock="1s"`."""
    current: Any = getattr(environment, "_proxy", None)
    if current is None:
        raise RuntimeError("call dotfill.alembic.install() in env.py, while Alembic runs it")

    def run_migrations(**arguments: Any) -> None:
        context = current.get_context()
        hide_our_tables(context.opts)
        with online(context, options):
            type(current).run_migrations(current, **arguments)

    current.run_migrations = run_migrations


def hide_our_tables(opts: dict[str, Any]) -> None:
    """Keeps `--autogenerate` and `alembic check` from proposing to drop them."""
    theirs = opts.get("include_name") or (lambda *_: True)
    opts["include_name"] = lambda name, kind, parents: (
        not (kind == "table" and is_ours(name)) and theirs(name, kind, parents)
    )


@contextlib.contextmanager
def online(context: Any, options: Mapping[str, Option]) -> Iterator[None]:
    only_reads = context.opts.get("dont_mutate") or "revision_context" in context.opts
    if context.as_sql or context.dialect.name != "sqlite" or only_reads:
        yield
        return
    # The usual env.py calls `fileConfig`, which disables every logger that exists by then.
    log.disabled = False
    transaction = Transaction(context.connection)
    path, driver = path_of(transaction.dbapi), transaction.driver
    is_callers = driver.in_transaction and (driver.total_changes or context._in_external_transaction)
    if not path or is_callers:
        if path:
            log.warning(
                "dotfill: the revisions run under the write lock, because the caller has begun their transaction; "
                "connect with `engine.connect()`, and let `context.begin_transaction()` begin it"
            )
        yield
        return
    with contextlib.ExitStack() as stack:
        with transaction.suspended():
            started = stack.enter_context(session(path, context.version_table, options))
        if started.is_new:
            yield
            return
        revisions = Revisions(context, started, transaction)
        with revisions.attached():
            yield
        if "destination_rev" in context.opts and not (revisions.has_run and driver.in_transaction):
            # What is still unfinished belongs to a revision that has been withdrawn.
            with transaction.suspended():
                started.abandon()


class Transaction:
    """The driver's transaction. SQLAlchemy does not know of it: the driver, an event or `env.py` begins it."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.dbapi, self.driver = connection.connection.dbapi_connection, connection.connection.driver_connection
        #: Whether it was open before `suspend`.
        self.was_open = False

    def suspend(self) -> None:
        self.was_open = self.driver.in_transaction
        if self.was_open:
            query(self.dbapi, "COMMIT")

    def resume(self, begin: str = "BEGIN IMMEDIATE") -> None:
        """Opens it again if it was open. `begin` is used unless an event of the caller begins it."""
        if self.was_open and not self.driver.in_transaction:
            self.connection.dispatch.begin(self.connection)
            if not self.driver.in_transaction:
                query(self.dbapi, begin)

    def release(self) -> None:
        """Ends one that has only read."""
        if self.driver.in_transaction:
            query(self.dbapi, "ROLLBACK")

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        self.suspend()
        try:
            yield
        finally:
            self.resume("BEGIN")

    def begins_before(self, sql: str) -> bool:
        """Whether the driver would begin a transaction for this statement."""
        is_legacy = getattr(self.driver, "autocommit", -1) == -1 and self.driver.isolation_level is not None
        return is_legacy and sql.lstrip()[:7].upper().startswith(IMPLICIT_BEGIN)


class Revisions:
    """Runs the steps of one command, and offers the statements of Alembic's connection."""

    def __init__(self, context: Any, session: Session, transaction: Transaction) -> None:
        self.context, self.session, self.transaction = context, session, transaction
        self.thread = threading.current_thread()
        self.has_run = False
        self.heads: list[str] = []
        self.attempt: Attempt | None = None
        #: Whether a transaction would be open without dotfill.
        self.in_transaction = False
        #: Whether the statement comes from an `op` function, which returns nothing.
        self.is_operation = False
        #: Whether the statement comes from `Transaction.resume`.
        self.is_resuming = False
        #: The statements on Alembic's history, once the revision's function has returned.
        self.history: list[Any] | None = None

    @contextlib.contextmanager
    def attached(self) -> Iterator[None]:
        context = self.context
        steps, callbacks = context._migrations_fn, context.on_version_apply_callbacks
        listeners: list[tuple[Any, str, Callable[..., object]]] = [
            (Engine, "do_execute", lambda cursor, sql, row, running: self.intercept(cursor, sql, [row], running)),
            (Engine, "do_execute_no_params", lambda cursor, sql, running: self.intercept(cursor, sql, [()], running)),
            (Engine, "do_executemany", self.intercept),
            (context.connection, "commit", lambda _: self.leave("it commits the transaction itself")),
            (context.connection, "rollback", lambda _: self.leave("it rolls the transaction back itself")),
        ]

        def wrapped_steps(heads: Any, *arguments: Any) -> Iterator[Any]:
            self.heads = list(heads)
            return map(self.wrap, steps(heads, *arguments))

        with contextlib.ExitStack() as stack:
            for listener in listeners:
                event.listen(*listener)
                stack.callback(event.remove, *listener)
            stack.callback(vars(context).update, _migrations_fn=steps, on_version_apply_callbacks=callbacks)
            stack.callback(delattr, context.impl, "_exec")
            context._migrations_fn = wrapped_steps
            context.on_version_apply_callbacks = (self.end, *callbacks)
            context.impl._exec = functools.partial(self.operate, context.impl._exec)
            yield

    def wrap(self, step: Any) -> Any:
        function, info = step.migration_fn, step.info
        name = f"{'-'.join(info.up_revision_ids)} {'upgrade' if info.is_upgrade else 'downgrade'}"
        is_offline = info.is_stamp or getattr(function, "__globals__", {}).get("online", True) is False

        @functools.wraps(function)
        def run(**arguments: Any) -> None:
            call = functools.partial(function, **arguments)
            is_first, self.has_run = not self.has_run, True
            if is_offline and not is_first:
                call()
                return
            try:
                self.run(name, call, is_offline)
            except Bypassed:
                call()

        step.migration_fn = run
        return step

    def run(self, name: str, call: Callable[[], None], is_offline: bool) -> None:
        transaction = self.transaction
        transaction.suspend()
        self.in_transaction = transaction.was_open
        self.attempt = attempt = Attempt(self.session, name, transaction.dbapi, self.resume, transaction.release)
        try:
            attempt.start(is_offline)
            # aiosqlite keeps the connection in an attribute.
            driver = getattr(transaction.driver, "_conn", transaction.driver)
            if not attempt.earlier.get("is_recorded"):
                with attempt.guarding(driver if is_usable(driver) else None):
                    call()
        except BaseException:
            self.attempt = None
            transaction.resume("BEGIN")
            raise
        self.history = []

    def end(self, heads: Any, **_: object) -> None:
        attempt, history, heads_before = self.attempt, self.history, self.heads
        self.attempt, self.history, self.heads = None, None, list(heads)
        if attempt is None or history is None:
            return
        impl = self.context.impl
        table = impl.dialect.identifier_preparer.format_table(self.context._version)
        same = f"total(version_num IN ({', '.join(map(quote, heads_before))}))"
        changed = f"SELECT 1 FROM (SELECT count(*) AS n, {same} AS same FROM {table}) WHERE n <> same OR n <> "
        try:
            is_done = attempt.commit([literal_sql(one, impl) for one in history], f"{changed}{len(heads_before)}")
            # The caller's transaction outlasts the revision, and the driver would have begun it for the history.
            self.transaction.was_open |= is_done and self.transaction.begins_before("UPDATE")
        finally:
            self.transaction.resume("BEGIN")
        for statement in [] if is_done or attempt.earlier.get("is_recorded") else history:
            impl._exec(statement)

    def resume(self) -> None:
        self.is_resuming = True
        try:
            self.transaction.resume()
        finally:
            self.is_resuming = False

    def leave(self, reason: str) -> None:
        if self.attempt and self.attempt.is_online:
            self.attempt.leave(reason)

    def operate(self, execute: Callable[..., object], statement: Any, *arguments: object, **options: object) -> object:
        if self.history is not None:
            # Alembic counts the rows that it has changed in its history, unless there is no result.
            self.history.append(statement)
            return None
        self.is_operation = True
        try:
            return execute(statement, *arguments, **options)
        finally:
            self.is_operation = False

    def intercept(self, cursor: Any, sql: str, rows: Any, running: Any) -> bool:
        """Returns True if SQLAlchemy must not execute the statement."""
        attempt = self.attempt
        if not attempt or not attempt.is_online or self.is_resuming or running is None:
            return False
        if running.root_connection.connection.dbapi_connection is not self.transaction.dbapi:
            if running.dialect.name == "sqlite" and threading.current_thread() is self.thread:
                self.leave("it uses a second connection")
            return False
        self.in_transaction |= self.transaction.begins_before(sql)
        is_ignored = self.is_operation or ignores_result(WRITERS)
        needs_result = not is_ignored or may_catch_error(self.run.__code__)
        instead = attempt.offer(sql, rows, in_transaction=self.in_transaction, needs_result=needs_result)
        if not attempt.is_online:
            return False
        with attempt.trusted():
            cursor.execute(*([instead] if instead else [sql, rows[0]]))
        return True


def is_usable(driver: Any) -> bool:
    """Whether this thread can call `driver`, which is not so if it belongs to aiosqlite's."""
    try:
        driver.cursor().close()
    except sqlite3.ProgrammingError:
        return False
    return True


def literal_sql(statement: Any, impl: Any) -> str:
    # Without `inline`, SQLAlchemy adds RETURNING to an insert.
    statement = statement.inline() if statement.is_insert else statement
    return str(statement.compile(dialect=impl.dialect, compile_kwargs={"literal_binds": True}))
