"""Names and id prefixes stand for the nodes that the buyer means, whatever other nodes call themselves."""

import pytest

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.members.member_list import Home, MemberList
from cyxnode.protocol.members.roster import Roster
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.node_names import NodeDirectory
from cyxnode.scheduler.buyer.terms import terms_of
from support.market.laptop_world import open_laptop

FOUNDER = KeyPair(bytes(32))
TOWER, LAPTOP, IMPOSTOR, ANNA, MALLORY = (KeyPair(bytes([number]) * 32).node_id for number in range(1, 6))
PREFIX = base58(TOWER)[:8]
ALL_ONLINE = {TOWER: "tower", LAPTOP: "laptop", IMPOSTOR: ""}


def directory(live_names, *, other_member="mallory", journal=None, registered=frozenset(ALL_ONLINE)):
    roster = Roster(bytes(32), FOUNDER.node_id, signing_key=FOUNDER)
    homes = Home(name="anna", key=ANNA, keys=(TOWER, LAPTOP)), Home(name=other_member, key=MALLORY, keys=(IMPOSTOR,))
    roster.publish(MemberList(closed=True, homes=homes))
    return NodeDirectory(roster, live_names, registered, MemoryJournal() if journal is None else journal)


@pytest.mark.parametrize(
    ("text", "nodes"),
    [("anna", {TOWER, LAPTOP}), ("Anna", {TOWER, LAPTOP}), ("anna/tower", {TOWER}), (PREFIX, {TOWER})],
)
def test_member_names_and_ids_take_precedence_over_display_names(text, nodes):
    assert directory(ALL_ONLINE | {IMPOSTOR: text}).resolve(text) == nodes


@pytest.mark.parametrize(
    ("text", "live_names", "message"),
    [
        ("tower", ALL_ONLINE, "is the name of 2 nodes"),
        ("tower", {LAPTOP: "laptop"}, "some providers are offline"),
        ("anna/tower", {}, "has no provider online"),
        (PREFIX[:4], ALL_ONLINE, "too short for an id"),
    ],
)
def test_a_name_that_a_node_could_be_impersonating_is_rejected(text, live_names, message):
    with pytest.raises(LocalError, match=message):
        directory(live_names | {IMPOSTOR: text}).resolve(text)


@pytest.mark.parametrize("text", [PREFIX, "anna/tower", "ANNA"])
def test_an_ambiguous_member_name_is_rejected(text):
    with pytest.raises(LocalError, match="several meanings"):
        directory(ALL_ONLINE, other_member=text).resolve(text)


def test_a_name_stays_with_the_node_that_had_it_first():
    journal = MemoryJournal()
    assert directory(ALL_ONLINE, journal=journal).resolve("tower") == {TOWER}
    assert directory({TOWER: "tower"}, journal=journal).resolve("tower") == {TOWER}
    with pytest.raises(LocalError, match="was the name of another node"):
        directory({IMPOSTOR: "tower"}, journal=journal, registered={IMPOSTOR}).resolve("tower")


def test_an_unresolved_name_admits_nobody():
    assert not terms_of({"node": "anna"}).sellers.admit(TOWER)


async def test_a_name_cannot_widen_the_choice_of_a_gateway(autojump_clock):
    async with open_laptop(2, private=True) as laptop:
        await laptop.world.open_requester(laptop.peer, lambda event: None)
        permitted = frozenset({laptop.world.peers[0].node_id})
        inside, outside = (terms_of({"node": peer.home}).restricted_to(permitted) for peer in laptop.world.peers)
        assert (await laptop.peer.service.resolve(inside.sellers)).only == permitted
        with pytest.raises(LocalError, match="not among the permitted nodes"):
            await laptop.peer.service.resolve(outside.sellers)
