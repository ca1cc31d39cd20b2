"""A quote, a bill and a receipt split a job's price alike, into work and verification."""

import json
from dataclasses import replace

import pytest
import trio

from cyxnode.client.requester.estimate import Estimate, estimate_of
from cyxnode.executor.inprocess.hash_chain import broken_data
from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.protocol.evidence.bill import MINIMUM_CLAIM
from cyxnode.protocol.units import format_cyx
from cyxnode.scheduler.buyer.request import JobRequest
from support.market.laptop_world import PRICE_PER_STEP, open_laptop
from support.market.node_world import sample_request
from support.processes.commands import in_process


@pytest.fixture
def billed(tmp_path):
    """Return a function that checks all views of a job's bill, and returns its `Money`."""

    async def check(laptop):
        result = await laptop.result()
        money = result.money
        work = result.receipt["total"]["units"]["paid"] * PRICE_PER_STEP
        verification = await laptop.spent() - work
        assert (money.work_micro_cyx, money.verification_micro_cyx) == (work, verification)
        assert money.cost_micro_cyx == work + verification
        text = dict(money.rows)["paid for"].partition(", over")[0]
        assert text.startswith(f"work {format_cyx(work)}") and (MINIMUM_CLAIM in text) == bool(money.minimum_claims)
        assert (f"verification {format_cyx(verification)}" in text) == bool(verification)

        path = tmp_path / "job.receipt.json"
        path.write_text(json.dumps(result.receipt))
        for command in ("show", "verify"):
            lines = in_process(tmp_path, "receipt", command, str(path)).stdout.splitlines()
            assert [line.removeprefix("paid for").strip() for line in lines if line.startswith("paid for")] == [text]
        report = json.loads(in_process(tmp_path, "receipt", "verify", str(path), "--json").stdout)
        assert (report["work_micro_cyx"], report["verification_micro_cyx"]) == (work, verification)
        return money

    return check


async def test_the_bill_of_a_full_job_is_its_quote_although_fewer_jurors_sign(billed, autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(200))
        await laptop.reaches("started")
        estimate = estimate_of(laptop.service, laptop.run.job.plan.quote)
        money = await billed(laptop)
        work, verification = map(format_cyx, (money.work_micro_cyx, money.verification_micro_cyx))
        assert str(estimate).startswith(f"live prices: {work} CYX for work, plus {verification} for verification")
        (award,) = laptop.stage_details("awarded")
        assert award.endswith(f"{work} CYX for 10 s of work, plus {verification} for verification")
        assert money.verification_micro_cyx > 0 and money.juror_fees_micro_cyx != money.verification_micro_cyx
        assert not money.minimum_claims


async def test_a_cancelled_job_pays_the_bid_for_its_paid_steps(billed, autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(1_800))
        await laptop.reaches("started")
        await trio.sleep(40)
        await laptop.run.cancel()
        money = await billed(laptop)
        assert money.work_micro_cyx < 1_800 * PRICE_PER_STEP and money.verification_micro_cyx > 0


async def test_an_unverified_job_pays_only_for_work(billed, autojump_clock):
    async with open_laptop(1, min_jurors=0) as laptop:
        laptop.submit(sample_request(200))
        assert (await billed(laptop)).verification_micro_cyx == 0
        assert "verification" not in laptop.stage_details("awarded")[0]


async def test_a_job_that_is_accepted_without_its_jury_still_pays_for_verification(billed, autojump_clock):
    async with open_laptop(2, private=True) as laptop:
        laptop.submit(sample_request(400))
        await laptop.reaches("started")
        laptop.world.kill(next(peer for peer in laptop.world.peers[:2] if peer is not laptop.worker()))
        await laptop.reaches("no jurors")
        await laptop.service.decisions.accept(laptop.job_log)
        money = await billed(laptop)
        assert money.verification_micro_cyx > 0 == money.juror_fees_micro_cyx


async def test_a_job_of_two_workers_adds_up_its_stages(billed, autojump_clock):
    async with open_laptop(5) as laptop:
        laptop.submit(sample_request(1_800))
        await laptop.reaches("checkpoint")
        laptop.world.kill(laptop.worker())
        money = await billed(laptop)
        assert [contract.status for contract in money.contracts] == ["paid", "paid"]
        assert money.work_micro_cyx == 1_800 * PRICE_PER_STEP


async def test_a_diverged_job_names_its_minimum_claim(billed, autojump_clock):
    order, blobs = simulated_order(200, data=broken_data(3))
    async with open_laptop() as laptop:
        laptop.submit(JobRequest.of_flat(order, blobs, work_mflop=50_000, state_bytes=300))
        money = await billed(laptop)
        assert money.minimum_claims == 1 and money.work_micro_cyx > 2 * PRICE_PER_STEP


def test_a_quote_gives_a_range_only_where_the_nodes_differ():
    estimate = Estimate(20_000, 50_000, 159_766, fees_low_micro_cyx=159_766)
    assert str(estimate) == "live prices: 0.020000 to 0.050000 CYX for work, plus 0.159766 for verification"
    assert "plus 0.157000 to 0.159766 for" in str(replace(estimate, fees_low_micro_cyx=157_000))
