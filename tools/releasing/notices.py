"""The licences of the libraries in the binary, read from the sources that Cargo has built it from."""

import html
import json
import re
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from toolchain import ZIG_FOLDER, output_of

LICENSE_FILE = re.compile(r"(licen[cs]e|unlicense|copying|copyright|notice)(?!.*\.(rs|py|toml|sh|c|h)$)", re.IGNORECASE)
#: What Zig links statically in place of libgcc_s, and where its package has the licences.
ZIG_RUNTIME = {"The compiler runtime of Zig": "LICENSE", "libunwind of LLVM": "lib/libunwind/LICENSE.TXT"}
INTRODUCTION = """\
The dotfill binary includes the libraries below, and the standard library of Rust. It also includes SQLite and the IANA
time zone database, which are in the public domain. Where a library offers several licences, all its texts are given.
"""


def linked_packages(targets: list[str]) -> list[dict[str, Any]]:
    """Without tests' dependencies, build scripts and macros, of which the binary has no code."""
    flags = ["--edges=normal,no-proc-macro", "--prefix=none", "--format={p}", *(f"--target={one}" for one in targets)]
    tree = output_of("cargo", "tree", "--locked", *flags)
    linked = {tuple(line.split()[:2]) for line in tree.decode().splitlines()}
    platforms = (f"--filter-platform={one}" for one in targets)
    metadata = output_of("cargo", "metadata", "--locked", "--format-version=1", *platforms)
    libraries = (package for package in json.loads(metadata)["packages"] if package["source"])
    packages = (package for package in libraries if (package["name"], f"v{package['version']}") in linked)
    return sorted(packages, key=lambda package: (package["name"], package["version"]))


def texts_of(package: dict[str, Any]) -> list[str]:
    """Also those in subfolders, where a crate keeps the C library that it bundles."""
    paths = sorted(Path(package["manifest_path"]).parent.rglob("*"))
    files = (p for p in paths if (LICENSE_FILE.match(p.name) or p.parent.name.lower() == "licenses") and p.is_file())
    texts = (file.read_text("utf-8", errors="replace").strip() for file in files)
    # A link to a file outside the crate is published as that file's name.
    return [text for text in texts if not re.fullmatch(r"\S*", text)]


def standard_library() -> str:
    root = Path(output_of("rustc", "--print", "sysroot").decode().strip())
    for path in root.glob("share/doc/rust*/COPYRIGHT-library.html"):
        text = html.unescape(re.sub(r"<[^>]*>", "", path.read_text("utf-8")))
        return re.sub(r"\n\s*\n", "\n\n", text).strip()
    return "Copyright The Rust Project Developers. Licensed under MIT OR Apache-2.0; see LICENSE-APACHE."


def zig_runtime() -> dict[str, str]:
    """The licences by library; none if this checkout has never built with Zig."""
    packages = ZIG_FOLDER.glob("lib/*/site-packages/ziglang")
    return {name: (zig / path).read_text("utf-8").strip() for zig in packages for name, path in ZIG_RUNTIME.items()}


def collect(targets: list[str]) -> str:
    """Each library with its licence, then each distinct text once."""
    users: dict[str, list[str]] = defaultdict(list)
    lines = []
    for package in linked_packages(targets):
        name, texts = f"{package['name']} {package['version']}", texts_of(package)
        if not texts and not re.search(r"(^|OR |/)Apache-2\.0($| OR|/)", package["license"] or ""):
            sys.exit(f"error: {name} ({package['license']}) has no licence file, so its terms cannot be included")
        lines.append(f"{name}: {package['license']}" + ("" if texts else "; see LICENSE-APACHE"))
        for text in dict.fromkeys(texts):
            users[text].append(name)
    users[standard_library()].append("The standard library of Rust")
    for name, text in zig_runtime().items():
        users[text].append(f"{name}, if Zig has linked the binary")
    sections = (f"{'=' * 100}\n{', '.join(names)}\n{'=' * 100}\n\n{text}\n" for text, names in users.items())
    return "\n".join([INTRODUCTION, *lines, "", *sections])
