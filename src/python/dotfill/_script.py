"""The statements of another tool's migration, held back so that dotfill can run them as one file.

Each is first tried on an empty copy of the schema. So a mistake is raised where the migration makes it, and the tool's
questions about the schema get the answers that they would get if the statements had run.
"""

from __future__ import annotations

import enum
import math
import re
import sqlite3
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

#: More than this is a loop over rows, and does not fit into one file.
STATEMENTS_MAX = 2000
BYTES_MAX = 900_000

TOKEN = re.compile(
    r"""'[^']*(?:''[^']*)*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|(?P<comment>--[^\n]*|/\*.*?(?:\*/|\Z))|(?P<mark>\?\d*|[:@$]\w+)|[\w$]+""",
    re.DOTALL,
)
SCHEMA_PRAGMA = re.compile(r"pragma (\S+\.)?(table_x?info|table_list|index_list|index_x?info|foreign_key_list)\b")
SETTING = re.compile(r"pragma (foreign_keys|legacy_alter_table|defer_foreign_keys)\b\s*(?P<sets>[=(])?")
TEMPORARY = re.compile(r"""create temp|create [^(]*\btemp["`\]]?\s*\.""")
SCHEMA_TABLE = re.compile(r"sqlite_(temp_)?(master|schema)|pragma_(table|index|foreign_key_list).*")
#: The statement needs something that only the tool's own connection has.
MISSING = re.compile(r"(no such|unknown) (function|collation|module|tokenizer)|no such table: (main\.)?(sqlite_|_dot)")


class Kind(enum.Enum):
    SCHEMA_CHANGE = enum.auto()
    #: INSERT, UPDATE or DELETE without RETURNING.
    WRITE = enum.auto()
    #: A pragma that changes what later statements do.
    SETTING = enum.auto()
    #: A query of the schema alone.
    SCHEMA_QUERY = enum.auto()
    #: A query that reads nothing in the database.
    CONSTANT = enum.auto()
    QUERY = enum.auto()
    OTHER = enum.auto()


class Statement(NamedTuple):
    """A statement with its parameters written into it."""

    sql: str
    kind: Kind


def literal(value: object) -> str:
    """A value that SQLite has returned, as an expression."""
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        quoted = "'" + value.replace("'", "''") + "'"
        # A file cannot hold NUL, and its line ends are normalised.
        joined = re.sub("[\0\r]", lambda found: f"' || char({ord(found[0])}) || '", quoted)
        return quoted if joined == quoted else f"({joined})"
    text = repr(value).replace("inf", "9e999") if isinstance(value, float) and math.isinf(value) else repr(value)
    return f"({text})" if text.startswith("-") else text


class Script:
    """Statements that have not run yet, and the schema that they lead to."""

    def __init__(self, schema: list[list[str]], has_other_tables: bool) -> None:
        self.schema = schema
        self.statements: list[Statement] = []
        #: Whether the copy has everything that the tool's connection can see.
        self.is_complete = not has_other_tables
        self._copy = sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)
        self._copy.execute("PRAGMA legacy_alter_table = OFF")
        self._read: set[str] = set()
        self._bytes = 0
        self._copy.set_authorizer(self._note_access)
        self._copy_schema()

    def close(self) -> None:
        self._copy.close()

    def declare(self, names: Iterable[str]) -> None:
        """Lets statements call functions that dotfill will be given."""
        for name in names:
            self._copy.create_function(name, -1, lambda *_: None)

    def examine(self, sql: str, parameters: Any) -> Statement:
        """Tells what a statement does. Raises SQLite's error for a write that cannot compile."""
        bare = TOKEN.sub(lambda token: " " if token["comment"] else token[0], sql).strip("; \t\r\n\ufeff")
        words = " ".join(TOKEN.sub(lambda token: "''" if token[0][0] == "'" else token[0], bare).lower().split())
        verb = re.split(r"\W", words)[0]
        if verb == "pragma":
            return Statement(bare, self._kind_of_pragma(words))
        if verb in ("create", "alter", "drop"):
            # The schema keeps the comments within a definition.
            text = re.sub(r"\A(\s|--[^\n]*|/\*.*?\*/)*", "", sql, flags=re.DOTALL).rstrip("; \t\r\n")
            has_return = any(token[0][0] == "'" and "\r" in token[0] for token in TOKEN.finditer(text))
            is_other = has_return or TEMPORARY.match(words)
            return Statement(sql, Kind.OTHER) if is_other else Statement(text, Kind.SCHEMA_CHANGE)
        if verb not in ("select", "values", "with", "insert", "replace", "update", "delete"):
            return Statement(sql, Kind.OTHER if words else Kind.CONSTANT)
        self._read.clear()
        if not self._try(f"EXPLAIN {bare}", parameters):
            return Statement(sql, Kind.QUERY if verb == "select" else Kind.OTHER)
        kind = self._kind_of_compiled(words)
        return Statement(self._inline(bare, parameters) if kind in (Kind.WRITE, Kind.SCHEMA_QUERY) else sql, kind)

    def add(self, statements: list[Statement]) -> bool:
        """Holds statements back. Returns False if they have to run on the tool's connection."""
        size = sum(len(statement.sql.encode()) + 3 for statement in statements)
        if len(self.statements) + len(statements) > STATEMENTS_MAX or self._bytes + size > BYTES_MAX:
            return False
        if not all(kind is Kind.WRITE or self._try(sql, ()) for sql, kind in statements):
            return False
        self.statements += statements
        self._bytes += size
        return True

    def take(self) -> list[Statement]:
        statements, self.statements, self._bytes = self.statements, [], 0
        return statements

    def answer(self, query: Statement) -> str:
        """A query of constants, with the rows that `query` will have once the statements have run."""
        cursor = self._copy.execute(query.sql)
        rows = [", ".join(map(literal, row)) for row in cursor]
        names = ['"' + column[0].replace('"', '""') + '"' for column in cursor.description or [["none"]]]
        if not rows:
            return f"SELECT {', '.join(f'NULL AS {name}' for name in names)} WHERE 0"
        columns = ", ".join(f"column{number} AS {name}" for number, name in enumerate(names, 1))
        return f"SELECT {columns} FROM (VALUES ({'), ('.join(rows)}))"

    def _copy_schema(self) -> None:
        unusable = set()
        for table, sql in self.schema:
            try:
                self._copy.execute(sql)
            except sqlite3.Error as error:
                # A virtual table creates its own tables.
                if "already exists" not in str(error):
                    unusable.add(table)
        for table in unusable:
            self.is_complete = False
            self._try('DROP TABLE "' + table.replace('"', '""') + '"', ())

    def _try(self, sql: str, parameters: Any) -> bool:
        try:
            self._copy.execute(sql, parameters).close()
        except sqlite3.Error as error:
            if self.is_complete and not MISSING.search(str(error)):
                raise
            return False
        return True

    def _note_access(self, action: int, table: str | None, *_: str | None) -> int:
        if action == sqlite3.SQLITE_READ:
            self._read.add(table or "")
        return sqlite3.SQLITE_OK

    def _kind_of_pragma(self, words: str) -> Kind:
        setting = SETTING.match(words)
        if setting:
            return Kind.SETTING if setting["sets"] else Kind.CONSTANT
        if SCHEMA_PRAGMA.match(words):
            return Kind.SCHEMA_QUERY if self.is_complete else Kind.QUERY
        return Kind.CONSTANT if re.match(r"pragma (database_list|read_uncommitted)\b", words) else Kind.OTHER

    def _kind_of_compiled(self, words: str) -> Kind:
        if re.search(r"\b(last_insert_rowid|changes|total_changes) ?\(", words):
            return Kind.OTHER
        if re.search(r"""(?<!["`\[])\b(insert|update|delete|replace into)\b""", words):
            return Kind.OTHER if re.search(r"\breturning\b", words) else Kind.WRITE
        if not self._read:
            return Kind.CONSTANT
        is_schema = self.is_complete and all(SCHEMA_TABLE.fullmatch(table) for table in self._read)
        return Kind.SCHEMA_QUERY if is_schema else Kind.QUERY

    def _inline(self, sql: str, parameters: Any) -> str:
        """Numbers the parameters as SQLite does, and lets the driver adapt their values."""
        numbers: dict[str, int] = {}
        highest = 0

        def replace(token: re.Match[str]) -> str:
            nonlocal highest
            mark = token["mark"]
            if not mark:
                return literal(token[0][1:-1].replace("''", "'")) if token[0][0] == "'" else token[0]
            if mark[0] == "?":
                number = int(mark[1:] or highest + 1)
            else:
                number = numbers.setdefault(mark, highest + 1)
            highest = max(highest, number)
            value = parameters[mark[1:]] if isinstance(parameters, Mapping) else parameters[number - 1]
            return f" {literal(self._copy.execute('SELECT ?', [value]).fetchone()[0])} "

        return TOKEN.sub(replace, sql)
