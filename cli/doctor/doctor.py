"""`cyxnode doctor`: what would keep a node from working here, and what to do about it."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import click
import trio

from ...client.config import UP, load_config
from ...client.profile import Profile
from ...client.seeds import SeedSources, current_sources
from ...common.options import Heading, option
from ...protocol.errors import LocalError
from ..options.paying import sends_no_transaction
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options

DOCTOR_FOUND_FAILURES = 9
_COLOURS = {"ok": "green", "warning": "yellow", "failure": "red"}


@click.command()
@sends_no_transaction
@profile_options("node")
@seed_options(IN_HOME)
@option(
    "--listen",
    metavar="HOST:PORT",
    default="127.0.0.1:0",
    show_default=True,
    help="Address for peers. One that `up` has saved replaces the default.",
    group=Heading.NETWORK,
)
@click.option(
    "--gpu",
    is_flag=True,
    help="Test only the GPU, with real jobs and a fine-tuning beside PEFT. Takes minutes, and downloads a small model.",
)
@click.option(
    "--report",
    type=click.Path(dir_okay=False, path_type=Path),
    help="With --gpu, write the results to this Markdown file.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON array.")
def doctor(
    profile: Profile, bootstrap: SeedSources, listen: str, as_json: bool, gpu: bool = False, report: Path | None = None
) -> int:
    """Check this machine, the chain, the wallet and peers without changing anything. Exits with code 9 if a node
    could not run here."""
    from .checkup import Level, examine
    from .examination import Examination
    from .fixes import given_options, runnable
    from .gpu_report import report_on_gpu

    if gpu:
        return 0 if report_on_gpu(report, as_json=as_json) else DOCTOR_FOUND_FAILURES
    if report is not None:
        raise LocalError("is only written for the checks of the GPU", field="report", fix="add --gpu")
    bootstrap = current_sources(profile.home, profile.rpc, bootstrap)
    if click.get_current_context().get_parameter_source("listen") is click.core.ParameterSource.DEFAULT:
        listen = load_config(profile.home).with_saved(profile.home / profile.name).get(UP, "listen") or listen
    found = trio.run(examine, Examination(profile, bootstrap, listen).checks())
    options = given_options(click.get_current_context())
    found = [(check, replace(one, fix=runnable(one.fix, options))) for check, one in found]
    if as_json:
        rows = [{"check": n, "level": f.level.value, "text": f.text, "fix": f.fix} for n, f in found]
        click.echo(json.dumps(rows))
    else:
        for check, one in found:
            level = click.style(f"{one.level.value:8}", fg=_COLOURS[one.level.value])
            click.echo(f"{level} {check:9} {one.text}" + (f" (fix: {one.fix})" if one.fix else ""))
    return DOCTOR_FOUND_FAILURES if any(one.level is Level.FAILURE for _, one in found) else 0
