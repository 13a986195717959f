"""One migration of Django, run online.

Django's executor runs the migration as usual, but each statement is offered to dotfill first, and the BEGIN of its
transaction is put off until the migration turns out to need Django's connection.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import copy
import functools
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime, timezone
from typing import Any

from django.conf import settings
from django.db import migrations, transaction

from .._adapter import NOTHING, Session, query, quote
from .._attempt import Attempt
from .._caller import ignores_result, may_catch_error
from .._results import Blocked
from .plan import code_of, custom_tables, runs_once
from .removals import report_removals

UPDATE = ["django.db.models.query.update"]
USES_DRIVER = r"\bconn\w*\.connection\b|\.executescript\b"


@functools.lru_cache(maxsize=64)
def with_question_marks(sql: str) -> str:
    return re.sub(r"%%|%(\(\w+\))?s", lambda found: "%" if found[0] == "%%" else "?", sql)


class Step:
    """An operation whose work on the database goes through `perform`."""

    def __init__(self, operation: Any, perform: Callable[..., None]) -> None:
        self.operation = operation
        self.database_forwards = functools.partial(perform, operation, operation.database_forwards)
        self.database_backwards = functools.partial(perform, operation, operation.database_backwards)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.operation, name)

    def __repr__(self) -> str:
        return repr(self.operation)


class Rows:
    """Takes the place of Django's recorder, and notes the rows that it would write or delete."""

    def __init__(self, recorder: Any) -> None:
        self.recorder = recorder
        self.rows: list[tuple[str, str]] = []

    def record_applied(self, app: str, name: str) -> None:
        self.rows.append((app, name))

    record_unapplied = record_applied

    def __getattr__(self, name: str) -> Any:
        return getattr(self.recorder, name)


class OnlineMigration:
    def __init__(
        self, executor: Any, original: Callable[..., Any], migration: Any, action: str, options: Mapping[str, bool]
    ) -> None:
        self.executor, self.original, self.migration, self.action = executor, original, migration, action
        self.connection, self.options, self.is_faked = executor.connection, options, options["fake"]
        self.name = f"{migration.app_label}.{migration.name}{' backwards' if action == 'unapply' else ''}"
        self.attempt: Attempt
        #: The executor that runs the migration. It loses its recorder once the history is written.
        self.runner: Any = None
        #: The statement with which Django has tried to begin the migration's transaction.
        self.begin_sql: str | None = None
        self.is_rehearsing = False
        self.is_recorded = False
        #: Whether Django's final check of the foreign keys is needed.
        self.checks_keys = True
        self.is_in_editor = False
        self.operation: str | None = None
        #: The operations that have not begun, in the order in which they will run.
        self.remaining: list[Any] = []
        #: The operations that an earlier release has finished, and that this run has not passed yet.
        self.finished: list[str] = []

    def run(self, session: Session, position: int, state: Any) -> Any:
        """Returns the new state."""
        options, is_offline = self.options, not getattr(self.migration, "online", True)
        # A migration may have closed the connection.
        self.connection.ensure_connection()
        # Introspection would otherwise probe this in a transaction, in the middle of an operation.
        _ = self.connection.features.supports_json_field
        driver = self.connection.connection
        if options["fake"] or options.get("fake_initial") or not self.migration.atomic:
            driver.commit()
        self.attempt = Attempt(session, self.name, position, (driver, driver), self.begin)
        self.attempt.autocommits = not self.migration.atomic
        self.begin_sql, self.is_rehearsing, self.is_recorded, self.checks_keys = None, False, False, True
        self.remaining = list(self.migration.operations)[:: 1 if self.action == "apply" else -1]
        self.runner = copy.copy(self.executor)
        self.runner.progress_callback = None
        steps = copy.copy(self.migration)
        steps.operations = [Step(operation, self.perform) for operation in self.migration.operations]
        setattr(steps, self.action, functools.partial(self.migrate, getattr(steps, self.action), is_offline))
        if options["fake"] or options.get("fake_initial") and self.looks_applied(state):
            # A part that an earlier release has applied makes the tables exist too.
            probe = Attempt(session, self.name, position, (driver, driver), lambda: None)
            probe.start(is_offline=True)
            if options["fake"] or not probe.earlier:
                probe.commit([])
                self.is_faked = True
                return self.original(self.runner, state, self.migration, **options)
        with self.connection.execute_wrapper(self.intercept), self.passing_lock_on():
            return self.original(self.runner, state, steps)

    @contextlib.contextmanager
    def passing_lock_on(self) -> Iterator[None]:
        """Keeps the application from writing between this migration and one that may remove what it has read."""
        connection = self.connection

        def end(verb: str, original: Callable[[], None]) -> None:
            if connection.run_on_commit or not self.attempt.pass_lock_on(verb, ["PRAGMA foreign_keys = OFF"]):
                original()
            else:
                # The driver is in that mode already, and would commit.
                connection._set_autocommit = lambda _: None

        # Backwards, Django writes its history after the transaction, in one of its own.
        if self.action == "apply" and self.migration.atomic:
            connection._commit = functools.partial(end, "COMMIT", connection._commit)
            connection._rollback = functools.partial(end, "ROLLBACK", connection._rollback)
        try:
            yield
        finally:
            for name in ("_commit", "_rollback", "_set_autocommit"):
                vars(connection).pop(name, None)

    def looks_applied(self, state: Any) -> bool:
        return bool(self.executor.detect_soft_applied(state.clone(), self.migration)[0])

    def migrate(self, act: Callable[..., Any], is_offline: bool, state: Any, editor: Any) -> Any:
        """Takes the place of `Migration.apply` or `unapply`, inside the schema editor."""
        self.is_rehearsing = True
        self.connection.dotfill_migration = self
        try:
            rows = self.history_rows(state)
            self.attempt.recorded_if = self.recorded_if(rows)
            self.attempt.start(is_offline, runs_once(self.migration, self.action == "unapply"), USES_DRIVER)
            return self.rehearse(act, state, editor, rows)
        except BaseException:
            # The editor rolls back only if its check of the keys raises nothing.
            self.checks_keys = self.connection.needs_rollback = False
            self.attempt.stop()
            raise
        finally:
            self.connection.dotfill_migration = None

    def rehearse(self, act: Callable[..., Any], state: Any, editor: Any, rows: list[tuple[str, str]]) -> Any:
        self.finished = self.attempt.earlier.get("operations", [])
        # Another process may have finished it since Django made its plan.
        self.is_recorded = bool(query(self.connection.connection, self.attempt.recorded_if))

        editor.execute = functools.partial(self.execute_in_editor, editor.execute)
        report_removals(editor, self.attempt)
        with self.attempt.guarding(in_transaction=self.begin_sql is not None):
            for sql in self.attempt.statements or []:
                editor.execute(sql, None)
            state = act(state, editor)
            self.refuse_if_changed()
            while editor.deferred_sql:
                editor.execute(editor.deferred_sql.pop(0), None)

        with self.connection.wrap_database_errors:
            history = [] if self.is_recorded else [self.history_sql(rows)]
            self.is_recorded |= self.attempt.commit(history, checks_foreign_keys=True)
        if self.is_recorded:
            # dotfill enforces the keys. A violation found now could not undo the migration.
            self.checks_keys = False
            self.runner.recorder = Rows(self.executor.recorder)
        return state

    @contextlib.contextmanager
    def looping(self) -> Iterator[None]:
        """Surrounds `each`, whose function has to find Django inside a transaction."""
        self.checks_keys = True
        with contextlib.ExitStack() as stack:
            if not self.connection.in_atomic_block:
                stack.callback(setattr, self, "begin_sql", None)
                self.is_rehearsing = False
                with self.attempt.trusted():
                    stack.enter_context(transaction.atomic(self.connection.alias))
                self.is_rehearsing = True
            yield
        with self.attempt.trusted():
            self.checks_keys = not query(self.connection.connection, "PRAGMA foreign_keys")[0][0]

    def stop_enforcing_keys(self) -> None:
        """A loop enforces the foreign keys. What follows it needs them off, as in any migration."""
        self.checks_keys = True
        self.connection.connection.commit()
        query(self.connection.connection, "PRAGMA foreign_keys = OFF")
        self.begin()

    def perform(self, operation: Any, act: Callable[..., None], *arguments: Any) -> None:
        self.operation = operation.describe()
        del self.remaining[:1]
        if self.finished[:1] == [self.operation]:
            self.finished.pop(0)
        elif not self.is_recorded and self.attempt.statements is None:
            self.refuse_if_changed()
            if isinstance(operation, migrations.RunPython):
                self.operation = f"RunPython({getattr(operation.code, '__name__', '..')})"
            elif isinstance(operation, migrations.RunSQL):
                self.operation = None
            act(*arguments)
        self.operation = None

    @property
    def rest(self) -> str:
        """The code of the operations after the running one."""
        return code_of(self.remaining, self.action == "unapply", custom_tables(self.executor))

    def refuse_if_changed(self) -> None:
        if self.finished and not self.is_recorded:
            raise Blocked(
                f"an earlier command has finished the first operations of {self.name} ({'; '.join(self.finished)}), "
                "and the migration now begins with others; restore them, or undo them in the database and drop the "
                "table dotfill_progress"
            )

    def history_rows(self, state: Any) -> list[tuple[str, str]]:
        """The rows that this version of Django records, which it tells by faking the migration."""
        executor = copy.copy(self.executor)
        executor.recorder, executor.progress_callback = Rows(self.executor.recorder), None
        self.original(executor, state, self.migration, fake=True)
        return list(dict.fromkeys(executor.recorder.rows))

    def table(self) -> str:
        return str(self.connection.ops.quote_name(self.executor.recorder.Migration._meta.db_table))

    def condition(self, rows: list[tuple[str, str]]) -> str:
        return f"(app, name) IN (VALUES {', '.join(f'({quote(app)}, {quote(name)})' for app, name in rows)})"

    def recorded_if(self, rows: list[tuple[str, str]]) -> str:
        count = f"SELECT count(*) FROM (SELECT DISTINCT app, name FROM {self.table()} WHERE {self.condition(rows)})"
        return f"SELECT 1 WHERE ({count}) = {len(rows) if self.action == 'apply' else 0}"

    def history_sql(self, rows: list[tuple[str, str]]) -> str:
        if self.action == "unapply":
            return f"DELETE FROM {self.table()} WHERE {self.condition(rows)}"
        now = self.connection.ops.adapt_datetimefield_value(datetime.now(timezone.utc if settings.USE_TZ else None))
        values = ", ".join(f"({quote(app)}, {quote(name)}, {quote(now)})" for app, name in rows)
        return f"INSERT INTO {self.table()} (app, name, applied) VALUES {values}"

    def begin(self) -> None:
        if self.begin_sql:
            # Beside a writer, a deferred transaction that has read cannot wait for the write lock.
            query(self.connection.connection, self.begin_sql if "EXCLUSIVE" in self.begin_sql else "BEGIN IMMEDIATE")

    def execute_in_editor(self, execute: Callable[..., None], *arguments: Any, **options: Any) -> None:
        self.is_in_editor = True
        try:
            execute(*arguments, **options)
        finally:
            self.is_in_editor = False

    def intercept(self, execute: Callable[..., Any], sql: str, parameters: Any, many: bool, context: Any) -> Any:
        instead = None
        if not self.is_rehearsing and sql.startswith("BEGIN"):
            self.begin_sql, instead = sql, NOTHING
        elif self.attempt.is_direct:
            if not self.checks_keys:
                self.stop_enforcing_keys()
            self.attempt.watch(sql if parameters is None else with_question_marks(sql))
            return execute(sql, parameters, many, context)
        elif not self.checks_keys and sql == "PRAGMA foreign_key_check":
            instead = NOTHING
        elif self.attempt.is_online:
            parameters = list(parameters) if many else parameters
            with self.connection.wrap_database_errors:
                instead = self.offer(context["cursor"].cursor, sql, parameters if many else [parameters])
        with self.attempt.trusted():
            return execute(instead, None, False, context) if instead else execute(sql, parameters, many, context)

    def offer(self, cursor: Any, sql: str, rows: list[Any]) -> str | None:
        if rows and rows[0] is not None:
            names = {"param_names": list(rows[0])} if isinstance(rows[0], Mapping) else {}
            sql = cursor.convert_query(sql, **names)
        is_ignored = self.is_in_editor or ignores_result(UPDATE)
        return self.attempt.offer(
            sql,
            [row or () for row in rows],
            operation=self.operation,
            in_transaction=self.begin_sql is not None,
            needs_result=not is_ignored or may_catch_error(self.migrate.__code__),
        )
