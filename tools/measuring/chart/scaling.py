"""Draws the speed of jobs against the number of emulated cores."""

import itertools
import math

from svg import document, text

WIDTH, HEIGHT = 560, 280
LEFT, RIGHT, TOP, BOTTOM = 48, 380, 48, 230
COLOURS = ["#1d4ed8", "#c2410c", "#047857", "#7e22ce", "#a16207"]
LINE_HEIGHT = 16


def draw_speeds(cores: list[int], speeds: dict[str, list[float]]) -> str:
    """`speeds` has a ratio to the plain SQL for each job and each of `cores`, which ascend."""
    highest = math.ceil(max(map(max, speeds.values())))

    def x(count: int) -> float:
        return LEFT + (RIGHT - LEFT) * count / cores[-1]

    def y(speed: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * speed / highest

    parts = []
    for speed in range(0, highest + 1, math.ceil(highest / 8)):
        parts.append(f'<path d="M{LEFT} {y(speed):.0f}H{RIGHT}" stroke="#e5e7eb"/>')
        parts.append(text(LEFT - 8, y(speed) + 4, f"{speed}x", 'text-anchor="end"'))
    parts.append(f'<path d="M{LEFT} {y(1):.0f}H{RIGHT}" stroke="#6b7280" stroke-dasharray="4 4"/>')
    parts += [text(x(count), BOTTOM + 18, str(count), 'text-anchor="middle"') for count in cores]
    parts.append(text((LEFT + RIGHT) / 2, BOTTOM + 38, "cores (emulated)", 'text-anchor="middle"'))
    labels = [(y(1), "plain SQL, alone", "#6b7280")]
    for (job, ratios), colour in zip(speeds.items(), itertools.cycle(COLOURS)):
        points = [(x(count), y(ratio)) for count, ratio in zip(cores, ratios, strict=True)]
        path = "L".join(f"{across:.0f} {down:.0f}" for across, down in points)
        parts.append(f'<path d="M{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        parts += [f'<circle cx="{across:.0f}" cy="{down:.0f}" r="3.5" fill="{colour}"/>' for across, down in points]
        labels.append((y(ratios[-1]), f"{job}: {ratios[-1]:.1f}x", colour))
    # Each label stands at the end of its line, or below the label that is in its way.
    free = 0.0
    for wanted, label, colour in sorted(labels):
        free = max(wanted, free + LINE_HEIGHT)
        parts.append(text(RIGHT + 10, free + 4, label, f'fill="{colour}"'))
    return document(WIDTH, HEIGHT, LEFT, "Speed beside a writer, against the plain SQL", parts)
