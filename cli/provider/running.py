"""Lets `cyxnode up` change and report on a node that runs in another process."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from ...client.config import CONFIG_FILE, UP
from ...common.extensions import parts
from ...common.options import key_of
from ...common.text import plain
from ...node.network import staking
from ...node.network.provider_service import UserService
from ...node.owner.chosen_hours import choose_hours
from ...node.process import ProcessRecord
from ...node.saved_choices import SavedChoices
from ...node.status.extension import script_consent, scripts_text
from ...node.status.page.key import dashboard_line
from ...protocol.errors import LocalError
from ..node.settings import options_given
from ..options.configured import JOIN_RESULT, config_for, file_values
from ..options.display import current_display
from ..options.lingering import offer_lingering
from ..options.serving import print_ready
from .extension import UpSteps
from .options import LIMIT_KEYS, UpConfig

if TYPE_CHECKING:
    from ...client.network.joining import JoinResult


def update_service(options: UpConfig) -> None:
    """Apply --service to a service that is already running, whose unit may be from an earlier release."""
    service = UserService(options.profile.home, options.profile.name)
    if options.service and service.path.exists():
        if service.update():
            click.echo(f"updated {service.path}", err=options.as_json)
        offer_lingering(options.linger, yes=options.yes, as_json=options.as_json)


def changed_settings(ctx: click.Context, options: UpConfig, record: ProcessRecord, saved: SavedChoices) -> list[str]:
    """Return the keys that a flag, a variable or `config.toml` sets otherwise than the running node has them."""
    profile = options.profile
    folder = saved.path.parent
    given = options_given(ctx, {ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT}, folder)
    in_files = file_values(config_for(profile.home, UP, profile.name), ctx.command, UP)
    configured = {
        key_of(option.opts[0])
        for option in ctx.command.params
        if option.name in in_files and in_files[option.name].layer.file.name == CONFIG_FILE
    }
    defaults = options_given(ctx, {ParameterSource.DEFAULT_MAP}, folder)
    given |= {key: value for key, value in defaults.items() if key in configured and key in record.settings}
    in_force = record.settings or saved.chosen
    return [key for key, value in given.items() if in_force.get(key) != value]


def change_running_node(ctx: click.Context, options: UpConfig, record: ProcessRecord) -> None:
    """Give a running node the hours and the script limits of this command.

    Raises LocalError for anything that needs a restart, and then applies neither.
    """
    profile = options.profile
    folder = profile.home / profile.name
    values = options_given(ctx, {ParameterSource.COMMANDLINE}, folder)
    changed = changed_settings(ctx, options, record, SavedChoices.load(folder))
    takes_hours = "hours" in values and record.phase == "ready"  # The end of a start stores its own hours.
    changed = [key for key in changed if not (takes_hours and key == "hours")]
    if options.service and not UserService(profile.home, profile.name).path.exists():
        changed.append("service")
    if options.reset:
        changed.append("reset")
    _check_invite(ctx.meta.get(JOIN_RESULT), profile.name)
    if set(changed) <= set(LIMIT_KEYS):
        for steps in parts(UpSteps):
            changed = steps.change_running_node(folder, record.pid, options, values, changed)
    if changed:
        flags = ", ".join(f"--{key.replace('_', '-')}" for key in changed)
        raise _needs_restart(f"not applied, because the node is already running: {flags}", changed[0], profile.name)
    if takes_hours:
        _change_hours(options, values["hours"])


def _change_hours(options: UpConfig, saved_value: str) -> None:
    folder = options.profile.home / options.profile.name
    choose_hours(folder, options.owner.hours)
    saved = SavedChoices.load(folder)
    if saved.path.exists():  # A new file would make a later first `up` skip its checks.
        saved.chosen["hours"] = saved_value
        saved.save()
    click.echo(f"the node now works {options.owner.hours}", err=options.as_json)


def _check_invite(joined: JoinResult | None, name: str) -> None:
    """Raise LocalError unless the running node adopts a new invite. It adopts only addresses and the access token."""
    from ...client.network.following import ROUND_S

    if joined is not None and joined.is_new:
        raise _needs_restart("the running node stays on the network on which it started", "invite", name)
    if joined is not None and joined.replaced is not None:
        click.echo(f"note: the running node takes up the new invite's addresses within {ROUND_S:g} s", err=True)
        if joined.replaced.min_jurors != joined.invite.min_jurors:
            raise _needs_restart("not applied: the invite's new number of jurors", "invite", name)


def _needs_restart(message: str, key: str, name: str) -> LocalError:
    option = "" if name == "node" else f" --name {shlex.quote(name)}"
    return LocalError(message, field=key.replace("_", "-"), fix=f"run `cyxnode down{option}`, then this command again")


def report_already_running(options: UpConfig, record: ProcessRecord) -> None:
    folder = options.profile.home / options.profile.name
    script_homes, damaged_consent = script_consent(folder)
    for error in damaged_consent:
        click.echo(f"warning: {error}", err=True)
    facts = record.facts | {"scripts_from": script_homes}  # The consent can have changed since the start.
    if click.get_current_context().get_parameter_source("hours") is ParameterSource.COMMANDLINE:
        facts["hours"] = str(options.owner.hours)
    record = ProcessRecord(pid=record.pid, facts=facts)
    print_ready(
        options.as_json, "\n  ".join(summary(record, "is already running")), **record.facts, already_running=True
    )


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
        *([dashboard_line(status["dashboard"], status["dashboard_key_file"])] if status.get("dashboard") else []),
        "`cyxnode status` shows what it does, and `cyxnode down` stops it",
    ]
