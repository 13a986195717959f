"""Makes Django's executor hand each migration to `OnlineMigration`, where that is possible and useful."""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.core.management import CommandError
from django.db.migrations.executor import MigrationExecutor

from .._adapter import Session, path_of, session
from .._functions import Functions
from .._results import Error
from .migration import OnlineMigration, functions_of


def install() -> None:
    if hasattr(MigrationExecutor, "dotfill_session"):
        return
    MigrationExecutor.dotfill_session = None
    for name, wrapper in (("migrate", migrate), ("apply_migration", apply), ("unapply_migration", unapply)):
        setattr(MigrationExecutor, name, functools.partialmethod(wrapper, getattr(MigrationExecutor, name)))


def migrate(executor: Any, original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    connection = executor.connection
    is_free = connection.vendor == "sqlite" and not connection.in_atomic_block and connection.get_autocommit()
    if not is_free or not path_of(connection.connection):
        return original(executor, *arguments, **options)
    try:
        with start(executor) as started:
            if started.is_new:
                return original(executor, *arguments, **options)
            executor.dotfill_session = started
            state = original(executor, *arguments, **options)
            # What is still unfinished belongs to a migration that has been withdrawn.
            started.abandon()
            return state
    except Error as error:
        raise CommandError(f"dotfill: {error}", returncode=error.exit_code) from None
    finally:
        executor.dotfill_session = None


def start(executor: Any, functions: Functions = ()) -> contextlib.AbstractContextManager[Session]:
    executor.connection.ensure_connection()
    history = executor.recorder.Migration._meta.db_table
    return session(path_of(executor.connection.connection), history, getattr(settings, "DOTFILL", {}), functions)


def apply(
    executor: Any,
    original: Callable[..., Any],
    state: Any,
    migration: Any,
    fake: bool = False,
    fake_initial: bool = False,
) -> Any:
    if executor.dotfill_session is None:
        return original(executor, state, migration, fake=fake, fake_initial=fake_initial)
    return run(OnlineMigration(executor, original, migration, "apply"), state, fake=fake, fake_initial=fake_initial)


def unapply(executor: Any, original: Callable[..., Any], state: Any, migration: Any, fake: bool = False) -> Any:
    if executor.dotfill_session is None:
        return original(executor, state, migration, fake=fake)
    return run(OnlineMigration(executor, original, migration, "unapply"), state, fake=fake)


def run(online: OnlineMigration, state: Any, **options: bool) -> Any:
    functions = None if options["fake"] else functions_of(online.migration)
    if not functions:
        return online.run(online.executor.dotfill_session, state, options)
    # dotfill starts its workers once for each process.
    with start(online.executor, functions) as own:
        return online.run(own, state, options)
