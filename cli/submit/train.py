"""`cyxnode submit`: `submit train` is one job from a Python file to its receipt, `submit predict` (predict.py) one from
examples to outputs, `submit infer` (infer.py) one from prompts to answers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial, reduce
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...protocol.precision import PRECISIONS
from ...protocol.units import Precision
from ..options.declare import option
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import Command, bundled, profile_options
from .infer import submit_infer
from .options import SubmitOptions, absence_options, max_cost_option
from .placing import place
from .predict import submit_predict

if TYPE_CHECKING:
    from ...client.jobs.job import Prepared
    from ...scheduler.job.wish import Wish
    from ...scheduler.requester import BuyerService
    from .placing import MakeWish


@click.group()
def submit() -> None:
    """Submit a training, prediction or inference job."""


@dataclass(frozen=True, slots=True)
class TrainOptions(SubmitOptions):
    """What `cyxnode submit train` is told."""

    dry_run: bool
    pack: Path | None
    show: bool
    picture: Path | None
    precision: Precision | None = None
    gpus: int | None = None

    @property
    def stays_here(self) -> bool:
        """Whether nothing is sent."""
        return bool(self.dry_run or self.pack or self.show or self.picture)


def training_options(*, output: str = "Folder for weights and receipt.") -> Callable[[Command], Command]:
    """The options of `TrainOptions`; `output` is the help text of --output."""
    options: list[Callable[[Command], Command]] = [
        profile_options("requester"),
        seed_options(IN_HOME),
        click.option(
            "--budget", default=None, help="Maximum total price of the job's contracts, in CYX. Overrides the job file."
        ),
        max_cost_option,
        absence_options,
        click.option(
            "--precision",
            type=click.Choice(PRECISIONS),
            default=None,
            help=(
                "Numeric precision; overrides the job file. bf16 is faster on GPUs but has a weaker verification "
                "guarantee, which --dry-run prints."
            ),
        ),
        click.option(
            "--gpus",
            type=int,
            metavar="N",
            help="Train on N GPUs of one node, which split each batch; overrides the job file.",
        ),
        click.option("--output", type=click.Path(path_type=Path), default=None, help=output),
        click.option(
            "--wait",
            is_flag=True,
            expose_value=False,
            help="Follow the job until it ends (the default; kept for scripts).",
        ),
        click.option("--estimate", is_flag=True, help="Print the live price range and stop."),
        click.option(
            "--dry-run", is_flag=True, help="Validate the job and run its first step locally, without a network."
        ),
        click.option(
            "--pack",
            type=click.Path(path_type=Path, dir_okay=False),
            help="Like --dry-run, then write model, data and settings to this file for submission to a gateway.",
        ),
        click.option("--show", is_flag=True, help="Print the captured graph of the model, layer by layer, and stop."),
        option(
            "--diagram",
            "picture",
            former=("--picture",),
            type=click.Path(path_type=Path, dir_okay=False),
            help="Write a diagram of the captured graph to this SVG file, and stop.",
        ),
        click.option("--faucet", is_flag=True, help="Request test CYX and SOL from the local chain's faucet."),
        click.option("--json", "as_json", is_flag=True, help="Print one JSON object at the end."),
    ]
    return lambda command: reduce(lambda decorated, add: add(decorated), reversed(options), command)


@submit.command("train")
@click.argument("job", type=click.Path(path_type=Path, dir_okay=False))
@training_options()
@bundled("options", TrainOptions)
def submit_train(job: Path, options: TrainOptions) -> int:
    """Train a PyTorch module on the network.

    JOB is a Python file that defines `model`, `data` and the training settings; it is executed only on this machine. A
    JSON or TOML file with a model graph also works. The worker and seven jurors can read the captured model and the
    data, and so can their replacements after a failover.
    """
    from ...client.requester.orders import read_training, wish_of_job

    if job.is_file() and not options.stays_here:
        options.client()  # a wrong key is told before the model is captured, which takes a while
    prepared, terms = read_training(job, options.budget, options.precision, options.gpus)
    wish = wish_of_job(prepared, terms)
    if terms.nodes is None or options.show or options.picture is not None:
        return submit_training(options, job.name, wish, prepared)

    from .capturing import try_here
    from .team import estimate_team, team_of, train_team

    team = team_of(options, prepared, terms)
    if options.dry_run:
        click.echo(f"the training takes {team.jobs} jobs in {team.rounds} rounds; this is the first one", err=True)
        return try_here(team.limited(team.first_round[0]), as_json=options.as_json)
    return estimate_team(options, team) if options.estimate else train_team(options, team, prepared)


def submit_training(options: TrainOptions, title: str, wish: Wish, prepared: Prepared) -> int:
    """Show, try or submit a captured training, as the options say; returns the exit code."""
    from ...client.requester.orders import limited

    if options.show or options.picture is not None:
        from .showing import show

        return show(prepared, title, options.picture, as_json=options.as_json)
    if options.dry_run or options.pack:
        from .capturing import try_here

        return try_here(limited(wish, options.max_cost), as_json=options.as_json, pack=options.pack)

    async def given(wish: Wish, _: BuyerService) -> Wish:
        await trio.lowlevel.checkpoint()
        return wish

    def measure(weights: bytes | memoryview) -> Mapping[str, float]:
        from ...client.training.measuring import measured_whole

        return measured_whole(prepared, weights)

    def instead(reason: str) -> MakeWish | None:
        from ...client.jobs.hub_upload import needs_upload, with_weights_uploaded

        return partial(given, with_weights_uploaded(wish)) if needs_upload(wish, reason) else None

    return place(options, partial(given, wish), measure, adapter=wish.adapter, instead=instead)


submit.add_command(submit_predict)
submit.add_command(submit_infer)
