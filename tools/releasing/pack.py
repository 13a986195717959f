"""Packs dotfill for this machine and each --target: a release archive, a Python wheel, an npm package and a gem.

The archive contains the binary, man pages and shell completions, laid out like /usr/local. The other three
have the binary and the package for their language. Each carries the licences of
what the binary includes, and is reproducible: the same binary gives the same bytes. On Linux the
binary is built for glibc 2.28. Prints the path of each file that it writes, and publishes nothing.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import os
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

import notices
from toolchain import ROOT, build, command_for, host, linux_target, machine_of, newest_glibc, output_of, target_of

LICENSES = ["LICENSE-APACHE", "LICENSE-MIT"]
COMPLETIONS = {
    "bash": "share/bash-completion/completions/dotfill",
    "zsh": "share/zsh/site-functions/_dotfill",
    "fish": "share/fish/vendor_completions.d/dotfill.fish",
}
# 1980-01-01, the earliest time that a zip file can store.
TIMESTAMP = 315_532_800
COMPRESSION_LEVEL = 6
# The versions that each adapter supports.
PYTHON_EXTRAS = {"django": ["django>=5.2,<6.2"], "alembic": ["alembic>=1.20,<2", "sqlalchemy>=2.1,<2.2"]}
NPM_PROCESSORS = {"x86_64": "x64", "aarch64": "arm64"}
NPM_LAUNCHER = b'''#!/bin/sh
exec "$(readlink -f "$0")-$(uname -m)" "$@"
'''


class Entry(NamedTuple):
    """One file of an archive."""

    name: str
    data: bytes
    mode: int = 0o644


class Contents(NamedTuple):
    """What the packages are made from."""

    version: str
    binary: bytes
    #: Man pages and completions.
    shared: list[Entry]
    licenses: list[Entry]


def manifest() -> dict[str, str]:
    whole = tomllib.loads((ROOT / "Cargo.toml").read_text("utf-8"))
    package: dict[str, str] = whole["package"] | whole["workspace"]["package"]
    return package


def files_of(folder: Path, *names: str) -> list[Entry]:
    return [Entry(name, (folder / name).read_bytes()) for name in names]


def below(folder: str, entries: list[Entry]) -> list[Entry]:
    return [entry._replace(name=f"{folder}/{entry.name}") for entry in entries]


def wheel_platform(binary: bytes) -> str:
    """The wheel's platform tag, with the oldest system version that the binary can run on."""
    machine = machine_of(binary)
    if sys.platform == "darwin":
        return f"macosx_{macos_minimum(binary)}_{machine}"
    minor = newest_glibc(binary)
    return f"manylinux_2_{minor}_{machine}" if minor else f"linux_{machine}"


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


def shared_files(command: list[str | Path]) -> list[Entry]:
    """Man pages and completions, which the binary generates itself."""
    entries = [
        Entry(name, output_of(*command, "completions", shell)) for shell, name in COMPLETIONS.items()
    ]
    with tempfile.TemporaryDirectory() as folder:
        output_of(*command, "man", folder)
        pages = sorted(Path(folder).iterdir())
        return entries + [Entry(f"share/man/man1/{page.name}", page.read_bytes()) for page in pages]


def tar(entries: list[Entry]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for entry in entries:
            info = tarfile.TarInfo(entry.name)
            info.size, info.mode, info.mtime = len(entry.data), entry.mode, TIMESTAMP
            archive.addfile(info, io.BytesIO(entry.data))
    return data.getvalue()


def compressed(data: bytes) -> bytes:
    return gzip.compress(data, COMPRESSION_LEVEL, mtime=TIMESTAMP)


def write_tar(path: Path, entries: list[Entry]) -> Path:
    path.write_bytes(compressed(tar(entries)))
    return path


def sources(language: str, pattern: str) -> list[Entry]:
    folder = ROOT / "src/packages" / language
    return files_of(folder, *(str(path.relative_to(folder)) for path in sorted(folder.glob(pattern))))


def write_archive(out: Path, contents: Contents) -> Path:
    name = f"dotfill-{contents.version}-{machine_of(contents.binary)}-{sys.platform}"
    documents = below("share/doc/dotfill", files_of(ROOT, "README.md", "CHANGELOG.md") + contents.licenses)
    entries = [Entry("bin/dotfill", contents.binary, 0o755), *contents.shared, *documents]
    return write_tar(out / f"{name}.tar.gz", below(name, entries))


def npm_programs(binaries: dict[str, bytes]) -> list[Entry]:
    """One binary is the command itself. Among several, a launcher chooses by the processor."""
    if len(binaries) == 1:
        return [Entry("bin/dotfill", binary, 0o755) for binary in binaries.values()]
    each = (Entry(f"bin/dotfill-{machine}", binary, 0o755) for machine, binary in binaries.items())
    return [Entry("bin/dotfill", NPM_LAUNCHER, 0o755), *each]


def write_npm_package(out: Path, builds: list[Contents]) -> Path:
    """A registry has one package for each name and version, so it holds all binaries. It runs no install script."""
    contents, binaries = builds[0], {machine_of(one.binary): one.binary for one in builds}
    cpus = [NPM_PROCESSORS.get(machine, machine) for machine in binaries]
    package = {
        **json.loads((ROOT / "src/packages/node/package.json").read_text("utf-8")),
        "version": contents.version,
        "description": manifest()["description"],
        "license": manifest()["license"],
        "bin": {"dotfill": "bin/dotfill"},
        "os": [sys.platform],
        "cpu": cpus,
        **({"libc": ["glibc"]} if newest_glibc(contents.binary) else {}),
    }
    entries = [
        Entry("package.json", json.dumps(package, indent=2).encode() + b"\n"),
        *npm_programs(binaries),
        *sources("node", "*.c[jt]s"),
        *files_of(ROOT, "README.md"),
        *contents.licenses,
    ]
    name = "-".join(["dotfill", contents.version, sys.platform, *cpus])
    return write_tar(out / f"{name}.tgz", below("package", entries))


def active_record_versions() -> str:
    hooks = (ROOT / "src/packages/ruby/lib/dotfill/active_record.rb").read_text("utf-8")
    return str(re.findall(r'ACTIVE_RECORD_VERSIONS = "(.+)"', hooks)[0])


def gem_specification(version: str, system: str, entries: list[Entry]) -> bytes:
    """The YAML that `gem build` would write. JSON is valid YAML for texts and lists."""

    def at_least(number: str) -> str:
        return f'!ruby/object:Gem::Requirement {{requirements: [[">=", {gem_version(number)}]]}}'

    def gem_version(number: str) -> str:
        return f"!ruby/object:Gem::Version {{version: {json.dumps(number)}}}"

    plain = {
        "name": "dotfill",
        "platform": system,
        "authors": ["The dotfill project"],
        "summary": manifest()["description"],
        "licenses": manifest()["license"].split(" OR "),
        "bindir": "exe",
        "executables": ["dotfill"],
        "require_paths": ["lib"],
        "files": [entry.name for entry in entries],
        "dependencies": [],
        "metadata": {"activerecord_versions": active_record_versions()},
        "rubygems_version": "3.3.0",
        "specification_version": 4,
    }
    lines = [
        "--- !ruby/object:Gem::Specification",
        *(f"{key}: {json.dumps(value)}" for key, value in plain.items()),
        f"version: {gem_version(version)}",
        "date: 1980-01-02 00:00:00.000000000 Z",
        f"required_ruby_version: {at_least('3.0')}",
        f"required_rubygems_version: {at_least('0')}",
    ]
    return "\n".join([*lines, ""]).encode()


def write_gem(out: Path, contents: Contents) -> Path:
    """RubyGems loads an executable as Ruby, so exe/dotfill starts the binary."""
    system = f"{machine_of(contents.binary)}-{sys.platform}"
    entries = [
        *sources("ruby", "lib/**/*.rb"),
        *(entry._replace(mode=0o755) for entry in sources("ruby", "exe/*")),
        Entry("libexec/dotfill", contents.binary, 0o755),
        *files_of(ROOT, "README.md"),
        *contents.licenses,
    ]
    parts = [
        Entry("metadata.gz", compressed(gem_specification(contents.version, system, entries))),
        Entry("data.tar.gz", compressed(tar(entries))),
    ]
    sums = {"SHA256": {part.name: hashlib.sha256(part.data).hexdigest() for part in parts}}
    path = out / f"dotfill-{contents.version}-{system}.gem"
    path.write_bytes(tar([*parts, Entry("checksums.yaml.gz", compressed(json.dumps(sums).encode()))]))
    return path


def python_package() -> list[Entry]:
    return sorted([*sources("python", "dotfill/**/*.py"), *sources("python", "dotfill/py.typed")])


def wheel_metadata(version: str, licenses: list[Entry]) -> bytes:
    package = manifest()
    headers = [
        "Metadata-Version: 2.4",
        "Name: dotfill",
        f"Version: {version}",
        f"Summary: {package['description']}",
        f"License-Expression: {package['license']}",
        *(f"License-File: {entry.name}" for entry in licenses),
        "Requires-Python: >=3.8",
        *(f"Provides-Extra: {extra}" for extra in PYTHON_EXTRAS),
        *(f'Requires-Dist: {one}; extra == "{extra}"' for extra, needs in PYTHON_EXTRAS.items() for one in needs),
        "Description-Content-Type: text/markdown",
    ]
    return "\n".join([*headers, "", ""]).encode() + (ROOT / "README.md").read_bytes()


def record_line(entry: Entry) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(entry.data).digest()).rstrip(b"=")
    return f"{entry.name},sha256={digest.decode()},{len(entry.data)}\n"


def write_wheel(out: Path, contents: Contents) -> Path:
    version, binary, shared, licenses = contents
    name, tag = f"dotfill-{version}", f"py3-none-{wheel_platform(binary)}"
    info = f"{name}.dist-info"
    wheel = f"Wheel-Version: 1.0\nGenerator: dotfill\nRoot-Is-Purelib: false\nTag: {tag}\n"
    entries = [
        *python_package(),
        Entry(f"{name}.data/scripts/dotfill", binary, 0o755),
        *(Entry(f"{name}.data/data/{e.name}", e.data) for e in shared if e.name.endswith(".1")),
        *below(f"{info}/licenses", licenses),
        Entry(f"{info}/METADATA", wheel_metadata(version, licenses)),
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


def contents_of(paths: list[Path]) -> list[Contents]:
    """One for each binary, with this machine's first. Only the first one is run."""
    binaries = {path.resolve(): path.read_bytes() for path in paths}
    targets = {path: target_of(binary) for path, binary in binaries.items()}
    if len(set(targets.values())) < len(binaries):
        sys.exit("error: two binaries are for the same processor")
    paths = sorted(binaries, key=lambda path: targets[path] != host())
    command = command_for(paths[0])
    version = output_of(*command, "--version").decode().split()[1]
    third_party = Entry("LICENSES-THIRD-PARTY", notices.collect(list(targets.values())).encode())
    shared, licenses = shared_files(command), [*files_of(ROOT, *LICENSES), third_party]
    return [Contents(version, binaries[path], shared, licenses) for path in paths]


def binaries_for(arguments: argparse.Namespace) -> list[Path]:
    if not arguments.binary:
        targets = dict.fromkeys([host(), *arguments.target])
        if arguments.own_glibc and len(targets) > 1:
            sys.exit("error: another processor needs Zig; leave out --own-glibc")
        return [build(arguments.own_glibc, target=target) for target in targets]
    paths: list[Path] = arguments.binary
    for target in set(arguments.target) - {target_of(path.read_bytes()) for path in paths}:
        sys.exit(f"error: no --binary is for {target}")
    return paths


def main() -> None:
    parser = argparse.ArgumentParser(prog="tools/release", description=__doc__)
    parser.add_argument(
        "--target", type=linux_target, action="append", default=[], help="also pack for aarch64 or x86_64, on Linux"
    )
    parser.add_argument(
        "--binary", type=Path, action="append", help="pack this binary instead of building; one for each processor"
    )
    parser.add_argument("--own-glibc", action="store_true", help="build for this machine's glibc, without Zig")
    parser.add_argument(
        "--out", type=Path, default=ROOT / "target/dist", help="output folder (target/dist)"
    )
    arguments = parser.parse_args()
    try:
        builds = contents_of(binaries_for(arguments))
        os.makedirs(arguments.out, exist_ok=True)
        files = [write(arguments.out, one) for one in builds for write in (write_archive, write_wheel, write_gem)]
        files.append(write_npm_package(arguments.out, builds))
        print(*files, write_checksums(arguments.out, files), sep="\n")
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
