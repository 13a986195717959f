"""Packs dotfill for this machine's platform: a release archive and a Python wheel.

The archive contains the binary, man pages and shell completions, laid out like /usr/local. The wheel
installs the binary into a Python environment. Both are reproducible: the same binary gives the same
bytes. Prints the path of each file that it writes, and publishes nothing.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import os
import platform
import re
import struct
import subprocess
import sys
import tarfile
import tempfile
import tomllib
import zipfile
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
LICENSES = ["LICENSE-APACHE", "LICENSE-MIT"]
COMPLETIONS = {
    "bash": "share/bash-completion/completions/dotfill",
    "zsh": "share/zsh/site-functions/_dotfill",
    "fish": "share/fish/vendor_completions.d/dotfill.fish",
}
# 1980-01-01, the earliest time that a zip file can store.
TIMESTAMP = 315_532_800
COMPRESSION_LEVEL = 6


class Entry(NamedTuple):
    """One file of an archive."""

    name: str
    data: bytes
    mode: int = 0o644


def output_of(*command: str | Path) -> bytes:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, cwd=ROOT).stdout


def build() -> Path:
    """Builds the optimised binary, and returns its path."""
    messages = output_of(
        "cargo", "build", "--release", "--locked", "--message-format=json-render-diagnostics"
    )
    paths = (json.loads(line).get("executable") for line in messages.splitlines())
    return Path(next(path for path in paths if path))


def wheel_platform(binary: bytes) -> str:
    """The wheel's platform tag, with the oldest system version that the binary can run on."""
    machine = platform.machine()
    if sys.platform == "darwin":
        return f"macosx_{macos_minimum(binary)}_{machine}"
    minors = [int(minor) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", binary)]
    return f"manylinux_2_{max(minors)}_{machine}" if minors else f"linux_{machine}"


def macos_minimum(binary: bytes) -> str:
    """Reads the deployment target from the load commands of a 64-bit Mach-O file."""
    version_offsets = {0x32: 12, 0x24: 8}  # LC_BUILD_VERSION, LC_VERSION_MIN_MACOSX
    position = 32
    for _ in range(struct.unpack_from("<I", binary, 16)[0]):
        command, size = struct.unpack_from("<II", binary, position)
        if command in version_offsets:
            _, minor, major = struct.unpack_from(
                "<BBH", binary, position + version_offsets[command]
            )
            return f"{major}_{minor if major == 10 else 0}"
        position += size
    sys.exit("error: the binary names no minimum version of macOS")


def shared_files(binary: Path) -> list[Entry]:
    """Man pages and completions, which the binary generates itself."""
    entries = [
        Entry(name, output_of(binary, "completions", shell)) for shell, name in COMPLETIONS.items()
    ]
    with tempfile.TemporaryDirectory() as folder:
        output_of(binary, "man", folder)
        pages = sorted(Path(folder).iterdir())
        return entries + [Entry(f"share/man/man1/{page.name}", page.read_bytes()) for page in pages]


def write_archive(out: Path, version: str, binary: bytes, shared: list[Entry]) -> Path:
    name = f"dotfill-{version}-{platform.machine()}-{sys.platform}"
    documents = [
        Entry(f"share/doc/dotfill/{file}", (ROOT / file).read_bytes())
        for file in ["README.md", "CHANGELOG.md", *LICENSES]
    ]
    path = out / f"{name}.tar.gz"
    with (
        gzip.GzipFile(path, "wb", COMPRESSION_LEVEL, mtime=TIMESTAMP) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        for entry in [Entry("bin/dotfill", binary, 0o755), *shared, *documents]:
            info = tarfile.TarInfo(f"{name}/{entry.name}")
            info.size, info.mode, info.mtime = len(entry.data), entry.mode, TIMESTAMP
            archive.addfile(info, io.BytesIO(entry.data))
    return path


def wheel_metadata(version: str) -> bytes:
    package = tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))["package"]
    headers = [
        "Metadata-Version: 2.4",
        "Name: dotfill",
        f"Version: {version}",
        f"Summary: {package['description']}",
        f"License-Expression: {package['license']}",
        *(f"License-File: {file}" for file in LICENSES),
        "Requires-Python: >=3.8",
        "Description-Content-Type: text/markdown",
    ]
    return "\n".join([*headers, "", ""]).encode() + (ROOT / "README.md").read_bytes()


def record_line(entry: Entry) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(entry.data).digest()).rstrip(b"=")
    return f"{entry.name},sha256={digest.decode()},{len(entry.data)}\n"


def write_wheel(out: Path, version: str, binary: bytes, shared: list[Entry]) -> Path:
    name, tag = f"dotfill-{version}", f"py3-none-{wheel_platform(binary)}"
    info = f"{name}.dist-info"
    wheel = f"Wheel-Version: 1.0\nGenerator: dotfill\nRoot-Is-Purelib: false\nTag: {tag}\n"
    entries = [
        Entry("dotfill/__init__.py", b""),
        Entry("dotfill/__main__.py", (HERE / "launcher.py").read_bytes()),
        Entry(f"{name}.data/scripts/dotfill", binary, 0o755),
        *(Entry(f"{name}.data/data/{e.name}", e.data) for e in shared if e.name.endswith(".1")),
        *(Entry(f"{info}/licenses/{file}", (ROOT / file).read_bytes()) for file in LICENSES),
        Entry(f"{info}/METADATA", wheel_metadata(version)),
        Entry(f"{info}/WHEEL", wheel.encode()),
    ]
    record = "".join(map(record_line, entries)) + f"{info}/RECORD,,\n"
    path = out / f"{name}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for entry in [*entries, Entry(f"{info}/RECORD", record.encode())]:
            member = zipfile.ZipInfo(entry.name)
            member.external_attr = (0o100000 | entry.mode) << 16
            archive.writestr(member, entry.data, zipfile.ZIP_DEFLATED, COMPRESSION_LEVEL)
    return path


def write_checksums(out: Path, files: list[Path]) -> Path:
    path = out / "SHA256SUMS"
    lines = (f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    path.write_text("".join(lines), "utf-8")
    return path


def main() -> None:
    parser = argparse.ArgumentParser(prog="tools/release", description=__doc__)
    parser.add_argument("--binary", type=Path, help="pack this binary instead of building one")
    parser.add_argument(
        "--out", type=Path, default=ROOT / "target/dist", help="output folder (target/dist)"
    )
    arguments = parser.parse_args()
    try:
        path = (arguments.binary or build()).resolve()
        version = output_of(path, "--version").decode().split()[1]
        binary, shared = path.read_bytes(), shared_files(path)
        os.makedirs(arguments.out, exist_ok=True)
        files = [
            write(arguments.out, version, binary, shared) for write in (write_archive, write_wheel)
        ]
        print(*files, write_checksums(arguments.out, files), sep="\n")
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
