"""Implements --show and --diagram, which present a captured graph layer by layer."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...common.files import write_output
from ...common.text import plain, unmarked
from ...executor.program.check import read_program
from ...executor.program.outline import Layer, outline
from ...protocol.errors import file_errors
from .picture import draw, operations_text, shape_text

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob
    from ...prepare.jobs.job_request import CachedJob

LAYERS_MAX = 40  # Above this number, submodules are merged into their parents.


def show(job: PreparedJob | CachedJob, title: str, diagram: Path | None, *, as_json: bool) -> int:
    """Print the layers of a training step, and write a diagram to `diagram` if it is given. Nothing is sent."""
    program = read_program(job.blobs[job.order.program])
    layers = outline(program.document, program.training, LAYERS_MAX)
    if diagram is not None:
        with file_errors(diagram, field="picture", fix="choose another file"):
            write_output(diagram, draw(layers, title))
    if as_json:
        click.echo(json.dumps([asdict(layer) for layer in layers]))
        return 0
    _print_layers(layers)
    click.echo(
        f"{sum(layer.trained for layer in layers):,} trainable parameters; a batch of "
        f"{program.training.rows} takes {program.training.operations / 1e6:,.1f} MFLOP forward and twice that "
        "backward. Nothing was sent"
    )
    return 0


def _print_layers(layers: list[Layer]) -> None:
    from rich.console import Console
    from rich.table import Table

    table = Table(box=None, padding=(0, 2, 0, 0))
    table.add_column("layer", no_wrap=True)
    table.add_column("operations")
    table.add_column("output", no_wrap=True)
    table.add_column("trainable", justify="right", no_wrap=True)
    table.add_column("MFLOP", justify="right", no_wrap=True)
    for layer in layers:
        cells = unmarked(plain(layer.name)), operations_text(layer.operations, 48), shape_text(layer.shape)
        table.add_row(*cells, f"{layer.trained:,}" if layer.trained else "", f"{layer.cost / 1e6:,.2f}")
    Console(highlight=False).print(table)
