"""Telling whether a migration ignores the outcome of a write. Only then can the write be held back."""

from __future__ import annotations

import ast
import dis
import functools
import inspect
import linecache
from collections.abc import Collection
from types import CodeType

LIBRARIES = ("django.db.", "sqlalchemy.", "alembic.", "dotfill.", "contextlib")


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


def may_catch_error(outermost: CodeType) -> bool:
    """Whether the migration's own code, which `outermost` has called, is in a block that catches exceptions."""
    frame = inspect.currentframe()
    while frame and frame.f_code is not outermost:
        is_own = not frame.f_globals.get("__name__", "").startswith(LIBRARIES)
        if is_own and any(frame.f_lineno in lines for lines in catching_blocks(frame.f_code.co_filename)):
            return True
        frame = frame.f_back
    return False


@functools.lru_cache(maxsize=256)
def next_operation(code: CodeType, offset: int) -> str:
    return next((instruction.opname for instruction in dis.get_instructions(code) if instruction.offset > offset), "")


@functools.lru_cache(maxsize=256)
def catching_blocks(path: str) -> list[range]:
    """The lines of each `try` with a handler, and of each `with suppress(..)`."""
    blocks = []
    for node in ast.walk(ast.parse("".join(linecache.getlines(path)))):
        is_with = isinstance(node, ast.With) and any("suppress" in ast.dump(item) for item in node.items)
        if isinstance(node, (ast.Try, ast.With)) and (is_with or getattr(node, "handlers", None)):
            blocks.append(range(node.lineno, (node.body[-1].end_lineno or 0) + 1))
    return blocks
