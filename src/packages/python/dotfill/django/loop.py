"""`each`: a loop over objects that runs in batches."""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.db import connections

from .._each import WHOLE_ROWS, run_loop


def each(queryset: Any, function: Callable[[Any], object], *, repeatable: bool = False) -> None:
    """Calls `function` with each object of `queryset`. In a migration on SQLite, that happens in batches.

    Every batch is committed; after a failure, the same command continues. With `repeatable`, rows that the
    application writes behind the loop are visited again. See `dotfill guide loops`.
    """
    queryset = queryset.all()
    query = queryset.query
    if query.is_sliced or query.combinator or query.values_select and (query.group_by or query.distinct):
        raise ValueError(WHOLE_ROWS)

    def visit(condition: str | None) -> int:
        objects = list(queryset.extra(where=[condition.replace("%", "%%")]) if condition else queryset)
        for instance in objects:
            function(instance)
        return len(objects)

    migration = getattr(connections[queryset.db], "dotfill_migration", None)
    if migration is None or migration.attempt.is_looping:
        visit(None)
        return
    request = {"table": queryset.model._meta.db_table, "repeatable": repeatable, "checks_foreign_keys": True}
    with migration.looping(), migration.connection.wrap_database_errors:
        # Django's check at the end of a migration could not undo the batches.
        run_loop(migration.attempt, visit, request, settings=["PRAGMA foreign_keys = ON"])
