"""`cyxnode gateway keys add | list | remove`."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ...client.profile import identity_folder
from ...common.text import plain
from ...gateway.auth.budgets import Budgets, Spent
from ...gateway.auth.keys import Key, Keys
from ...gateway.limits import KEY_RATE_MAX
from ...protocol.units import MicroCyx, format_cyx
from ..options.settings import Command, home_option, name_option
from ..submit.prices import parse_budget

FOLDER = "gateway-keys"


def keys_of(home: Path, name: str) -> Keys:
    """Those of one identity, whose money they spend."""
    return Keys(identity_folder(home, name) / FOLDER)


def _placed(command: Command) -> Command:
    """--home and --name"""
    return home_option(name_option("requester")(command))


@click.group()
def keys() -> None:
    """Manage the gateway's API keys."""


@keys.command("add")
@click.argument("key")
@_placed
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
    most = parse_budget(budget)
    per_day = parse_budget(daily_budget, field="daily_budget")
    click.echo(keys_of(home, name).add(key, budget=most, per_day=per_day, per_minute=per_minute or 0))


@keys.command("list")
@_placed
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_keys(home: Path, name: str, as_json: bool) -> None:
    """List the API keys and what each has spent."""
    kept = keys_of(home, name)
    for key in kept.all():
        spent = Budgets(kept).spent(key)
        if as_json:
            bounds = ("budget_micro_cyx", "per_day_micro_cyx", "per_minute")
            told = {"name": key.name, "spent_micro_cyx": spent.in_all, "spent_today_micro_cyx": spent.today}
            click.echo(json.dumps({**told, **{name: getattr(key, name) or None for name in bounds}}))
        else:
            click.echo(f"{plain(key.name):20} {format_cyx(MicroCyx(spent.in_all))} CYX spent{_bounds(key, spent)}")


@keys.command("remove")
@click.argument("key")
@_placed
def remove(key: str, home: Path, name: str) -> None:
    """Revoke the API key named KEY. A running gateway rejects it immediately."""
    keys_of(home, name).remove(key)


def _bounds(key: Key, spent: Spent) -> str:
    budget = f" of {format_cyx(MicroCyx(key.budget_micro_cyx))}" if key.budget_micro_cyx else ""
    if key.per_day_micro_cyx:
        today, most = (format_cyx(MicroCyx(amount)) for amount in (spent.today, key.per_day_micro_cyx))
        budget += f", {today} of {most} today"
    return budget + (f", {key.per_minute} requests a minute" if key.per_minute else "")
