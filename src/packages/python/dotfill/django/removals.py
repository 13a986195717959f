"""The indexes and keys that an operation removes by leaving them out of a rebuilt table."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from .._attempt import Attempt


def report_removals(editor: Any, attempt: Attempt) -> None:
    """Has `editor` tell dotfill of them, which would otherwise warn that the new table has lost them."""

    def alter_field(original: Callable[..., None], model: Any, old: Any, new: Any, *more: Any, **options: Any) -> None:
        table, columns = model._meta.db_table, [old.column]
        if old.column and attempt.is_online:
            if old.unique and not new.unique:
                attempt.note_removal("unique_key", table, columns)
            if getattr(old, "db_constraint", False) and not getattr(new, "db_constraint", False):
                attempt.note_removal("foreign_key", table, columns)
            if old.db_index and not new.db_index:
                for name in editor._constraint_names(model, columns, index=True):
                    attempt.note_removal("index", table, [name])
        original(model, old, new, *more, **options)

    def remove_constraint(original: Callable[..., None], model: Any, constraint: Any) -> None:
        if fields := getattr(constraint, "fields", None):
            columns = [model._meta.get_field(name).column for name in fields]
            attempt.note_removal("unique_key", model._meta.db_table, columns)
        original(model, constraint)

    editor.alter_field = functools.partial(alter_field, editor.alter_field)
    editor.remove_constraint = functools.partial(remove_constraint, editor.remove_constraint)
