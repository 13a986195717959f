"""What a command returns, and an exception for each exit code."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Dict


class Result(Dict[str, Any]):
    """The JSON object of a command. Its keys can also be read as attributes."""

    id: str | None
    outcome: str
    reason: str | None
    #: With several databases, the result of each; this object is then their summary.
    each: Sequence[Result] = ()

    def __getattr__(self, key: str) -> Any:
        try:
            return self[key]
        except KeyError:
            raise AttributeError(f"the result has no key {key!r}; it has {', '.join(self)}") from None


class Error(Exception):
    """A command has ended with an exit code other than 0."""

    exit_code = 1

    def __init__(self, message: str, result: Result | None = None) -> None:
        super().__init__(message)
        self.result = result or Result(id=None, outcome="failed", reason=message)


class Failed(Error):
    """An error occurred. Fix its cause, then repeat the call."""


class Refused(Error):
    """The arguments or the file are invalid. Nothing was written."""

    exit_code = 2


class Diverged(Error):
    """Some rows do not hold the expected value."""

    exit_code = 3


class Stopped(Error):
    """The migration is unfinished. The same call continues it."""

    exit_code = 4


class InProgress(Error):
    """Another process is running the migration."""

    exit_code = 5


class Blocked(Error):
    """A precondition is not met."""

    exit_code = 6


class OverBudget(Error):
    """A budget was exceeded. Raise it, then repeat the call."""

    exit_code = 7


ERRORS = {error.exit_code: error for error in (Failed, Refused, Diverged, Stopped, InProgress, Blocked, OverBudget)}
