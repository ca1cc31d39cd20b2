"""Bare transports with a member list, in memory or over libp2p."""

from __future__ import annotations

from typing import Any

from cyxnode.p2p.members.gate import MemberGate
from cyxnode.protocol.members.greeting import vouch
from cyxnode.protocol.members.member_list import Home, MemberList
from cyxnode.protocol.members.roster import Roster
from cyxnode.simulation.world.clock import VirtualClock
from support.network.transport_world import ECHO, World, echo, key

GENESIS = b"g" * 32
FOUNDER_NUMBER = 100
FOUNDER = key(FOUNDER_NUMBER)
HOME_KEYS = {"ada": key(101), "bob": key(102), "eve": key(103)}


def founder_roster(*, closed: bool = True) -> Roster:
    roster = Roster(GENESIS, FOUNDER.node_id, signing_key=FOUNDER)
    homes = tuple(Home(name=name, key=home_key.node_id) for name, home_key in HOME_KEYS.items())
    roster.publish(MemberList(closed=closed, homes=homes))
    return roster


def remove(roster: Roster, name: str) -> None:
    content = roster.signed.content
    roster.publish(content.without_home(next(home for home in content.homes if home.name == name)))


class MemberNetwork:
    """Starts a founder, members and non-members, all of which serve ECHO. Members begin with the first member list."""

    def __init__(self, world: World, *, closed: bool = True) -> None:
        self.world = world
        self.roster = founder_roster(closed=closed)
        self._first_list = self.roster.signed
        self._addresses: tuple[str, ...] = ()

    async def founder(self, **options: Any) -> Any:
        transport = await self.start(FOUNDER_NUMBER, gate=MemberGate(self.roster, VirtualClock()), **options)
        self._addresses = transport.addresses()
        return transport

    async def member(
        self, number: int, home: str, *, temporary: bool = False, knows_founder: bool = True, clock: Any = None
    ) -> Any:
        voucher = vouch(HOME_KEYS[home], key(number).node_id, FOUNDER.node_id, temporary=temporary)
        roster = Roster(GENESIS, FOUNDER.node_id, self._first_list)
        gate = MemberGate(roster, clock or VirtualClock(), voucher, lambda: self._addresses if knows_founder else ())
        return await self.start(number, gate=gate)

    async def start(self, number: int, **options: Any) -> Any:
        transport = await self.world.start(number, **options)
        transport.serve(ECHO, echo)
        return transport


async def ask(sender: Any, receiver: Any, protocol: str = ECHO, payload: bytes = b"hello") -> bytes:
    sender.learn(receiver.node_id, receiver.addresses())
    return await sender.request(receiver.node_id, protocol, payload, timeout_s=60)
