"""Measures jobs beside a writer of 100 updates a second, and prints a Markdown table.

The rival is the plain SQL in one transaction, with no writer beside it. The waits of all rounds are pooled, and the
other figures are medians. Every result of dotfill is checked by a query, and the last one by `dotfill verify` and
`PRAGMA integrity_check`. The databases are kept for the next call. $PYTHON must load SQLite extensions, and its SQLite
is the rival's, so it should be a recent one. Bytes are counted only on Linux.

With --cores it prints the speed on each number of emulated cores instead. That needs Linux, and uses one real core.
With --tenants it measures one file on many databases, against `xargs` with the shell that $SQLITE3 names.
With --interfaces it times whole commands: dotfill's, a Rust program's, and those of the four frameworks. That needs
`cargo build --release --bins --example library`, and what `tools/installing/packages test` installs.
"""

import argparse
import contextlib
import json
import os
import shutil
import sqlite3
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from emulator import Emulator, Machine, emulate, read_own_clock
from interfaces import INTERFACES, Interface, find_environment, write_projects
from scenes import BACKFILLS, LARGE, OTHERS, SCENES, SHAPES, Scene
from tenants import HEADER, Fleet

ROOT = Path(__file__).resolve().parents[3]
WRITER = Path(__file__).with_name("writer.py")
REAL = Machine()
IDLE_SECONDS = 2


@dataclass(frozen=True)
class Cost:
    """What a job or its rival has taken."""

    seconds: float
    written: int
    memory_mib: float = 0


@dataclass(frozen=True)
class Round:
    """The figures of one round."""

    plain: Cost
    ours: Cost
    waits: list[float]
    idle_waits: list[float]
    change_records: int


def count_written_bytes(pid: int) -> int:
    """What a process has passed to `write`. It must not be reaped yet."""
    counters = Path(f"/proc/{pid}/io")
    return int(counters.read_text().split("wchar:")[1].split()[0]) if counters.exists() else 0


@dataclass(frozen=True)
class Bench:
    """A scene with its programs and files."""

    job: str
    dotfill: Path
    crsqlite: Path
    original: Path
    flags: list[str]

    @property
    def scene(self) -> Scene:
        return SCENES[self.job]

    @property
    def db(self) -> Path:
        return self.original.with_name("work.db")

    def restore(self) -> None:
        for file in self.db.parent.glob("work.db*"):
            file.unlink()
        shutil.copyfile(self.original, self.db)
        os.sync()

    def ask(self, query: str) -> int | str:
        with contextlib.closing(sqlite3.connect(self.db)) as conn:
            conn.execute("PRAGMA cache_size = -1000000")
            answer: int | str = conn.execute(query).fetchone()[0]
            return answer

    def count_change_records(self) -> int:
        query = "SELECT count(*) FROM hosts__crsql_clock WHERE col_name = 'added' AND +db_version > 0"
        return int(self.ask(query)) if self.scene.is_replicated else 0

    def run_plain_sql(self, sql: str, clock: Callable[[], float]) -> Cost:
        start, written = clock(), count_written_bytes(os.getpid())
        with self.scene.connect(self.db, self.crsqlite) as conn:
            conn.executescript(f"PRAGMA cache_size = -65536; BEGIN; {sql} COMMIT")
        return Cost(clock() - start, count_written_bytes(os.getpid()) - written)

    def time_rival(self, sends_changes: bool, clock: Callable[[], float] = time.monotonic) -> Cost:
        self.restore()
        cost = self.run_plain_sql(self.scene.plain_sql(sends_changes=sends_changes), clock)
        return self.run_plain_sql(self.scene.plain_rollback, clock) if self.scene.plain_rollback else cost

    def call(self, command: str, flags: list[str], machine: Machine = REAL) -> Cost:
        file = self.db.with_name("job.sql")
        file.write_text(self.scene.migration())
        words = [str(self.dotfill), command, str(file), "--db", str(self.db), "--quiet", *flags]
        start, written = time.monotonic(), 0
        with subprocess.Popen([*machine.launcher, *words], stdout=subprocess.DEVNULL) as process:
            if sys.platform == "linux":
                os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
                written = count_written_bytes(process.pid)
            _, status, usage = os.wait4(process.pid, 0)
        if status:
            sys.exit(f"error: `dotfill {command}` has failed")
        return Cost((time.monotonic() - start) / machine.slowdown, written, usage.ru_maxrss / 1024)

    @contextlib.contextmanager
    def writer(self, machine: Machine = REAL) -> Iterator[list[float]]:
        """Runs the writer during a block. Afterwards the list has its waits."""
        words = [*machine.launcher, sys.executable, "-B", str(WRITER), self.job, str(self.db), str(self.crsqlite)]
        with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdout
            process.stdout.readline()
            waits: list[float] = []
            yield waits
            waits += map(float, process.communicate()[0].split())
        if process.returncode:
            sys.exit("error: the writer has failed")

    def time_job(self, worker: ProcessPoolExecutor, machine: Machine = REAL) -> tuple[Cost, list[float]]:
        """Also returns the writer's waits."""
        command, flags = "run", [*self.scene.flags, *self.flags]
        if self.scene.plain_rollback:
            self.call(command, flags)
            command, flags = "rollback", []
        with self.writer(machine) as waits:
            cost = self.call(command, flags, machine)
        self.check_values(worker)
        return cost, waits

    def check_values(self, worker: ProcessPoolExecutor) -> None:
        if worker.submit(self.ask, f"SELECT EXISTS ({self.scene.wrong})").result():
            sys.exit("error: dotfill has left wrong values")

    def time_command(self, words: tuple[str, ...], environment: dict[str, str]) -> float:
        start = time.monotonic()
        ended = subprocess.run(words, cwd=self.db.parent, env=environment, capture_output=True, text=True)
        if ended.returncode or "under the write lock" in ended.stderr:
            sys.exit(f"error: `{' '.join(words)}` has not run online: {ended.stderr}")
        return time.monotonic() - start

    def play_interface_round(
        self, worker: ProcessPoolExecutor, interface: Interface, environment: dict[str, str]
    ) -> tuple[float, float]:
        """Returns the seconds of the rival, and those with dotfill beside the writer."""
        self.restore()
        plain = self.time_command(interface.rival, environment)
        self.restore()
        with self.writer():
            ours = self.time_command(interface.words, {**environment, "ONLINE": "1"})
        self.check_values(worker)
        return plain, ours

    def play_round(self, worker: ProcessPoolExecutor) -> Round:
        plain = worker.submit(self.time_rival, False).result()
        self.restore()
        with self.writer() as idle:
            time.sleep(IDLE_SECONDS)
        ours, waits = self.time_job(worker)
        return Round(plain, ours, waits, idle, worker.submit(self.count_change_records).result())

    def play_emulated_round(self, worker: ProcessPoolExecutor, emulator: Emulator, cores: list[int]) -> list[float]:
        """Returns the speed on each number of cores. The plain SQL has one thread, so it needs no emulation."""
        plain, speeds = worker.submit(self.time_rival, False, read_own_clock).result(), []
        for count in cores:
            self.restore()
            with emulator.require_spare_time():
                speeds.append(plain.seconds / self.time_job(worker, emulator.machine(count))[0].seconds)
        return speeds

    def check_file(self, worker: ProcessPoolExecutor) -> None:
        if not self.scene.plain_rollback:
            self.call("verify", [])
        if (verdict := worker.submit(self.ask, "PRAGMA integrity_check(1)").result()) != "ok":
            sys.exit(f"error: dotfill has damaged the file: {verdict}")


def p99(waits: list[float]) -> float:
    return sorted(waits)[len(waits) * 99 // 100]


def prepare(name: str, args: argparse.Namespace, worker: ProcessPoolExecutor) -> Bench:
    original = args.work / f"{SCENES[name].layout}-{args.rows}.db"
    bench = Bench(name, args.dotfill.resolve(), args.crsqlite, original, args.flags.split())
    if not original.exists():
        unfinished = args.work / "unfinished.db"
        unfinished.unlink(missing_ok=True)
        worker.submit(bench.scene.create, unfinished, args.rows, args.crsqlite).result()
        unfinished.rename(original)
    return bench


def measure(name: str, args: argparse.Namespace, worker: ProcessPoolExecutor) -> str:
    """Returns a row of the table."""
    bench = prepare(name, args, worker)
    rounds = [bench.play_round(worker) for _ in range(args.repeat)]
    if not args.no_check:
        bench.check_file(worker)
    waits = [wait for one in rounds for wait in one.waits]
    idle_waits = [wait for one in rounds for wait in one.idle_waits]

    def median(figure: Callable[[Round], float]) -> float:
        return statistics.median(map(figure, rounds))

    records = f"{median(lambda one: one.change_records):,.0f}" if bench.scene.is_replicated else ""
    if bench.scene.is_replicated and args.update:
        worker.submit(bench.time_rival, True).result()
        records += f" ({worker.submit(bench.count_change_records).result():,})"
    cells = [
        name,
        f"{args.rows / median(lambda one: one.ours.seconds):,.0f}",
        f"{median(lambda one: one.plain.seconds / one.ours.seconds):.2f}x",
        f"{median(lambda one: one.ours.written / one.plain.written):.1f}x" if rounds[0].plain.written else "",
        f"{p99(waits):.1f} ({p99(idle_waits):.1f})",
        f"{max(waits):.0f}",
        f"{median(lambda one: one.ours.memory_mib):.0f}",
        records,
    ]
    if bench.scene.is_large:
        ours, plain = median(lambda one: one.ours.seconds), median(lambda one: one.plain.seconds)
        cells[0] += f" in {ours:.1f} s (plain SQL: {plain:.1f} s)"
    return f"| {' | '.join(cells)} |"


def print_table(args: argparse.Namespace, worker: ProcessPoolExecutor) -> None:
    print("| job | rows/s | speed | written | p99, ms (no job) | longest, ms | MiB | change records (`UPDATE`) |")
    print("|---|--:|--:|--:|--:|--:|--:|--:|", flush=True)
    for name in args.jobs:
        print(measure(name, args, worker), flush=True)


def print_scaling(args: argparse.Namespace, worker: ProcessPoolExecutor) -> None:
    speeds = {}
    with emulate(args.work, args.patience) as emulator:
        print(*map(emulator.check, args.cores), "", sep="\n")
        print(f"| emulated cores | {' | '.join(map(str, args.cores))} |\n|---|{'--:|' * len(args.cores)}", flush=True)
        for name in args.jobs:
            bench = prepare(name, args, worker)
            rounds = [bench.play_emulated_round(worker, emulator, args.cores) for _ in range(args.repeat)]
            if not args.no_check:
                bench.check_file(worker)
            medians = speeds[bench.scene.label] = [statistics.median(column) for column in zip(*rounds, strict=True)]
            print(f"| {name} | {' | '.join(f'{speed:.2f}x' for speed in medians)} |", flush=True)
    if args.chart:
        measured = json.dumps({"cores": args.cores, "speeds": speeds})
        args.chart.write_text(subprocess.check_output([ROOT / "tools/chart"], input=measured, text=True))


def print_interfaces(args: argparse.Namespace, worker: ProcessPoolExecutor) -> None:
    environment = find_environment(args.dotfill.resolve())
    benches = [prepare(name, args, worker) for name in args.jobs]
    print(f"| interface | {' | '.join(args.jobs)} |\n|---|{'--:|' * len(benches)}", flush=True)
    for name, interface in INTERFACES.items():
        cells = []
        for bench in benches:
            write_projects(args.work, bench.scene.sql)
            rounds = [bench.play_interface_round(worker, interface, environment) for _ in range(args.repeat)]
            speed = statistics.median(plain / ours for plain, ours in rounds)
            cells.append(f"{statistics.median(ours for _, ours in rounds):.2f} s, {speed:.2f}x")
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


def print_tenants(args: argparse.Namespace) -> None:
    fleet = Fleet.of(args.dotfill.resolve(), args.work, args.tenants)
    print(HEADER, fleet.measure(args.repeat), sep="\n", flush=True)
    if args.cores:
        with emulate(args.work, args.patience) as emulator:
            for cores in args.cores:
                print(emulator.check(cores), file=sys.stderr)
                print(fleet.measure_emulated(args.repeat, emulator, cores), flush=True)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be 1 or more")
    return int(text)


def counts(text: str) -> list[int]:
    return sorted(set(map(positive, text.split(","))))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tools/throughput", description=__doc__)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"{', '.join(SCENES)}; the first five by default")
    parser.add_argument("--shapes", action="store_true", help="measure the everyday shapes by default")
    parser.add_argument("--large", action="store_true", help="or the jobs that are meant for 100 million rows")
    parser.add_argument("--interfaces", action="store_true", help="or a fill and a conversion through each interface")
    parser.add_argument("--tenants", type=positive, metavar="N", help="or N small databases and two large ones")
    parser.add_argument("--no-check", action="store_true", help="skip `verify` and the integrity check, which are slow")
    parser.add_argument("--rows", type=positive, default=1_000_000)
    parser.add_argument("--repeat", type=positive, default=5, help="the number of rounds")
    parser.add_argument("--update", action="store_true", help="also count the change records of an ordinary UPDATE")
    parser.add_argument("--cores", type=counts, help="emulate these numbers of cores, as in 1,2,4,8")
    parser.add_argument("--patience", type=positive, default=1, help="emulate N times more slowly, for a busy core")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="with --cores, also write the speeds as SVG")
    parser.add_argument("--flags", default="", help="flags for `dotfill run`, as in --flags='--threads 4'")
    parser.add_argument("--dotfill", type=Path, default=ROOT / "target/release/dotfill")
    parser.add_argument("--crsqlite", type=Path, help="the extension; by default that of tools/crsqlite")
    parser.add_argument("--work", type=Path, default=ROOT / "target/throughput", help="the folder of the databases")
    args = parser.parse_args()
    usual = OTHERS if args.interfaces else LARGE if args.large else SHAPES if args.shapes else BACKFILLS
    args.jobs = args.jobs or list(usual)
    if unknown := set(args.jobs) - set(SCENES):
        parser.error(f"there is no job {min(unknown)}; choose from {', '.join(SCENES)}")
    if args.chart and not (args.cores and args.chart.parent.is_dir()):
        parser.error("--chart needs --cores, and a file in a folder that exists")
    if args.cores and (args.update or sys.platform != "linux"):
        parser.error("--cores needs Linux, and does not go with --update")
    if not args.dotfill.exists():
        parser.error(f"{args.dotfill} does not exist; run `cargo build --release`, or pass --dotfill")
    if not (args.tenants or hasattr(sqlite3.Connection, "enable_load_extension")):
        parser.error("this Python cannot load SQLite extensions; set PYTHON to one that can")
    return args


def main() -> None:
    args = parse_arguments()
    if args.tenants:
        print_tenants(args)
        return
    args.crsqlite = args.crsqlite or Path(subprocess.check_output([ROOT / "tools/crsqlite"], text=True).strip())
    args.work.mkdir(parents=True, exist_ok=True)
    print(f"{args.rows:,} rows, {args.repeat} rounds, {os.cpu_count()} cores; SQLite {sqlite3.sqlite_version}\n")
    # A child's peak memory starts at that of its parent, so another process does the work that needs a large cache.
    with ProcessPoolExecutor(1) as worker:
        (print_interfaces if args.interfaces else print_scaling if args.cores else print_table)(args, worker)


if __name__ == "__main__":
    main()
