"""Runs Alembic's revisions online: call `dotfill.alembic.install()` in `env.py`. See `dotfill guide alembic`.

A revision's statements are held back, and run as one file together with the change of `alembic_version`. If the
revision reads rows, the statements before that read run first, as a part of their own. They depend on no row, so a
repeated command makes the same ones, and skips them. From the first write whose result is needed, the rest of the
revision runs on Alembic's connection.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from alembic import context as environment
from sqlalchemy import event

from ._caller import ignores_result
from ._commands import Option
from ._database import TABLE, Database, Part, digest, is_ours, log
from ._results import Blocked
from ._script import Kind, Script

__all__ = ["install"]

WRITERS = ("sqlalchemy.engine.base.execute", "sqlalchemy.engine.base.exec_driver_sql")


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
    if context.as_sql or context.dialect.name != "sqlite" or context.opts.get("dont_mutate"):
        yield
        return
    # The usual env.py calls `fileConfig`, which disables every logger that exists by then.
    log.disabled = False
    pooled = context.connection.connection
    database, driver = Database(pooled.dbapi_connection, options), pooled.driver_connection
    if not database.path or database.is_new(context.version_table):
        yield
    elif driver.in_transaction or context.connection.dispatch.begin:
        log.warning("dotfill: the revisions run under the write lock, because the caller begins its own transactions")
        yield
    else:
        database.tidy()
        with Revisions(context, database).attached():
            yield


class Revisions:
    """Passes the statements of Alembic's connection to the revision that is running."""

    def __init__(self, context: Any, database: Database) -> None:
        self.context = context
        self.database = database
        self.current: Revision | None = None
        #: Whether the statement comes from an `op` function, which returns nothing.
        self.is_operation = False

    @contextlib.contextmanager
    def attached(self) -> Iterator[None]:
        context, engine = self.context, self.context.connection.engine
        steps, callbacks = context._migrations_fn, context.on_version_apply_callbacks
        listeners: dict[str, Callable[..., bool]] = {
            "do_execute": lambda cursor, sql, row, execution: self.intercept(cursor, sql, [row], execution),
            "do_execute_no_params": lambda cursor, sql, execution: self.intercept(cursor, sql, [()], execution),
            "do_executemany": self.intercept,
        }
        with contextlib.ExitStack() as stack:
            for name, listener in listeners.items():
                event.listen(engine, name, listener)
                stack.callback(event.remove, engine, name, listener)
            stack.callback(vars(context).update, _migrations_fn=steps, on_version_apply_callbacks=callbacks)
            stack.callback(delattr, context.impl, "_exec")
            context._migrations_fn = lambda *arguments: map(self.wrap, steps(*arguments))
            context.on_version_apply_callbacks = (self.end, *callbacks)
            context.impl._exec = functools.partial(self.operate, context.impl._exec)
            yield

    def wrap(self, step: Any) -> Any:
        function = step.migration_fn
        names = getattr(function, "__globals__", {})
        info = step.info
        revision, ways = "-".join(info.up_revision_ids), ("upgrade", "downgrade")
        name, opposite = (f"{revision} {way}" for way in (ways if info.is_upgrade else reversed(ways)))

        @functools.wraps(function)
        def run(**arguments: Any) -> None:
            self.database.connection.commit()
            self.database.abandon(unless_of="" if info.is_stamp else name)
            for stale in (opposite, name) if info.is_stamp else (opposite,):
                self.database.save(stale, None)
            self.database.connection.commit()
            if not info.is_stamp:
                self.current = Revision(self.database, name, is_online=names.get("online", True) is not False)
            function(**arguments)
            if self.current:
                self.current.begin_history()

        step.migration_fn = run
        return step

    def end(self, **_: object) -> None:
        revision, self.current = self.current, None
        if revision:
            revision.end()

    def operate(self, execute: Callable[..., object], *arguments: object, **options: object) -> object:
        self.is_operation = True
        try:
            result = execute(*arguments, **options)
        finally:
            self.is_operation = False
        # Alembic counts the rows that it has changed in its history, unless there is no result.
        return None if self.current and self.current.history is not None else result

    def intercept(self, cursor: Any, sql: str, rows: Any, execution: Any) -> bool:
        """Returns True if SQLAlchemy must not execute the statement."""
        revision = self.current
        if not revision or revision.is_direct or execution is None:
            return False
        if execution.root_connection.connection.dbapi_connection is not self.database.connection:
            return False
        return revision.execute(cursor, sql, rows, self.is_operation or ignores_result(WRITERS))


class Revision:
    """One revision, in one direction."""

    def __init__(self, database: Database, name: str, is_online: bool) -> None:
        self.database = database
        self.name = name
        self.is_online = is_online
        #: The first part, if an earlier command has finished it and this one has not passed it yet.
        self.finished = database.progress(name)
        self.script: Script = database.script(name, self.finished and self.finished["schema"])
        self.settings = database.settings()
        self.has_read = False
        self.is_direct = False
        #: How many of the statements that are held back come before those on Alembic's history.
        self.history: int | None = None

    def execute(self, cursor: Any, sql: str, rows: Any, ignores_result: bool) -> bool:
        if not self.is_online and not self.finished:
            self.continue_directly()
            return False
        statements = [self.script.examine(sql, row) for row in rows]
        kind = statements[0].kind if statements else Kind.CONSTANT
        if kind is Kind.SCHEMA_QUERY:
            cursor.execute(self.script.answer(statements[0]))
            return True
        if kind is Kind.QUERY:
            self.before_read()
        elif kind is not Kind.CONSTANT:
            can_wait = kind in (Kind.SCHEMA_CHANGE, Kind.SETTING) or (kind is Kind.WRITE and ignores_result)
            if can_wait and self.script.add(statements):
                self.skip_finished()
                return kind is not Kind.SETTING
            self.run_first_part()
            self.continue_directly()
        return False

    def begin_history(self) -> None:
        self.refuse_if_changed()
        if self.has_work():
            self.history = len(self.script.statements)
        elif not self.is_direct:
            self.database.abandon()
            self.is_direct = True

    def end(self) -> None:
        if self.is_direct:
            self.database.save(self.name, None)
            self.database.connection.commit()
        else:
            statements = [statement.sql for statement in self.script.take()]
            own, history = statements[: self.history], statements[self.history :]
            part = Part(self.name, self.script.schema, [*self.settings, *own], history=history)
            self.database.finish(self.database.run(part))
        self.script.close()

    def has_work(self) -> bool:
        return any(statement.kind is not Kind.SETTING for statement in self.script.statements)

    def before_read(self) -> None:
        self.run_first_part()
        if self.has_work():
            # An earlier query may still be open, and would hide what dotfill writes.
            self.continue_directly()
        self.database.abandon()
        self.has_read = True

    def run_first_part(self) -> None:
        self.refuse_if_changed()
        if self.has_work() and not self.has_read:
            statements = [statement.sql for statement in self.script.take()]
            state = {"statements": len(statements), "digest": digest(statements), "schema": self.script.schema}
            part = Part(self.name, self.script.schema, [*self.settings, *statements], state)
            self.database.finish(self.database.run(part))
            self.settings = self.database.settings()

    def skip_finished(self) -> None:
        statements = self.script.statements
        if self.finished and len(statements) >= self.finished["statements"]:
            if digest([statement.sql for statement in statements]) == self.finished["digest"]:
                self.script.take()
                # A second first part would be taken for this one.
                self.finished, self.has_read, self.settings = None, True, self.database.settings()
            self.refuse_if_changed()

    def refuse_if_changed(self) -> None:
        if self.finished:
            raise Blocked(
                f"an earlier command has applied the first {self.finished['statements']} statements of {self.name}, "
                "and the revision now begins with others; restore them, or remove what was applied from the revision "
                f"and drop the table {TABLE}"
            )

    def continue_directly(self) -> None:
        if self.is_online:
            log.warning(
                "dotfill: the rest of %s runs on Alembic's connection, under the write lock; "
                "`dotfill guide alembic` says which statements cause this",
                self.name,
            )
        self.database.abandon()
        self.is_direct, self.history = True, None
        for statement in self.script.take():
            self.database.execute(statement.sql)
