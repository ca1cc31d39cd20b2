"""How a training went, as a picture: one panel a metric, a line for what was trained on, dots for what was held out.

matplotlib draws it for those who have it. All others get an SVG, which a notebook shows as well.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from os import PathLike
from pathlib import Path
from typing import Any

from ...common.text import plain, svg_text
from ...scheduler.contract.training_metrics import STANDARD

Row = Mapping[str, float]
Points = list[tuple[float, float]]
HELD_OUT = "validation_"  # begins the names of metrics on held-out data
DERIVED = "batch_time_ms", "total_time_ms", *(f"{kind}_{name}" for kind in ("batch", "epoch") for name in STANDARD)
"""Times, and other views of metrics that a row has anyway."""
NO_METRIC = ("step", "epoch", "learning_rate", *DERIVED)
WIDTH = 420
HEIGHT = 260
MARGIN = 48


@dataclass(frozen=True, slots=True)
class Panel:
    """One metric over the steps."""

    name: str
    trained: Points
    held_out: Points


def panels(rows: Sequence[Row]) -> list[Panel]:
    """One for each metric, in the order in which they first came."""
    names = dict.fromkeys(name.removeprefix(HELD_OUT) for row in rows for name in row if name not in NO_METRIC)
    return [Panel(name, _points(rows, name), _points(rows, HELD_OUT + name)) for name in names]


def _points(rows: Sequence[Row], name: str) -> Points:
    return [(row["step"], row[name]) for row in rows if name in row]


def draw(rows: Sequence[Row]) -> Any:
    """A figure of matplotlib's, or a Drawing; both have `savefig`."""
    found = panels(rows)
    return _figure(found) if find_spec("matplotlib") else Drawing(svg(found))


def _figure(found: Sequence[Panel]) -> Any:
    from matplotlib import pyplot

    figure, axes = pyplot.subplots(1, max(1, len(found)), figsize=(4.8 * max(1, len(found)), 3.2), squeeze=False)
    for panel, axis in zip(found, axes[0], strict=False):
        axis.plot(*zip(*panel.trained, strict=True) if panel.trained else ((), ()), label="training")
        if panel.held_out:
            axis.plot(*zip(*panel.held_out, strict=True), "o", label="validation")
        axis.set_title(plain(panel.name))
        axis.set_xlabel("step")
        axis.legend()
    figure.tight_layout()
    pyplot.close(figure)  # or a notebook would show it twice
    return figure


@dataclass(frozen=True, slots=True)
class Drawing:
    """A picture as SVG."""

    svg: str

    def savefig(self, path: str | PathLike[str]) -> None:
        """Write it to a file."""
        Path(path).write_text(self.svg, encoding="utf-8")

    def _repr_svg_(self) -> str:
        return self.svg


def svg(found: Sequence[Panel]) -> str:
    """All panels side by side."""
    drawn = [f'<g transform="translate({number * WIDTH} 0)">{_panel(one)}</g>' for number, one in enumerate(found)]
    width = WIDTH * max(1, len(found))
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{HEIGHT}" font-family="sans-serif"'
    return f'{head} font-size="12"><rect width="100%" height="100%" fill="white"/>{"".join(drawn)}</svg>'


def _panel(panel: Panel) -> str:
    points = [*panel.trained, *panel.held_out]
    (left, right), (low, high) = (_range([point[side] for point in points]) for side in (0, 1))
    across = (WIDTH - 2 * MARGIN) / (right - left)
    up = (HEIGHT - 2 * MARGIN) / (high - low)

    def place(point: tuple[float, float]) -> tuple[float, float]:
        return MARGIN + across * (point[0] - left), HEIGHT - MARGIN - up * (point[1] - low)

    line = " ".join(f"{x:.1f},{y:.1f}" for x, y in map(place, panel.trained))
    dots = "".join(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" fill="#d9480f"/>' for x, y in map(place, panel.held_out))
    end = WIDTH - MARGIN
    floor = HEIGHT - MARGIN
    return (
        f'<path d="M{MARGIN} {MARGIN}V{floor}H{end}" fill="none" stroke="#888"/>'
        f'<text x="{MARGIN}" y="{MARGIN - 16}" font-weight="bold">{svg_text(panel.name)}</text>'
        f'<text x="{MARGIN - 6}" y="{MARGIN + 4}" text-anchor="end">{high:.3g}</text>'
        f'<text x="{MARGIN - 6}" y="{floor}" text-anchor="end">{low:.3g}</text>'
        f'<text x="{MARGIN}" y="{floor + 18}">{left:.0f}</text>'
        f'<text x="{end}" y="{floor + 18}" text-anchor="end">step {right:.0f}</text>'
        f'<polyline points="{line}" fill="none" stroke="#1864ab" stroke-width="1.5"/>{dots}'
    )


def _range(values: list[float]) -> tuple[float, float]:
    """Lowest and highest, never equal."""
    low = min(values, default=0.0)
    high = max(values, default=1.0)
    return (low, high) if high > low else (low - 0.5, low + 0.5)
