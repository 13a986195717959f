"""One migration of Django, run online.

Django's executor runs the migration as usual, but each statement is offered to dotfill first, and the BEGIN of its
transaction is put off until the migration turns out to need Django's connection.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Mapping
from datetime import datetime, timezone
from typing import Any

from django.conf import settings
from django.db import migrations

from .._adapter import NOTHING, Attempt, Bypassed, Session, query, quote
from .._caller import ignores_result, may_catch_error
from .._functions import Function
from .._results import Blocked
from .operations import Backfill

UPDATE = ["django.db.models.query.update"]


def leaves(operation: Any) -> list[Any]:
    """The operations that act on the database for `operation`."""
    if isinstance(operation, migrations.SeparateDatabaseAndState):
        return [leaf for inner in operation.database_operations for leaf in leaves(inner)]
    return [operation]


def functions_of(migration: Any) -> dict[str, Function]:
    """The functions of its backfills. A name with two meanings is left out, so only Django's connection has it."""
    backfills = [leaf for one in migration.operations for leaf in leaves(one) if isinstance(leaf, Backfill)]
    named = [pair for backfill in backfills for pair in backfill.functions.items()]
    last = dict(named)
    ambiguous = {name for name, function in named if last[name] is not function}
    return {name: function for name, function in last.items() if name not in ambiguous}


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
    def __init__(self, executor: Any, original: Callable[..., Any], migration: Any, action: str) -> None:
        self.executor, self.original, self.migration, self.action = executor, original, migration, action
        self.connection = executor.connection
        self.name = f"{migration.app_label}.{migration.name}{' backwards' if action == 'unapply' else ''}"
        self.attempt: Attempt
        #: The executor that runs the migration. It loses its recorder once the history is written.
        self.runner: Any = None
        #: The statement with which Django has tried to begin the migration's transaction.
        self.begin_sql: str | None = None
        self.is_rehearsing = False
        self.is_recorded = False
        self.is_in_editor = False
        self.operation: str | None = None
        #: The operations that an earlier release has finished, and that this run has not passed yet.
        self.finished: list[str] = []

    def run(self, session: Session, state: Any, options: Mapping[str, bool]) -> Any:
        report = self.executor.progress_callback or (lambda *_: None)
        report(f"{self.action}_start", self.migration, options["fake"])
        is_offline = options["fake"] or not getattr(self.migration, "online", True)
        # Only custom code can bypass Django's connection, and applying a migration changes the state.
        kinds = [type(leaf) for one in self.migration.operations for leaf in leaves(one)]
        has_code = any(kind is migrations.RunPython or not kind.__module__.startswith("django.") for kind in kinds)
        before = state.clone() if has_code and not is_offline else state
        try:
            state, is_faked = self.run_once(session, state, options, is_offline)
        except Bypassed:
            state, is_faked = self.run_once(session, before, options, is_offline=True)
        report(f"{self.action}_success", self.migration, is_faked)
        return state

    def run_once(self, session: Session, state: Any, options: Mapping[str, bool], is_offline: bool) -> tuple[Any, bool]:
        """Returns the new state, and whether Django has only recorded the migration."""
        # A migration may have closed the connection.
        self.connection.ensure_connection()
        # Introspection would otherwise probe this in a transaction, in the middle of an operation.
        _ = self.connection.features.supports_json_field
        driver = self.connection.connection
        self.attempt = Attempt(session, self.name, driver, self.begin, driver.rollback)
        self.begin_sql, self.is_rehearsing = None, False
        self.runner = copy.copy(self.executor)
        self.runner.progress_callback = None
        steps = copy.copy(self.migration)
        steps.operations = [Step(operation, self.perform) for operation in self.migration.operations]
        setattr(steps, self.action, functools.partial(self.migrate, getattr(steps, self.action), is_offline))
        if options["fake"] or options.get("fake_initial") and self.looks_applied(state):
            # A part that an earlier release has applied makes the tables exist too.
            probe = Attempt(session, self.name, driver, lambda: None, lambda: None)
            probe.start(is_offline=True)
            if options["fake"] or not probe.earlier:
                probe.commit([], "")
                return self.original(self.runner, state, self.migration, **options), True
        with self.connection.execute_wrapper(self.intercept):
            return self.original(self.runner, state, steps), False

    def looks_applied(self, state: Any) -> bool:
        return bool(self.executor.detect_soft_applied(state.clone(), self.migration)[0])

    def migrate(self, act: Callable[..., Any], is_offline: bool, state: Any, editor: Any) -> Any:
        """Takes the place of `Migration.apply` or `unapply`, inside the schema editor."""
        rows = self.history_rows(state)
        self.is_rehearsing = True
        self.attempt.start(is_offline)
        self.finished = self.attempt.earlier.get("operations", [])
        # Another process may have finished it since Django made its plan.
        self.is_recorded = bool(query(self.connection.connection, self.recorded_if(rows)))
        editor.execute = functools.partial(self.execute_in_editor, editor.execute)
        with self.attempt.guarding(self.connection.connection):
            state = act(state, editor)
            self.refuse_if_changed()
            while editor.deferred_sql and self.attempt.is_online:
                editor.execute(editor.deferred_sql.pop(0), None)
        with self.connection.wrap_database_errors:
            history = [] if self.is_recorded else [self.history_sql(rows)]
            self.is_recorded |= self.attempt.commit(history, self.recorded_if(rows), checks_foreign_keys=True)
        if self.is_recorded:
            self.runner.recorder = Rows(self.executor.recorder)
        return state

    def perform(self, operation: Any, act: Callable[..., None], *arguments: Any) -> None:
        self.operation = operation.describe()
        if self.finished[:1] == [self.operation]:
            self.finished.pop(0)
        elif not self.is_recorded:
            self.refuse_if_changed()
            if isinstance(operation, migrations.RunPython):
                self.operation = f"RunPython({getattr(operation.code, '__name__', '..')})"
            elif isinstance(operation, migrations.RunSQL):
                self.operation = None
            act(*arguments)
        self.operation = None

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
            query(self.connection.connection, self.begin_sql)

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
        elif self.is_recorded and sql == "PRAGMA foreign_key_check":
            # dotfill has enforced the keys. A violation found now could not undo the migration.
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
