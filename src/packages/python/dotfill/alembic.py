"""Runs Alembic's revisions online: call `dotfill.alembic.install()` in or before `env.py`. See `dotfill guide tools`.

Each statement of a revision is offered to dotfill, which runs all of them together with the change of
`alembic_version`. Meanwhile the driver's transaction is closed. It is opened again, in the caller's own way, before
anything runs on Alembic's connection.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import functools
import itertools
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from importlib import import_module
from pathlib import Path
from typing import Any

from alembic import context as environment
from alembic import op, util
from alembic.runtime.migration import MigrationContext
from sqlalchemy import ForeignKeyConstraint, PrimaryKeyConstraint, UniqueConstraint, event, exc, text
from sqlalchemy.engine import Engine
from sqlalchemy.sql.expression import Grouping

from ._adapter import Again, Session, is_ours, log, path_of, query, quote, session, source_of
from ._attempt import Attempt
from ._caller import ignores_result, may_catch_error
from ._commands import Option
from ._direct import IMPLICIT_BEGIN
from ._each import Loop, describe_value
from ._results import Refused
from ._turn import turn

__all__ = ["each", "install"]

WRITERS = ("sqlalchemy.engine.base.execute", "sqlalchemy.engine.base.exec_driver_sql")
CONTROL = "transaction_control"
USES_DRIVER = r"\.(connection|raw_connection)\b"
EACH_EXAMPLE = "dotfill.alembic.each(sa.select(table), function)"
KEYS = (((UniqueConstraint, PrimaryKeyConstraint), "unique_key"), ((ForeignKeyConstraint,), "foreign_key"))

current_attempt: ContextVar[Attempt | None] = ContextVar("current_attempt", default=None)


def install(**options: Option) -> None:
    """Makes `context.run_migrations()` run online. `options` are flags of `dotfill run`, such as `max_lock="1s"`.

    A call in `env.py` concerns the running command. A call before it concerns all later commands of this process, and
    its options take precedence.
    """
    hook_alembic()
    owner: Any = getattr(environment, "_proxy", None) or MigrationContext
    owner.dotfill_options = options


@functools.lru_cache(maxsize=None)
def hook_alembic() -> None:
    hooked: Any = MigrationContext
    original = hooked.run_migrations

    @functools.wraps(original)
    def run_migrations(context: Any, **arguments: Any) -> None:
        run = functools.partial(original, context, **arguments)
        own, general = (getattr(owner, "dotfill_options", None) for owner in (context.environment_context, context))
        if own is None and general is None:
            run()
        else:
            hide_our_tables(context.opts)
            run_online(context, {**(own or {}), **(general or {})}, run)

    hooked.run_migrations = run_migrations


def each(query: Any, function: Callable[[Any], object], *, repeatable: bool = False) -> None:
    """Calls `function` in batches with each row of `select(table)`, or each object of `select(Model)` or a query.

    Every batch is committed; after a failure, the same command continues. With `repeatable`, rows that the
    application writes behind the loop are visited again. See `dotfill guide loops`.
    """
    attempt = current_attempt.get()
    is_legacy = getattr(query, "session", None) is not None
    select = query.statement if is_legacy else query
    bind: Any = op.get_bind() if attempt or not is_legacy else None
    models = [one for one in getattr(select, "column_descriptions", []) if one["expr"] is one.get("entity")]
    orm: Any = query.session if is_legacy else import_module("sqlalchemy.orm").Session(bind) if models else None
    is_one_model = not is_legacy and len(models) == 1 == len(select.column_descriptions)

    def fetch(condition: str) -> Any:
        batch = restrict(query, condition) if condition else query
        result = batch if is_legacy else (orm or bind).execute(batch)
        return (result.unique().scalars() if is_one_model else result).all()

    def visit(rows: Sequence[Any]) -> None:
        for row in rows:
            function(row)
        flush_sessions(orm, bind)

    if attempt is None or attempt.is_looping:
        visit(fetch(""))
        return
    if is_legacy and orm.get_bind(clause=select) is not bind:
        raise Refused(
            "dotfill: the query of `each` uses another connection than Alembic's, which cannot see its batches; "
            "write each(sa.select(Model), function), or take the query from Session(op.get_bind())"
        )
    if not hasattr(select, "get_final_froms") or not select.get_final_froms():
        raise TypeError("each takes a query of a table, such as sa.select(table) or session.query(Model)")

    source = select.get_final_froms()[0]
    while hasattr(source, "left"):
        source = source.left
    table = getattr(getattr(source, "element", source), "name", "")
    compiled = select.compile(bind, compile_kwargs={"render_postcompile": True})
    # An anonymous alias gets its name from the compiler.
    name = getattr(source, "name", None)
    alias = name.apply_map(compiled.anon_map) if name and hasattr(name, "apply_map") else name
    flush_sessions(orm, bind)
    request = {"table": table, "alias": alias, "sql": str(compiled), "repeatable": repeatable, "revisits": True}
    parameters = [describe_value(value) for value in compiled.params.values()]
    Loop(fetch, visit).run(attempt, {**request, "parameters": parameters}, function)


def restrict(query: Any, condition: str) -> Any:
    """The query with one more condition. Its own go into parentheses, because a `text` may have an OR."""
    grouped = query._generate()
    grouped._where_criteria = tuple(map(Grouping, query._where_criteria))
    return grouped.where(text(condition.replace(":", r"\:")))


def flush_sessions(own: Any, bind: Any) -> None:
    """Writes the changed objects of Alembic's connection with their batch, and has the next batch read them again."""
    sessions = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", {})
    for orm in list(sessions.values()):
        if orm is own or bind and orm.bind is bind:
            orm.flush()
            orm.expire_all()


def hide_our_tables(opts: dict[str, Any]) -> None:
    """Keeps `--autogenerate` and `alembic check` from proposing to drop them."""
    theirs = opts.get("include_name") or (lambda *_: True)
    opts["include_name"] = lambda name, kind, parents: (
        not (kind == "table" and is_ours(name)) and theirs(name, kind, parents)
    )


def run_online(context: Any, options: Mapping[str, Option], run: Callable[[], None]) -> None:
    only_reads = context.opts.get("dont_mutate") or "revision_context" in context.opts
    if context.as_sql or context.dialect.name != "sqlite" or only_reads:
        return run()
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
        return run()

    revisions = Revisions(context, transaction, options)
    with contextlib.ExitStack() as stack:
        with transaction.suspended():
            stack.enter_context(turn(path, options))
        revisions.run_all(run)
        if revisions.steps and driver.in_transaction and context.connection.in_transaction():
            transaction.call_at_end(stack.pop_all().close)
    return None


class Transaction:
    """The driver's transaction. SQLAlchemy does not know of it: the driver, an event or `env.py` begins it."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.dbapi, self.driver = connection.connection.dbapi_connection, connection.connection.driver_connection
        #: Whether it was open before `suspend`.
        self.was_open = False

    def suspend(self) -> None:
        self.was_open = self.driver.in_transaction
        self.release()

    def resume(self, begin: str = "BEGIN IMMEDIATE") -> None:
        """Opens it again if it was open. `begin` is used unless an event of the caller begins it."""
        if self.was_open and not self.driver.in_transaction:
            self.connection.dispatch.begin(self.connection)
            if not self.driver.in_transaction:
                query(self.dbapi, begin)

    def release(self) -> None:
        if self.driver.in_transaction:
            query(self.dbapi, "COMMIT")

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        self.suspend()
        try:
            yield
        finally:
            self.resume("BEGIN")

    def call_at_end(self, callback: Callable[[], None]) -> None:
        """Calls `callback` once the caller of Alembic has committed, or is about to roll back."""
        has_ended = False

        def end(commits: bool, _: object) -> None:
            nonlocal has_ended
            if has_ended:
                return
            has_ended = True
            # The event precedes SQLAlchemy's own commit, which raises an error again.
            with contextlib.suppress(sqlite3.Error):
                if commits:
                    self.dbapi.commit()
            callback()

        for name in ("commit", "rollback"):
            event.listen(self.connection, name, functools.partial(end, name == "commit"))

    def begins_before(self, sql: str) -> bool:
        """Whether the driver would begin a transaction for this statement."""
        is_legacy = getattr(self.driver, "autocommit", -1) == -1 and self.driver.isolation_level is not None
        return is_legacy and sql.lstrip()[:7].upper().startswith(IMPLICIT_BEGIN)


class Revisions:
    """Runs the steps of one command, and offers the statements of Alembic's connection."""

    def __init__(self, context: Any, transaction: Transaction, options: Mapping[str, Option]) -> None:
        self.context, self.transaction, self.options = context, transaction, options
        self.stack = contextlib.ExitStack()
        self.session: Session
        self.steps: list[Any] | None = None
        self.position = 0
        #: The attempt whose transaction Alembic ends next, and whether it has begun that of the next revision.
        self.ending: Attempt | None = None
        self.has_inherited_lock = False
        #: The user's `on_version_apply`, and its arguments for each step that has not taken effect yet.
        self.callbacks = context.on_version_apply_callbacks
        self.unreported: dict[int, dict[str, Any]] = {}
        self.thread = threading.current_thread()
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

    def run_all(self, run: Callable[[], None]) -> None:
        with self.stack:
            self.attach()
            while True:
                try:
                    run()
                    break
                except Again as again:
                    if again.settings and self.has_inherited_lock:
                        self.transaction.release()
                    self.position = again.rewind(self.transaction.dbapi)

            is_uncommitted = self.steps and self.transaction.driver.in_transaction and not self.session.needs_abandon
            if "destination_rev" in self.context.opts and not self.session.is_new and not is_uncommitted:
                # What is still unfinished belongs to a revision that has been withdrawn.
                with self.transaction.suspended():
                    self.session.abandon()
                    # The journal mode can only be restored outside of a transaction.
                    self.stack.close()

    def start_session(self, steps: list[Any]) -> None:
        context = self.context
        is_shared = context.impl.transactional_ddl and not context._transaction_per_migration
        hello = {
            "history_tables": [context.version_table],
            "migrations": [source_of(step.migration_fn) for step in steps if not step.info.is_stamp],
            "one_transaction": bool(is_shared or context._in_external_transaction),
            "each_example": EACH_EXAMPLE,
        }
        with self.transaction.suspended():
            started = session(lambda: self.transaction.dbapi, hello, self.transaction.release, self.options)
            self.session = self.stack.enter_context(started)

    def attach(self) -> None:
        context, stack = self.context, self.stack
        find_steps = context._migrations_fn
        listeners: list[tuple[Any, str, Callable[..., object]]] = [
            (Engine, "do_execute", lambda cursor, sql, row, running: self.intercept(cursor, sql, [row], running)),
            (Engine, "do_execute_no_params", lambda cursor, sql, running: self.intercept(cursor, sql, [()], running)),
            (Engine, "do_executemany", self.intercept),
            (context.connection, "commit", self.before_commit),
            (context.connection, "rollback", lambda _: self.leave("it rolls the transaction back itself", CONTROL)),
        ]

        def wrapped_steps(heads: Any, *arguments: Any) -> list[Any]:
            self.heads = list(heads)
            if self.steps is None:
                steps = list(find_steps(heads, *arguments))
                self.start_session(steps)
                self.steps = steps if self.session.is_new else [self.wrap(step) for step in steps]
            return self.steps[self.position :]

        for listener in listeners:
            event.listen(*listener)
            stack.callback(event.remove, *listener)
        stack.callback(vars(context).update, _migrations_fn=find_steps, on_version_apply_callbacks=self.callbacks)
        stack.callback(delattr, context.impl, "_exec")
        context._migrations_fn = wrapped_steps
        context.on_version_apply_callbacks = (self.end,)
        context.impl._exec = functools.partial(self.operate, context.impl._exec)
        stack.callback(delattr, context.impl, "prep_table_for_batch")
        context.impl.prep_table_for_batch = functools.partial(self.before_rebuild, context.impl.prep_table_for_batch)

        # An event of the caller that sends BEGIN would fail inside a transaction.
        if self.transaction.begins_before("UPDATE") and not context.connection.dispatch.begin:
            dialect = context.connection.dialect
            for name, verb in (("do_commit", "COMMIT"), ("do_rollback", "ROLLBACK")):
                setattr(dialect, name, functools.partial(self.end_transaction, verb, getattr(dialect, name)))
                stack.callback(delattr, dialect, name)

    def before_rebuild(self, prepare: Callable[[Any, Any], None], batch: Any, table: Any) -> None:
        """Reports what `batch_alter_table` drops by name. Alembic only leaves that out of the new table."""
        prepare(batch, table)
        if not self.attempt:
            return
        for index in table.indexes:
            if index.name not in batch.indexes:
                self.attempt.note_removal("index", table.name, [index.name])
        kept = [*batch.named_constraints.values(), *batch.unnamed_constraints]
        for key in table.constraints:
            kind = next((kind for types, kind in KEYS if isinstance(key, types)), None)
            if kind and len(key.columns) > 0 and not any(key is other for other in kept):
                self.attempt.note_removal(kind, table.name, [column.name for column in key.columns])

    def end_transaction(self, verb: str, original: Callable[[Any], None], pooled: Any) -> None:
        is_ours = getattr(pooled, "dbapi_connection", None) is self.transaction.dbapi
        if is_ours and self.ending and self.ending.pass_lock_on(verb):
            self.ending, self.has_inherited_lock = None, True
        else:
            original(pooled)

    def wrap(self, step: Any) -> Any:
        function, info = step.migration_fn, step.info
        name = f"{'-'.join(info.up_revision_ids)} {'upgrade' if info.is_upgrade else 'downgrade'}"
        names = getattr(function, "__globals__", {})
        is_offline = info.is_stamp or names.get("online", True) is False

        calls = itertools.count()

        @functools.wraps(function)
        def run(**arguments: Any) -> None:
            def call() -> None:
                (load_again(function) if next(calls) else function)(**arguments)

            self.run(name, call, is_offline, names.get("repeatable") is not True)

        step.migration_fn = run
        return step

    def run(self, name: str, call: Callable[[], None], is_offline: bool, runs_once: bool) -> None:
        transaction = self.transaction
        is_early, self.has_inherited_lock = self.has_inherited_lock, False
        self.in_transaction = transaction.was_open = transaction.driver.in_transaction and not is_early
        if not (self.session.keeps_lock or is_offline and self.position > 0):
            transaction.release()

        # aiosqlite keeps the connection in an attribute.
        connections = transaction.dbapi, getattr(transaction.driver, "_conn", transaction.driver)
        self.attempt = attempt = Attempt(self.session, name, self.position, connections, self.resume)
        attempt.recorded_if, attempt.direct.may_begin_early = self.recorded_if(), transaction.begins_before("UPDATE")
        self.ending, attempt.direct.has_begun_early = attempt, is_early
        attempt.direct.has_outer_transaction = self.in_transaction
        attempt.autocommits = not (self.in_transaction or attempt.direct.may_begin_early)
        token = current_attempt.set(attempt)
        try:
            attempt.start(is_offline, runs_once, USES_DRIVER)
            if not attempt.earlier.get("is_recorded"):
                with attempt.guarding(self.in_transaction):
                    if attempt.statements is None:
                        call()
                    else:
                        self.repeat(attempt.statements)
        except BaseException:
            self.attempt = None
            attempt.stop()
            # After a refused commit, SQLAlchemy accepts only a rollback.
            with contextlib.suppress(exc.PendingRollbackError):
                transaction.resume("BEGIN")
            raise
        finally:
            current_attempt.reset(token)
        self.history = []

    def repeat(self, statements: list[str]) -> None:
        """Runs the statements that a revision's function has offered, in place of that function."""
        self.is_operation = True
        try:
            for sql in statements:
                self.context.connection.exec_driver_sql(sql)
        finally:
            self.is_operation = False

    def recorded_if(self) -> str:
        table = self.context.impl.dialect.identifier_preparer.format_table(self.context._version)
        same = f"total(version_num IN ({', '.join(map(quote, sorted(self.heads)))}))"
        counts = f"SELECT count(*) AS n, {same} AS same FROM {table}"
        return f"SELECT 1 FROM ({counts}) WHERE n <> same OR n <> {len(self.heads)}"

    def end(self, **arguments: Any) -> None:
        attempt, history = self.attempt, self.history
        self.history, self.heads = None, list(arguments["heads"])
        if attempt and history is not None:
            self.record(attempt, history)
        self.attempt = None

        self.unreported[self.position] = arguments
        self.position += 1
        for position in range(min(self.unreported), self.session.count_applied(self.position)):
            applied = self.unreported.pop(position)
            for callback in self.callbacks:
                callback(**applied)

    def record(self, attempt: Attempt, history: list[Any]) -> None:
        impl = self.context.impl
        try:
            is_done = attempt.commit([literal_sql(one, impl) for one in history])
            # The caller's transaction outlasts the revision, and the driver would have begun it for the history.
            self.transaction.was_open |= is_done and self.transaction.begins_before("UPDATE")
        finally:
            self.attempt = None
            self.transaction.resume("BEGIN")
        for statement in [] if is_done or attempt.earlier.get("is_recorded") else history:
            impl._exec(statement)

    def resume(self) -> None:
        self.is_resuming = True
        try:
            self.transaction.resume()
        finally:
            self.is_resuming = False

    def before_commit(self, _: object) -> None:
        if self.attempt and self.attempt.is_looping:
            self.attempt.watch("COMMIT")
        self.leave("it commits the transaction itself", CONTROL)

    def leave(self, reason: str, remedy: str = "separate") -> None:
        if self.attempt:
            self.attempt.leave(reason, remedy)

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
        if not attempt or self.is_resuming or running is None:
            return False
        used, own = running.root_connection, self.transaction
        if used is not own.connection and used.connection.dbapi_connection is not own.dbapi:
            if running.dialect.name == "sqlite" and threading.current_thread() is self.thread:
                self.leave("it uses a second connection")
            return False
        if attempt.is_direct:
            attempt.watch(sql)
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


def load_again(function: Any) -> Any:
    """The function from a new copy of its revision's module, because its first call may have changed that module."""
    names = getattr(function, "__globals__", {})
    name = getattr(function, "__name__", "")
    if names.get(name) is not function or "down_revision" not in names:
        return function
    path = Path(names["__file__"])
    return getattr(util.load_python_file(str(path.parent), path.name), name)


def literal_sql(statement: Any, impl: Any) -> str:
    # Without `inline`, SQLAlchemy adds RETURNING to an insert.
    statement = statement.inline() if statement.is_insert else statement
    return str(statement.compile(dialect=impl.dialect, compile_kwargs={"literal_binds": True}))
