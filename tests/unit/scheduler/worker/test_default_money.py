"""With no option but the invite, jobs of real sizes are paid, staked and judged."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from cyxnode.client.network.funding import faucet_of, top_up
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.ledger.private.quotas import FaucetQuota, MemberLimits
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.protocol.errors import ChainRejected, LocalError, Refusal
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.scheduler.node import NodeSettings
from cyxnode.simulation.plan import A100, Plan
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.world import open_world

CYX = 10**6
DAY_S = 86_400
LORA = GPU_WORKLOADS["lora-8b"]
LORA_1B = GPU_WORKLOADS["lora-1b"]
ONCE = MemberLimits(faucet_per_key=500 * CYX)


class LimitedFaucet(DirectRpc):
    """A private chain's limits, for one home."""

    def __init__(self, cluster, quota, address):
        super().__init__(cluster)
        self.quota = quota
        self.address = address

    async def request_tokens(self, key, micro_cyx):
        try:
            self.quota.take("CYX", micro_cyx, key, self.address, 0)
        except Refusal as refusal:
            raise ChainRejected(str(refusal)) from None
        return await super().request_tokens(key, micro_cyx)


@asynccontextmanager
async def private_network(*machines, limits=MemberLimits(), stake=NodeSettings().stake):  # noqa: B008 - frozen
    """Providers and a buyer with new keys, on a new private network."""
    async with open_world(Plan(seed=1, real_jobs=1.0)) as world:
        world.min_jurors = 0
        quota = FaucetQuota(MemoryJournal(), limits)
        for number, machine in enumerate((*machines, None)):
            peer = world.new_peer(f"home{number}", machine)
            rpc = LimitedFaucet(world.cluster, quota, peer.name)
            ledger = world.ledger(peer.key)
            await top_up(rpc, ledger, peer.node_id)
            peer.wrap_ports = lambda ports, rpc=rpc: replace(ports, faucet=faucet_of(rpc, ports.ledger))
            if machine is not None:
                peer.settings = replace(peer.settings, stake=stake, stake_grows=True)
                world.peers.append(peer)
                await world.start(peer)
        await world.open_requester(peer, lambda update: None)
        await trio.sleep(10)
        yield world, peer


def job_of(seconds):
    return workload_request(LORA, seconds * A100.bf16_mflop_per_s // LORA.step_mflop)


async def pools_of(world, peer):
    rolls = [await world.ledger(peer.key).roll(pool) for pool in PROGRAM_POOLS]
    return {PROGRAM_POOLS[roll.pool].name for roll in rolls if any(one.key == peer.node_id for one in roll.places)}


@pytest.mark.long
async def test_a_day_long_gpu_job_is_funded_and_its_first_instalment_is_judged(autojump_clock):
    async with private_network(A100, A100) as (world, buyer):
        assert len(await pools_of(world, world.peers[0])) == len(PROGRAM_POOLS)
        world.nursery.start_soon(buyer.service.submit, job_of(DAY_S))
        ledger = world.ledger(buyer.key)
        with trio.fail_after(3 * 3_600):
            while not any(one.paid_units for one in await ledger.contracts(buyer.node_id)):  # noqa: ASYNC110
                await trio.sleep(60)
        [contract] = await ledger.contracts(buyer.node_id)
        assert 34_560 * CYX < contract.terms.price < 40_000 * CYX and len(contract.signers) == 1


@pytest.mark.long
@pytest.mark.soak
async def test_a_day_long_gpu_job_runs_to_its_end(autojump_clock):
    async with private_network(A100, A100) as (_, buyer):
        receipt = (await buyer.service.submit(job_of(DAY_S))).receipt
    assert receipt["verification"] == "approved by jurors" and receipt["completed_in_ms"] > 1_000 * DAY_S


@pytest.mark.slow
async def test_a_node_stakes_its_wallet_for_a_deposit_where_the_faucet_gives_no_more(autojump_clock):
    async with private_network(A100, A100, limits=ONCE, stake=200 * CYX) as (world, buyer):
        with pytest.raises(LocalError, match=r"cyxnode network grant.*500 CYX per key"):
            await buyer.service.submit(job_of(1_800))
        assert (await buyer.service.submit(job_of(600))).receipt["verification"] == "approved by jurors"
        assert max([(await world.ledger(one.key).purse(one.node_id)).stake for one in world.peers]) > 200 * CYX


@asynccontextmanager
async def without_faucet(*machines):
    """An existing network. Each node has the default stake, and 200 CYX more in its wallet."""
    async with open_world(Plan(seed=1, real_jobs=1.0)) as world:
        for number, machine in enumerate(machines):
            peer = world.new_peer(f"home{number}", machine)
            await top_up(DirectRpc(world.cluster), world.ledger(peer.key), peer.node_id)
            peer.settings = replace(peer.settings, stake=300 * CYX, stake_grows=True)
            world.peers.append(peer)
            await world.start(peer)
        await trio.sleep(10)
        yield world


@pytest.mark.slow
async def test_without_a_faucet_a_node_stakes_nothing_unasked(autojump_clock):
    async with without_faucet(A100) as world:
        [peer] = world.peers
        await trio.sleep(600)
        assert not await peer.node.quoter.free_stake(250 * CYX)
        assert (await world.ledger(peer.key).purse(peer.node_id)).stake == 300 * CYX


async def test_without_a_faucet_a_stake_of_300_cyx_covers_every_pool_and_later_models(autojump_clock):
    async with without_faucet(A100) as world:
        [peer] = world.peers
        models = [bytes([number]) * 32 for number in range(6)]
        peer.node.registrar.set_pools([*peer.node.leaser.pools, *models])
        await trio.sleep(5)
        ledger = world.ledger(peer.key)
        for pool in *PROGRAM_POOLS, *models:
            assert [place.key for place in (await ledger.roll(pool)).places] == [peer.node_id]
        assert (await ledger.purse(peer.node_id)).free_stake == 200 * CYX


@pytest.mark.long
async def test_without_a_faucet_a_stake_of_300_cyx_runs_and_verifies_a_gpu_job(autojump_clock):
    """As a single claim, the job would need a deposit above the 200 CYX of free stake."""
    workload = altered(LORA_1B, precision="float32")
    job = workload_request(workload, 1_440 * A100.mflop_per_s // workload.step_mflop).with_terms(min_jurors=3)
    async with without_faucet(*[A100] * 4) as world:
        buyer = world.new_peer("buyer", micro_cyx=2_000 * CYX)
        await world.open_requester(buyer, lambda update: None)
        result = await buyer.service.submit(job)
        assert result.receipt is not None, result.reason
        assert verify_receipt(result.receipt) and result.receipt["verification"] == "approved by jurors"
        assert len(result.money.contracts) == 1
        assert sum(one.node.party.counts["claims_paid"] for one in world.peers) == 2
        for peer in world.peers:
            assert (await world.ledger(peer.key).wallet(peer.node_id)).micro_cyx == 200 * CYX


@pytest.mark.long
@pytest.mark.soak
async def test_without_a_faucet_a_stake_of_300_cyx_runs_and_verifies_a_day_long_gpu_job(autojump_clock):
    async with without_faucet(*[A100] * 4) as world:
        buyer = world.new_peer("buyer", micro_cyx=60_000 * CYX)
        await world.open_requester(buyer, lambda update: None)
        result = await buyer.service.submit(job_of(DAY_S))
    assert result.receipt is not None, result.reason
    assert result.receipt["verification"] == "approved by jurors" and result.receipt["completed_in_ms"] > 1_000 * DAY_S
