"""Plays the histories of `tool_twin` with the migrators of sqlx and Diesel, which are compiled on the first call."""

from harness import main
from tool_twin import Diesel, Sqlx, install, play_with


def play(history):
    play_with(history, (Diesel if history.seed % 2 else Sqlx)(ROOT))


if __name__ == "__main__":
    ROOT = install("--compiled")
    main(play)
