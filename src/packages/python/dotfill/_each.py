"""Runs the batches of `each`, which dotfill chooses. See `dotfill guide loops`."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ._adapter import query, text
from ._attempt import Attempt
from ._direct import Direct
from ._results import Error

if TYPE_CHECKING:
    #: Returns the rows that meet a condition, which may be empty.
    Fetch = Callable[[str], Sequence[Any]]
    #: Calls the user's function with each of them.
    Visit = Callable[[Sequence[Any]], None]


def run_loop(
    attempt: Attempt, fetch: Fetch, visit: Visit, request: Mapping[str, object], settings: Sequence[str] = ()
) -> None:
    """`settings` precede the batches."""
    facts = {"recorded_if": attempt.recorded_if, "connection": attempt.describe(), "caches_statements": True}
    answer = attempt.ask("each", **facts, **request)
    if answer["answer"] == "direct":
        attempt.continue_directly(answer)
        visit(fetch(""))
        return

    attempt.stop_offering()
    attempt.direct.set_limit(None)
    attempt.direct = Direct(attempt.connection, attempt.driver)
    attempt.is_looping, attempt.session.loop_connection = True, attempt.connection
    for setting in settings:
        query(attempt.connection, setting)

    # A power cut loses a batch together with its cursor, so only the last has to wait for the disk.
    [(synchronous,)] = query(attempt.connection, "PRAGMA synchronous")
    query(attempt.connection, f"PRAGMA synchronous = {min(synchronous, 1)}")
    try:
        while not answer["is_last"]:
            answer = attempt.ask("next", **run_batch(attempt, answer, fetch, visit))
    finally:
        query(attempt.connection, f"PRAGMA synchronous = {synchronous}")
    answer = attempt.ask("next", **run_batch(attempt, answer, fetch, visit))

    attempt.is_looping, attempt.direct = False, Direct(attempt.connection, attempt.driver)
    attempt.direct.set_limit(answer["limit"])


def run_batch(attempt: Attempt, batch: Mapping[str, Any], fetch: Fetch, visit: Visit) -> dict[str, object]:
    connection = attempt.connection
    try:
        query(connection, "BEGIN IMMEDIATE")
        began = time.monotonic()
        for sql in batch["before"]:
            query(connection, sql)
        rows = fetch(batch["condition"])
        queried = int((time.monotonic() - began) * 1e6)
        visit(rows)
        attempt.check_batch_is_open()

        query(connection, batch["count"], [len(rows)])
        report = text(query(connection, batch["report"])[0][0])
        microseconds = int((time.monotonic() - began) * 1e6)
        for sql in batch["after"] + ([] if batch["is_last"] else ["COMMIT"]):
            query(connection, sql)
    except BaseException as error:
        attempt.failure = error
        if attempt.driver.in_transaction:
            query(connection, "ROLLBACK")
        with contextlib.suppress(Error):
            attempt.session.abandon()
        raise
    return {"rows": len(rows), "report": report, "microseconds": microseconds, "query_microseconds": queried}
