"""Makes Django's executor hand each migration to `OnlineMigration`, where that is possible and useful."""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any

from django.conf import settings
from django.core.management import CommandError
from django.core.management.commands.migrate import Command as MigrateCommand
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations.executor import MigrationExecutor

from .._adapter import Again, Session, path_of, session
from .._results import Error
from .._turn import turn
from .migration import OnlineMigration
from .plan import code_of, custom_tables, functions_of

EACH_EXAMPLE = "dotfill.django.each(Model.objects.all(), function)"


def install() -> None:
    if hasattr(MigrationExecutor, "dotfill_command"):
        return
    MigrationExecutor.dotfill_command = None
    for name, wrapper in (("migrate", migrate), ("apply_migration", apply), ("unapply_migration", unapply)):
        setattr(MigrationExecutor, name, functools.partialmethod(wrapper, getattr(MigrationExecutor, name)))
    MigrateCommand.execute = functools.partialmethod(execute, MigrateCommand.execute)


def execute(command: Any, original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    """The command makes its plan, and handlers of `post_migrate` add their rows, within its turn."""
    alias = options.get("database", DEFAULT_DB_ALIAS)
    only_reads = options.get("plan") or options.get("check_unapplied")
    path = "" if only_reads or alias not in connections else find_database(connections[alias])
    with taking_turn(path) if path else contextlib.nullcontext():
        return original(command, *arguments, **options)


def find_database(connection: Any) -> str:
    """The path of the database, if another process can write it."""
    is_free = connection.vendor == "sqlite" and not connection.in_atomic_block and connection.get_autocommit()
    return path_of(connection.connection) if is_free else ""


@contextlib.contextmanager
def taking_turn(path: str) -> Iterator[None]:
    options = getattr(settings, "DOTFILL", {})
    try:
        # A system check reports a setting that is no dictionary.
        with turn(path, options if isinstance(options, dict) else {}):
            yield
    except Error as error:
        raise CommandError(f"dotfill: {error}", returncode=error.exit_code) from None


def migrate(
    executor: Any,
    original: Callable[..., Any],
    targets: Any,
    plan: Any = None,
    state: Any = None,
    fake: bool = False,
    fake_initial: bool = False,
) -> Any:
    run = functools.partial(original, executor, targets, plan, state, fake, fake_initial)
    connection = executor.connection
    if not (path := find_database(connection)):
        return run()

    steps = [] if fake else in_order(executor, executor.migration_plan(targets) if plan is None else plan)
    try:
        with taking_turn(path), functions_of([migration for migration, _ in steps]) as functions:
            with start(executor, steps, functions) as started:
                if started.is_new:
                    return run()
                executor.dotfill_command = Command(started, executor.progress_callback or (lambda *_: None))
                state = run()
                # What is still unfinished belongs to a migration that has been withdrawn.
                started.abandon()
                return state
    finally:
        executor.dotfill_command = None
        # The lock may have been passed on to a migration that has not run.
        if connection.connection and connection.connection.in_transaction and not connection.in_atomic_block:
            connection.connection.rollback()
            connection.enable_constraint_checking()


def in_order(executor: Any, plan: Any) -> list[tuple[Any, bool]]:
    """Django applies migrations in the order of its plan for an empty database."""
    if len(plan) < 2 or plan[0][1]:
        return list(plan)
    planned = {migration for migration, _ in plan}
    whole = executor.migration_plan(executor.loader.graph.leaf_nodes(), clean_start=True)
    return [step for step in whole if step[0] in planned]


def start(executor: Any, steps: list[tuple[Any, bool]], functions: Any) -> contextlib.AbstractContextManager[Session]:
    connection = executor.connection
    tables = custom_tables(executor)
    hello = {
        "history_tables": [executor.recorder.Migration._meta.db_table],
        "migrations": [code_of(migration.operations, is_backwards, tables) for migration, is_backwards in steps],
        "each_example": EACH_EXAMPLE,
    }

    def release() -> None:
        if connection.connection:
            connection.connection.commit()

    return session(lambda: connection.connection, hello, release, getattr(settings, "DOTFILL", {}), functions)


def apply(
    executor: Any,
    original: Callable[..., Any],
    state: Any,
    migration: Any,
    fake: bool = False,
    fake_initial: bool = False,
) -> Any:
    options = {"fake": fake, "fake_initial": fake_initial}
    if executor.dotfill_command is None:
        return original(executor, state, migration, **options)
    return executor.dotfill_command.run(OnlineMigration(executor, original, migration, "apply", options), state)


def unapply(executor: Any, original: Callable[..., Any], state: Any, migration: Any, fake: bool = False) -> Any:
    options = {"fake": fake}
    if executor.dotfill_command is None:
        return original(executor, state, migration, **options)
    return executor.dotfill_command.run(OnlineMigration(executor, original, migration, "unapply", options), state)


class Command:
    """The migrations of one command. Django reports each as applied only when it has taken effect."""

    def __init__(self, session: Session, report: Callable[..., None]) -> None:
        self.session, self.report = session, report
        self.migrations: list[OnlineMigration] = []
        #: The project's state before each migration that may have to be repeated.
        self.states: dict[int, Any] = {}
        #: Each migration has two reports: its start, and its success.
        self.reports = 0

    def run(self, migration: OnlineMigration, state: Any) -> Any:
        position = len(self.migrations)
        self.migrations.append(migration)
        self.states[position] = state.clone()

        try:
            while position < len(self.migrations):
                self.report_up_to(position)
                try:
                    state = self.migrations[position].run(self.session, position, state)
                    position += 1
                except Again as again:
                    position = again.rewind(migration.connection.connection)
                if position < len(self.migrations):
                    # A clone shares its models, whose relations the later migrations have changed since.
                    state = self.states[position].clone()
                    vars(state).pop("apps", None)
                    _ = state.apps
        finally:
            self.report_up_to(position)
        return state

    def report_up_to(self, ended: int) -> None:
        while self.reports < min(2 * self.session.count_applied(ended) + 1, 2 * len(self.migrations)):
            position, is_success = divmod(self.reports, 2)
            online = self.migrations[position]
            self.reports += 1
            self.report(f"{online.action}_{'success' if is_success else 'start'}", online.migration, online.is_faked)
            if is_success:
                del self.states[position]
