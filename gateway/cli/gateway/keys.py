"""`cyxnode gateway keys`: creates, lists and revokes the gateway's API keys."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ....cli.options.settings import home_option, name_option
from ....cli.submit.prices import parse_budget
from ....client.profile import identity_folder
from ....common.options import stacked
from ....common.text import plain
from ....protocol.errors import DamagedRecord, LocalError
from ....protocol.units import MicroCyx, format_cyx
from ...auth.budgets import Budgets, Spent
from ...auth.keys import Key, Keys
from ...limits import KEY_RATE_MAX

FOLDER = "gateway-keys"
_identity_options = stacked(home_option, name_option("requester"))


def keys_of(home: Path, name: str) -> Keys:
    """Return the store of the API keys that spend the funds of the identity `name`."""
    return Keys(identity_folder(home, name) / FOLDER)


@click.group()
def keys() -> None:
    """Manage the gateway's API keys."""


@keys.command("add")
@click.argument("key")
@_identity_options
@click.option("--budget", default=None, help="Total spending limit of the key, in CYX (default: the whole wallet).")
@click.option("--daily-budget", default=None, help="Daily spending limit of the key, in CYX (default: none).")
@click.option(
    "--per-minute",
    type=click.IntRange(1, KEY_RATE_MAX),
    default=None,
    help="Rate limit, in requests per minute (default: none).",
)
def add(key: str, home: Path, name: str, budget: str | None, daily_budget: str | None, per_minute: int | None) -> None:
    """Create an API key named KEY and print it. The secret is not stored and cannot be shown again."""
    total_limit = parse_budget(budget)
    per_day = parse_budget(daily_budget, field="daily_budget")
    click.echo(keys_of(home, name).add(key, budget=total_limit, per_day=per_day, per_minute=per_minute or 0))


@keys.command("list")
@_identity_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_keys(home: Path, name: str, as_json: bool) -> None:
    """List the API keys and what each has spent."""
    key_store = keys_of(home, name)
    errors = []
    for key in key_store.all():
        try:
            spent = Budgets(key_store).spent(key)
        except DamagedRecord as error:
            errors.append(error)
            continue
        if as_json:
            limit_names = ("budget_micro_cyx", "per_day_micro_cyx", "per_minute")
            fields = {"name": key.name, "spent_micro_cyx": spent.total, "spent_today_micro_cyx": spent.today}
            click.echo(json.dumps({**fields, **{name: getattr(key, name) or None for name in limit_names}}))
        else:
            click.echo(f"{plain(key.name):20} {format_cyx(MicroCyx(spent.total))} CYX spent{_limits_text(key, spent)}")
    if errors:
        raise LocalError("; ".join(error.message for error in errors), field=errors[0].field, fix=errors[0].fix)


@keys.command("remove")
@click.argument("key")
@_identity_options
def remove(key: str, home: Path, name: str) -> None:
    """Revoke the API key named KEY. A running gateway rejects it immediately."""
    keys_of(home, name).remove(key)


def _limits_text(key: Key, spent: Spent) -> str:
    budget = f" of {format_cyx(MicroCyx(key.budget_micro_cyx))}" if key.budget_micro_cyx else ""
    if key.per_day_micro_cyx:
        today = format_cyx(MicroCyx(spent.today))
        daily_limit = format_cyx(MicroCyx(key.per_day_micro_cyx))
        budget += f", {today} of {daily_limit} today"
    return budget + (f", {key.per_minute} requests a minute" if key.per_minute else "")
