"""Online migrations for live SQLite databases. See `dotfill guide packages`.

Each function runs the command of the same name and returns its JSON result. Keyword arguments are the command's flags:
`rows_per_second=500` is `--rows-per-second 500`. An exit code other than 0 raises a subclass of `Error`.
"""

from ._commands import (
    Option,
    binary,
    close,
    command,
    doctor,
    forget,
    pause,
    plan,
    resume,
    rollback,
    run,
    status,
    stop,
    tune,
    verify,
    wait,
)
from ._functions import Functions, batched
from ._results import Blocked, Diverged, Error, Failed, InProgress, OverBudget, Refused, Result, Stopped

__all__ = [
    "Blocked",
    "Diverged",
    "Error",
    "Failed",
    "Functions",
    "InProgress",
    "Option",
    "OverBudget",
    "Refused",
    "Result",
    "Stopped",
    "batched",
    "binary",
    "close",
    "command",
    "doctor",
    "forget",
    "pause",
    "plan",
    "resume",
    "rollback",
    "run",
    "status",
    "stop",
    "tune",
    "verify",
    "wait",
]
