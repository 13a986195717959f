"""Makes Django's executor hand each migration to `OnlineMigration`, where that is possible and useful."""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.core.management import CommandError
from django.db.migrations.executor import MigrationExecutor

from .._database import Database
from .._results import Error
from .migration import OnlineMigration, name_of


def install() -> None:
    if hasattr(MigrationExecutor, "dotfill_database"):
        return
    MigrationExecutor.dotfill_database = None
    for name, wrapper in (("migrate", migrate), ("apply_migration", apply), ("unapply_migration", unapply)):
        setattr(MigrationExecutor, name, functools.partialmethod(wrapper, getattr(MigrationExecutor, name)))


def migrate(executor: Any, original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    try:
        executor.dotfill_database = live_database(executor)
        return original(executor, *arguments, **options)
    except Error as error:
        raise CommandError(f"dotfill: {error}", returncode=error.exit_code) from error


def live_database(executor: Any) -> Database | None:
    """The database, if an application may be using it and another process can write it."""
    connection = executor.connection
    if connection.vendor != "sqlite" or connection.in_atomic_block or not connection.get_autocommit():
        return None
    database = Database(connection.connection, getattr(settings, "DOTFILL", {}))
    if not database.path or database.is_new(executor.recorder.Migration._meta.db_table):
        return None
    database.tidy()
    return database


def apply(
    executor: Any,
    original: Callable[..., Any],
    state: Any,
    migration: Any,
    fake: bool = False,
    fake_initial: bool = False,
) -> Any:
    if executor.dotfill_database is None:
        return original(executor, state, migration, fake=fake, fake_initial=fake_initial)
    if fake_initial and not fake and not executor.dotfill_database.has_begun(name_of(migration, False)):
        if executor.detect_soft_applied(state.clone(), migration)[0]:
            return original(executor, state, migration, fake_initial=True)
    return run(executor, original, state, migration, fake, backwards=False)


def unapply(executor: Any, original: Callable[..., Any], state: Any, migration: Any, fake: bool = False) -> Any:
    if executor.dotfill_database is None:
        return original(executor, state, migration, fake=fake)
    return run(executor, original, state, migration, fake, backwards=True)


def run(executor: Any, original: Callable[..., Any], state: Any, migration: Any, fake: bool, backwards: bool) -> Any:
    database: Database = executor.dotfill_database
    # A migration may have closed the connection.
    executor.connection.ensure_connection()
    database.connection = executor.connection.connection
    name = name_of(migration, backwards)
    is_online = getattr(migration, "online", True) and not fake
    database.abandon(unless_of=name if is_online else "")
    database.save(name_of(migration, not backwards), None)
    if fake:
        database.save(name, None)
    if not is_online and database.progress(name) is None:
        return original(executor, state, migration, fake=fake)
    report = executor.progress_callback or (lambda *_: None)
    action = "unapply" if backwards else "apply"
    report(f"{action}_start", migration, False)
    state = OnlineMigration(executor, database, migration, backwards).run(state)
    report(f"{action}_success", migration, False)
    return state
