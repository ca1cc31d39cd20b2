"""The options that say what to do with a training job, which `submit train`, `finetune` and `job rerun` share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from ...client.training.preflight import check_path
from ...common.options import Heading, option, stacked
from ...prepare.spec import JobSpec
from ...protocol.errors import LocalError
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import Command, bundled, faucet_option, profile_options
from .options import SubmitOptions, detach_option


@dataclass(frozen=True, slots=True)
class TrainOptions(SubmitOptions):
    """The options that `cyxnode submit train` and `cyxnode finetune` have in common."""

    dry_run: bool
    pack: Path | None
    show: bool
    picture: Path | None
    output: Path | None = field(default=None, kw_only=True)
    tensorboard: str | None = None

    def for_spec(self, spec: JobSpec) -> TrainOptions:
        """Return these options with the terms and outputs of the job that they submit."""
        output = Path(spec.output) if spec.output else None
        return replace(
            self, terms=spec.term_values(), output=output, pin=bool(spec.pin), tensorboard=spec.tensorboard or None
        )

    @property
    def is_offline(self) -> bool:
        """Whether the command only inspects or packs the job, and so needs no network."""
        return bool(self.dry_run or self.pack or self.show or self.picture)

    @property
    def submits(self) -> bool:
        return not (self.is_offline or self.estimate)

    def check(self) -> TrainOptions:
        """Raise for a wrong option, key or reporter, or a missing network, before the model is captured."""
        from ...client.training.reporters import check_reporters

        check_path(self.pack.parent if self.pack else None, "pack")
        if self.submits:
            self.check_detach(self.terms.get("report_to"))
            check_reporters(self.terms.get("report_to"), self.tensorboard)
        return self if self.is_offline else self.check_network()

    def check_detach(self, report_to: tuple[str, ...] | None) -> None:
        if self.detach and self.tensorboard:
            fix = "leave it out, then run: cyxnode job watch JOB --report-to tensorboard"
            raise LocalError("cannot be combined with --detach", field="tensorboard", fix=fix)
        if self.detach and report_to not in (None, (), ("none",)):
            fix = "give --report-to none, then run: cyxnode job watch JOB --report-to …"
            raise LocalError("cannot be combined with --detach", field="report_to", fix=fix)


def training_options(command: Command) -> Command:
    """Add the options that say what to do with a training job, and pass them as `options: TrainOptions`."""
    options: list[Callable[[Command], Command]] = [
        profile_options("requester"),
        seed_options(IN_HOME),
        detach_option,
        option(
            "--estimate",
            is_flag=True,
            help="Print the live price range and the expected time, and stop.",
            group=Heading.PRICE,
        ),
        option(
            "--dry-run",
            is_flag=True,
            help="Validate the job without a network, and try its first step if the weights are on this machine.",
            group=Heading.JOB,
        ),
        option(
            "--pack",
            type=click.Path(path_type=Path, dir_okay=False),
            help="Like --dry-run, then write model, data and settings to this file for submission to a gateway.",
            group=Heading.JOB,
        ),
        option(
            "--show",
            is_flag=True,
            help="Print the model's captured graph, layer by layer, and stop.",
            group=Heading.JOB,
        ),
        option(
            "--diagram",
            "picture",
            type=click.Path(path_type=Path, dir_okay=False),
            help="Write a diagram of the captured graph to this SVG file, and stop.",
            group=Heading.JOB,
        ),
        faucet_option,
        click.option("--json", "as_json", is_flag=True, help="Print one JSON object at the end."),
    ]
    return stacked(*options, bundled("options", TrainOptions))(command)
