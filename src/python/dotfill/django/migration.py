"""One migration of Django, run online.

The statements of its operations are held back, and run as one file together with the row in `django_migrations`. An
operation that needs rows or results runs on Django's connection instead, in a transaction of its own, after the
operations before it. Each such part saves the number of finished operations, and a repeated command skips those.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import copy
import functools
import time
from collections.abc import Callable, Mapping
from typing import Any

from django.conf import settings
from django.db import IntegrityError, migrations, transaction

from .._caller import ignores_result
from .._database import TABLE, Database, Part, log
from .._functions import Function
from .._results import Blocked, Error
from .._script import Kind, Script, literal
from .operations import Backfill

NOTHING = "SELECT 1 WHERE 0"
QUIET_LOCK_SECONDS = 0.5


def name_of(migration: Any, backwards: bool) -> str:
    return f"{migration.app_label}.{migration.name}{' backwards' if backwards else ''}"


def leaves(operation: Any) -> list[Any]:
    """The operations that act on the database for `operation`."""
    if isinstance(operation, migrations.SeparateDatabaseAndState):
        return [leaf for inner in operation.database_operations for leaf in leaves(inner)]
    return [operation]


def only_makes_sql(operation: Any) -> bool:
    """Other code may reach the database in ways that cannot be seen, so what comes before it has to be there."""
    is_built_in = type(operation).__module__.startswith("django.db.migrations.") and operation.reduces_to_sql
    return bool(is_built_in or type(operation) is Backfill)


class Step:
    """An operation whose work on the database goes through `perform`."""

    # `perform` opens the transaction.
    atomic = False

    def __init__(self, operation: Any, perform: Callable[..., None]) -> None:
        self.operation = operation
        self.database_forwards = functools.partial(perform, operation, operation.database_forwards)
        self.database_backwards = functools.partial(perform, operation, operation.database_backwards)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.operation, name)

    def __repr__(self) -> str:
        return repr(self.operation)


class OnlineMigration:
    def __init__(self, executor: Any, database: Database, migration: Any, backwards: bool) -> None:
        self.connection = executor.connection
        self.recorder = executor.recorder
        self.database = database
        self.migration = migration
        self.backwards = backwards
        self.name = name_of(migration, backwards)
        self.editor: Any = None
        #: The operations that have ended, and those that an earlier command has finished.
        self.passed: list[str] = []
        self.finished: list[str] = database.progress(self.name) or []
        self.is_recorded = self.has_history() != backwards
        self.script: Script = database.script(self.name)
        self.functions: dict[str, Function] = {}
        #: The operations whose statements are held back.
        self.held: list[Any] = []
        #: Where the statements of the current operation begin, and the deferred SQL from before it.
        self.start = 0
        self.deferred: list[tuple[Any, str]] = []
        self.is_atomic = False
        self.is_direct = False
        self.direct_since = 0.0
        self.awaits_begin = False
        self.is_in_editor = False

    def run(self, state: Any) -> Any:
        steps = copy.copy(self.migration)
        steps.operations = [Step(operation, self.perform) for operation in self.migration.operations]
        file = None
        # Introspection would otherwise probe this in a transaction, in the middle of an operation.
        _ = self.connection.features.supports_json_field
        try:
            # On its exit the editor checks the foreign keys, which takes no write lock.
            with self.connection.schema_editor(atomic=False) as self.editor:
                self.editor.execute = functools.partial(self.execute_in_editor, self.editor.execute)
                state = (steps.unapply if self.backwards else steps.apply)(state, self.editor)
                file = self.end()
        except IntegrityError as violation:
            if file:
                self.roll_back(file, violation)
            raise
        finally:
            self.script.close()
        if file:
            self.database.finish(file)
        return state

    def perform(self, operation: Any, act: Callable[..., None], *arguments: Any) -> None:
        number, description = len(self.passed), operation.describe()
        if self.is_recorded or self.finished[number : number + 1] == [description]:
            self.passed.append(description)
            return
        self.refuse_if_changed()
        self.begin_operation(operation)
        block = transaction.atomic(self.connection.alias) if self.is_atomic else contextlib.nullcontext()
        with self.connection.execute_wrapper(self.intercept), block:
            self.awaits_begin = False
            if not getattr(self.migration, "online", True):
                self.continue_directly()
            act(*arguments)
            if self.is_direct:
                self.end_directly([*self.passed, description])
        self.passed.append(description)
        if self.is_direct:
            seconds = time.monotonic() - self.direct_since
            if self.is_atomic and seconds > QUIET_LOCK_SECONDS:
                message = "dotfill: %s held the write lock for %.1f s (%s); see `dotfill guide django`"
                log.warning(message, self.name, seconds, description)
            self.begin_part()
        else:
            self.held += leaves(operation)

    def begin_operation(self, operation: Any) -> None:
        backfills = [leaf for leaf in leaves(operation) if isinstance(leaf, Backfill)]
        functions = {name: function for backfill in backfills for name, function in backfill.functions.items()}
        self.start, self.deferred = len(self.script.statements), [(sql, str(sql)) for sql in self.editor.deferred_sql]
        has_same_name = any(self.functions.get(name, f) is not f for name, f in functions.items())
        if (has_same_name or not all(map(only_makes_sql, leaves(operation)))) and self.run_earlier_operations():
            self.begin_part()
        self.functions.update(functions)
        self.script.declare(functions)
        self.is_atomic = bool(self.migration.atomic or operation.atomic)
        self.awaits_begin = self.is_atomic

    def begin_part(self) -> None:
        self.script.close()
        self.script = self.database.script(self.name)
        self.functions, self.held, self.start, self.deferred, self.is_direct = {}, [], 0, [], False

    def run_earlier_operations(self) -> bool:
        """Runs what the operations before the current one have left, if there is anything."""
        statements = [statement.sql for statement in self.script.statements[: self.start]]
        statements += [text for _, text in self.deferred]
        earlier = {id(sql) for sql, _ in self.deferred}
        self.editor.deferred_sql = [sql for sql in self.editor.deferred_sql if id(sql) not in earlier]
        if statements:
            self.database.finish(self.database.run(self.part(statements)._replace(state=self.passed)))
        return bool(statements)

    def part(self, statements: list[str]) -> Part:
        # Django checks foreign keys before it commits. For a new one, dotfill has to do that before its switch.
        fields = [held.field for held in self.held if isinstance(held, (migrations.AddField, migrations.AlterField))]
        has_own_sql = any(isinstance(held, migrations.RunSQL) or not only_makes_sql(held) for held in self.held)
        has_new_key = any(field.many_to_one or field.one_to_one for field in fields)
        pragmas = self.database.settings(foreign_keys=has_new_key and not has_own_sql and not self.backwards)
        return Part(self.name, self.script.schema, [*pragmas, *statements], functions=self.functions)

    def end(self) -> str | None:
        """Runs the last part. Returns the id of its file, if dotfill has run one."""
        if self.is_recorded:
            return None
        self.refuse_if_changed()
        statements = [*(statement.sql for statement in self.script.take()), *map(str, self.editor.deferred_sql)]
        self.editor.deferred_sql = []
        if statements:
            return self.database.run(self.part(statements)._replace(history=[self.history_sql()]))
        self.database.abandon()
        with transaction.atomic(self.connection.alias):
            self.record()
        return None

    def end_directly(self, passed: list[str]) -> None:
        while self.editor.deferred_sql:
            self.editor.execute(self.editor.deferred_sql.pop(0), None)
        if len(passed) < len(self.migration.operations):
            self.database.save(self.name, passed)
        else:
            self.connection.check_constraints()
            self.record()

    def record(self) -> None:
        self.database.execute(self.history_sql())
        self.database.save(self.name, None)
        self.is_recorded = True

    def history_rows(self) -> list[tuple[str, str]]:
        own = [(self.migration.app_label, self.migration.name)]
        replaced = list(self.migration.replaces)
        # After the last migration, Django itself records a squashed one whose parts are all applied.
        return replaced + own if self.backwards else replaced or own

    def has_history(self) -> bool:
        """A killed command's dotfill may have finished the migration since Django made its plan."""
        applied = self.recorder.applied_migrations()
        return (any if self.backwards else all)(tuple(row) in applied for row in self.history_rows())

    def history_sql(self) -> str:
        table = self.connection.ops.quote_name(self.recorder.Migration._meta.db_table)
        rows = [(literal(app), literal(name)) for app, name in self.history_rows()]
        if self.backwards:
            return f"DELETE FROM {table} WHERE " + " OR ".join(f"app = {app} AND name = {name}" for app, name in rows)
        # The text has to be the same when the command is repeated.
        now = "strftime('%Y-%m-%d %H:%M:%f', 'now'" + (")" if settings.USE_TZ else ", 'localtime')")
        return f"INSERT INTO {table} (app, name, applied) VALUES " + ", ".join(f"({a}, {n}, {now})" for a, n in rows)

    def refuse_if_changed(self) -> None:
        if len(self.passed) < len(self.finished):
            raise Blocked(
                f"an earlier command has finished the first operations of {self.name} ({'; '.join(self.finished)}), "
                "and the migration now begins with others; restore them, or undo them in the database and drop the "
                f"table {TABLE}"
            )

    def roll_back(self, file: str, violation: Exception) -> None:
        try:
            self.database.roll_back(file)
        except Error as error:
            self.database.finish(file)
            message = f"{violation} {self.name} has taken effect and cannot be rolled back; correct that row"
            raise Blocked(message) from error

    def execute_in_editor(self, execute: Callable[..., None], *arguments: Any, **options: Any) -> None:
        self.is_in_editor = True
        try:
            execute(*arguments, **options)
        finally:
            self.is_in_editor = False

    def intercept(self, execute: Callable[..., Any], sql: str, parameters: Any, many: bool, context: Any) -> Any:
        if self.awaits_begin:
            # The transaction begins only if the operation turns out to need Django's connection.
            return execute(NOTHING, None, False, context)
        if not self.is_direct:
            with self.connection.wrap_database_errors:
                instead = None if many else self.hold_back(context["cursor"].cursor, sql, parameters)
            if instead:
                return execute(instead, None, False, context)
            self.continue_directly()
        return execute(sql, parameters, many, context)

    def hold_back(self, cursor: Any, sql: str, parameters: Any) -> str | None:
        """Returns what Django's connection executes in place of the statement, or None if it needs the statement."""
        if parameters is not None:
            sql = cursor.convert_query(sql, param_names=list(parameters) if isinstance(parameters, Mapping) else None)
        statement = self.script.examine(sql, parameters or ())
        if statement.kind is Kind.SCHEMA_QUERY:
            return self.script.answer(statement)
        if statement.kind is Kind.CONSTANT and not parameters:
            return sql or NOTHING
        # Django's transaction makes a change of the foreign keys do nothing.
        if statement.kind is Kind.SETTING and self.is_atomic and "foreign_keys" in statement.sql.lower():
            return NOTHING
        can_wait = statement.kind is Kind.SCHEMA_CHANGE or (
            statement.kind is Kind.WRITE and (self.is_in_editor or ignores_result(["django.db.models.query.update"]))
        )
        return NOTHING if can_wait and self.script.add([statement]) else None

    def continue_directly(self) -> None:
        self.run_earlier_operations()
        self.database.abandon()
        self.is_direct = True
        self.direct_since = time.monotonic()
        with self.connection.wrap_database_errors:
            if self.is_atomic:
                self.database.execute("BEGIN IMMEDIATE")
            for statement in self.script.take()[self.start :]:
                self.database.execute(statement.sql)
