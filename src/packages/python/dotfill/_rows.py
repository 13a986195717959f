"""Lets a function that was written for rows read the objects of a SQLAlchemy model.

Release 2026-12.5 called the function of `each(select(Model))` with rows, and later releases call it with objects.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from sqlalchemy import inspect
from sqlalchemy.engine import result_tuple

ROW_MEMBERS = ("_asdict", "_fields", "_mapping", "_t", "_tuple", "t", "tuple")


@contextlib.contextmanager
def readable_as_rows(model: type) -> Iterator[None]:
    """Until the block ends, the objects of `model` have what a row has, unless they have something of that name."""
    attributes = [one for one in inspect(model).column_attrs if not one.deferred]
    names = [getattr(one.columns[0], "name", None) or one.key for one in attributes]
    make_row = result_tuple(names)

    def as_row(instance: object) -> Any:
        return make_row([getattr(instance, one.key) for one in attributes])

    def member(instance: object, name: str) -> Any:
        if name in ROW_MEMBERS or name in names and all(one.key != name for one in attributes):
            return getattr(as_row(instance), name)
        raise AttributeError(f"{model.__name__!r} object has no attribute {name!r}")

    # Python also unpacks an object by `__getitem__`. With `__iter__`, SQLAlchemy would take it for a list.
    methods = {
        "__getattr__": member,
        "__getitem__": lambda instance, index: as_row(instance)[index],
        "__len__": lambda _: len(names),
    }
    added = [name for name in methods if not hasattr(model, name)]
    for name in added:
        type.__setattr__(model, name, methods[name])
    try:
        yield
    finally:
        for name in added:
            type.__delattr__(model, name)
