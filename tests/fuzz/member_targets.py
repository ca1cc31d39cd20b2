"""Fuzz targets for the member list and the greeting. See targets.py."""

from __future__ import annotations

from cyxnode.p2p.members.exchange import GreetingExchange
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.members.greeting import vouch
from cyxnode.protocol.members.member_list import decode_list
from cyxnode.protocol.members.roster import Roster
from fuzz.byte_targets import refused
from support.network.member_world import FOUNDER, GENESIS, HOME_KEYS, founder_roster
from support.network.transport_world import key

PEER = key(1).node_id
VOUCHER = vouch(HOME_KEYS["ada"], PEER, FOUNDER.node_id)
SIGNED_LIST = founder_roster().signed


def member_list(data: bytes) -> None:
    """The content behind a list's signature is refused, or encodes to exactly these bytes."""
    content = refused(lambda: decode_list(data), RemoteError)
    assert content is None or codec.encode(content) == data


def greeting(data: bytes) -> None:
    """A greeting admits its sender only with the genuine list and the genuine voucher."""
    roster = Roster(GENESIS, FOUNDER.node_id)
    received = refused(lambda: GreetingExchange(roster, lambda: None)._receive(PEER, data), RemoteError)
    assert received is None or codec.encode(received) == data
    assert roster.signed in (None, SIGNED_LIST)
    assert roster.admits(PEER) == (roster.signed is not None and received.voucher == VOUCHER)
