"""The variables around a loop's function. A migration may give them other values for its next loop."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from types import FunctionType
from typing import Any


def read_variables(function: object) -> list[tuple[Any, object]]:
    """The cells of the function's closure with their values, and those of the functions among these."""
    found: dict[int, tuple[Any, object]] = {}
    values = [function]
    for value in values:
        if type(value) is functools.partial:
            values.append(value.func)
        for cell in value.__closure__ or () if type(value) is FunctionType else ():
            # A variable may have no value yet.
            with contextlib.suppress(ValueError):
                if id(cell) not in found:
                    found[id(cell)] = cell, cell.cell_contents
                    values.append(cell.cell_contents)
    return list(found.values())


@contextlib.contextmanager
def assigned(variables: list[tuple[Any, object]]) -> Iterator[None]:
    """Gives the variables these values until the block ends."""
    with contextlib.ExitStack() as stack:
        for cell, value in variables:
            with contextlib.suppress(ValueError):
                stack.callback(setattr, cell, "cell_contents", cell.cell_contents)
            cell.cell_contents = value
        yield
