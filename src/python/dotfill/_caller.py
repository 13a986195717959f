"""Telling whether a migration ignores the result of a write. Only then can the write be held back."""

from __future__ import annotations

import dis
import functools
import inspect
from collections.abc import Collection
from types import CodeType

LIBRARIES = ("django.db.", "sqlalchemy.", "dotfill.")


def ignores_result(entries: Collection[str]) -> bool:
    """Whether the migration is calling one of `entries`, given as `module.function`, as a statement of its own.

    Where that cannot be seen, the answer is no, and the write runs on the tool's connection with its true result.
    """
    frame, entry = inspect.currentframe(), ""
    while frame:
        module = frame.f_globals.get("__name__", "")
        if not module.startswith(LIBRARIES):
            return entry in entries and next_operation(frame.f_code, frame.f_lasti) == "POP_TOP"
        # A manager only passes the call on to its query set.
        if frame.f_code.co_name != "manager_method":
            entry = f"{module}.{frame.f_code.co_name}"
        frame = frame.f_back
    return False


@functools.lru_cache(maxsize=256)
def next_operation(code: CodeType, offset: int) -> str:
    return next((instruction.opname for instruction in dis.get_instructions(code) if instruction.offset > offset), "")
