"""Waiting for the other commands that migrate a database, before the framework reads its history."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator, Mapping

from ._adapter import Process
from ._commands import Option, command_line

#: The turns that are taken, each by its process, its thread and its database.
taken: set[tuple[int, int, str]] = set()


@contextlib.contextmanager
def turn(path: str, options: Mapping[str, Option]) -> Iterator[None]:
    """No other command migrates the database during the block. The same thread may enter it again."""
    key = os.getpid(), threading.get_ident(), path
    if key in taken:
        yield
        return
    # This process runs no migration, so it needs no workers.
    with command_line("adapter", (), {**options, "db": path, "functions": None}) as (words, environment):
        with Process(words, environment) as process:
            process.exchange("turn", {"waits": True})
            taken.add(key)
            try:
                yield
            finally:
                taken.discard(key)
