"""`cyxnode job adapter`: turns the result of a packed fine-tuning into a PEFT adapter."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ..options.settings import buyer_options


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("weights", type=click.Path())
@click.option("--output", type=click.Path(path_type=Path), required=True, help="Folder for the adapter.")
@buyer_options
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def adapter(file: Path, weights: str, output: Path, identity: Path, as_json: bool) -> int:
    """Write the adapter of a packed fine-tuning. FILE is from `finetune --pack`, and WEIGHTS is that job's result
    file, run name or id."""
    from ...client.requester.packed import read_packed_with_adapter
    from ...client.requester.packed_adapter import write_packed_adapter
    from ...client.requester.run_files import path_or_run

    weights_file = path_or_run(weights, "weights", identity, field="weights")
    request, archive = read_packed_with_adapter(file)
    folder = write_packed_adapter(request, archive, weights_file, output)
    click.echo(json.dumps({"adapter": str(folder)}) if as_json else f"saved {folder}")
    return 0
