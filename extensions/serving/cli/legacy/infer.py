"""Release 0.1.0's flags of `submit infer`."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import click
import trio

from .....cli.legacy.extending import Callback, add_option, add_removed_option, is_given, wrap
from .....cli.legacy.submit import extend_any_submit, limit_cost
from .....cli.options.seeding import IN_HOME, seed_options
from .....cli.submit.cancelling import JOB_TIMEOUT_S
from .....cli.submit.placing import WITHOUT_RESULT
from .....client.profile import program_id
from .....client.seeds import SeedSources, current_sources, no_peers_error, seeds
from .....protocol.errors import LocalError

MARKET_POLL_S = 10.0
"""How long each poll of the market listens for offers."""


def extend_infer(command: click.Command) -> None:
    extend_any_submit(command)
    jurors = "the Solana program draws up to seven jurors, of whom a majority has to agree"
    add_removed_option(command, "--k", jurors, type=click.Choice(["3", "5", "7"]), default="3")
    add_option(command, "--work-seconds", type=click.IntRange(10, 30 * 86_400), default=None)
    add_option(command, "--wait-seconds", type=click.IntRange(0, 86_400), default=60)
    wrap(command, _infer)


def _infer(proceed: Callback, work_seconds: int | None, wait_seconds: int, **parameters: Any) -> Any:
    if any(map(is_given, ("k", "allow_unsandboxed", "work_seconds", "wait_seconds"))):
        limit_cost(parameters, parameters["budget"])
    if work_seconds is not None and parameters["detach"]:
        raise LocalError("cannot be enforced with --detach", field="work-seconds", fix="leave out one of them")
    if wait_seconds and is_given("wait_seconds") and not _wait_for_model(wait_seconds=wait_seconds, **parameters):
        reason = f"no node has offered the model within {wait_seconds} s"
        unsold = {"job_id": "", "status": "unsold", "reason": reason, "cost_micro_cyx": 0}
        click.echo(json.dumps(unsold) if parameters["as_json"] else f"status        unsold: {reason}")
        return WITHOUT_RESULT
    reset_token = JOB_TIMEOUT_S.set(work_seconds)
    try:
        return proceed(**parameters)
    finally:
        JOB_TIMEOUT_S.reset(reset_token)


@seed_options(IN_HOME)
def _wait_for_model(
    model: str, wait_seconds: int, home: Path, rpc: str, program: str | None, bootstrap: SeedSources, **_: Any
) -> bool:
    from .....cli.market import observe
    from ...buyer.asking import model_named

    if not (peers := seeds(home, current_sources(home, rpc, bootstrap))):
        raise no_peers_error(home)
    deadline = time.monotonic() + wait_seconds
    while (remaining_s := deadline - time.monotonic()) > 0:
        if (
            model_named(
                model, trio.run(observe, home, rpc, program_id(program), peers, min(MARKET_POLL_S, remaining_s))
            )
            is not None
        ):
            return True
    return False
