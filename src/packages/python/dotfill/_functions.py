"""The caller's functions, for dotfill's workers and for a connection of this process.

A worker is another process, so it imports each function by its module and name, as `multiprocessing` does.
"""

from __future__ import annotations

import inspect
import json
import os
import pickle
import sys
import types
from typing import Any, Callable, Iterable, Mapping, TypeVar, Union

Function = Callable[..., Any]
Source = Union[Function, types.ModuleType, Mapping[str, Function], str, "os.PathLike[str]"]
#: Functions, modules, mappings from names in SQL to functions, or paths of Python and JavaScript files.
Functions = Union[Source, Iterable[Source]]
F = TypeVar("F", bound=Function)

#: Set in the environment of a worker while it imports the caller's modules.
IN_WORKER = "DOTFILL_IMPORTS_FUNCTIONS"

WORKER_FILE = """\
import sys
sys.path[:] = {path!r}
from dotfill._functions import load as _load
_found = _load({main!r}, {has_django!r}, {pickled!r})
globals().update(_found, __all__=list(_found))
"""


def batched(rows: int) -> Callable[[F], F]:
    """Marks a function that takes a list for each argument, of at most `rows` rows, and returns a result for each."""

    def mark(function: F) -> F:
        vars(function)["batch_rows"] = rows
        return function

    return mark


def collect(functions: Functions) -> tuple[dict[str, Function], list[str]]:
    """Returns the functions by their names in SQL, and the paths of files."""
    named: dict[str, Function] = {}
    paths = []
    for source in sources(functions):
        if isinstance(source, (str, os.PathLike)):
            paths.append(os.fspath(source))
            continue
        for name, function in names_in(source).items():
            if named.setdefault(name, function) is not function:
                raise ValueError(f"two functions are named {name}; pass a mapping that gives one another name")
    return named, paths


def sources(functions: Any) -> list[Any]:
    is_one = isinstance(functions, (str, os.PathLike, types.ModuleType, Mapping)) or callable(functions)
    return [functions] if is_one else list(functions)


def names_in(source: Any) -> Mapping[str, Function]:
    if isinstance(source, Mapping):
        return source
    if not isinstance(source, types.ModuleType):
        if not callable(source) or not getattr(source, "__name__", "").isidentifier():
            raise TypeError(f"{source!r} is not a function with a name; pass {{'name': function}}")
        return {source.__name__: source}
    listed = getattr(source, "__all__", None)
    return {
        name: value
        for name, value in vars(source).items()
        if callable(value) and not isinstance(value, type)
        if (name in listed if listed else name[0] != "_" and getattr(value, "__module__", "") == source.__name__)
    }


def write_files(functions: Functions, create_folder: Callable[[], str]) -> list[str]:
    """Returns the files for `--functions`. The caller's own functions are served by a file in a new folder."""
    named, paths = collect(functions)
    if not named:
        return paths
    pickled = pickle_all(named)
    main = getattr(sys.modules["__main__"], "__file__", "") if b"__main__" in pickled else None
    if main is not None and not os.path.isfile(main):
        raise TypeError("a worker cannot import functions of an interactive session; define them in a module")
    apps = sys.modules.get("django.apps")
    has_django = bool(apps and apps.apps.ready and os.environ.get("DJANGO_SETTINGS_MODULE"))
    path = os.path.join(create_folder(), "dotfill_functions.py")
    search = [os.path.abspath(entry) for entry in sys.path]
    with open(path, "w", encoding="utf-8", errors="backslashreplace") as file:
        file.write(WORKER_FILE.format(path=search, main=main, has_django=has_django, pickled=pickled))
    return [*paths, path]


def pickle_all(named: dict[str, Function]) -> bytes:
    try:
        return pickle.dumps(named)
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        remedy = "define it at the top level of a module"
        raise TypeError(f"a worker cannot import a function; {remedy} ({error})") from None


def load(main: str | None, has_django: bool, pickled: bytes) -> Any:
    """Imports the caller's functions in a worker."""
    os.environ[IN_WORKER] = "1"
    if has_django:
        __import__("django").setup()
    if main:
        script = types.ModuleType("__dotfill_main__")
        script.__file__ = main
        sys.modules[script.__name__] = sys.modules["__main__"] = script
        with open(main, "rb") as file:
            exec(compile(file.read(), main, "exec", dont_inherit=True), vars(script))
    functions = pickle.loads(pickled)
    del os.environ[IN_WORKER]
    return functions


def in_process(function: Function) -> Function:
    """The function for `sqlite3.Connection.create_function`, with the results that a worker would give."""
    is_batched = hasattr(function, "batch_rows")

    def call(*arguments: object) -> object:
        result = function(*([value] for value in arguments)) if is_batched else function(*arguments)
        if inspect.iscoroutine(result):
            import asyncio

            result = asyncio.run(result)
        result = next(iter(result)) if is_batched else result
        if hasattr(result, "__array__"):
            array = result.__array__()
            if array.ndim > 1 or array.ndim and array.dtype.kind != "f" and array.dtype.name not in ("int8", "uint8"):
                raise TypeError("a vector has one dimension, and holds floats, int8 or uint8")
            if array.ndim:
                return (array.astype("<f4") if array.dtype.kind == "f" else array).tobytes()
            result = array.item()
        if isinstance(result, (list, tuple, dict)):
            encoder = json.JSONEncoder(
                ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=lambda array: array.tolist()
            )
            return encoder.encode(result)
        return result

    return call
