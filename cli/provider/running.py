"""Lets `cyxnode up` wait for a node that runs in another process, and report on it."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from ...node.expected_gpu import WAY_OUT
from ...node.process import NodeProcess, ProcessRecord
from ...protocol.errors import LocalError
from ..options.lingering import offer_lingering
from ..options.serving import print_ready
from . import staking
from .options import UpConfig
from .service import UserService

if TYPE_CHECKING:
    from ...client.network.joining import JoinResult

READY_TIMEOUT_S = 900.0  # The first start on a GPU is slow, because it includes a comparison with the CPU.
READY_POLL_S = 0.25


def start_service(service: UserService, process: NodeProcess) -> ProcessRecord:
    """Install the service and wait until its node is ready. If the node cannot start, remove the service."""
    ready_records: list[ProcessRecord] = []

    def is_ready() -> bool:
        if (record := process.find()) is not None and (record.phase == "ready" or "gpu_missing" in record.facts):
            ready_records.append(record)
        return bool(ready_records)

    failure = "the node did not start, so the service was removed; `cyxnode down --unstake` returns any stake"
    service.start(is_ready, READY_TIMEOUT_S, failure)
    _check_gpu(ready_records[0])
    return ready_records[0]


def update_service(options: UpConfig) -> None:
    """Apply --service to a service that is already running, whose unit may be from an earlier release."""
    service = UserService(options.profile.home, options.profile.name)
    if options.service and service.path.exists():
        if service.update():
            click.echo(f"updated {service.path}", err=options.as_json)
        offer_lingering(options.linger, yes=options.yes, as_json=options.as_json)


def _check_gpu(record: ProcessRecord) -> None:
    """Raise LocalError if the node waits for its GPU, which may take for ever."""
    if message := record.facts.get("gpu_missing"):
        raise LocalError(f"the node (process {record.pid}) is {message}", field="device", fix=WAY_OUT)


def wait_until_ready(process: NodeProcess, options: UpConfig) -> ProcessRecord | None:
    """Wait while the node is starting or stopping, then return its record, or None if it is not running."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    announced = False
    while (record := process.find()) is not None and record.phase != "ready":
        _check_gpu(record)
        if time.monotonic() > deadline:
            fix = "wait for it, or stop it with `cyxnode down`"
            raise LocalError(f"the node (process {record.pid}) is still {record.phase}", field="name", fix=fix)
        if not announced:
            click.echo(f"the node is {record.phase}; waiting for it", err=options.as_json)
        announced = True
        time.sleep(READY_POLL_S)
    return record


def report_already_running(options: UpConfig, record: ProcessRecord, changed: list[str]) -> None:
    print_ready(
        options.as_json, "\n  ".join(summary(record, "is already running")), **record.facts, already_running=True
    )
    if options.service and not UserService(options.profile.home, options.profile.name).path.exists():
        changed = [*changed, "service"]
    if flags := ", ".join(f"--{key.replace('_', '-')}" for key in [*changed, *(["reset"] if options.reset else [])]):
        click.echo(f"warning: not applied: {flags} (fix: run `cyxnode down`, then this command again)", err=True)


def report_invite_effect(joined: JoinResult | None) -> None:
    """Tell the user which parts of a new invite the running node adopts.

    It adopts only the addresses and the access token.
    """
    from ...client.network.following import ROUND_S

    fix = "(fix: run `cyxnode down`, then `cyxnode up`)"
    if joined is not None and joined.is_new:
        click.echo(f"warning: the running node stays on the network on which it started {fix}", err=True)
    elif joined is not None and joined.replaced is not None:
        click.echo(f"note: the running node takes up the new invite's addresses within {ROUND_S:g} s", err=True)
        if joined.replaced.min_jurors != joined.invite.min_jurors:
            click.echo(f"warning: not applied: the invite's new number of jurors {fix}", err=True)


def summary(record: ProcessRecord, state: str) -> list[str]:
    status: dict[str, Any] = record.facts
    return [
        f"node {status['node']} {state} (process {record.pid})",
        *([f"at its start: {status['cannot_sell']}"] if status.get("cannot_sell") else []),
        *([f"warning: {status['sleep_warning']}"] if status.get("sleep_warning") else []),
        f"price {staking.cyx(status['rate_micro_per_s'])} per slot and second",
        *([f"dashboard {status['dashboard']}"] if status.get("dashboard") else []),
        "`cyxnode status` shows what it does, and `cyxnode down` stops it",
    ]
