"""Draws a captured graph as an SVG diagram.

Each layer is a box, with a bar for its share of the FLOPs. A curve marks each skip connection.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from ...common.text import svg_text
from ...executor.program.outline import Layer

BOX_X = 90  # The space to the left of the boxes is for skip connections.
BOX_WIDTH = 420
BAR_WIDTH = 150
ROW_HEIGHT = 58
MARGIN = 24
STYLE = """text { font: 12px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.name { font-weight: 600 } .quiet { fill: #59636e } .box { fill: #f6f8fa; stroke: #d1d9e0 } .bar { fill: #0969da }
path { fill: none; stroke: #8c959f; stroke-width: 1.5 }"""


def draw(layers: Sequence[Layer], title: str) -> str:
    """Return the SVG document for these layers."""
    max_cost = max(layer.cost for layer in layers) or 1
    width = BOX_X + BOX_WIDTH + BAR_WIDTH + 2 * MARGIN
    height = 3 * MARGIN + ROW_HEIGHT * len(layers)
    boxes = "".join(_layer(layer, index, max_cost) for index, layer in enumerate(layers))
    curves = "".join(
        _curve(source, index) for index, layer in enumerate(layers) for source in layer.sources if source < index - 1
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}">'
        f'<style>{STYLE}</style><rect width="100%" height="100%" fill="white"/>'
        f'<text class="name" x="{BOX_X}" y="{MARGIN}">{svg_text(title)}</text>{curves}{boxes}</svg>\n'
    )


def _top(index: int) -> int:
    return 2 * MARGIN + ROW_HEIGHT * index


def _layer(layer: Layer, index: int, max_cost: int) -> str:
    top = _top(index)
    right = BOX_X + BOX_WIDTH
    operations = svg_text(operations_text(layer.operations, 52))
    trained = f"{layer.trained:,} trainable" if layer.trained else ""
    line = f'<path d="M{BOX_X + BOX_WIDTH // 2} {top}v-14"/>' if index - 1 in layer.sources else ""
    return (
        f'<g><rect class="box" x="{BOX_X}" y="{top}" width="{BOX_WIDTH}" height="{ROW_HEIGHT - 14}" rx="5"/>'
        f'<text class="name" x="{BOX_X + 10}" y="{top + 18}">{svg_text(layer.name)}</text>'
        f'<text class="quiet" x="{BOX_X + 10}" y="{top + 35}">{operations}</text>'
        f'<text x="{right - 10}" y="{top + 18}" text-anchor="end">{shape_text(layer.shape)}</text>'
        f'<text class="quiet" x="{right - 10}" y="{top + 35}" text-anchor="end">{trained}</text>'
        f'<rect class="bar" x="{right + 10}" y="{top + 8}" width="{BAR_WIDTH * layer.cost / max_cost:.1f}" height="8"/>'
        f'<text class="quiet" x="{right + 10}" y="{top + 35}">{layer.cost / 1e6:,.2f} MFLOP</text>'
        f"{line}</g>"
    )


def _curve(source: int, index: int) -> str:
    """Return the path of a skip connection. The more layers it skips, the further it bends to the left."""
    start = _top(source) + ROW_HEIGHT // 2 - 7
    end = _top(index) + ROW_HEIGHT // 2 - 7
    bend_x = BOX_X - min(BOX_X - 6, 14 * round(1 + 2 * math.log2(index - source)))
    return f'<path d="M{BOX_X} {start}C{bend_x} {start} {bend_x} {end} {BOX_X} {end}"/>'


def operations_text(operations: Sequence[str], max_chars: int) -> str:
    """Join the distinct operation names in order, truncated to `max_chars` characters."""
    text = ", ".join(dict.fromkeys(operations))
    return text if len(text) <= max_chars else f"{text[: max_chars - 1]}…"


def shape_text(shape: Sequence[int]) -> str:
    """Format a tensor's shape, as in '32 × 10'."""
    return " × ".join(map(str, shape)) or "1"
