"""Runs Cargo for another platform, and installs below target/ what that needs.

    tools/cross aarch64-unknown-linux-gnu build --release
    tools/cross aarch64-apple-darwin clippy -- -D warnings

`build` needs a Linux target: Zig compiles the C code and links. Every other command only reads the Rust code.
"""

import os
import subprocess
import sys

from toolchain import ROOT, standard_library, zig_build


def without_c_compiler(target: str) -> dict[str, str]:
    """Lets build scripts succeed without compiling C, which for macOS would need Apple's SDK."""
    name = target.replace("-", "_")
    return {f"CC_{name}": "true", f"AR_{name}": "true"}


def main() -> None:
    if len(sys.argv) < 3 or sys.argv[1].startswith("-"):
        print(__doc__, file=sys.stderr)
        sys.exit(2)
    target, verb, *arguments = sys.argv[1:]
    try:
        variables = standard_library(target)
        if verb == "build":
            command, more = zig_build(target)
        else:
            command, more = ["cargo", verb, "--target", target], without_c_compiler(target)
        # Compiling the standard library changes what build scripts see, so it gets a folder of its own.
        variables["CARGO_TARGET_DIR"] = os.path.join(os.environ.get("CARGO_TARGET_DIR", "target"), "cross")
        os.chdir(ROOT)
        os.execvpe(command[0], [*command, "--locked", *arguments], {**os.environ, **variables, **more})
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
