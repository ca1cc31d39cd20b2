"""Plots training metrics: one panel per metric, with a line for training values and dots for validation values.

It uses matplotlib if that is installed. Otherwise it produces an SVG, which notebooks also display.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from os import PathLike
from pathlib import Path
from typing import Any

from ...common.files import write_output
from ...common.text import plain, svg_text
from ...scheduler.contract.training_metrics import STANDARD

Row = Mapping[str, float]
Points = list[tuple[float, float]]
VALIDATION_PREFIX = "validation_"
DERIVED = "batch_time_ms", "total_time_ms", *(f"{kind}_{name}" for kind in ("batch", "epoch") for name in STANDARD)
"""Timings, and variants of metrics that a row already has under their plain names."""
NOT_PLOTTED = ("step", "epoch", "learning_rate", *DERIVED)
WIDTH = 420
HEIGHT = 260
MARGIN = 48


@dataclass(frozen=True, slots=True)
class Panel:
    """The (step, value) points of one metric."""

    name: str
    training: Points
    validation: Points


def panels(rows: Sequence[Row]) -> list[Panel]:
    """Return one panel per metric, in order of first appearance."""
    names = dict.fromkeys(
        name.removeprefix(VALIDATION_PREFIX) for row in rows for name in row if name not in NOT_PLOTTED
    )
    return [Panel(name, _points(rows, name), _points(rows, VALIDATION_PREFIX + name)) for name in names]


def _points(rows: Sequence[Row], name: str) -> Points:
    return [(row["step"], row[name]) for row in rows if name in row]


def draw(rows: Sequence[Row]) -> Any:
    """Return a matplotlib figure, or a `Drawing` if matplotlib is missing. Both have `savefig`."""
    metric_panels = panels(rows)
    return _figure(metric_panels) if find_spec("matplotlib") else Drawing(svg(metric_panels))


def _figure(metric_panels: Sequence[Panel]) -> Any:
    from matplotlib import pyplot

    figure, axes = pyplot.subplots(
        1, max(1, len(metric_panels)), figsize=(4.8 * max(1, len(metric_panels)), 3.2), squeeze=False
    )
    for panel, axis in zip(metric_panels, axes[0], strict=False):
        axis.plot(*zip(*panel.training, strict=True) if panel.training else ((), ()), label="training")
        if panel.validation:
            axis.plot(*zip(*panel.validation, strict=True), "o", label="validation")
        axis.set_title(plain(panel.name))
        axis.set_xlabel("step")
        axis.legend()
    figure.tight_layout()
    pyplot.close(figure)  # or a notebook would show it twice
    return figure


@dataclass(frozen=True, slots=True)
class Drawing:
    """An SVG plot that can be saved, or displayed in a notebook."""

    svg: str

    def savefig(self, path: str | PathLike[str]) -> None:
        """Write the SVG to `path`."""
        write_output(Path(path), self.svg)

    def _repr_svg_(self) -> str:
        return self.svg


def svg(metric_panels: Sequence[Panel]) -> str:
    """Render the panels in one row of an SVG document."""
    groups = [
        f'<g transform="translate({number * WIDTH} 0)">{_render_panel(panel)}</g>'
        for number, panel in enumerate(metric_panels)
    ]
    width = WIDTH * max(1, len(metric_panels))
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{HEIGHT}" font-family="sans-serif"'
    return f'{head} font-size="12"><rect width="100%" height="100%" fill="white"/>{"".join(groups)}</svg>'


def _render_panel(panel: Panel) -> str:
    points = [*panel.training, *panel.validation]
    left, right = _range([step for step, _ in points])
    low, high = _range([value for _, value in points])
    x_scale = (WIDTH - 2 * MARGIN) / (right - left)
    y_scale = (HEIGHT - 2 * MARGIN) / (high - low)

    def to_pixels(point: tuple[float, float]) -> tuple[float, float]:
        return MARGIN + x_scale * (point[0] - left), HEIGHT - MARGIN - y_scale * (point[1] - low)

    line = " ".join(f"{x:.1f},{y:.1f}" for x, y in map(to_pixels, panel.training))
    dots = "".join(
        f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" fill="#d9480f"/>' for x, y in map(to_pixels, panel.validation)
    )
    end = WIDTH - MARGIN
    bottom = HEIGHT - MARGIN
    return (
        f'<path d="M{MARGIN} {MARGIN}V{bottom}H{end}" fill="none" stroke="#888"/>'
        f'<text x="{MARGIN}" y="{MARGIN - 16}" font-weight="bold">{svg_text(panel.name)}</text>'
        f'<text x="{MARGIN - 6}" y="{MARGIN + 4}" text-anchor="end">{high:.3g}</text>'
        f'<text x="{MARGIN - 6}" y="{bottom}" text-anchor="end">{low:.3g}</text>'
        f'<text x="{MARGIN}" y="{bottom + 18}">{left:.0f}</text>'
        f'<text x="{end}" y="{bottom + 18}" text-anchor="end">step {right:.0f}</text>'
        f'<polyline points="{line}" fill="none" stroke="#1864ab" stroke-width="1.5"/>{dots}'
    )


def _range(values: list[float]) -> tuple[float, float]:
    """Return the lower and upper limit of an axis. They always differ, even if all values are equal."""
    low = min(values, default=0.0)
    high = max(values, default=1.0)
    return (low, high) if high > low else (low - 0.5, low + 0.5)
