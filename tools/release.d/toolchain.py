"""Building the binary. On Linux, Zig compiles its C code and links it against the symbols of an old glibc."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
#: glibc 2.28 is that of Debian 10, RHEL 8 and manylinux_2_28.
GLIBC_MINOR = 28
ZIG_FOLDER = ROOT / "target/zig"
ZIG_PACKAGES = ["cargo-zigbuild==0.24.1", "ziglang==0.17.1"]


def output_of(*command: str | Path, folder: Path = ROOT, variables: dict[str, str] | None = None) -> bytes:
    environment = {**os.environ, **(variables or {})}
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, cwd=folder, env=environment).stdout


def host() -> str:
    """Rust's name for this platform."""
    return output_of("rustc", "--print", "host-tuple").decode().strip()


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


def build(own_glibc: bool, crate: Path = ROOT) -> Path:
    """Builds the optimised binary, and returns its path."""
    command, variables = ["cargo", "build"], {}
    uses_zig = host().endswith("-linux-gnu") and not own_glibc
    if uses_zig:
        programs = install_zig()
        command = [str(programs / "cargo-zigbuild"), "zigbuild", "--target", f"{host()}.2.{GLIBC_MINOR}"]
        variables = {"CARGO_ZIGBUILD_PYTHON_PATH": str(programs / "python")}
    command += ["--release", "--locked", "--message-format=json-render-diagnostics"]
    messages = output_of(*command, folder=crate, variables=variables)
    paths = (json.loads(line).get("executable") for line in messages.splitlines())
    binary = Path(next(path for path in paths if path))
    needed = newest_glibc(binary.read_bytes()) or 0
    if uses_zig and needed > GLIBC_MINOR:
        sys.exit(f"error: {binary} needs glibc 2.{needed}, not 2.{GLIBC_MINOR}; --own-glibc accepts that")
    return binary
