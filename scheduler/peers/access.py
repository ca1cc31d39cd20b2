"""Tells a user who has not joined a network why its nodes accept a connection and then do not answer."""

from __future__ import annotations

from ...common.commands import cyxnode_command
from ...protocol.envelope import codec
from ...protocol.errors import CyxError
from ...protocol.limits.presence import PROBE_TIMEOUT_S
from ...protocol.members.greeting import MEMBERS_PROTOCOL, Greeting, decode_greeting
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId

MEMBERS_ONLY = "admits only the members of its network"


async def is_members_only(transport: Transport, peer: NodeId) -> bool:
    """Return whether a connected peer says that our key is not on its member list."""
    if peer not in transport.connected():
        return False
    try:
        raw = await transport.request(peer, MEMBERS_PROTOCOL, codec.encode(Greeting()), timeout_s=PROBE_TIMEOUT_S)
        return decode_greeting(raw).standing != "admitted"
    except CyxError:
        return False


def join_fix() -> str:
    """Return the fix for a node that admits only members."""
    return f"ask the network's operator for an invite, and run `{cyxnode_command('network')} join FILE`"
