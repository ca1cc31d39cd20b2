"""The pools in which a node registers as a juror, and the stake that this locks."""

from dataclasses import replace
from itertools import pairwise

import pytest
import trio
from structlog.testing import capture_logs

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION, seal
from cyxnode.protocol.errors import ChainRejected, ChainUnreachable, VersionMismatch
from cyxnode.protocol.messages.presence import PeersAnswer
from cyxnode.scheduler.juror.capacity import JudgingCapacity
from cyxnode.scheduler.wire.wire import PEERS
from cyxnode.simulation.plan import A100
from cyxnode.simulation.world.world import open_world
from support.market.deal_world import HOUR, open_deals
from support.market.node_world import MACHINE, PLAN

CYX = 10**6
CPU = replace(MACHINE, bf16_mflop_per_s=3_000)


async def started(world, machine, stake):
    peer = world.new_peer("node", machine, micro_cyx=stake * CYX)
    peer.settings = replace(peer.settings, stake=stake * CYX)
    await world.start(peer)
    await trio.sleep(5)
    return peer


async def registered(world, peer):
    """Return the names of the pools in which the peer is a registered juror, and its free stake in CYX."""
    ledger = world.ledger(peer.key)
    slot = await ledger.slot()
    names = set()
    for key, pool in PROGRAM_POOLS.items():
        if any(place.key == peer.node_id and place.until >= slot for place in (await ledger.roll(key)).places):
            names.add(pool.name)
    return names, (await ledger.purse(peer.node_id)).free_stake // CYX


@pytest.mark.parametrize(
    ("machine", "pools"),
    [(MACHINE, {"float32"}), (CPU, {"float32", "bf16"}), (A100, {"float32", "bf16", "float32-large", "bf16-large"})],
)
async def test_a_node_locks_stake_once_for_all_its_pools(machine, pools, autojump_clock):
    async with open_world(PLAN) as world:
        peer = await started(world, machine, 300)
        assert (len(peer.node.leaser.pools), await registered(world, peer)) == (len(pools), (pools, 200))


async def test_a_node_joins_and_leaves_a_large_pool_by_its_measurement(autojump_clock):
    async with open_world(PLAN) as world:
        peer = await started(world, MACHINE, 300)
        for mflop_per_s, pools in (300_000, {"float32", "float32-large"}), (5_000, {"float32"}):
            peer.node.leaser.throughput.measured(mflop_per_s)
            await trio.sleep(5)
            assert await registered(world, peer) == (pools, 200)


def is_registered(world, name):
    places = [one for roll in world.chain.program.rolls.values() for one in roll if one.key == world[name].me]
    return places[0].until > world.chain.now()


@pytest.mark.parametrize("lacking", ["disk", "memory"])
async def test_a_node_leaves_its_pools_while_it_cannot_judge(autojump_clock, monkeypatch, lacking):
    async with open_deals(1) as world:
        with monkeypatch.context() as patch:
            if lacking == "disk":
                patch.setattr(world["juror0"].store._inventory, "quota_bytes", 10**6)
            else:
                patch.setattr(world["juror0"].compute, "memory_mb", 0)
            await trio.sleep(40)
            assert not is_registered(world, "juror0")
        await trio.sleep(40)
        assert is_registered(world, "juror0")


async def test_a_registration_is_renewed_only_while_its_node_runs(autojump_clock):
    async with open_deals(2) as world:
        world.kill("juror1")
        await trio.sleep(2 * HOUR)
        assert [is_registered(world, name) for name in world.jurors] == [True, False]
        assert len(world.chain.sent) == 2 + 4, "every half hour"


@pytest.mark.parametrize(("jurors", "stays"), [(4, True), (5, False)])
async def test_a_node_that_shuts_down_leaves_only_a_pool_that_can_do_without_it(autojump_clock, jurors, stays):
    async with open_deals(jurors) as world:
        await world["juror0"].node.leave()
        assert is_registered(world, "juror0") == stays


async def test_a_two_minute_registration_is_renewed_every_40_s_and_retried_after_5_s(autojump_clock):
    """The chain is upgraded while the node runs, so the node has read the earlier lifetime."""

    def drop_the_third(instructions):
        times_s.append(trio.current_time())
        if len(times_s) == 3:
            raise ChainUnreachable("the RPC server is away")

    async with open_deals(1) as world:
        program = world.chain.program
        program.config = replace(program.config, waits=replace(program.config.waits, check_in=300))
        times_s = []
        world["juror0"].ledger.before = drop_the_third
        await trio.sleep(HOUR / 2 + 140)
        assert [later - earlier for earlier, later in pairwise(times_s)] == pytest.approx([40, 40, 5, 40], abs=1.5)


async def test_short_registrations_share_one_transaction_and_follow_a_change(autojump_clock, monkeypatch):
    async with open_world(replace(PLAN, private=True)) as world:
        peer = await started(world, CPU, 300)
        ledger = peer.node.party.ledger
        sizes = []

        async def submit(*instructions, send=ledger.submit):
            sizes.append(len(instructions))
            return await send(*instructions)

        monkeypatch.setattr(ledger, "submit", submit)
        await trio.sleep(215)
        assert sizes == [2] * 5
        assert (await registered(world, peer))[0] == {"float32", "bf16"}
        peer.node.registrar.set_pools(list(peer.node.registrar.pools)[:1])
        await trio.sleep(70)
        assert (await registered(world, peer))[0] == {"float32"}


async def test_a_change_of_memory_travels_with_a_short_registrations_renewal(autojump_clock, monkeypatch):
    async with open_world(replace(PLAN, private=True)) as world:
        peer = await started(world, CPU, 300)
        ledger = peer.node.party.ledger
        sent = []

        async def submit(*instructions, send=ledger.submit):
            sent.append([instruction.memory_mb for instruction in instructions])
            return await send(*instructions)

        monkeypatch.setattr(ledger, "submit", submit)
        monkeypatch.setattr(JudgingCapacity, "memory_mb", lambda *_: 1_234)
        await trio.sleep(31)
        assert sent == [[1_234, 1_234]]
        assert [place.memory_mb for place in (await ledger.roll(FLOAT32)).places] == [1_234]
        monkeypatch.setattr(JudgingCapacity, "memory_mb", lambda *_: 1_240)
        await trio.sleep(120)
        assert sent == [[1_234, 1_234]] * 4, "a small rise causes no renewal of its own"


@pytest.mark.parametrize("is_private", [False, True])
@pytest.mark.parametrize(("version", "stays"), [(PROTOCOL_VERSION + 1, False), (PROTOCOL_VERSION - 1, True)])
async def test_a_node_is_no_juror_while_its_bootstrap_node_speaks_a_newer_protocol(
    autojump_clock, is_private, version, stays
):
    async def respond(peer, payload):
        if bootstrap_version != PROTOCOL_VERSION:
            raise VersionMismatch(PROTOCOL_VERSION, bootstrap_version)
        return seal(founder.key, world.cluster.genesis_hash, PeersAnswer(records=(), silent_ms=()))

    bootstrap_version = PROTOCOL_VERSION
    async with open_world(replace(PLAN, private=is_private)) as world:
        founder = world.ports(world.new_peer("founder"))
        async with founder.transport.run():
            founder.transport.serve(PEERS, respond)
            world.bootstrap = tuple(founder.transport.addresses())
            peer = await started(world, MACHINE, 300)
            assert (await registered(world, peer))[0] == {"float32"}
            bootstrap_version = version
            with capture_logs() as logs:
                await trio.sleep(1_300)
            assert bool((await registered(world, peer))[0]) == stays
            warnings = [entry["event"] for entry in logs if entry["log_level"] == "warning"]
            assert warnings.count("peer speaks another protocol version") == 1 + is_private  # and the real founder
            bootstrap_version = PROTOCOL_VERSION
            await trio.sleep(100)
            assert (await registered(world, peer))[0] == {"float32"}


async def test_small_memory_fluctuations_cause_no_new_registrations(autojump_clock, monkeypatch):
    async with open_deals(1) as world:
        registered_mb = []
        world["juror0"].ledger.before = lambda instructions: registered_mb.append(instructions[0].memory_mb)
        for memory_mb in (12_500, 12_000, 12_500, 12_000, 12_500, 14_000):
            monkeypatch.setattr(JudgingCapacity, "memory_mb", lambda *_, memory_mb=memory_mb: memory_mb)
            await trio.sleep(100)
        assert registered_mb == [12_500, 12_000, 14_000]


async def test_a_refused_registration_is_kept_for_the_status_until_one_succeeds(autojump_clock, monkeypatch):
    submit = LedgerClient.submit

    async def refuse_jurors(ledger, *instructions):
        if isinstance(instructions[0], CheckIn):
            raise ChainRejected("this network allows 2 jurors per home")
        return await submit(ledger, *instructions)

    async with open_world(PLAN) as world:
        with monkeypatch.context() as patch:
            patch.setattr(LedgerClient, "submit", refuse_jurors)
            peer = await started(world, MACHINE, 300)
        assert [*peer.node.registrar.refusals.values()] == ["this network allows 2 jurors per home"]
        await trio.sleep(120)
        assert not peer.node.registrar.refusals and (await registered(world, peer))[0] == {"float32"}
