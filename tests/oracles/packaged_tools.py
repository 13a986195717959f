"""Plays the histories of `tool_twin` with the tools that npm has: dbmate and Drizzle."""

from harness import main
from tool_twin import Dbmate, Drizzle, install, play_with


def play(history):
    play_with(history, (Drizzle if history.seed % 6 == 5 else Dbmate)(ROOT))


if __name__ == "__main__":
    ROOT = install()
    main(play)
