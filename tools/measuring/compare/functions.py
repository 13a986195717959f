"""The functions of the comparison. As a program, the rival: create_function and one UPDATE.

python3 functions.py DATABASE    runs the UPDATE
python3 functions.py             prints the microseconds that one call of fold takes
"""

import re
import sqlite3
import sys
import time
import timeit
import unicodedata

# The comparison sets this so that a call of fold takes about 5 us on the machine at hand.
PADDING = range(0)


def fold(text: str) -> str:
    """Returns a search key: lower case, without accents, with one space between words."""
    for _ in PADDING:
        pass
    letters = (c for c in unicodedata.normalize("NFKD", text) if not unicodedata.combining(c))
    return " ".join(re.findall(r"[^\W_]+", "".join(letters).casefold()))


def wait(text: str) -> str:
    """Stands for a request to a service."""
    time.sleep(0.02)
    return text


def large(text: str) -> bytes:
    """Returns about as much as an embedding of 1536 dimensions."""
    return text.encode() * 70


if __name__ == "__main__":
    if len(sys.argv) > 1:
        connection = sqlite3.connect(sys.argv[1], isolation_level=None)
        connection.execute("PRAGMA synchronous = NORMAL")
        connection.create_function("fold", 1, fold)
        connection.execute("UPDATE machines SET owner = fold(app)")
        connection.close()
    else:
        print(timeit.timeit("fold('app-01234')", number=200_000, globals=globals()) * 5)
