"""The options of `cyxnode up`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from ...common.listen import parse_listen
from ...common.options import Heading, setting
from ...node.script_options import parse_hosts
from ..node.config import NodeConfig
from ..node.listening import FIRST_PORT
from ..options.configured import select_settings
from ..options.lingering import linger_setting

LIMIT_KEYS = ("script_host", "add_script_host", "script_time_limit")


@dataclass(frozen=True, slots=True, kw_only=True)
class UpConfig(NodeConfig):
    """The options of `cyxnode run`, plus those for setting the node up."""

    listen: tuple[str, int] = setting(
        "127.0.0.1:0",
        "Address for peers.",
        metavar="HOST:PORT",
        parse=parse_listen,
        show_default=f"0.0.0.0 and the first free port from {FIRST_PORT}; loopback for a network on this machine",
        group=Heading.NETWORK,
    )
    add_script_host: tuple[str, ...] = setting(
        (),
        "Let scripts reach this host, and keep the hosts that are allowed already. Repeatable.",
        metavar="HOST",
        multiple=True,
        env=False,
        parse=partial(parse_hosts, field="add-script-host"),
        group=Heading.LIMITS,
    )
    local: bool = setting(False, "Run a network of your own on this machine, with test tokens, instead of joining one.")
    service: bool = setting(False, "Run the node in the background, as a systemd user service.", env=False)
    linger: bool | None = linger_setting()
    yes: bool = setting(
        False, "Stake without asking, unless the node has lost stake that is not test money.", env=False
    )
    skip_checks: bool = setting(False, "Do not check the machine and its connection before the first start.")
    reset: bool = setting(
        False,
        "Forget the saved options and price, and whose scripts are allowed.",
        env=False,
        is_eager=True,
        callback=select_settings,
    )
    switch: bool = setting(False, "Join INVITE as `network join --switch` does.", env=False, hidden=True)
    keep_stake: bool = setting(False, "Start with the stake that there is, and add none.", env=False, hidden=True)


def with_added_hosts(options: UpConfig) -> UpConfig:
    """Return the options with the hosts of --add-script-host among those of --script-host."""
    hosts = tuple(dict.fromkeys((*options.scripts.script_host, *options.add_script_host)))
    return replace(options, scripts=replace(options.scripts, script_host=hosts))


def limit_choices(options: UpConfig, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return what `up.toml` is to keep of the limits that this command gives. `values` is from `options_given`."""
    choices = {key: values[key] for key in LIMIT_KEYS if key in values}
    if options.add_script_host:
        choices["script_host"] = list(options.scripts.script_host)
    return choices
