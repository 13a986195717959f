"""Operations for migration files."""

# mypy: disable-error-code="import-not-found, import-untyped", allow-subclassing-any

from __future__ import annotations

import re
from typing import Any

from django.db.migrations import RunSQL

from .._functions import Functions, collect, in_process, pickle_all

#: A text, a comment or a quoted name; or else the name of a function that is called.
CALL = re.compile(r"""'[^']*'|"[^"]*"|--.*|/\*(?s:.*?)\*/|(\w+)(?=\s*\()""")


class Backfill(RunSQL):
    """`RunSQL` whose statements can call Python functions: the online replacement for a loop in `RunPython`.

    `functions` are functions at the top level of a module, whole modules, or a mapping from names in SQL to functions.
    """

    def __init__(self, sql: Any, reverse_sql: Any = None, *, functions: Functions = (), **arguments: Any) -> None:
        super().__init__(sql, reverse_sql, **arguments)
        self.functions, paths = collect(functions)
        #: Other names for functions whose own have another meaning in the same command.
        self.aliases: dict[str, str] = {}
        if paths:
            raise TypeError(f"Backfill takes functions and modules, not the path {paths[0]!r}; import the module")

    def deconstruct(self) -> tuple[str, list[Any], dict[str, Any]]:
        name, positional, named = super().deconstruct()
        extra = {"functions": self.functions} if self.functions else {}
        return name, positional, {**named, **extra}

    def describe(self) -> str:
        return "Backfill"

    def _run_sql(self, schema_editor: Any, statements: Any) -> None:
        connection = schema_editor.connection
        # Django's own connection runs the statements on a database that is new or in memory.
        if self.functions and connection.vendor == "sqlite" and not schema_editor.collect_sql:
            # Tests fail for a function that the workers could not import.
            pickle_all(self.functions)
            connection.ensure_connection()
            for name, function in self.functions.items():
                connection.connection.create_function(self.aliases.get(name.lower(), name), -1, in_process(function))
        super()._run_sql(schema_editor, self._with_aliases(statements) if self.aliases else statements)

    def _with_aliases(self, sql: Any) -> Any:
        if isinstance(sql, str):
            return CALL.sub(lambda found: self.aliases.get((found[1] or "").lower(), found[0]), sql)
        rename = self._with_aliases
        return [rename(item) if isinstance(item, str) else (rename(item[0]), *item[1:]) for item in sql]
