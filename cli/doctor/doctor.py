"""`cyxnode doctor`: finds problems that would keep a node from working here, and suggests fixes."""

from __future__ import annotations

import json
from pathlib import Path

import click
import trio

from ...client.config import UP, load_config
from ...client.profile import Profile
from ...client.seeds import SeedSources, current_sources
from ...common.options import Heading, option
from ...protocol.errors import LocalError
from ..options.paying import send_policy
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options

DOCTOR_FOUND_FAILURES = 9
_COLOURS = {"ok": "green", "warning": "yellow", "failure": "red"}


@click.command()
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
    from ...node.checks.checkup import Level, run_checks
    from ...node.checks.examination import Examination
    from .fixes import given_options, runnable_fixes
    from .gpu_report import report_on_gpu

    if gpu:
        return 0 if report_on_gpu(report, as_json=as_json) else DOCTOR_FOUND_FAILURES
    if report is not None:
        raise LocalError("is only written for the checks of the GPU", field="report", fix="add --gpu")
    bootstrap = current_sources(profile.home, profile.rpc, bootstrap)
    if click.get_current_context().get_parameter_source("listen") is click.core.ParameterSource.DEFAULT:
        listen = load_config(profile.home).with_saved(profile.home / profile.name).get(UP, "listen") or listen
    with runnable_fixes(given_options(click.get_current_context())):
        results = trio.run(run_checks, Examination(profile, bootstrap, listen, send_policy()).doctor_checks())
    if as_json:
        rows = [
            {"check": check, "level": result.level.value, "text": result.text, "fix": result.fix}
            for check, result in results
        ]
        click.echo(json.dumps(rows))
    else:
        for check, result in results:
            level = click.style(f"{result.level.value:8}", fg=_COLOURS[result.level.value])
            click.echo(f"{level} {check:9} {result.text}" + (f" (fix: {result.fix})" if result.fix else ""))
    return DOCTOR_FOUND_FAILURES if any(result.level is Level.FAILURE for _, result in results) else 0
