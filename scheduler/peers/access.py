"""Tells a user who has not joined a network why its nodes accept a connection and then do not answer."""

from __future__ import annotations

from ...protocol.envelope import codec
from ...protocol.errors import CyxError
from ...protocol.limits.presence import PROBE_TIMEOUT_S
from ...protocol.members.greeting import MEMBERS_PROTOCOL, Greeting, decode_greeting
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId

MEMBERS_ONLY = "admits only the members of its network"
JOIN_FIX = "ask the network's operator for an invite, and run `cyxnode network join FILE`"


async def is_members_only(transport: Transport, peer: NodeId) -> bool:
    """Return whether a connected peer says that our key is not on its member list."""
    if peer not in transport.connected():
        return False
    try:
        raw = await transport.request(peer, MEMBERS_PROTOCOL, codec.encode(Greeting()), timeout_s=PROBE_TIMEOUT_S)
        return decode_greeting(raw).standing != "admitted"
    except CyxError:
        return False
