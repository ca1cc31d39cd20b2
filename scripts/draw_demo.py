"""Draws what one run of `cyxnode demo` did, from `docs/pictures/demo.json`, for the manual.

With `--run`, the demo is run and recorded first. The diagram has a column for each phase of the job and a row for each
party. One SVG is for light pages and one for dark pages, both in GitHub's colours.
"""

from __future__ import annotations

import json
import math
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from statistics import fmean
from string import Template
from typing import Any
from xml.sax.saxutils import escape

PICTURES = Path(__file__).resolve().parent.parent / "docs" / "pictures"
RECORDED = PICTURES / "demo.json"
CYXNODE = Path(sys.executable).with_name("cyxnode")
CURVE_POINTS = 20

COLOURS = ("page", "ink", "quiet", "line", "work", "good")
SCHEMES = {
    "light": ("#ffffff", "#1f2328", "#59636e", "#d1d9e0", "#0969da", "#1a7f37"),
    "dark": ("#0d1117", "#f0f6fc", "#9198a1", "#3d444d", "#4493f8", "#3fb950"),
}
STYLE = Template("""
text { font: 13px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: $ink }
.title { font-size: 15px; font-weight: 600 } .name { font-weight: 600 } .figure { font-size: 22px; font-weight: 600 }
.quiet { fill: $quiet } .good { fill: $good } .money { font-variant-numeric: tabular-nums }
path { fill: none; stroke-linejoin: round; stroke-linecap: round } .line { stroke: $line }
.tick { stroke: $good; stroke-width: 2 } .curve { stroke: $work; stroke-width: 2 }
.area { fill: $work; fill-opacity: .12 } .winner { fill: $work; fill-opacity: .08 }
.bid { fill: $line } .won { fill: $work } .page { fill: $page; stroke: $line }
""")
WIDTH = 830
MARGIN = 24
# The left edges of the columns, except for the payments, which are aligned to the right.
AUCTION_X = 124
TRAINING_X = 318
VERIFICATION_X = 560
PAYMENT_X = WIDTH - MARGIN

HEADER_HEIGHT = 80
ROW_HEIGHT = 38
WORKER_ROW_HEIGHT = 124


def record() -> dict[str, Any]:
    """Run the demo, and return the data that the diagram shows."""
    screen, terminal = os.openpty()  # only a terminal shows the loss twice a second
    environment = {**os.environ, "TERM": "xterm", "COLUMNS": "200"}
    output = b""
    with subprocess.Popen(
        [CYXNODE, "demo", "--json"], stdout=subprocess.PIPE, stderr=terminal, env=environment
    ) as demo:
        os.close(terminal)
        try:
            while chunk := os.read(screen, 65536):
                output += chunk
        except OSError:  # A pseudo-terminal raises this when its last writer has exited.
            os.close(screen)
        assert demo.stdout is not None
        outcome = json.load(demo.stdout)
    receipt = json.loads(Path(outcome["receipt"]).read_text())
    audit = json.loads(subprocess.check_output([CYXNODE, "job", "audit", outcome["receipt"], "--json"]))
    shutil.rmtree(Path(outcome["receipt"]).parents[1])
    return extract_run(output.decode(), outcome, receipt, audit)


def extract_run(output: str, outcome: dict[str, Any], receipt: dict[str, Any], audit: dict[str, Any]) -> dict[str, Any]:
    """Extract the diagram's data from the demo's terminal output, outcome, receipt and audit."""
    text = re.sub(r"\x1b\[[\d;?]*[A-Za-z]", "", output)
    names = {node: name for name, node in re.findall(r"(node\d+) +(\w{32,44})", text)}
    losses = [float(loss) for loss in re.findall(r"  loss ([\d.]+)", text)]
    if len(losses) < 5:
        sys.exit("the live progress broke off, as it may on a busy machine: run this again")
    losses = [loss for loss in losses for _ in range(CURVE_POINTS)]  # Every point of the curve needs a value.
    before = outcome["balances_before"]
    after = outcome["balances_after"]
    return {
        "timeline_ms": outcome["timeline_ms"],
        "budget_cyx": audit["limit_micro_cyx"] / 1e6,
        "price_cyx": receipt["price_micro_cyx"] / 1e6,
        "accuracy": outcome["validation_metrics"]["accuracy"],
        "worker": names[receipt["worker"]],
        "jurors": sorted(names[node] for node in receipt["verified_by"]),
        "bids_cyx": {names[bid["bidder"]]: bid["price_micro_cyx"] / 1e6 for bid in audit["ranking"]},
        "changes_cyx": {
            name: sum(after[name][part] - balance[part] for part in ("micro_cyx", "stake_micro_cyx")) / 1e6
            for name, balance in before.items()
        },
        "losses": [
            round(fmean(losses[len(losses) * i // CURVE_POINTS : len(losses) * (i + 1) // CURVE_POINTS]), 4)
            for i in range(CURVE_POINTS)
        ],
    }


def draw(run: dict[str, Any], scheme: str) -> str:
    """Return the whole diagram as SVG."""
    nodes = [name for name in run["changes_cyx"] if name not in ("requester", "treasury")]
    nodes.sort(key=lambda name: (name != run["worker"], name not in run["jurors"], name))
    rows = ["requester", *nodes, "treasury"]
    shapes = _head(run["timeline_ms"])
    y = HEADER_HEIGHT
    for name, above in zip(rows, ["", *rows], strict=False):
        height = WORKER_ROW_HEIGHT if name == run["worker"] else ROW_HEIGHT
        if run["worker"] not in (name, above):
            shapes.append(_path("line", (MARGIN, y), (PAYMENT_X, y)))
        shapes += _row(run, name, y, height)
        y += height
    style = STYLE.substitute(dict(zip(COLOURS, SCHEMES[scheme], strict=True)))
    page = _box(0.5, 0.5, WIDTH - 1, y + 9, "page", 12)
    size = f'viewBox="0 0 {WIDTH} {y + 10}" width="{WIDTH}" height="{y + 10}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size}>\n<style>{style}</style>'
    return "\n".join((opening, page, *shapes, "</svg>\n"))


def _head(at_ms: dict[str, int]) -> list[str]:
    def seconds(start: str, end: str) -> str:
        return f"{(at_ms[end] - at_ms[start]) / 1000:.1f} s"

    parts = (
        (MARGIN, "One job", seconds("submitted", "completed")),
        (AUCTION_X, "Auction", f"{seconds('submitted', 'awarded')}, by signed bids"),
        (TRAINING_X, "Training", f"{seconds('awarded', 'claimed')}, by the winner"),
        (VERIFICATION_X, "Verification", f"{seconds('claimed', 'paid')}, by jurors"),
    )
    return [
        *(_text(x, 34, title, "title") + _text(x, 55, subtitle, "quiet") for x, title, subtitle in parts),
        _text(PAYMENT_X, 34, "Pay", "title", "end") + _text(PAYMENT_X, 55, "CYX", "quiet", "end"),
    ]


def _row(run: dict[str, Any], name: str, y: float, height: float) -> list[str]:
    """Return the shapes of one party's row: its part in each phase, and the change of its balance."""
    is_worker = name == run["worker"]
    is_juror = name in run["jurors"]
    bid = run["bids_cyx"].get(name)
    change = run["changes_cyx"][name]
    baseline = y + height / 2 + 4.5
    shapes = [_box(8, y, WIDTH - 16, height, "winner", 8), *_training(run, y)] if is_worker else []
    shapes.append(_text(MARGIN, baseline, name.replace("requester", "buyer"), "name"))
    if name == "requester":
        shapes.append(_text(AUCTION_X, baseline, f"pays {run['budget_cyx']:g} CYX at most"))
        shapes.append(_text(VERIFICATION_X, baseline, "gets model and receipt"))
    if bid is not None:
        length = 84 * bid / max(run["bids_cyx"].values())
        shapes.append(_box(AUCTION_X, baseline - 10, length, 11, "won" if is_worker else "bid", 2))
        shapes.append(_text(AUCTION_X + length + 8, baseline, f"{bid:.3f}", "" if is_worker else "quiet"))
    if is_worker:
        shapes.append(_text(AUCTION_X, baseline + 22, f"wins at {run['price_cyx']:.3f}", "quiet"))
    if is_worker or name == "treasury":
        shapes.append(_text(VERIFICATION_X, baseline, f"earns {100 * change / run['price_cyx']:.0f} % of the price"))
    if is_juror:
        shapes.append(
            _path(
                "tick",
                (VERIFICATION_X + 1, baseline - 4),
                (VERIFICATION_X + 5, baseline),
                (VERIFICATION_X + 12, baseline - 9),
            )
        )
        shapes.append(_text(VERIFICATION_X + 22, baseline, "random juror: approves"))
    style = "good" if change > 0 else ""
    if not change:
        style = "quiet"
    shapes.append(
        _text(PAYMENT_X, baseline, f"{change:+.4f}".replace("-", "\u2212") if change else "0", f"money {style}", "end")
    )
    return shapes


def _training(run: dict[str, Any], y: float) -> list[str]:
    """Return the shapes of the loss curve, on a logarithmic scale, and of the final accuracy."""
    right = VERIFICATION_X - 36
    top = y + 18
    bottom = y + WORKER_ROW_HEIGHT - 16
    logs = [math.log(loss) for loss in run["losses"]]
    points = [
        (
            TRAINING_X + (right - TRAINING_X) * i / (len(logs) - 1),
            top + (bottom - 6 - top) * (max(logs) - log) / (max(logs) - min(logs)),
        )
        for i, log in enumerate(logs)
    ]
    return [
        _text(TRAINING_X + 8, bottom - 8, "loss", "quiet"),
        _path("area", (TRAINING_X, bottom), *points, (right, bottom)),
        _path("curve", *points),
        _text(right, top + 12, f"{100 * run['accuracy']:.1f} %", "figure", "end"),
        _text(right, top + 30, "validation accuracy", "quiet", "end"),
    ]


def _text(x: float, y: float, words: str, style: str = "", anchor: str = "start") -> str:
    return f'<text x="{x:g}" y="{y:g}" class="{style}" text-anchor="{anchor}">{escape(words)}</text>'


def _path(style: str, *points: tuple[float, float]) -> str:
    return f'<path class="{style}" d="M{" ".join(f"{x:.1f},{y:.1f}" for x, y in points)}"/>'


def _box(x: float, y: float, width: float, height: float, style: str, radius: float) -> str:
    return f'<rect class="{style}" x="{x:g}" y="{y:g}" width="{width:.1f}" height="{height:g}" rx="{radius:g}"/>'


def main(arguments: list[str]) -> None:
    if "--run" in arguments:
        RECORDED.write_text(json.dumps(record(), indent=1) + "\n")
    run = json.loads(RECORDED.read_text())
    for scheme in SCHEMES:
        (PICTURES / f"demo-{scheme}.svg").write_text(draw(run, scheme))


if __name__ == "__main__":
    main(sys.argv[1:])
