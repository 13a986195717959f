"""The job of --tenants: one file on a database for each tenant, against `xargs` with a `sqlite3` for each core.

A database has 40 tables, and 5 to 900 rows in the one that is filled. Two have 300,000. No application runs.
"""

import contextlib
import os
import shutil
import sqlite3
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path

from emulator import Emulator, Machine

JOB = "ALTER TABLE orders ADD COLUMN label TEXT; UPDATE orders SET label = upper(replace(note, ' ', '_'));"
WRONG = "SELECT count(*) FROM orders WHERE label IS NOT upper(replace(note, ' ', '_'))"
SMALL_ROWS = (5, 5, 20, 20, 20, 60, 60, 150, 400, 900)
LARGE_ROWS = (300_000, 300_000)
HEADER = "| tenants | cores | databases/s | speed | processor | cores busy | MiB |\n|---|--:|--:|--:|--:|--:|--:|"


@dataclass(frozen=True)
class Cost:
    """What a command has taken, with its children."""

    seconds: float
    processor_seconds: float
    memory_mib: float


def create(db: Path, rows: int) -> None:
    with contextlib.closing(sqlite3.connect(db)) as conn:
        conn.executescript(
            """CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
            CREATE TABLE orders (id INTEGER PRIMARY KEY, account_id INTEGER REFERENCES accounts, note TEXT NOT NULL);
            CREATE INDEX orders_account ON orders (account_id);
            INSERT INTO accounts VALUES (1, 'first');"""
        )
        for n in range(38):
            columns = "id INTEGER PRIMARY KEY, order_id INTEGER NOT NULL REFERENCES orders, kind TEXT, made_at TEXT"
            conn.executescript(f"CREATE TABLE part_{n} ({columns}); CREATE INDEX part_{n}_order ON part_{n} (order_id)")
        conn.executemany("INSERT INTO orders VALUES (?, 1, ?)", ((n, f"order number {n:048}") for n in range(rows)))
        conn.executescript("PRAGMA journal_mode = WAL")


def time_command(words: list[str], folder: Path, machine: Machine) -> Cost:
    start = time.monotonic()
    with subprocess.Popen([*machine.launcher, *words], cwd=folder, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"error: {words[0]} has failed")
    seconds = (time.monotonic() - start) / machine.slowdown
    return Cost(seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


@dataclass(frozen=True)
class Fleet:
    """The databases, with the program that migrates them."""

    dotfill: Path
    folder: Path
    # The rows of each database.
    sizes: list[int]

    @classmethod
    def of(cls, dotfill: Path, work: Path, small: int) -> "Fleet":
        (work / "tenants").mkdir(parents=True, exist_ok=True)
        return cls(dotfill, work / "tenants", [*LARGE_ROWS, *(SMALL_ROWS[n % len(SMALL_ROWS)] for n in range(small))])

    def restore(self) -> list[str]:
        """Returns the paths, largest first."""
        shutil.rmtree(self.folder / "fleet", ignore_errors=True)
        (self.folder / "fleet").mkdir()
        (self.folder / "job.files").unlink(missing_ok=True)
        names = [f"fleet/{n}.db" for n in range(len(self.sizes))]
        for name, rows in zip(names, self.sizes, strict=True):
            if not (original := self.folder / f"{rows}.db").exists():
                (self.folder / "unfinished.db").unlink(missing_ok=True)
                create(self.folder / "unfinished.db", rows)
                (self.folder / "unfinished.db").rename(original)
            shutil.copyfile(original, self.folder / name)
        os.sync()
        return names

    def time_rival(self, cores: int, machine: Machine) -> Cost:
        sql = f"PRAGMA synchronous = FULL; PRAGMA foreign_keys = ON; BEGIN IMMEDIATE; {JOB} COMMIT;"
        (self.folder / "arguments").write_text("\0".join(word for name in self.restore() for word in (name, sql)))
        shell = os.environ.get("SQLITE3", "sqlite3")
        return time_command(["xargs", "-0", "-a", "arguments", f"-P{cores}", "-n2", shell], self.folder, machine)

    def time_job(self, machine: Machine, emulator: Emulator | None = None) -> Cost:
        names = self.restore()
        (self.folder / "job.sql").write_text(JOB)
        with emulator.require_spare_time() if emulator else contextlib.nullcontext():
            cost = time_command([str(self.dotfill), "run", "job.sql", "--db", "fleet", "--quiet"], self.folder, machine)
        for name in names:
            with contextlib.closing(sqlite3.connect(self.folder / name)) as conn:
                if conn.execute(WRONG).fetchone()[0]:
                    sys.exit(f"error: dotfill has left wrong values in {name}")
        return cost

    def describe(self, cores: str, rounds: list[tuple[Cost, Cost]]) -> str:
        """Returns a row of the table. Each round has the rival's cost, and then dotfill's."""
        figures = [
            (
                len(self.sizes) / ours.seconds,
                plain.seconds / ours.seconds,
                ours.processor_seconds / plain.processor_seconds,
                ours.processor_seconds / ours.seconds,
                ours.memory_mib,
            )
            for plain, ours in rounds
        ]
        rate, speed, processor, busy, mib = map(statistics.median, zip(*figures, strict=True))
        cells = f"{rate:,.0f} | {speed:.2f}x | {processor:.1f}x | {busy:.1f} | {mib:.0f}"
        return f"| {len(self.sizes):,} | {cores} | {cells} |"

    def measure(self, repeat: int) -> str:
        cores = os.cpu_count() or 1
        rounds = [(self.time_rival(cores, Machine()), self.time_job(Machine())) for _ in range(repeat)]
        return self.describe(str(cores), rounds)

    def measure_emulated(self, repeat: int, emulator: Emulator, cores: int) -> str:
        """The emulator cannot follow `xargs` into its children, so the rival counts as keeping every core busy."""
        rounds = []
        for _ in range(repeat):
            plain, machine = self.time_rival(1, Machine()), emulator.machine(cores)
            rounds.append((replace(plain, seconds=plain.processor_seconds / cores), self.time_job(machine, emulator)))
        return self.describe(f"{cores}, emulated", rounds)
