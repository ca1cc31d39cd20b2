"""A wrong clock is corrected for in a closed network and named in any, and no peer can choose a node's time."""

import re
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
import trio
from structlog.testing import capture_logs

from cyxnode.cli.network.status import network_lines
from cyxnode.node.status.network import NetworkWatcher
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.scheduler.wire.network_time import NetworkTime
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.world.clock import VirtualClock
from cyxnode.simulation.world.world import BALANCE, open_world, stake_of
from support.market.node_world import MACHINE, sample_request
from support.market.observed_nodes import inline

pytestmark = pytest.mark.slow
HOUR_S = 3_600
DIFFERENCES = {
    90: "(89|9.) s ahead of",
    -90: "(89|9.) s behind",
    3 * HOUR_S: "3.0 h ahead of",
    -3 * HOUR_S: "3.0 h behind",
}


@asynccontextmanager
async def network(*providers_ahead_s, private=True):
    async with open_world(Plan(1, private=private)) as world:
        for number, ahead_s in enumerate(providers_ahead_s):
            peer = world.new_peer(f"pc{number}", MACHINE, micro_cyx=stake_of(MACHINE))
            set_clock(peer.clock, ahead_s)
            world.peers.append(peer)
            await world.start(peer)
        await trio.sleep(45)
        yield world


def set_clock(clock, ahead_s):
    object.__setattr__(clock, "skew_ms", 1_000 * ahead_s)


async def open_buyer(world, ahead_s=0):
    buyer = world.new_peer("buyer", micro_cyx=BALANCE)
    set_clock(buyer.clock, ahead_s)
    await world.open_requester(buyer, lambda event: None)
    return buyer.service


async def assert_sold(service, jurors):
    with trio.fail_after(120):
        result = await service.submit(sample_request(20))
    assert result.phase is JobPhase.SETTLED and len(result.receipt["verified_by"]) == jurors


def warnings_in(logs):
    return "\n".join(entry["event"] for entry in logs if entry["log_level"] == "warning")


@pytest.mark.parametrize("ahead_s", DIFFERENCES)
@pytest.mark.parametrize(("buyer", "providers"), [(1, [0]), (0, [1]), (0, [0, 1])], ids=["buyer", "alone", "second"])
async def test_a_job_is_sold_despite_a_wrong_clock(autojump_clock, buyer, providers, ahead_s):
    with capture_logs() as logs:
        async with network(*(ahead_s * is_wrong for is_wrong in providers)) as world:
            await assert_sold(await open_buyer(world, ahead_s * buyer), len(providers) - 1)
    assert re.search(f"machine's clock is {DIFFERENCES[ahead_s]} the network's; cyxnode corrects", warnings_in(logs))


@pytest.mark.parametrize("ahead_s", [HOUR_S, -HOUR_S])
@pytest.mark.parametrize(("is_set", "restarts"), [(True, False), (True, True), (False, True)])
async def test_a_corrected_provider_may_be_restarted_and_its_clock_set(autojump_clock, ahead_s, is_set, restarts):
    async with network(0, ahead_s) as world:
        provider = world.peers[1]
        if restarts:
            world.kill(provider)
            await trio.sleep(2)
        if is_set:
            set_clock(provider.clock, 0)
        if restarts:
            await world.start(provider)
        await trio.sleep(45)
        assert bool(provider.node.party.wire.time.correction_ms) != is_set
        await assert_sold(await open_buyer(world), 1)


async def test_a_public_network_warns_of_a_wrong_clock_without_correcting_it(autojump_clock):
    with capture_logs() as logs:
        async with network(0, private=False) as world:
            service = await open_buyer(world, 3 * HOUR_S)
            await trio.sleep(300)
            assert not service.presence.wire.time.correction_ms
    assert warnings_in(logs).count("clock is 3.0 h ahead of the network's; peers may ignore") == 1


@pytest.mark.parametrize("is_ours", [True, False])
async def test_network_status_names_the_wrong_clock(autojump_clock, is_ours, tmp_path):
    async with network(0, 0 if is_ours else -3 * HOUR_S, private=False) as world:
        ports = world.ports(world.new_peer("observer"))
        set_clock(ports.clock, -3 * HOUR_S * is_ours)
        wire = Wire(ports.transport, ports.key, world.cluster.genesis_hash, ports.clock)
        presence = PresenceService(wire, ports.randomness, world.bootstrap, None)
        watcher = NetworkWatcher(tmp_path, presence=presence, ledger=ports.ledger)
        with patch.object(trio.to_thread, "run_sync", inline):
            async with ports.transport.run():
                await watcher.survey_once()
    subject = "This machine's clock is" if is_ours else f"The clock of {base58(world.peers[1].node_id)[:8]} is about"
    (line,) = (line for line in network_lines(watcher.status([])) if line.startswith("!"))
    assert line.startswith(f"! {subject} 3.0 h behind")


@pytest.mark.parametrize(
    ("chain_s", "peers_s", "correction_s"),
    [(0, 100 * [HOUR_S], 0), (-600, [], 0), (-600, [HOUR_S], 0), (-600, [0, 0, -600], 0), (90, [115, 115, 10**12], 90)],
    ids=["liars", "stalled chain", "both", "outvoted", "only the chain gives the size"],
)
async def test_neither_peers_nor_the_chain_alone_move_the_time(autojump_clock, chain_s, peers_s, correction_s):
    clock = VirtualClock()
    time = NetworkTime(clock)
    for number, ahead_s in enumerate(peers_s):
        time.observe(bytes([number]) * 32, clock.unix_ms() + 1_000 * ahead_s)
    time.compare(clock.unix_ms() + 1_000 * chain_s, may_correct=True)
    assert time.correction_ms == 1_000 * correction_s and len(time.problems()) <= 4


async def test_a_lying_peer_causes_few_chain_reads_and_one_warning(autojump_clock):
    async with network(0) as world:
        wire = world.peers[0].node.party.wire
        with patch.object(wire, "read_chain_time", wraps=wire.read_chain_time) as read, capture_logs() as logs:
            for number in range(200):
                wire.time.observe(bytes([number]) * 32, number)
                await trio.sleep(1)
        assert 0 < read.call_count <= 10 and warnings_in(logs).count("clock") == 1


async def test_a_message_that_was_read_late_is_not_blamed_on_a_clock(autojump_clock):
    async with network(0, 0) as world:
        time = world.peers[0].node.party.wire.time
        with capture_logs() as logs:
            time.observe(world.peers[1].node_id, time.unix_ms() - 600_000)
            await trio.sleep(5)
    assert "clock" not in warnings_in(logs)
