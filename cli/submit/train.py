"""`cyxnode submit`: `submit train` is one job from a Python file to its receipt, `submit predict` (predict.py) one from
examples to outputs, `submit infer` (infer.py) one from prompts to answers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...protocol.precision import PRECISIONS
from ...protocol.units import Precision
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import bundled, profile_options
from .infer import submit_infer
from .options import SubmitOptions, max_cost_option
from .placing import place
from .predict import submit_predict

if TYPE_CHECKING:
    from ...scheduler.job.wish import Wish
    from ...scheduler.requester import BuyerService


@click.group()
def submit() -> None:
    """Submit a job."""


@dataclass(frozen=True, slots=True)
class TrainOptions(SubmitOptions):
    """What `cyxnode submit train` is told."""

    dry_run: bool
    pack: Path | None
    show: bool
    picture: Path | None
    precision: Precision | None = None


@submit.command("train")
@click.argument("job", type=click.Path(path_type=Path, dir_okay=False))
@profile_options("requester")
@seed_options(IN_HOME)
@click.option("--budget", default=None, help="Most CYX for the prices of all its contracts; replaces the job's own.")
@max_cost_option
@click.option(
    "--precision",
    type=click.Choice(PRECISIONS),
    default=None,
    help="Replaces the job's own. bf16 is faster on GPUs, and has a weaker guarantee: see --dry-run.",
)
@click.option("--output", type=click.Path(path_type=Path), default=None, help="Folder for weights and receipt.")
@click.option(
    "--wait", is_flag=True, expose_value=False, help="Show the job until it ends (the default; kept for scripts)."
)
@click.option("--estimate", is_flag=True, help="Print the live price range and stop.")
@click.option("--dry-run", is_flag=True, help="Check the whole order and try its first step here, without a network.")
@click.option(
    "--pack",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The same, then write model, data and recipe into this file, which a gateway takes.",
)
@click.option("--show", is_flag=True, help="Print what was captured of the model, layer by layer, and stop.")
@click.option("--picture", type=click.Path(path_type=Path, dir_okay=False), help="Draw the same into an SVG, and stop.")
@click.option("--faucet", is_flag=True, help="Ask the local chain's faucet for tokens and fees.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object at the end.")
@bundled("options", TrainOptions)
def submit_train(job: Path, options: TrainOptions) -> int:
    """Train a PyTorch module on the network. JOB is a Python file that names `model`, `data` and how to train; it runs
    here alone. What was captured of it can be read by the worker and by seven jurors, and by as many again where
    somebody else has to go on."""
    from ...client.requester.orders import limited, read_order

    if job.is_file() and not (options.dry_run or options.pack or options.show or options.picture):
        options.client()  # a wrong key is told before the model is captured, which takes a while
    wish, prepared = read_order(job, options.budget, options.precision)
    if options.show or options.picture is not None:
        from .showing import show

        return show(prepared, job.name, options.picture, as_json=options.as_json)
    if options.dry_run or options.pack:
        from .capturing import try_here

        return try_here(limited(wish, options.max_cost), as_json=options.as_json, pack=options.pack)

    async def make_wish(_: BuyerService) -> Wish:
        await trio.lowlevel.checkpoint()
        return wish

    def measure(weights: bytes | memoryview) -> Mapping[str, float]:
        from ...client.training.measuring import measured_whole

        return measured_whole(prepared, weights)

    return place(options, make_wish, measure)


submit.add_command(submit_predict)
submit.add_command(submit_infer)
