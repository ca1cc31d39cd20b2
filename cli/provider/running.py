"""What `cyxnode up` does about a node in another process: it waits until that is ready, and describes it."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from ...node.process import NodeProcess, ProcessRecord
from ...protocol.errors import LocalError
from ..options.serving import say_ready
from . import staking
from .options import UpConfig
from .service import UserService

if TYPE_CHECKING:
    from ...client.network.joining import JoinResult

READY_WAIT_S, READY_POLL_S = 900.0, 0.25  # a GPU's first start includes a comparison with the CPU


def start_service(service: UserService, process: NodeProcess) -> ProcessRecord:
    """Install the service and wait until its node is ready. One that cannot start is removed again."""
    seen: list[ProcessRecord] = []

    def is_ready() -> bool:
        if (record := process.find()) is not None and record.phase == "ready":
            seen.append(record)
        return bool(seen)

    failure = "the node did not start, so the service was removed; `cyxnode down --unstake` returns any stake"
    service.start(is_ready, READY_WAIT_S, failure)
    return seen[0]


def wait_until_ready(process: NodeProcess, options: UpConfig) -> ProcessRecord | None:
    """The running node; None if there is none. One that is starting or stopping is waited for."""
    deadline = time.monotonic() + READY_WAIT_S
    announced = False
    while (record := process.find()) is not None and record.phase != "ready":
        if time.monotonic() > deadline:
            fix = "wait for it, or stop it with `cyxnode down`"
            raise LocalError(f"the node (process {record.pid}) is still {record.phase}", field="name", fix=fix)
        if not announced:
            click.echo(f"the node is {record.phase}; waiting for it", err=options.as_json)
        announced = True
        time.sleep(READY_POLL_S)
    return record


def say_running(options: UpConfig, record: ProcessRecord, changed: list[str]) -> None:
    say_ready(options.as_json, "\n  ".join(summary(record, "is already running")), **record.facts, already_running=True)
    if options.service and not UserService(options.profile.home, options.profile.name).path.exists():
        changed = [*changed, "service"]
    if flags := ", ".join(f"--{key.replace('_', '-')}" for key in [*changed, *(["reset"] if options.reset else [])]):
        click.echo(f"warning: not applied: {flags} (fix: run `cyxnode down`, then this command again)", err=True)


def say_whether_invite_applies(joined: JoinResult | None) -> None:
    """A running node takes up a new invite's addresses and access token, and nothing else."""
    from ...client.network.following import ROUND_S

    fix = "(fix: run `cyxnode down`, then `cyxnode up`)"
    if joined is not None and joined.is_new:
        click.echo(f"warning: the running node stays on the network on which it started {fix}", err=True)
    elif joined is not None and joined.replaced is not None:
        click.echo(f"note: the running node takes up the new invite's addresses within {ROUND_S:g} s", err=True)
        if joined.replaced.min_jurors != joined.invite.min_jurors:
            click.echo(f"warning: not applied: the invite's new number of jurors {fix}", err=True)


def summary(record: ProcessRecord, state: str) -> list[str]:
    facts: dict[str, Any] = record.facts
    return [
        f"node {facts['node']} {state} (process {record.pid})",
        *([f"at its start: {facts['cannot_sell']}"] if facts.get("cannot_sell") else []),
        f"price {staking.cyx(facts['rate_micro_per_s'])} per slot and second",
        *([f"dashboard {facts['dashboard']}"] if facts.get("dashboard") else []),
        "`cyxnode status` shows what it does, and `cyxnode down` stops it",
    ]
