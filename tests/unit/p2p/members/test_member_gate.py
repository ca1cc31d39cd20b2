"""How the member list spreads and when it takes effect, in virtual time."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs

from cyxnode.bootstrap.server import open_bootstrap
from cyxnode.p2p.members.gate import MemberGate
from cyxnode.protocol.envelope.envelope import seal
from cyxnode.protocol.envelope.gossip import pack
from cyxnode.protocol.errors import PeerUnreachable, Refusal
from cyxnode.protocol.limits.members import ROUND_S
from cyxnode.protocol.members.greeting import MEMBERS_PROTOCOL, vouch
from cyxnode.protocol.members.member_list import Home
from cyxnode.protocol.members.roster import Roster
from cyxnode.protocol.messages.presence import PeersRequest
from cyxnode.simulation.world.clock import SeededRandomness, VirtualClock
from support.network.member_world import FOUNDER, GENESIS, MemberNetwork, ask, founder_roster, remove
from support.network.transport_world import key, memory_world

TOPIC = "cyx/1/test"


@pytest.fixture
async def network():
    async with memory_world() as world:
        yield MemberNetwork(world)


async def test_a_member_without_a_connection_to_the_founder_hangs_up_within_a_round(network, autojump_clock):
    founder = await network.founder()
    member = await network.member(1, "ada")
    removed = await network.member(2, "eve")
    await ask(removed, member)
    await trio.sleep(1)
    await member.disconnect(founder.node_id)
    remove(network.roster, "eve")
    await trio.sleep(ROUND_S)
    assert member.linked() == {founder.node_id}


@pytest.mark.parametrize("absence", ["stopped", "suspended"])
async def test_a_member_that_missed_a_removal_asks_the_founder_before_it_serves(network, autojump_clock, absence):
    founder = await network.founder()
    clock = SimpleNamespace(unix_ms=VirtualClock().unix_ms)
    sleeper = await network.member(1, "ada", clock=clock)
    removed = await network.member(2, "eve")
    await trio.sleep(1)
    await sleeper.disconnect(founder.node_id)
    remove(network.roster, "eve")
    if absence == "stopped":
        await network.world.stop(sleeper)
        sleeper = await network.member(1, "ada")
    else:
        clock.unix_ms = VirtualClock(skew_ms=3_600_000).unix_ms
    with pytest.raises(PeerUnreachable):
        await ask(removed, sleeper)


@pytest.mark.parametrize("newcomer_dials", [True, False])
async def test_a_newcomer_gets_in_with_a_newer_list_that_names_it(network, autojump_clock, newcomer_dials):
    member = await network.member(1, "ada")
    signed = network.roster.publish(network.roster.signed.content.with_home(Home(name="new", key=key(50).node_id)))
    voucher = vouch(key(50), key(2).node_id, FOUNDER.node_id)
    newcomer = await network.start(
        2, gate=MemberGate(Roster(GENESIS, FOUNDER.node_id, signed), VirtualClock(), voucher)
    )
    assert await (ask(newcomer, member) if newcomer_dials else ask(member, newcomer)) == b"hello"


async def test_a_member_cannot_forward_or_republish_the_gossip_of_a_removed_key(network, autojump_clock):
    founder = await network.founder()
    await network.world.stop(await network.member(1, "ada"))
    accomplice = await network.start(1)
    outsider = await network.start(2)
    await ask(accomplice, founder)
    await ask(outsider, accomplice)
    own_bundle, foreign_bundle = (pack([seal(key(number), GENESIS, PeersRequest(capability=b""))]) for number in (1, 2))
    async with network.world.joined([founder, accomplice], TOPIC) as (messages, _):
        await outsider.publish(TOPIC, b"forwarded")
        await accomplice.publish(TOPIC, foreign_bundle)
        await accomplice.publish(TOPIC, own_bundle)
        await trio.sleep(1)
    assert [message.data for message in messages] == [own_bundle]


async def test_a_stored_list_that_was_never_closed_admits_only_its_homes(network, autojump_clock):
    network = MemberNetwork(network.world, closed=False)
    await network.founder()
    ada = await network.member(1, "ada")
    assert await ask(await network.member(2, "bob"), ada) == b"hello"
    with pytest.raises(PeerUnreachable):
        await ask(await network.start(3), ada)


async def test_a_restored_founder_adopts_a_removal_although_the_removed_home_adds_keys_first(network, autojump_clock):
    founder = await network.founder()
    await network.member(1, "ada")
    remove(network.roster, "eve")
    await trio.sleep(1)
    await network.world.stop(founder)
    network.roster = founder_roster()
    await network.founder()
    for number in range(2, 7):
        await network.member(number, "eve")
    assert network.roster.admits(key(2).node_id)
    await trio.sleep(ROUND_S)
    assert network.roster.names() == ("ada", "bob")
    assert not network.roster.admits(key(2).node_id)


async def test_a_node_that_has_not_joined_is_told_once_to_ask_for_an_invite(network, autojump_clock):
    founder = await network.founder()
    non_member = await network.start(1)
    ports = GENESIS, VirtualClock(), SeededRandomness(Random(1))
    with capture_logs() as records:
        async with (
            open_bootstrap(FOUNDER, founder, *ports),
            open_bootstrap(key(1), non_member, *ports, founder.addresses()),
        ):
            await trio.sleep(3 * ROUND_S)
    assert sum("network join" in record.get("fix", "") for record in records) == 1


async def test_a_malformed_greeting_is_refused(network, autojump_clock):
    with pytest.raises(Refusal, match="Greeting"):
        await ask(await network.start(1), await network.founder(), MEMBERS_PROTOCOL, b"\xc1")


async def test_a_connected_member_stops_asking_the_founder_and_still_hears_of_a_removal(network, autojump_clock):
    founder = await network.founder()
    member = await network.member(1, "ada")
    removed = await network.member(2, "eve")
    await ask(removed, member)
    await trio.sleep(3 * ROUND_S)
    greetings = founder._inbound.served[MEMBERS_PROTOCOL]
    await trio.sleep(10 * ROUND_S)
    assert founder._inbound.served[MEMBERS_PROTOCOL] == greetings > 0
    remove(network.roster, "eve")
    await trio.sleep(1)
    assert member.linked() == {founder.node_id}
