"""Finding the dotfill binary, and running its commands."""

from __future__ import annotations

import contextlib
import errno
import functools
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from datetime import timedelta
from importlib import metadata
from typing import List, Union

from ._functions import IN_WORKER, Functions, write_files
from ._results import ERRORS, Error, Failed, Refused, Result

Path = Union[str, "os.PathLike[str]"]
#: The value of a flag. True gives the bare flag, False and None leave it out, and a list repeats it.
Option = Union[bool, int, float, timedelta, Path, List[str], None]


@functools.lru_cache(maxsize=None)
def binary() -> str:
    """The path of the binary that was installed with this package, or else of the one on `PATH`."""
    try:
        installed = [str(file.locate()) for file in metadata.files("dotfill") or [] if file.name == "dotfill"]
    except metadata.PackageNotFoundError:
        installed = []
    # `pip install --target` puts it beside the package, and records another place.
    beside = os.path.join(os.path.dirname(os.path.dirname(__file__)), "bin", "dotfill")
    for path in [*installed, beside, shutil.which("dotfill")]:
        if path and os.path.isfile(path):
            return os.path.abspath(path)
    raise FileNotFoundError(errno.ENOENT, "the dotfill binary is missing; reinstall the package", "dotfill")


def command(name: str, *arguments: Path, functions: Functions = (), **options: Option) -> Result:
    """Runs any command, such as `command("fleet status", db="app.db")`. Its log goes to standard error."""
    return execute(name, arguments, functions, options)


def execute(name: str, arguments: tuple[Path, ...], functions: Functions, options: Mapping[str, Option]) -> Result:
    """As `command`, for options that are in a mapping."""
    with command_line(name, functions, options) as (words, environment):
        code, output = communicate([*words, "--", *(os.fspath(word) for word in arguments)], environment)
    results = [Result(json.loads(line)) for line in output.splitlines() if line.startswith(b"{")]
    if not results or code < 0:
        ending = f"signal {-code}" if code < 0 else f"exit code {code}"
        raise ERRORS.get(code, Failed)(f"dotfill {name} ended with {ending} and no result; see its standard error")
    result = results.pop()
    result.each = results
    if code:
        raise ERRORS.get(code, Failed)(result.get("reason") or result.outcome, result)
    return result


@contextlib.contextmanager
def command_line(
    name: str, functions: Functions, options: Mapping[str, Option]
) -> Iterator[tuple[list[str], dict[str, str] | None]]:
    """The words and the environment of a command. They name files that exist until the block ends."""
    if IN_WORKER in os.environ:
        raise Refused(
            "a module calls dotfill while a worker imports its functions; "
            'put that call below `if __name__ == "__main__":`'
        )
    words = [binary(), *name.split(), "--json", *flags(options)]
    with contextlib.ExitStack() as stack:
        files = write_files(functions, lambda: stack.enter_context(temporary_folder(options)))
        # Workers use the first Python on PATH, which has to be this one.
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ.get("PATH", os.defpath)])
        yield [*words, *(f"--functions={file}" for file in files)], {**os.environ, "PATH": path} if files else None


def temporary_folder(options: Mapping[str, Option]) -> tempfile.TemporaryDirectory[str]:
    """A new folder in `temp_dir`; otherwise in the system's temporary folder, or else beside the database."""
    named, db = options.get("temp_dir"), options.get("db")
    databases = [one for one in (db if isinstance(db, list) else [db]) if isinstance(one, (str, os.PathLike))]
    # The last parts of a pattern for many databases do not exist.
    paths = [pathlib.Path(one).resolve() for one in databases[:1]]
    beside = [next(folder for folder in (path, *path.parents) if folder.is_dir()) for path in paths]
    for parent in [named] if isinstance(named, (str, os.PathLike)) else [None, *beside]:
        try:
            return tempfile.TemporaryDirectory(prefix="dotfill-", dir=parent)
        except OSError as error:
            problem = str(error)
    raise Refused(f"cannot create a temporary folder ({problem}); pass temp_dir, a folder that this user can write")


def flags(options: Mapping[str, Option]) -> Iterator[str]:
    for name, values in options.items():
        flag = "--" + name.replace("_", "-")
        for value in values if isinstance(values, list) else [values]:
            if value is True:
                yield flag
            elif isinstance(value, timedelta):
                yield f"{flag}={value // timedelta(milliseconds=1)}ms"
            elif value is not None and value is not False:
                yield f"{flag}={os.fspath(value) if isinstance(value, os.PathLike) else value}"


def communicate(words: list[str], environment: dict[str, str] | None) -> tuple[int, bytes]:
    """Runs the binary. If the caller is interrupted, the binary first saves its progress and exits."""
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=environment) as process:
        try:
            output = process.communicate()[0]
        except BaseException:
            process.send_signal(signal.SIGTERM)
            process.communicate()
            raise
    return process.returncode, output


def run(*migrations: Path, db: Path, functions: Functions = (), **options: Option) -> Result:
    """Runs and verifies files, a folder, or a migration that the database knows by this id."""
    return execute("run", migrations, functions, {"db": db, **options})


def plan(*migrations: Path, db: Path, functions: Functions = (), **options: Option) -> Result:
    """Previews migrations, and writes nothing."""
    return execute("plan", migrations, functions, {"db": db, **options})


def rollback(*migrations: Path, db: Path, functions: Functions = (), **options: Option) -> Result:
    """Undoes migrations, keeping the application's own writes."""
    return execute("rollback", migrations, functions, {"db": db, **options})


def close(*migrations: Path, db: Path, functions: Functions = (), **options: Option) -> Result:
    """Finishes migrations permanently, and deletes their undo logs."""
    return execute("close", migrations, functions, {"db": db, **options})


def status(*migrations: Path, db: Path, **options: Option) -> Result:
    """Lists migrations. One that is running, unfinished or has failed shows in `outcome`, and raises nothing."""
    try:
        return execute("status", migrations, (), {"db": db, **options})
    except Error as error:
        if "migrations" not in error.result:
            raise
        return error.result


def forget(*migrations: Path, db: Path, **options: Option) -> Result:
    """Removes the bookkeeping of finished migrations. The data stays."""
    return execute("forget", migrations, (), {"db": db, **options})


def verify(*migrations: Path, db: Path, **options: Option) -> Result:
    """Verifies every row again."""
    return execute("verify", migrations, (), {"db": db, **options})


def wait(*migrations: Path, db: Path, **options: Option) -> Result:
    """Waits until another process has finished a migration."""
    return execute("wait", migrations, (), {"db": db, **options})


def stop(*migrations: Path, db: Path, **options: Option) -> Result:
    """Stops a running migration; `run` continues it."""
    return execute("stop", migrations, (), {"db": db, **options})


def pause(*migrations: Path, db: Path, **options: Option) -> Result:
    """Pauses a migration until `resume`."""
    return execute("pause", migrations, (), {"db": db, **options})


def resume(*migrations: Path, db: Path, **options: Option) -> Result:
    """Resumes a paused migration."""
    return execute("resume", migrations, (), {"db": db, **options})


def tune(*migrations: Path, db: Path, **options: Option) -> Result:
    """Changes the limits of a running migration."""
    return execute("tune", migrations, (), {"db": db, **options})


def doctor(*, db: Path, **options: Option) -> Result:
    """Diagnoses a database, and writes nothing."""
    return execute("doctor", (), (), {"db": db, **options})
