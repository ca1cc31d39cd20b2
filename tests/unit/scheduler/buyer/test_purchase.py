"""A buyer's side of one contract: what it pays and what it gets, whoever is away. Virtual time."""

from dataclasses import replace

import pytest
import trio

from contract_model.program import Program
from cyxnode.executor.inprocess.simulated import SimulatedCompute
from cyxnode.protocol.contract.instructions import Notice
from cyxnode.protocol.errors import ChainReset, CyxError, LocalError
from cyxnode.protocol.messages.deal import Claimed, ClaimRequest
from cyxnode.scheduler.buyer.leaving import Leaving
from cyxnode.scheduler.buyer.purchase.checkpoints import ResultLost, ResultUnavailable
from cyxnode.scheduler.wire.protocols import CLAIM_FILE
from support.market.deal_world import PAY, PRICE, Delivered, is_seated, open_deals


async def done_while_away(world):
    deal = await world.start(instalments=3)
    world.kill("buyer")
    await deal.closed(within_s=120)
    assert world.gains("buyer", "worker") == (-PRICE, PAY)
    return deal


async def test_a_buyer_that_was_away_throughout_fetches_from_the_signers_alone(autojump_clock):
    async with open_deals(9) as world:
        deal = await done_while_away(world)
        world.kill("worker", *{*world.jurors} - {*world.holders(deal)})
        await world.restart("buyer")
        outcome = await deal.outcome()
        assert deal.saved == [deal.weights()] and [len(claim.approvals) for claim in outcome.work.claims] == [4] * 3


async def test_waiting_for_a_result_that_nobody_holds_ends_with_the_reason(autojump_clock):
    async with open_deals() as world:
        deal = await done_while_away(world)
        await trio.sleep(1)
        for name in world.holders(deal):
            stored_claim = world[name].node.records.of(deal.job).find(deal.contract.result)
            world[name].store.namespace(world["buyer"].me).drop(stored_claim.claim.result)
        await world.restart("buyer")
        with pytest.raises(ResultLost, match="no longer hold it"):
            await deal.outcome(within_s=600)


async def test_a_result_whose_holders_are_offline_can_be_fetched_later(autojump_clock):
    async with open_deals() as world:
        deal = await done_while_away(world)
        world.kill(*world.holders(deal))
        await world.restart("buyer")
        with pytest.raises(ResultUnavailable, match=r"there is no answer from .*, who may hold it"):
            await deal.outcome(within_s=600)
        await world.restart(world.holders(deal)[-1])
        deal.follow()
        await deal.outcome()
        assert deal.saved == [deal.weights()]


@pytest.mark.parametrize("paid", [0, 10])
async def test_a_dead_worker_costs_the_buyer_only_what_it_has_delivered(autojump_clock, paid):
    async with open_deals() as world:
        deal = await world.start(instalments=3)
        await deal.until(lambda now: now.paid_units == paid)
        world.kill("worker")
        outcome = await deal.outcome(within_s=1_000)
        assert isinstance(outcome, Leaving) and "timed out" in outcome.cause
        assert world.gains("buyer") == (-PRICE * paid // 30,)
        if paid:
            assert (await world["buyer"].store.read(outcome.work.state)).startswith(deal.weights(paid))


async def test_a_buyer_gives_no_notice_for_its_own_outage(autojump_clock):
    async with open_deals(worker=SimulatedCompute(unit_s=15)) as world:
        deal = await world.start(unit_s=15)
        buyer = world["buyer"]
        await trio.sleep(5)
        world.network.partition([{buyer.me}])
        await trio.sleep(300)
        world.network.heal()
        await deal.outcome()
        assert deal.saved == [deal.weights()] and not world.sent(Notice)


@pytest.mark.slow
@pytest.mark.parametrize(("after_s", "paid"), [(0.5, 1), (4.5, 5), (16, None), (40, 20)])
async def test_after_notice_finished_work_is_paid_up_to_two_instalments(autojump_clock, after_s, paid):
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=60)) as world:
        deal = await world.start(instalments=3)
        await trio.sleep(after_s)
        await deal.cancel()
        outcome = await deal.outcome()
        worked = int(world["worker"].reached("worked")[-1].split()[0])
        assert isinstance(outcome, Delivered) and deal.saved == [deal.weights(worked)]
        assert (
            deal.contract.paid_units == worked and (worked <= paid + 3 if paid else 10 < worked < 20) and worked <= 20
        )
        assert world.gains("buyer", "worker") == (-PRICE * worked // 30, PAY * worked // 30)


async def test_a_worker_finds_a_notice_on_the_chain(autojump_clock):
    async with open_deals(worker=SimulatedCompute(unit_s=10)) as world:
        deal = await world.start(instalments=3, unit_s=10, follow=False)
        await world["buyer"].ledger.submit(Notice(deal.job))
        assert 0 < (await deal.closed(within_s=120)).paid_units < 10 and world.gains("worker") > (0,)


async def test_the_buyer_gets_no_result_before_it_is_paid(autojump_clock):
    async def can_fetch(holder, stored_claim):
        """Return whether the buyer can fetch the claim, its result and its checkpoint."""
        node = world["buyer"].node
        found = []
        request = ClaimRequest(job=deal.job, digest=stored_claim.digest)
        for cid in ("", *stored_claim.blobs[:2]):
            try:
                if cid:
                    await node.data.fetch(cid, [world[holder].me], job=deal.job, max_bytes=1_000)
                    node.data.store.drop(cid)
                else:
                    await node.party.wire.ask(world[holder].me, CLAIM_FILE, request, Claimed, within_s=1)
                found.append(True)
            except CyxError:
                found.append(False)
        return found

    async with open_deals(juror=lambda: SimulatedCompute(judge_s=60)) as world:
        deal = await world.start(instalments=3, follow=False)
        quick = world.names((await deal.until(is_seated)).claim.jury)[0]
        for name in world.jurors:
            world[name].compute.judge_s = 1 if name == quick else 200
        await trio.sleep(30)
        claimed, ahead = sorted(world["worker"].node.records.of(deal.job).claims, key=lambda one: -one.number)
        assert world[quick].node.records.of(deal.job).find(claimed.digest) and not deal.contract.paid_units
        for holder, stored_claim in ("worker", claimed), (quick, claimed), ("worker", ahead):
            assert await can_fetch(holder, stored_claim) == [False] * 3
        await deal.until(lambda now: now.paid_units)
        await trio.sleep(1)
        assert await can_fetch("worker", claimed) == await can_fetch(quick, claimed) == [True] * 3
        assert await can_fetch("worker", ahead) == [False] * 3


async def test_a_result_that_cannot_be_saved_stays_fetchable(autojump_clock):
    async def refuse(result):
        await trio.lowlevel.checkpoint()
        raise LocalError("the disk is full")

    async with open_deals() as world:
        deal = await world.start(follow=False)
        with pytest.raises(LocalError, match="disk is full"):
            await world["buyer"].purchases.follow(deal.contract, refuse).result()
        deal.follow()
        await deal.outcome()
        assert deal.saved == [deal.weights()]


async def test_a_chain_reset_raises_a_clear_error(autojump_clock):
    async with open_deals() as world:
        deal = await world.start()
        await trio.sleep(5)
        world.chain.program = Program(replace(world.chain.program.config, genesis=b"N" * 32))
        with pytest.raises(ChainReset, match="the chain was reset"):
            await deal.outcome()
