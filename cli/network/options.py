"""The options of `cyxnode network create` and `run`. An omitted option keeps its value from the last start."""

# ruff: noqa: RUF009 -- `setting` and `included` return dataclass fields

from __future__ import annotations

import re
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from ...client.network.funding import FAUCET_MICRO_CYX
from ...client.network.invite import JURORS_MAX, JURORS_MIN, NAME_MAX_CHARS, check_funds_advice, check_name
from ...client.requester.locations import stored_location
from ...common.listen import parse_listen
from ...common.options import Heading, included, setting
from ...ledger.client.endpoint import check_url, secrets_in
from ...ledger.private.quotas import MemberLimits
from ...node.network.addresses import AUTO, default_listen, parse_bind_address, parse_host
from ...node.network.state import FORMAT_VERSION, NetworkFolder, NetworkState
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.units import parse_cyx
from ..options.lingering import linger_setting
from ..options.serving import json_option, until_stdin_closes_option
from ..options.settings import BOOTSTRAP_PORT, CHAIN_PORT, home_option

_DEFAULTS = MemberLimits()
_LIMIT_OPTIONS = ("faucet", "faucet_per_key", "faucet_per_home", "faucet_per_day", "jurors_per_home")
_PORT = click.IntRange(0, 65535)
_FILE = click.Path(path_type=Path, dir_okay=False)


def _remembered(text: str, default: object = None, **attrs: Any) -> Any:
    """Declare an option whose value is None if it is omitted.

    `default` is only shown in the help. It reads no environment variable, because variables such as CYXNODE_RPC and
    CYXNODE_LISTEN configure a network's member, not the network.
    """
    return setting(None, text if default is None else f"{text} [default: {default}]", env=False, **attrs)


def _checked_by(check: Callable[[str], None]) -> Callable[[str], str]:
    def parse(text: str) -> str:
        check(text)
        return text

    return parse


def _faucet_limit(per: str, text: str, default: int | None, **attrs: Any) -> Any:
    def parse(value: str) -> int:
        if (amount := parse_cyx(value, field=f"faucet-per-{per}")) < FAUCET_MICRO_CYX:
            fix = f"allow at least {FAUCET_MICRO_CYX // MICRO} CYX, or use --no-faucet"
            raise LocalError(f"{value} CYX is less than a new key asks for", field=f"faucet-per-{per}", fix=fix)
        return amount

    return _remembered(
        text, "none" if default is None else default // MICRO, metavar="CYX", parse=parse, group=Heading.FAUCET, **attrs
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkOptions:
    """The options for creating or restarting a network. None means that an option was not given."""

    home: Path = included(home_option)
    name: str | None = _remembered(
        "Name of the network, which its members see. It does not select an identity.",
        "this machine's name",
        parse=_checked_by(check_name),
    )
    display_name: str = setting(
        "",
        "Name of this home in the member list of a new network.",
        env=False,
        show_default="the machine's name, or that of --home",
    )
    open: bool | None = _remembered(
        "Create a network without a member list, which anybody can join through the address of any peer.", is_flag=True
    )
    funds: str | None = _remembered(
        "With --open: one line that tells newcomers where to get CYX, such as a URL.",
        metavar="TEXT",
        parse=_checked_by(check_funds_advice),
    )
    host: str | None = _remembered(
        "Public IP address or DNS name, advertised before this machine's own addresses.",
        AUTO,
        metavar="ADDRESS",
        parse=parse_host,
        group=Heading.NETWORK,
    )
    listen: str | None = _remembered(
        "IP address to listen on.", "all", metavar="ADDRESS", parse=parse_bind_address, group=Heading.NETWORK
    )
    rpc_port: int | None = _remembered(
        "Port of the private chain; 0 picks one.", CHAIN_PORT, type=_PORT, group=Heading.NETWORK
    )
    peer_port: int | None = _remembered(
        "Port of the bootstrap node; 0 picks one.", BOOTSTRAP_PORT, type=_PORT, group=Heading.NETWORK
    )
    upnp: bool | None = _remembered(
        "Have the router forward the ports by UPnP.",
        "on, unless CYXNODE_UPNP=0",
        flag="--upnp/--no-upnp",
        group=Heading.NETWORK,
    )
    out: Path | None = _remembered("Where to write the invite.", "network/NAME.invite in --home", type=_FILE)
    rpc: str | None = _remembered(
        "Deploy on the Solana cluster at this URL instead of running a private chain.",
        metavar="URL",
        parse=_checked_by(check_url),
        group=Heading.CHAIN,
    )
    payer: Path | None = _remembered(
        "With --rpc: key file that sends the authority the SOL it needs.", type=_FILE, group=Heading.CHAIN
    )
    invite_rpc: str | None = _remembered(
        "RPC URL for the invite, if members need another: a public endpoint, or a TLS proxy for the private chain.",
        metavar="URL",
        parse=_checked_by(check_url),
        group=Heading.CHAIN,
    )
    min_jurors: int | None = _remembered(
        "Minimum number of jurors per job, which the invite sets as the default for all members. With 0, a job is "
        "sold unverified if the network has no juror for it.",
        f"0; {JURORS_MIN} with --rpc or --open",
        type=click.IntRange(0, JURORS_MAX),
    )
    faucet: bool | None = _remembered(
        "Whether the private chain funds new keys. If not, use `network grant`.",
        "on",
        flag="--faucet/--no-faucet",
        group=Heading.FAUCET,
    )
    faucet_per_key: int | None = _faucet_limit("key", "Maximum total for one key.", _DEFAULTS.faucet_per_key)
    faucet_per_home: int | None = _faucet_limit("home", "Maximum total for one home.", _DEFAULTS.faucet_per_home)
    faucet_per_day: int | None = _faucet_limit(
        "day",
        "Maximum per day. One home gets a tenth of it, unless --faucet-per-home is set.",
        _DEFAULTS.faucet_per_day,
    )
    jurors_per_home: int | None = _remembered(
        "Maximum number of jurors that one home may register in a pool of the private chain.",
        _DEFAULTS.jurors_per_home,
        type=click.IntRange(1, JURORS_MAX),
    )
    new_invite: bool | None = _remembered(
        "Remove all other members and write a new invite, with which they can join again.", is_flag=True
    )
    tls: bool | None = _remembered(
        "Enable TLS for a private chain that still uses plain HTTP. A new chain always uses TLS.", is_flag=True
    )
    allow_sleep: bool | None = _remembered(
        "Let this machine sleep even while other members' jobs need its chain.",
        "off",
        flag="--allow-sleep/--no-allow-sleep",
    )
    service: bool = setting(False, "Run the network in the background, as a systemd user service.", env=False)
    linger: bool | None = linger_setting()
    metrics: tuple[str, int] | None = setting(
        None,
        "Loopback address that serves the bootstrap node's /metrics, /health and /ready.",
        metavar="HOST:PORT",
        env=False,
        parse=lambda text: parse_listen(text, "metrics"),
        group=Heading.OUTPUT,
    )
    yes: bool = setting(False, "Do not ask before spending SOL.", env=False)
    as_json: bool = included(json_option)
    until_stdin_closes: bool = included(until_stdin_closes_option)


def next_state(options: NetworkOptions, last: NetworkState | None) -> NetworkState:
    """Apply the given options to the state of the last start, or to the defaults for a new network."""
    if last is not None and options.rpc and not last.cluster_rpc:
        text = f'this home already runs "{last.name}" on a private chain'
        raise LocalError(text, field="rpc", fix="give another --home for a network on a cluster")
    state = last or _first_state(options)
    changes = _explicit_options(
        options, "name", "host", "listen", "rpc_port", "peer_port", "upnp", "invite_rpc", "min_jurors", "allow_sleep"
    )
    changes |= _explicit_options(options, "funds")
    if options.host is not None and state.listen == default_listen(state.host):
        changes.setdefault("listen", default_listen(options.host))
    if options.host not in (None, state.host):
        changes["host_was_own"] = False
    if options.rpc:
        changes["cluster_rpc"] = options.rpc
    if options.out:
        changes["invite_path"] = stored_location(options.out.expanduser(), NetworkFolder.of(options.home).path)
    if options.new_invite:
        changes["plain_http"] = False
    if (options.new_invite or options.tls) and not (state.cluster_rpc or options.rpc):
        changes["tls"] = True
    changes["version"] = FORMAT_VERSION
    changes["operator_token"] = state.operator_token or secrets.token_hex(16)
    limits = _explicit_options(options, *_LIMIT_OPTIONS)
    state = replace(state, limits=replace(state.limits.migrate(), **limits), **changes)
    _refuse_unused(options, on_cluster=bool(state.cluster_rpc))
    _check_openness(options, state)
    is_new_url = last is None or last.cluster_rpc != state.cluster_rpc
    if is_new_url and state.cluster_rpc and not state.invite_rpc and secrets_in(state.cluster_rpc):
        text = "the URL seems to hold an API key, which the invite would give to every member"
        raise LocalError(text, field="rpc", fix="add --invite-rpc with the URL for members, which may be the same")
    if state.cluster_rpc and state.min_jurors < JURORS_MIN:
        text = f"a network on a cluster needs at least {JURORS_MIN}"
        raise LocalError(text, field="min-jurors", fix="leave it out, or run a private chain (no --rpc)")
    if not state.cluster_rpc and state.rpc_port == state.peer_port != 0:
        raise LocalError(f"{state.peer_port} is also the chain's port", field="peer-port", fix="choose another")
    return state


def _first_state(options: NetworkOptions) -> NetworkState:
    name = options.name or socket.gethostname()[:NAME_MAX_CHARS] or "network"
    host = options.host or ""
    return NetworkState(
        name=name,
        host=host,
        listen=default_listen(host),
        rpc_port=CHAIN_PORT,
        peer_port=BOOTSTRAP_PORT,
        min_jurors=JURORS_MIN if options.rpc or options.open else 0,
        invite_path=f"{re.sub(r'[^a-z0-9]+', '-', name.lower()).strip('-') or 'network'}.invite",
        token=secrets.token_hex(16),
        predates_list=False,
        is_open=bool(options.open),
        tls=not options.rpc,
        plain_http=False,
    )


def _check_openness(options: NetworkOptions, state: NetworkState) -> None:
    """Raise LocalError for an option that contradicts whether the network has a member list."""
    if not state.is_open:
        if options.open:
            text = f'this home already runs "{state.name}", whose members rely on its member list'
            raise LocalError(text, field="open", fix="give another --home for an open network")
        if options.funds:
            raise LocalError("applies only to an open network", field="funds", fix="leave it out, or add --open")
    elif options.new_invite:
        raise LocalError("an open network has no invite that can be revoked", field="new-invite", fix="leave it out")
    elif not state.invite_rpc and state.cluster_rpc and secrets_in(state.cluster_rpc):
        text = "the URL seems to hold an API key, and an open network gives its URL to anybody"
        raise LocalError(text, field="rpc", fix="add --invite-rpc with the URL that everybody may use")


def _explicit_options(options: NetworkOptions, *names: str) -> dict[str, Any]:
    return {name: value for name in names if (value := getattr(options, name)) is not None}


def _refuse_unused(options: NetworkOptions, *, on_cluster: bool) -> None:
    private_only = ("rpc_port", *_LIMIT_OPTIONS, "tls", "allow_sleep")
    for name in _explicit_options(options, *(private_only if on_cluster else ("payer",))):
        text = f"applies only to a network on {'a private chain' if on_cluster else 'a cluster (--rpc)'}"
        raise LocalError(text, field=name.replace("_", "-"), fix="leave it out")
