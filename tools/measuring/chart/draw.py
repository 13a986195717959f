"""Draws the waits in `dotfill demo --json`, or the speeds of `tools/throughput`, from standard input as SVG."""

import json
import math
import sys
from dataclasses import dataclass
from typing import Any

from scaling import draw_speeds
from svg import document, text

WIDTH, HEIGHT = 820, 330
LEFT, RIGHT, TOP, BOTTOM = 70, 800, 78, 286
# The vertical axis is logarithmic, in powers of ten of a second.
LOWEST_EXPONENT = -4
SERIES = [("plain", "One transaction", "#c2410c"), ("dotfill", "dotfill", "#1d4ed8")]


@dataclass
class Axes:
    """Maps seconds since the start, and seconds of waiting, to pixels."""

    seconds: int
    highest_exponent: int

    def x(self, second: float) -> float:
        return LEFT + (RIGHT - LEFT) * second / self.seconds

    def y(self, wait: float) -> float:
        exponent = math.log10(max(wait, 10**LOWEST_EXPONENT))
        share = (exponent - LOWEST_EXPONENT) / (self.highest_exponent - LOWEST_EXPONENT)
        return BOTTOM - (BOTTOM - TOP) * share


def duration(seconds: float) -> str:
    return f"{seconds:.2g} s" if seconds >= 0.9995 else f"{seconds * 1000:.3g} ms"


def grid(axes: Axes) -> list[str]:
    parts = []
    for exponent in range(LOWEST_EXPONENT, axes.highest_exponent + 1):
        y = axes.y(10**exponent)
        parts.append(f'<path d="M{LEFT} {y:.0f}H{RIGHT}" stroke="#e5e7eb"/>')
        parts.append(text(LEFT - 8, y + 4, duration(10**exponent), 'text-anchor="end"'))
    for second in range(0, axes.seconds + 1, math.ceil(axes.seconds / 10)):
        parts.append(text(axes.x(second), BOTTOM + 18, f"{second} s", 'text-anchor="middle"'))
    caption = "time since the migration started; one dot per write"
    return [*parts, text((LEFT + RIGHT) / 2, BOTTOM + 36, caption, 'text-anchor="middle"')]


def dots(axes: Axes, waits: list[tuple[float, float]], colour: str) -> str:
    path = "".join(f"M{axes.x(due):.1f} {axes.y(wait):.1f}h0" for due, wait in waits)
    return f'<path d="{path}" stroke="{colour}" stroke-width="3.5" stroke-linecap="round"/>'


def draw_waits(measured: dict[str, Any]) -> str:
    trials = [measured[key] for key, _, _ in SERIES]
    axes = Axes(
        math.ceil(max(trial["waits"][-1][0] for trial in trials)) or 1,
        max(0, math.ceil(math.log10(max(trial["wait_max_seconds"] for trial in trials)))),
    )
    title = f"How long the application's writes wait during a rebuild of {measured['rows']:,} rows"
    parts = grid(axes)
    for line, (trial, (_, name, colour)) in enumerate(zip(trials, SERIES, strict=False)):
        p99, longest = (duration(trial[f"wait_{key}_seconds"]) for key in ("p99", "max"))
        legend = f"{name}: p99 {p99}, longest {longest}; done in {duration(trial['seconds'])}"
        parts.append(text(LEFT, 45 + 18 * line, f"&#9679; {legend}", f'fill="{colour}"'))
        parts.append(dots(axes, trial["waits"], colour))
    return document(WIDTH, HEIGHT, LEFT, title, parts)


def main() -> None:
    try:
        given = json.load(sys.stdin)
        print(draw_speeds(given["cores"], given["speeds"]) if "speeds" in given else draw_waits(given["sql"]))
    except (ValueError, KeyError, TypeError):
        sys.exit("error: standard input is not the output of `dotfill demo --json`")


if __name__ == "__main__":
    main()
