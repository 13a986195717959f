"""`python -m dotfill`: runs the wheel's binary, even if the environment is not on the PATH."""

import os
import sys
from importlib.metadata import files


def main() -> None:
    for file in files("dotfill") or []:
        if file.name == "dotfill":
            os.execv(str(file.locate()), ["dotfill", *sys.argv[1:]])
    sys.exit("error: the dotfill binary is missing; reinstall the package")


if __name__ == "__main__":
    main()
