"""Noticing that a migration starts something that can reach the database without the framework's connection."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar

#: Python's audit events, which precede the action. Each reason follows "because".
REASONS = {
    "sqlite3.connect": "it opens a second connection",
    **dict.fromkeys(("_thread.start_new_thread", "_thread.start_joinable_thread"), "it starts a thread"),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.fork", "os.posix_spawn"), "it starts a process"),
}

listener: ContextVar[Callable[[str], None] | None] = ContextVar("listener", default=None)


@contextlib.contextmanager
def watching_outside(notify: Callable[[str], None]) -> Iterator[None]:
    """Calls `notify` with the reason before the block takes such an action. Other threads are not watched."""
    install_hook()
    token = listener.set(notify)
    try:
        yield
    finally:
        listener.reset(token)


@functools.lru_cache(maxsize=None)
def install_hook() -> None:
    """Python cannot remove a hook, so there is one for the process."""
    sys.addaudithook(audit)


def audit(event: str, arguments: tuple[object, ...]) -> None:
    if event in REASONS and arguments != (":memory:",) and (notify := listener.get()):
        notify(REASONS[event])
