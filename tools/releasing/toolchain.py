"""Building the binary. On Linux, Zig compiles its C code and links it against the symbols of an old glibc."""

import argparse
import json
import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
#: glibc 2.28 is that of Debian 10, RHEL 8 and manylinux_2_28.
GLIBC_MINOR = 28
#: The processors that dotfill is released for, by their numbers in an ELF header.
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
ZIG_FOLDER = ROOT / "target/zig"
ZIG_PACKAGES = ["cargo-zigbuild==0.25.1", "ziglang==0.17.1"]


def output_of(*command: str | Path, folder: Path = ROOT, variables: dict[str, str] | None = None) -> bytes:
    environment = {**os.environ, **(variables or {})}
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, cwd=folder, env=environment).stdout


def host() -> str:
    """Rust's name for this platform."""
    return output_of("rustc", "--print", "host-tuple").decode().strip()


def machine_of(binary: bytes) -> str:
    """The processor of a binary, as `uname -m` names it."""
    number = int.from_bytes(binary[18:20], "little") if binary.startswith(b"\x7fELF") else 0
    return ELF_MACHINES.get(number, platform.machine())


def target_of(binary: bytes) -> str:
    machine = machine_of(binary)
    return host() if machine == platform.machine() else f"{machine}-unknown-linux-gnu"


def linux_target(name: str) -> str:
    """Rust's name for the value of --target."""
    machine = name.removesuffix("-unknown-linux-gnu")
    if machine not in ELF_MACHINES.values() or sys.platform != "linux":
        raise argparse.ArgumentTypeError(f"cannot build for {name} here; on Linux, give aarch64 or x86_64")
    return f"{machine}-unknown-linux-gnu"


def command_for(binary: Path) -> list[str | Path]:
    """The words that start a binary: under QEMU if it is for another processor."""
    machine = machine_of(binary.read_bytes())
    if machine == platform.machine():
        return [binary]
    if not shutil.which(f"qemu-{machine}"):
        sys.exit(f"error: cannot run {binary}: add a --binary for this machine, or install qemu-{machine}")
    return [f"qemu-{machine}", "-L", f"/usr/{machine}-linux-gnu", binary]


def newest_glibc(binary: bytes) -> int | None:
    """The minor version of the oldest glibc that has all symbols of the binary."""
    return max((int(minor) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", binary)), default=None)


def install_zig() -> Path:
    """Installs Zig below target/ on first use, and returns the folder of its programs."""
    folder = ZIG_FOLDER
    stamp, wanted = folder / "installed", " ".join(ZIG_PACKAGES)
    if not stamp.exists() or stamp.read_text() != wanted:
        output_of(sys.executable, "-m", "venv", "--without-pip", folder)
        pip = [sys.executable, "-m", "pip", "--python", str(folder / "bin/python")]
        output_of(*pip, "install", "--quiet", "--no-compile", *ZIG_PACKAGES)
        stamp.write_text(wanted)
    return folder / "bin"


def standard_library(target: str) -> dict[str, str]:
    """Installs the standard library for `target`, and returns the variables with which Cargo finds it.

    Where rustup cannot add the target, Cargo compiles the library from conda-forge's copy of its source.
    """
    if Path(output_of("rustc", "--print", "target-libdir", "--target", target).decode().strip()).is_dir():
        return {}
    version = output_of("rustc", "--version").decode().split()[1]
    folder = ROOT / f"target/rust-src-{version}"
    if not (folder / "installed").exists():
        add = ["rustup", "target", "add", target]
        if shutil.which("rustup") and subprocess.run(add, check=False, capture_output=True, cwd=ROOT).returncode == 0:
            return {}
        if not shutil.which("micromamba"):
            sys.exit(f"error: Rust's library for {target} is missing: run `{' '.join(add)}`, or install micromamba")
        create = ["micromamba", "create", "--yes", "--quiet", "--no-deps", "--channel", "conda-forge"]
        shutil.rmtree(folder, ignore_errors=True)
        output_of(*create, "--prefix", folder, f"rust-src={version}")
        (folder / "installed").touch()
    return {
        "RUSTC_BOOTSTRAP": "1",
        "CARGO_UNSTABLE_BUILD_STD": "std,panic_unwind",
        # Cargo's only way to read the source from outside the toolchain's own folder.
        "__CARGO_TESTS_ONLY_SRC_ROOT": str(folder / "lib/rustlib/src/rust/library"),
    }


def zig_build(target: str) -> tuple[list[str], dict[str, str]]:
    """The command that takes the place of `cargo build` for a Linux target, and its variables."""
    programs = install_zig()
    command = [str(programs / "cargo-zigbuild"), "zigbuild", "--target", f"{target}.2.{GLIBC_MINOR}"]
    return command, {"CARGO_ZIGBUILD_PYTHON_PATH": str(programs / "python")}


def build(own_glibc: bool, crate: Path = ROOT, target: str | None = None) -> Path:
    """Builds the optimised and stripped binary for `target` or this machine, and returns its path."""
    target = target or host()
    uses_zig = target.endswith("-linux-gnu") and not own_glibc
    command, variables = zig_build(target) if uses_zig else (["cargo", "build"], {})
    variables |= standard_library(target)
    command += ["--profile=shipped", "--locked", "--message-format=json-render-diagnostics"]
    messages = output_of(*command, folder=crate, variables=variables)
    paths = (json.loads(line).get("executable") for line in messages.splitlines())
    binary = Path(next(path for path in paths if path))
    needed = newest_glibc(binary.read_bytes()) or 0
    if uses_zig and needed > GLIBC_MINOR:
        sys.exit(f"error: {binary} needs glibc 2.{needed}, not 2.{GLIBC_MINOR}; --own-glibc accepts that")
    return binary
