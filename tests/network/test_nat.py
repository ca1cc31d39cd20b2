"""Tests reachability detection, relays and hole punching behind real NATs in network namespaces."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from support.network.nat_world import NatWorld, peers, why_not

pytestmark = pytest.mark.long
RELAY = 1
OTHER_RELAY = 2
PUBLIC = 3
HOME = 4
FAR_HOME = 5
RELAYS = {
    "relay": ("relay", "11.0.0.1", RELAY, True),
    "other_relay": ("other", "11.0.0.2", OTHER_RELAY, True),
}
AT_HOME = ("home", "10.1.0.2", HOME, False)
FAR = ("far", "10.2.0.2", FAR_HOME, False)
IN_PUBLIC = ("public", "11.0.0.3", PUBLIC, False)


@pytest.fixture
def world() -> Iterator[NatWorld]:
    reason = why_not()
    if reason:
        pytest.skip(f"NAT IS NOT TESTED: {reason}")
    world = NatWorld()
    try:
        world.public("relay", "11.0.0.1")
        world.public("other", "11.0.0.2")
        world.public("public", "11.0.0.3")
        world.home("home", "11.0.0.10", "10.1.0")
        yield world
    finally:
        world.close()


async def join(found: dict[str, object], *names: str) -> None:
    """Have peers dial both relays by their addresses."""
    for relay in ("relay", "other_relay"):
        address = (await found[relay]("addresses"))[0]  # type: ignore[operator]
        for name in names:
            await found[name]("connect", address)  # type: ignore[operator]


async def test_a_node_behind_a_nat_is_reached_through_a_relay_and_then_directly(world: NatWorld) -> None:
    async with peers(world, **RELAYS, home=AT_HOME, public=IN_PUBLIC) as found:
        await join(found, "home", "public")
        home = found["home"]
        public = found["public"]
        assert await public.until("verdict", "reachable")
        assert await home.until("verdict", "unreachable")
        assert (await home("standing"))["seen_as"] == ["11.0.0.10"]
        assert (await home("standing"))["mapping"] == "steady"
        assert (await public("standing"))["mapping"] == "none"
        await home.until("relays", 2)
        through = [one for one in await home("addresses") if "/p2p-circuit/" in one]
        assert len(through) == 2
        await public("learn", HOME, through)
        assert await public("ask", HOME)
        await public.until_links(HOME, ["direct"])
        assert await public("ask", HOME, 300_000)
        assert await home("ask", PUBLIC)


async def test_a_node_behind_a_nat_reserves_relays_before_its_dial_backs_fail(world: NatWorld) -> None:
    async with peers(world, **RELAYS, home=AT_HOME) as found:
        for peer in found.values():
            await peer("prolong_dial_backs")
        await join(found, "home")
        await found["home"].until("relays", 2)
        assert await found["home"]("verdict") == "unknown", "it waited for its router to swallow a call"


async def test_hole_punching_connects_two_nodes_behind_port_preserving_nats(world: NatWorld) -> None:
    world.home("far", "11.0.0.20", "10.2.0")
    async with peers(world, **RELAYS, home=AT_HOME, far=FAR) as found:
        await join(found, "home", "far")
        home = found["home"]
        far = found["far"]
        await home.until("relays", 2)
        await far.until("relays", 2)
        await far("learn", HOME, [one for one in await home("addresses") if "/p2p-circuit/" in one])
        assert await far("ask", HOME)
        await far.until_links(HOME, ["direct"])
        assert await far("ask", HOME, 300_000)
        assert await home("ask", FAR_HOME)


async def test_a_nat_that_changes_ports_needs_the_relay_and_a_private_address_causes_no_delay(
    world: NatWorld,
) -> None:
    world.home("far", "11.0.0.20", "10.2.0", mapping="fully-random")
    async with peers(world, **RELAYS, home=AT_HOME, far=FAR) as found:
        await join(found, "home", "far")
        home = found["home"]
        far = found["far"]
        await home.until("relays", 2)
        await far.until("relays", 2)
        await far.until("verdict", "unreachable")
        assert (await far("standing"))["mapping"] == "changing"
        inside_first = sorted(await home("addresses"), key=lambda one: "/p2p-circuit/" in one)
        assert inside_first[0].startswith("/ip4/10.1.0.2/")
        await far("learn", HOME, inside_first)
        await far("wait_for_ever")
        assert await far("ask", HOME, 300_000)
        assert await far("links", HOME) == ["relayed"]
        await home("say")
        await far.until("heard_of", lambda count: count >= 1)


async def test_a_forwarded_port_is_noticed(world: NatWorld) -> None:
    world.forward("home", 4001, "10.1.0")
    async with peers(world, **RELAYS, home=AT_HOME) as found:
        await join(found, "home")
        await found["home"].until("verdict", "reachable")
        await found["home"].until("relays", lambda count: count == 0)


async def test_all_interfaces_means_ipv6_too_where_the_machine_has_it(world: NatWorld) -> None:
    for name, address in ("relay", "2a00::1"), ("relay", "2a00::11"), ("public", "2a00::3"), ("other", None):
        world.ipv6(name, address)
    both = ("relay", "0.0.0.0", RELAY, True)
    caller = ("public", "::", PUBLIC, False)
    async with peers(world, both=both, caller=caller, old=("other", "0.0.0.0", OTHER_RELAY, False)) as found:
        addresses_by_peer = {name: await peer("addresses") for name, peer in found.items()}
        hosts = {name: [one.split("/")[2] for one in addresses] for name, addresses in addresses_by_peer.items()}
        assert hosts["caller"] == ["11.0.0.3", "2a00::3", "127.0.0.1"]
        assert hosts["old"] == ["11.0.0.2", "127.0.0.1"]
        assert len(hosts["both"]) == 3, "one address of a /64 is enough"
        await found["caller"]("learn", RELAY, [addresses_by_peer["both"][1]])
        assert addresses_by_peer["both"][1].startswith("/ip6/") and await found["caller"]("ask", RELAY)
        await found["old"]("learn", PUBLIC, addresses_by_peer["caller"][1::-1])
        assert await found["old"]("ask", PUBLIC)
