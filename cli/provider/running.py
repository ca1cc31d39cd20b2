"""Lets `cyxnode up` report on a node that runs in another process."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ...common.text import plain
from ...node.network import staking
from ...node.network.provider_service import UserService
from ...node.process import ProcessRecord
from ...node.status.extension import script_consent, scripts_text
from ..options.display import current_display
from ..options.lingering import offer_lingering
from ..options.serving import print_ready
from .options import UpConfig

if TYPE_CHECKING:
    from ...client.network.joining import JoinResult


def update_service(options: UpConfig) -> None:
    """Apply --service to a service that is already running, whose unit may be from an earlier release."""
    service = UserService(options.profile.home, options.profile.name)
    if options.service and service.path.exists():
        if service.update():
            click.echo(f"updated {service.path}", err=options.as_json)
        offer_lingering(options.linger, yes=options.yes, as_json=options.as_json)


def report_already_running(options: UpConfig, record: ProcessRecord, changed: list[str]) -> None:
    script_homes, damaged_consent = script_consent(options.profile.home / options.profile.name)
    for error in damaged_consent:
        click.echo(f"warning: {error}", err=True)
    facts = record.facts | {"scripts_from": script_homes}  # The consent can have changed since the start.
    record = ProcessRecord(pid=record.pid, facts=facts)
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
    price = f"price {staking.cyx(status['rate_micro_per_s'])} per slot and second"
    if "price_rule" in status:
        price = f"prices by {plain(status['price_rule'])}"
    return [
        f"node {status['node']} {state} (process {record.pid})",
        *([f"at its start: {status['cannot_sell']}"] if status.get("cannot_sell") else []),
        *([f"warning: {status['sleep_warning']}"] if status.get("sleep_warning") else []),
        *([plain(scripts_text(status["scripts_from"]))] if status.get("scripts_from") else []),
        *([price] if current_display().shows_prices else []),
        *([f"dashboard {status['dashboard']}"] if status.get("dashboard") else []),
        "`cyxnode status` shows what it does, and `cyxnode down` stops it",
    ]
