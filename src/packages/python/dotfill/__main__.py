"""`python -m dotfill`: runs the wheel's binary, even if the environment is not on the PATH."""

import os
import sys

from ._commands import binary

if __name__ == "__main__":
    try:
        os.execv(binary(), ["dotfill", *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"error: {error}")
