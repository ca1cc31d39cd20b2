"""Reads the options of `up` and `run` in their saved form, for the next start and to compare with a running node."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ...client.requester.locations import stored_location
from ...common.options import key_of, unparsed_values

NOT_SAVED = {
    "home",
    "name",
    "invite",
    "json",
    "until_stdin_closes",
    "yes",
    "service",
    "linger",
    "reset",
    "skip_checks",
    "keep_stake",
    "switch",
    "wait",
    "scripts_from",
    "no_scripts_from",
    "add_script_host",
}
"""Options that select the node, that apply to one start only, or whose effect is stored elsewhere."""
_DECIDED_AT_START = ("rate", "stake", "listen")  # unless the user has chosen a value


def options_given(ctx: click.Context, sources: Collection[ParameterSource], identity: Path) -> dict[str, Any]:
    """Return the running command's options that come from one of `sources`, in their saved form."""
    values = unparsed_values(ctx)
    return {
        key: _as_saved(values[option.name], identity)
        for option in ctx.command.params
        if option.name in values and ctx.get_parameter_source(option.name) in sources
        if (key := key_of(option.opts[0])) not in NOT_SAVED
    }


def settings_in_force(ctx: click.Context, identity: Path, is_chosen: Callable[[str], bool]) -> dict[str, Any]:
    """Return the options with which the running command starts its node, except those that the start may replace."""
    options = options_given(ctx, set(ParameterSource), identity)
    return {key: value for key, value in options.items() if key not in _DECIDED_AT_START or is_chosen(key)}


def _as_saved(value: Any, identity: Path) -> Any:
    """Convert an option's value to its saved form.

    A path inside the home becomes relative to `up.toml`, so that the home can be moved. Any other path becomes
    absolute.
    """
    if isinstance(value, tuple | list):
        return [_as_saved(item, identity) for item in value]
    if isinstance(value, Path):
        return stored_location(value, identity)
    return value if isinstance(value, int) else str(value)
