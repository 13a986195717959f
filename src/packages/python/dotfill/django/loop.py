"""`each`: a loop over objects that runs in batches."""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.core.exceptions import EmptyResultSet
from django.db import connections

from .._each import run_loop
from .migration import with_question_marks


def each(queryset: Any, function: Callable[[Any], object], *, repeatable: bool = False) -> None:
    """Calls `function` with each object of `queryset`. In a migration on SQLite, that happens in batches.

    Every batch is committed; after a failure, the same command continues. With `repeatable`, rows that the
    application writes behind the loop are visited again. See `dotfill guide loops`.
    """
    queryset = queryset.all()

    def fetch(condition: str) -> list[Any]:
        return list(queryset.extra(where=[condition.replace("%", "%%")]) if condition else queryset)

    def visit(objects: Sequence[Any]) -> None:
        for instance in objects:
            function(instance)

    migration = getattr(connections[queryset.db], "dotfill_migration", None)
    if migration is None or migration.attempt.is_looping:
        visit(fetch(""))
        return
    try:
        sql = with_question_marks(queryset.query.chain().get_compiler(queryset.db).as_sql()[0])
    except EmptyResultSet:
        if queryset.query.is_sliced or queryset.query.combinator:
            return
        sql = None
    request = {
        "table": queryset.model._meta.db_table,
        "sql": sql,
        "has_default_order": not (queryset.query.order_by or queryset.query.extra_order_by),
        "repeatable": repeatable,
        "checks_foreign_keys": True,
    }
    with migration.looping(), migration.connection.wrap_database_errors:
        # Django's check at the end of a migration could not undo the batches.
        run_loop(migration.attempt, fetch, visit, request, settings=["PRAGMA foreign_keys = ON"])
