"""A captured program as an SVG: a box for each layer from top to bottom, as wide a bar beside it as its share of the
work, and a curve for each result that passes some layers by."""

from __future__ import annotations

import math
from collections.abc import Sequence

from ...common.text import svg_text
from ...executor.program.outline import Layer

LEFT, BOX, BAR, ROW, MARGIN = 90, 420, 150, 58, 24  # of all curves, a box and the longest bar; and heights
STYLE = """text { font: 12px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.name { font-weight: 600 } .quiet { fill: #59636e } .box { fill: #f6f8fa; stroke: #d1d9e0 } .bar { fill: #0969da }
path { fill: none; stroke: #8c959f; stroke-width: 1.5 }"""


def draw(layers: Sequence[Layer], title: str) -> str:
    """The whole picture."""
    most = max(layer.cost for layer in layers) or 1
    height = 3 * MARGIN + ROW * len(layers)
    drawn = "".join(_layer(layer, place, most) for place, layer in enumerate(layers))
    curves = "".join(
        _curve(source, place) for place, layer in enumerate(layers) for source in layer.sources if source < place - 1
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{LEFT + BOX + BAR + 2 * MARGIN}" height="{height}">'
        f'<style>{STYLE}</style><rect width="100%" height="100%" fill="white"/>'
        f'<text class="name" x="{LEFT}" y="{MARGIN}">{svg_text(title)}</text>{curves}{drawn}</svg>\n'
    )


def _top(place: int) -> int:
    return 2 * MARGIN + ROW * place


def _layer(layer: Layer, place: int, most: int) -> str:
    top = _top(place)
    right = LEFT + BOX
    said = svg_text(brief(layer.operations, 52))
    trained = f"{layer.trained:,} trainable" if layer.trained else ""
    line = f'<path d="M{LEFT + BOX // 2} {top}v-14"/>' if place - 1 in layer.sources else ""
    return (
        f'<g><rect class="box" x="{LEFT}" y="{top}" width="{BOX}" height="{ROW - 14}" rx="5"/>'
        f'<text class="name" x="{LEFT + 10}" y="{top + 18}">{svg_text(layer.name)}</text>'
        f'<text class="quiet" x="{LEFT + 10}" y="{top + 35}">{said}</text>'
        f'<text x="{right - 10}" y="{top + 18}" text-anchor="end">{sides(layer.shape)}</text>'
        f'<text class="quiet" x="{right - 10}" y="{top + 35}" text-anchor="end">{trained}</text>'
        f'<rect class="bar" x="{right + 10}" y="{top + 8}" width="{BAR * layer.cost / most:.1f}" height="8"/>'
        f'<text class="quiet" x="{right + 10}" y="{top + 35}">{layer.cost / 1e6:,.2f} MFLOP</text>'
        f"{line}</g>"
    )


def _curve(source: int, place: int) -> str:
    """Further to the left, the more layers it passes by."""
    start = _top(source) + ROW // 2 - 7
    end = _top(place) + ROW // 2 - 7
    out = LEFT - min(LEFT - 6, 14 * round(1 + 2 * math.log2(place - source)))
    return f'<path d="M{LEFT} {start}C{out} {start} {out} {end} {LEFT} {end}"/>'


def brief(operations: Sequence[str], most: int) -> str:
    """Names in their order, each once, cut to `most` letters."""
    text = ", ".join(dict.fromkeys(operations))
    return text if len(text) <= most else f"{text[: most - 1]}…"


def sides(shape: Sequence[int]) -> str:
    """As people write the shape of a tensor."""
    return " × ".join(map(str, shape)) or "1"
