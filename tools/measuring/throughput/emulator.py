"""Builds the emulator of cores.c, checks it, and starts programs in it."""

import contextlib
import multiprocessing
import os
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

SOURCES = Path(__file__).resolve().parent
# The gains of the self-check may differ from the right ones by this share.
TOLERANCE = 0.2
CHECK_ATTEMPTS = 3
# With less spare time than this share, threads have waited for the real core.
SPARE_MIN = 0.15
REMEDY = "stop other programs, or raise --patience"


@dataclass(frozen=True)
class Machine:
    """Where a job and its writer run. The default is the real machine."""

    # The words before a command.
    launcher: tuple[str, ...] = ()
    # The real seconds that each of its seconds takes.
    slowdown: int = 1


def read_own_clock() -> float:
    """A clock that stops while this thread waits for a core, as if it had one to itself."""
    return time.monotonic() - int(Path("/proc/thread-self/schedstat").read_text().split()[1]) / 1e9


def spin() -> None:
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    parent = os.getppid()
    while os.getppid() == parent:
        pass


@dataclass(frozen=True)
class Emulator:
    """The compiled library and its probe."""

    library: Path
    probe: Path
    # Multiplies the slowdown.
    patience: int
    # The scheduler's statistics of the process that takes the real core's spare time.
    spinner: Path

    def machine(self, cores: int) -> Machine:
        # The real core needs spare time for the writer, and for threads that become ready together.
        slowdown = (cores * 5 // 4 + 2) * self.patience
        return Machine(("env", f"LD_PRELOAD={self.library}", f"CORES={cores}", f"SLOWDOWN={slowdown}"), slowdown)

    @contextlib.contextmanager
    def require_spare_time(self) -> Iterator[None]:
        """Exits if the real core was too busy during a block for its measurement to count."""
        start, spun = time.monotonic(), int(self.spinner.read_text().split()[0])
        yield
        spare = (int(self.spinner.read_text().split()[0]) - spun) / 1e9 / (time.monotonic() - start)
        if spare < SPARE_MIN:
            sys.exit(f"error: the real core had only {spare:.0%} of its time to spare; {REMEDY}")

    def time_probe(self, machine: Machine, threads: int, kind: str) -> float:
        return float(subprocess.check_output([*machine.launcher, self.probe, str(threads), kind]))

    def time_real_probe(self) -> float:
        """Returns processor seconds, to which other programs add nothing."""
        before = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
        self.time_probe(Machine(), 1, "free")
        return resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before

    def check(self, cores: int) -> str:
        """Exits unless independent threads gain a factor of `cores`, and threads that share a lock gain nothing."""
        threads = max(2, cores)
        for _ in range(CHECK_ATTEMPTS):
            alone = self.time_real_probe()
            free, locked = (alone / self.time_probe(self.machine(cores), threads, how) for how in ("free", "locked"))
            result = f"emulating {cores}: independent threads gain {free:.2f}x, and those at a lock {locked:.2f}x"
            if abs(free / cores - 1) <= TOLERANCE and abs(locked - 1) <= TOLERANCE:
                return result
        sys.exit(f"error: {result}, instead of {cores}x and 1x; {REMEDY}")


@contextlib.contextmanager
def emulate(folder: Path, patience: int) -> Iterator[Emulator]:
    """Compiles into `folder`. Confines this process and its later children to the last core that it may use."""
    library, probe = folder.resolve() / "cores.so", folder.resolve() / "probe"
    subprocess.check_call(["cc", "-O2", "-Wall", "-fPIC", "-shared", SOURCES / "cores.c", "-o", library])
    subprocess.check_call(["rustc", "-O", "--edition=2024", SOURCES / "probe.rs", "-o", probe])
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    # A core that idles while the threads sleep would lose its caches, or its speed.
    spinner = multiprocessing.Process(target=spin, daemon=True)
    spinner.start()
    try:
        yield Emulator(library, probe, patience, Path(f"/proc/{spinner.pid}/schedstat"))
    finally:
        spinner.kill()
