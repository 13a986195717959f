"""Runs the batches of `each`, which dotfill chooses. See `dotfill guide loops`."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ._adapter import query, text
from ._attempt import Attempt
from ._closure import assigned, read_variables
from ._direct import Direct
from ._results import Error


def describe_value(value: object) -> str:
    """A parameter of the query, as a text that is the same in each command."""
    if isinstance(value, (set, frozenset)):
        return str(sorted(map(describe_value, value)))
    return value.hex() if isinstance(value, memoryview) else str(value)


class Loop:
    """`fetch` returns the rows that meet a condition, which may be empty; `visit` calls the user's function."""

    def __init__(self, fetch: Callable[[str], Sequence[Any]], visit: Callable[[Sequence[Any]], None]) -> None:
        self.fetch, self.visit = fetch, visit
        self.direct: Direct
        self.variables: list[tuple[Any, object]] = []

    def configure(self, attempt: Attempt, is_looping: bool) -> None:
        """Gives the connection the settings for committed batches, or those of the migration again."""

    def after_commit(self) -> None:
        """Follows each batch that is committed."""

    def run(self, attempt: Attempt, request: Mapping[str, object], function: object) -> None:
        facts = {"recorded_if": attempt.recorded_if, "connection": attempt.describe(), "caches_statements": True}
        answer = attempt.ask("each", key=len(attempt.session.revisits), **facts, **request)
        if answer["answer"] == "direct":
            attempt.continue_directly(answer)
            self.visit(self.fetch(""))
            return

        attempt.stop_offering()
        attempt.direct.set_limit(None)
        self.direct = Direct(attempt.connection, attempt.driver)
        with attempt.looping(self.direct):
            # A loop whose last batch has found a missed write begins again.
            while answer["answer"] == "batch":
                self.configure(attempt, is_looping=True)
                answer = self.run_committed_batches(attempt, answer)
                if answer["answer"] == "batch":
                    # Later steps share the transaction of the last batch, and no setting changes inside it.
                    self.configure(attempt, is_looping=not request.get("rest"))
                    answer = attempt.ask("next", **self.run_batch(attempt, answer))

        attempt.direct.restart(answer["limit"])
        if answer["online"]:
            self.configure(attempt, is_looping=False)
            self.variables = read_variables(function)
            attempt.session.revisits.append(self.revisit)
            attempt.resume_offering()

    def run_committed_batches(self, attempt: Attempt, answer: dict[str, Any]) -> dict[str, Any]:
        # A power cut loses a batch together with its cursor, so only the last has to wait for the disk.
        [(synchronous,)] = query(attempt.connection, "PRAGMA synchronous")
        query(attempt.connection, f"PRAGMA synchronous = {min(synchronous, 1)}")
        try:
            while answer["answer"] == "batch" and not answer["is_last"]:
                answer = attempt.ask("next", **self.run_batch(attempt, answer))
        finally:
            query(attempt.connection, f"PRAGMA synchronous = {synchronous}")
        return answer

    def revisit(self, attempt: Attempt, batch: Mapping[str, Any]) -> dict[str, object]:
        """Runs a batch after `each` has returned. `attempt` may be that of a later migration or loop."""
        was_looping = attempt.is_looping
        with attempt.looping(self.direct), assigned(self.variables):
            self.configure(attempt, is_looping=not batch["is_last"])
            try:
                return self.run_batch(attempt, batch)
            finally:
                self.configure(attempt, is_looping=was_looping)

    def run_batch(self, attempt: Attempt, batch: Mapping[str, Any]) -> dict[str, object]:
        connection = attempt.connection
        try:
            if not (batch["is_last"] and attempt.driver.in_transaction):
                query(connection, "BEGIN IMMEDIATE")
            began = time.monotonic()
            for sql in batch["before"]:
                query(connection, sql)
            rows = self.fetch(batch["condition"])
            queried = int((time.monotonic() - began) * 1e6)
            self.visit(rows)
            attempt.check_batch_is_open()

            query(connection, batch["count"], [len(rows)])
            report = text(query(connection, batch["report"])[0][0])
            microseconds = int((time.monotonic() - began) * 1e6)
            for sql in batch["after"]:
                query(connection, sql)
            if not batch["is_last"]:
                query(connection, "COMMIT")
                with attempt.between_batches():
                    self.after_commit()
        except BaseException as error:
            attempt.failure = error
            if attempt.driver.in_transaction:
                query(connection, "ROLLBACK")
            with contextlib.suppress(Error):
                attempt.session.abandon()
            raise
        return {"rows": len(rows), "report": report, "microseconds": microseconds, "query_microseconds": queried}
