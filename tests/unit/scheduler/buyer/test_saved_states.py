"""A buyer gets every checkpoint and evaluation that it has ordered, and pays for them. Virtual time."""

import math
from contextlib import suppress

import pytest
import trio
from msgspec.structs import replace

from cyxnode.executor.inprocess.hash_chain import parts_of, states, validation_at
from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.protocol.contract import footprint
from cyxnode.protocol.errors import RemoteError, TransientError
from cyxnode.protocol.evidence.ranking import longest_ms
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order, TrialResult
from cyxnode.protocol.saved_weights import SAVED_PARTS
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.worker.bidding.quoting import objection
from cyxnode.scheduler.worker.training.overrun import wait_for_overrun
from support.market.deal_world import open_deals
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request

pytestmark = pytest.mark.slow
STEPS = 1_800  # three instalments
SAVED = range(400, 1_800, 400)


def request(checkpoint_bytes=2_500):
    plain = sample_request(STEPS)
    order = replace(plain.order, eval_steps=200, save_steps=400, result="best")
    return JobRequest(order, plain.size, blobs=plain.blobs).with_size(checkpoint_bytes=checkpoint_bytes)


def assert_whole(laptop, result):
    weights = states(encode_order(request().order), STEPS)
    saved = result.saved
    assert verify_receipt(result.receipt) and not saved.missing and list(saved.checkpoints) == list(SAVED)
    for step, blob in saved.checkpoints.items():
        assert bytes(blob).endswith(b"".join(parts_of(weights[step])[part] for part in SAVED_PARTS))
    losses = {step: validation_at(step) for step in range(200, STEPS + 1, 200)}
    assert saved.evaluations == {step: (loss,) for step, loss in losses.items()}
    assert [line.split(":")[0] for line in laptop.stage_details("evaluated")] == [f"step {step}" for step in losses]
    best = min((*SAVED, STEPS), key=losses.get)
    assert best != STEPS
    assert (result.training_metrics["best_step"], result.training_metrics["final_loss"]) == (best, losses[best] / 1e6)


async def test_a_buyer_that_was_away_gets_all_from_the_jurors_though_the_worker_restarted_and_left(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(request(), detach=True)
        await laptop.result()
        await trio.sleep(25)
        laptop.world.kill(worker := laptop.worker())
        await trio.sleep(5)
        await laptop.world.start(worker)
        await laptop.settled()
        laptop.world.kill(worker)
        laptop.resume()
        assert_whole(laptop, await laptop.result())


async def test_checkpoints_and_evaluations_span_a_failover(autojump_clock):
    async with open_laptop(5) as laptop:
        laptop.submit(request().with_terms(replace_after_s=30))
        await laptop.reaches("checkpoint")
        laptop.world.kill(laptop.worker())
        result = await laptop.result()
        assert len(result.receipt["stages"]) == 2
        assert_whole(laptop, result)


async def test_patience_counts_evaluations_and_the_best_checkpoint_so_far_is_the_result(autojump_clock):
    losses = {step: validation_at(step) for step in range(200, STEPS, 200)}
    first_worse = next(step for step in losses if losses[step] >= losses.get(step - 200, math.inf))
    async with open_laptop() as laptop:
        laptop.submit(request().with_terms(patience=1))
        result = await laptop.result()
    saved = result.saved
    assert "did not improve for 1 evaluation:" in result.reason and verify_receipt(result.receipt)
    assert saved.last_step == first_worse and not saved.missing
    assert saved.best_step == min(range(400, first_worse + 1, 400), key=losses.get)


@pytest.mark.long
async def test_a_checkpoint_that_nobody_holds_is_named_and_cannot_be_the_best(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(request(), detach=True)
        await laptop.result()
        await laptop.settled()
        for peer in laptop.world.peers:
            for cid in (
                peer.node.records.get(laptop.job_log.job).saved if peer.node.records.get(laptop.job_log.job) else ()
            ):
                peer.store.namespace(laptop.peer.node_id).drop(cid)
        laptop.resume()
        result = await laptop.result()
        assert (list(result.saved.missing), result.saved.best_step) == (list(SAVED), STEPS) and result.result
        assert "4 checkpoints are missing" in laptop.story


async def test_a_buyer_gets_no_checkpoint_of_a_claim_that_is_not_paid(autojump_clock):
    order, blobs = simulated_order(30)
    async with open_deals() as world:
        deal = await world.start(Order(encode_order(replace(order, save_steps=4)), blobs), instalments=3, follow=False)
        await deal.until(lambda contract: contract.paid_units)
        await deal.until(lambda contract: contract.claim)
        world.kill(*world.jurors)
        await trio.sleep(30)
        worker = world["worker"]
        fetched_sizes = []
        for cid in worker.node.records.of(deal.job).saved:
            with suppress(TransientError, RemoteError):
                fetched_sizes.append(await world["buyer"].node.records.data.bring(cid, [worker.me], job=deal.job))
        assert (len(worker.node.records.of(deal.job).saved), len(fetched_sizes)) == (7, 2)


@pytest.mark.parametrize(("evaluated_units", "stops"), [(0, True), (50, False), (2, True)])
async def test_a_long_evaluation_is_no_overrun_as_far_as_it_is_paid(autojump_clock, evaluated_units, stops):
    with trio.move_on_after(150) as evaluation:
        await wait_for_overrun(1.0, 100, lambda: 50, lambda: evaluated_units)
    assert evaluation.cancelled_caught is not stops


async def test_checkpoints_raise_the_estimate_the_bid_and_the_fee_alike(autojump_clock):
    large = request(checkpoint_bytes=2_500_000)
    async with open_laptop() as laptop:
        laptop.submit(large, detach=True)
        await laptop.result()
        (contract,) = await laptop.contracts()
        offer = laptop.service.presence.alive()[laptop.worker().node_id]
    assert contract.terms.work_price == large.price_at(offer)
    assert large.price_at(offer) - sample_request(STEPS).price_at(offer) == footprint.saving_price(10) == 50_000
    assert large.fee() - sample_request(STEPS).fee() == 10_000
    announce, plain = (Quote.of(one).announce(1, contract.job, 1) for one in (large, sample_request(STEPS)))
    assert longest_ms(announce) > longest_ms(plain)
    trial = TrialResult(1, 1, 0, "", saved_bytes=large.saved_bytes)
    assert not objection(announce, trial) and "10.0 MB of checkpoints, but 0" in objection(plain, trial)
