"""Tests the DHT on real hosts with partial routing tables: multi-hop lookups, provider records and their cost."""

from __future__ import annotations

from hashlib import sha256

import pytest
import trio
from multiaddr import Multiaddr
from multiaddr.protocols import P_P2P

from cyxnode.p2p.discovery import dht as dht_node
from cyxnode.p2p.discovery.lookup import distance
from cyxnode.p2p.discovery.names import class_key
from cyxnode.p2p.host.host import libp2p_id
from cyxnode.p2p.limits.discovery import DHT_QUERIES_MAX
from cyxnode.p2p.peer_id import peer_id_bytes
from cyxnode.protocol.units import NodeId
from support.harness.patience import HANG_S, until
from support.network.dht_hosts import GENESIS, Host, join, network, opened

pytestmark = pytest.mark.slow
WIDTH = 4
HOSTS = 44


def nearest(hosts: list[Host], key: bytes) -> list[Host]:
    return sorted(hosts, key=lambda host: distance(host.node, sha256(key).digest()))


@pytest.mark.soak
@pytest.mark.long
async def test_lookups_succeed_with_partial_routing_tables() -> None:
    """With 44 hosts and buckets of 4, a lookup must go beyond the peers that its node already knows."""
    async with network(HOSTS, width=WIDTH) as hosts:
        assert all(host.dht.table.size() < HOSTS - 1 for host in hosts)
        far = hosts[-1]

        # the closest to a key, over hops
        hops = []
        for number in range(6):
            key = sha256(bytes([number])).digest()
            asker = hosts[-1 - number]
            truth = [host.node for host in nearest(hosts, key)[: WIDTH + 1]]
            reached: list[NodeId] = []
            with trio.fail_after(HANG_S):
                while not reached or reached[0] not in truth:  # on a busy machine some answer too late
                    found = await asker.dht.find_closest(key)
                    reached = [node for node in found.lookup.closest() if node != asker.node]
            assert found.lookup.asked <= DHT_QUERIES_MAX
            hops.append(max(found.lookup.hops[node] for node in reached))
        assert max(hops) >= 1  # The lookup went beyond the peers that the node knew.

        # Look up the addresses of unknown nodes by their ids.
        unknown = [host for host in hosts if not far.dht.table.holds(host.node) and host is not far]
        assert len(unknown) > HOSTS // 2
        for host in unknown[:5]:
            assert host.address in (await far.dht.find_closest(peer_id_bytes(host.node))).contacts[host.node]

        # A pool's providers are found by nodes that do not store their records.
        key = class_key(GENESIS, b"c" * 32)
        members = hosts[5:9]
        for member in members:
            assert await member.dht.provide(key) > 0
        outsiders = [host for host in hosts if host not in members and not len(host.dht.providers)]
        for host in (outsiders[0], outsiders[-1]):
            found = await host.dht.find_providers(key)
            assert set(found.providers) == {member.node for member in members}
            assert found.providers[members[0].node] == members[0].transport.addresses()

        # No request was refused.
        assert all(not host.dht.gate.refused for host in hosts)


async def test_connections_opened_for_a_lookup_are_closed_afterwards() -> None:
    async with network(8, width=8, linger_s=0.1) as hosts:
        first = hosts[0]
        last = hosts[-1]
        before = last.transport.connected()
        found = await last.dht.find_closest(b"anything at all")
        assert found.lookup.asked > len(before)
        await until(lambda: last.transport.connected() == before)
        last.dht._keeps_connection = lambda node: node == first.node
        await last.transport.disconnect(first.node)
        await last.dht.find_closest(b"anything at all")
        assert first.node in last.transport.connected()


@pytest.mark.long
async def test_a_repeated_self_lookup_does_not_query_every_peer() -> None:
    async with network(12, width=4, linger_s=0.1) as hosts:
        query_counts = [(await host.dht.find_closest(host.node)).lookup.asked for host in hosts]
        assert max(query_counts) < len(hosts) - 1, "everybody was asked again"


async def test_a_client_mode_node_looks_up_keys_but_is_in_no_routing_table() -> None:
    async with opened(1) as server, opened(2, serves=False) as client, opened(3) as other:
        await join(other, server)
        await join(server, other)
        await client.transport.connect(server.address)
        await until(lambda: client.dht._is_server(server.node))
        found = await client.dht.find_closest(b"some key")
        assert set(found.lookup.closest()) == {server.node, other.node}
        await server.dht.meet()
        assert not server.dht.table.holds(client.node) and server.dht.gate.served["find_node"] >= 1
        client.dht.serve(True)
        client.dht.serve(False)


async def test_another_network_is_not_asked() -> None:
    async with opened(1) as ours, opened(2, genesis=b"h" * 32) as foreign:
        await ours.transport.connect(foreign.address)
        await trio.sleep(0.5)
        await ours.dht.meet()
        assert ours.dht.table.size() == 0
        assert (await ours.dht.find_closest(b"some key")).lookup.asked == 0


async def test_a_banned_peer_is_neither_asked_nor_answered() -> None:
    async with opened(1) as server, opened(2) as rogue:
        await join(rogue, server)
        await join(server, rogue)
        server.transport.ban(rogue.node)
        await until(lambda: rogue.node not in server.transport.connected())
        assert (await server.dht.find_closest(b"some key")).lookup.closest() == []
        assert (await rogue.dht.find_closest(b"some key")).lookup.closest() == []


async def test_dead_peers_and_expired_provider_records_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened(1) as server:
        async with opened(2) as mortal:
            await join(server, mortal)
            assert await mortal.dht.provide(b"k" * 32) == 1
            assert len(server.dht.providers) == 1
        await until(lambda: not server.transport.connected())
        found = await server.dht.find_closest(b"some key")
        assert found.lookup.closest() == [] and not server.dht.table.holds(mortal.node)
        monkeypatch.setattr(dht_node.trio, "current_time", lambda: 1e9)
        server.dht.tidy()
        monkeypatch.undo()
        assert len(server.dht.providers) == 0


async def test_automatic_dialling_is_disabled() -> None:
    """By default, the library dials every known address, including those of all peers that have ever connected."""
    async with opened(1) as one, opened(2) as other:
        address = Multiaddr(other.address).decapsulate_code(P_P2P)
        one.transport._host.get_peerstore().add_addrs(libp2p_id(other.node), [address], 60)
        connector = one.transport._network.auto_connector
        await connector.maybe_connect()
        assert not one.transport.connected()
        del connector.maybe_connect
        await connector.maybe_connect()
        assert one.transport.connected() == {other.node}
