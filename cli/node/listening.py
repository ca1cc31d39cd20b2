"""Chooses where a node listens if --listen was not given, and names the address through which others can join."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import click

from ...client.profile import program_id
from ...node.config import PeerConfig
from ...node.network.ports import reserved_port
from ...protocol.hosts import is_on_loopback
from ..options.settings import BOOTSTRAP_PORT

FIRST_PORT = BOOTSTRAP_PORT + 1
PORTS_TRIED = 100


def listen_address(ctx: click.Context, options: PeerConfig, ports: Iterable[int]) -> tuple[str, int]:
    """Return the address to listen on. On an open network, the default is all interfaces and the first free port."""
    from ...client.network.membership import invite_for

    invite = invite_for(options.profile.home, program_id(options.profile.program))
    if (
        invite is None
        or not invite.open
        or ctx.get_parameter_source("listen") is not click.core.ParameterSource.DEFAULT
    ):
        return options.listen
    host = "127.0.0.1" if is_on_loopback(invite.bootstrap) else "0.0.0.0"
    return host, ctx.with_resource(reserved_port(host, ports))


def join_lines(options: PeerConfig, addresses: Sequence[str]) -> list[str]:
    """Return the line with a node's pinned address, if its network is open. It says who can dial a private one."""
    from ...client.network.membership import invite_for

    invite = invite_for(options.profile.home, program_id(options.profile.program))
    return [join_line(addresses, invite.fingerprint)] if invite and invite.open and addresses else []


def join_line(addresses: Sequence[str], fingerprint: str) -> str:
    from ...p2p.addresses import parse_address
    from ...p2p.discovery.raw_streams import is_private

    public_addresses = [address for address in addresses if not is_private(parse_address(address).host)]
    if public_addresses:
        return f"others join through {public_addresses[0]}#{fingerprint}"
    return f"others on this local network join through {addresses[0]}#{fingerprint}"
