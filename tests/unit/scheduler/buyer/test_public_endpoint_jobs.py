"""Whole jobs behind a public RPC endpoint, in virtual time."""

from __future__ import annotations

import pytest
import trio

from cyxnode.ledger.client.policy import SendPolicy
from cyxnode.ledger.wallet.receipts import chain_findings
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.contract.watcher import NO_JOB
from support.market.laptop_world import PRICE_PER_STEP, open_laptop
from support.market.node_world import sample_request

pytestmark = pytest.mark.slow


async def assert_bought_once(laptop, steps):
    result = await laptop.result()
    assert (result.phase, result.reason) == (JobPhase.SETTLED, "")
    assert verify_receipt(result.receipt) and len(laptop.stage_details("started")) == 1
    assert await laptop.accounts() == ()
    assert steps * PRICE_PER_STEP <= await laptop.spent() <= 1.4 * steps * PRICE_PER_STEP


async def test_deadlines_and_waits_last_as_long_at_200_ms_as_at_400(autojump_clock):
    allowed_s = []
    for slot_ms in (200, 400):
        async with open_laptop(endpoint=f"commitment,slot-ms={slot_ms}") as laptop:
            laptop.submit(sample_request(200))
            await laptop.reaches("started")
            [contract] = await laptop.contracts()
            allowed_s.append(contract.terms.work_slots * slot_ms / 1_000)
            await assert_bought_once(laptop, 200)
            chain = laptop.world.peers[0].node.chain
            cluster = laptop.world.cluster
            target = cluster.slot + 100
            await chain.wait_for_slot(NO_JOB, target)
            assert target <= cluster.slot <= target + 5
    assert allowed_s[0] == pytest.approx(allowed_s[1], abs=1)


async def test_waiting_for_a_slot_adapts_when_slots_get_shorter(autojump_clock):
    async with open_laptop(endpoint="commitment") as laptop:
        chain = laptop.world.peers[0].node.chain
        cluster = laptop.world.cluster
        target = cluster.slot + 300
        cluster.slot_ms = 200
        await chain.wait_for_slot(NO_JOB, target)
        assert target <= cluster.slot <= target + 25


async def test_a_worker_resumes_while_the_server_replays_and_lists_nothing(autojump_clock):
    async with open_laptop(endpoint="commitment,latency,no-history,no-program-accounts") as laptop:
        laptop.submit(sample_request(300))
        await laptop.reaches("started")
        world = laptop.world
        worker = laptop.worker()
        await trio.sleep(1)
        world.kill(worker)
        world.rpc.endpoint.restart(down_s=1)
        await trio.sleep(1)
        await world.start(worker)
        await assert_bought_once(laptop, 300)
        assert all(peer.node is not None for peer in world.peers)


async def test_resuming_and_checking_a_receipt_tolerate_version_1_transactions(autojump_clock):
    async with open_laptop(endpoint="commitment,version-1=1") as laptop:
        laptop.submit(sample_request(200))
        await laptop.reaches("started")
        await laptop.kill()
        await trio.sleep(30)
        laptop.resume()
        result = await laptop.result()
        rpc = laptop.world.rpc
        ledger = rpc.ledger("auditor", laptop.peer.key)
        assert "jurors were selected and paid" in (await chain_findings(result.receipt, ledger, ledger._rpc)).lines[-1]
        assert rpc.endpoint.stats.version_1_transactions > 3


async def test_finalized_commitment_delays_only_the_end_of_a_job(autojump_clock):
    def finalized(ledger):
        ledger._rpc.policy = SendPolicy(commitment="finalized")

    async with open_laptop(endpoint="commitment,latency") as laptop:
        laptop.ledger = finalized
        began_s = trio.current_time()
        laptop.submit(sample_request(200))
        await laptop.reaches("not final yet")
        confirmed_s = trio.current_time()
        await assert_bought_once(laptop, 200)
        assert confirmed_s - began_s < 30 and 10 < trio.current_time() - confirmed_s < 15
        assert laptop.stage_details("trouble") == laptop.stage_details("declined") == []
