"""Nodes of different protocol versions report the mismatch, and do not ban each other."""

import pytest
import trio
from structlog.testing import capture_logs

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION, Envelope, envelope_message, open_any
from cyxnode.protocol.envelope.gossip import job_topic, presence_topic, trade_topic
from cyxnode.protocol.errors import Refusal, RemoteError, VersionMismatch
from cyxnode.scheduler.wire.wire import PEERS
from cyxnode.simulation.world.world import open_world
from support.market.node_world import PLAN, add_nodes
from support.network.sample_messages import GENESIS, KEY

NEXT = PROTOCOL_VERSION + 1


def sealed(key, genesis, version, kind="SomethingNew", body=b"\x80"):
    signature = key.sign(envelope_message(genesis, kind, body, version))
    return codec.encode(Envelope(version, kind, key.node_id, body, signature))


def warnings(logs):
    entries = [one for one in logs if one["event"] == "peer speaks another protocol version"]
    return [(one["theirs"], one["fix"]) for one in entries if one["log_level"] == "warning"]


@pytest.mark.parametrize("version", [1, NEXT])
def test_a_version_mismatch_names_both_versions_even_for_an_unknown_kind(version):
    with pytest.raises(VersionMismatch, match=f"version {version} reached a node of protocol version {NEXT - 1}"):
        open_any(sealed(KEY, GENESIS, version), GENESIS)
    with pytest.raises(RemoteError, match="the signature is wrong"):
        open_any(sealed(KEY, bytes(32), version), GENESIS)


def test_gossip_topics_include_the_protocol_version():
    """A node bans whoever keeps forwarding envelopes that it cannot open."""
    assert {topic(bytes(32)).split("/")[1] for topic in (presence_topic, trade_topic, job_topic)} == {f"{NEXT - 1}"}


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, NEXT])
async def test_a_node_that_is_asked_in_another_version_explains_it_and_bans_nobody(version, autojump_clock):
    async with open_world(PLAN) as world:
        (node,) = await add_nodes(world, 1)
        other = world.ports(world.new_peer("other"))
        async with other.transport.run():
            peer = await other.transport.connect(node.presence.wire.transport.addresses()[0])
            request = sealed(other.key, world.cluster.genesis_hash, version, "PeersRequest")
            with capture_logs() as logs:
                for _ in range(64):
                    with pytest.raises(Refusal, match=f"the side that has version {min(version, NEXT - 1)}"):
                        await other.transport.request(peer, PEERS, request, timeout_s=5)
                    await trio.sleep(1)
    assert [theirs for theirs, _ in warnings(logs)] == [version]


@pytest.mark.parametrize(
    ("version", "expected_warnings"),
    [(3, [(3, "its operator has to update cyxnode")]), (NEXT, [(NEXT, "update cyxnode here")]), (None, [])],
    ids=["release 0.8.0", "a later release", "a peer that is only broken"],
)
async def test_a_requesting_node_detects_its_peers_protocol_version(version, expected_warnings, autojump_clock):
    async with open_world(PLAN) as world:
        (node,) = await add_nodes(world, 1)
        other = world.ports(world.new_peer("other"))

        async def answer(peer, payload):
            request_version = codec.decode(payload, Envelope, max_bytes=len(payload)).version
            raise VersionMismatch(request_version, version) if version else RemoteError("broken")

        async with other.transport.run():
            other.transport.serve(PEERS, answer)
            await other.transport.connect(node.presence.wire.transport.addresses()[0])
            with capture_logs() as logs:
                await node.presence.exchange.ask(other.key.node_id)
    assert warnings(logs) == expected_warnings
