"""A member or founder on another release is named as such, in the network's status and to a buyer."""

from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

import pytest
import trio

from cyxnode import __version__
from cyxnode.cli.network.status import network_lines
from cyxnode.node.status.network import NetworkWatcher
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION, Envelope, envelope_message
from cyxnode.protocol.errors import LocalError, Refusal, VersionMismatch
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.scheduler.wire.wire import PEERS, Wire
from cyxnode.scheduler.worker.bidding import offers
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.node_world import PLAN, add_nodes, sample_request
from support.market.observed_nodes import inline


async def network_status(world, home):
    ports = world.ports(world.new_peer("observer"))
    wire = Wire(ports.transport, ports.key, world.cluster.genesis_hash, ports.clock)
    presence = PresenceService(wire, ports.randomness, world.bootstrap, None)
    watcher = NetworkWatcher(home, presence=presence, ledger=ports.ledger)
    with patch.object(trio.to_thread, "run_sync", inline):
        async with ports.transport.run():
            await watcher.survey_once()
    return watcher.status([])


async def new_buyer(world):
    buyer = world.new_peer("buyer", micro_cyx=BALANCE)
    await world.open_requester(buyer, lambda event: None)
    return buyer.service


@pytest.mark.parametrize("release", [__version__, "9.0.0"])
async def test_each_provider_is_listed_with_its_release(release, autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(offers, "__version__", release)
    async with open_world(PLAN) as world:
        await add_nodes(world, 1)
        await trio.sleep(5)
        status = await network_status(world, tmp_path)
    assert release in network_lines(status)[-1]
    assert len(status.warnings) == (release != __version__)
    assert status.members[0].state != "incompatible"
    assert not status.problems


async def test_a_running_provider_of_an_old_protocol_is_not_called_missing(autojump_clock, tmp_path):
    async with open_world(PLAN) as world:
        await add_nodes(world, 1)
        world.kill(world.peers[0])
        await trio.sleep(100)
        ports = world.ports(world.peers[0])
        signature = ports.key.sign(envelope_message(world.cluster.genesis_hash, "PeersRequest", b"\x80", 2))
        request = codec.encode(Envelope(2, "PeersRequest", ports.key.node_id, b"\x80", signature))
        async with ports.transport.run():
            founder = await ports.transport.connect(world.bootstrap[0])
            with suppress(Refusal):
                await ports.transport.request(founder, PEERS, request, timeout_s=5)
        status = await network_status(world, tmp_path)
        assert [(member.state, member.release) for member in status.members] == [("incompatible", "0.3.0")]
        assert [warning.fix for warning in status.warnings] == ["Its operator has to update cyxnode."]
        with pytest.raises(LocalError, match=r"the provider \w+ runs cyxnode 0.3.0"):
            await (await new_buyer(world)).submit(sample_request(10))
        await trio.sleep(100)
        assert (await network_status(world, tmp_path)).members[0].state == "missing"


@pytest.mark.parametrize(
    ("version", "fix"), [(2, "its operator has to"), (PROTOCOL_VERSION + 1, "update cyxnode here")]
)
async def test_a_founder_of_another_protocol_is_not_called_unreachable(version, fix, autojump_clock, tmp_path):
    async def refuse(peer, payload):
        raise VersionMismatch(PROTOCOL_VERSION, version)

    async with open_world(PLAN) as world:
        founder = world.ports(world.new_peer("founder")).transport
        async with founder.run():
            founder.serve(PEERS, refuse)
            world.bootstrap = tuple(founder.addresses())
            (problem,) = (await network_status(world, tmp_path)).problems
            assert problem.code == "release" and fix in problem.fix.lower()
            request = sample_request(10)
            request = replace(request, terms=replace(request.terms, budget=5_000_000))
            result = await (await new_buyer(world)).submit(request)
            assert "bootstrap node runs cyxnode" in result.reason and fix in result.reason
