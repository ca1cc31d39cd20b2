"""The worker ends a job where `patience` says, whatever happens to it and its buyer, and bills no later step."""

import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.requester.client import _submit_and_wait_for_worker
from cyxnode.client.requester.explanation import explain
from cyxnode.executor.inprocess import simulated
from cyxnode.protocol.contract.money import break_even_units
from cyxnode.protocol.early_stopping import Plateau
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.bill import receipt_bill
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.log.stops import Stop, store_stop
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.contract.records import ContractStore
from cyxnode.scheduler.worker.training import claim_writer
from support.market.deal_world import FEE, open_deals
from support.market.group_world import until
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request
from support.market.session_world import open_session_world

pytestmark = pytest.mark.slow
BEST_STEP = 400
LAST_STEP = 1_400  # in the third instalment


@pytest.fixture(autouse=True)
def lowest_loss_at_best_step(monkeypatch):
    monkeypatch.setattr(simulated, "validation_at", lambda step: 1_000 + abs(step - BEST_STEP))


def request():
    plain = sample_request(1_800)
    job = JobRequest(replace(plain.order, eval_steps=200), plain.size, blobs=plain.blobs)
    return job.with_terms(patience=5, instalment_s=30)


def assert_stopped_in_time(laptop, result):
    assert (laptop.job_log.outcome, laptop.job_log.done_units) == ("stopped early", LAST_STEP)
    assert result.reason == "validation loss did not improve for 5 evaluations: the best was 0.001, at step 400"
    assert verify_receipt(result.receipt) and result.receipt["total"]["units"]["paid"] == LAST_STEP
    assert not any("patience" in detail for detail in laptop.stage_details("trouble"))


async def test_a_restarted_worker_stops_while_its_buyer_is_away(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(request(), detach=True)
        await laptop.result()
        worker = laptop.worker()
        await until(lambda: any(run.computed_units >= 1_000 for run in worker.node.worker.runs.values()))
        laptop.world.kill(worker)
        await trio.sleep(5)
        await laptop.world.start(worker)
        await laptop.settled()
        laptop.resume()
        assert_stopped_in_time(laptop, await laptop.result())


async def test_a_replacement_goes_on_counting(autojump_clock):
    async with open_laptop(5) as laptop:
        laptop.submit(request().with_terms(replace_after_s=30))
        await laptop.reaches("checkpoint")
        laptop.world.kill(laptop.worker())
        result = await laptop.result()
        assert len(result.receipt["stages"]) == 2 and result.receipt["stages"][1]["first_unit"] > BEST_STEP
        assert_stopped_in_time(laptop, result)


async def test_the_buyer_is_told_of_a_worker_that_ignores_patience(autojump_clock, monkeypatch):
    monkeypatch.setattr(simulated, "after_evaluation", lambda plateau, step, loss: plateau)
    async with open_laptop() as laptop:
        laptop.submit(request())
        await laptop.result()
    assert "the worker went on to step 1,800, but `patience` ran out at step 1,400" in laptop.stage_details("trouble")


@pytest.mark.parametrize("network", ["group", "market"])
async def test_a_detached_job_that_has_stopped_early_is_ready(autojump_clock, tmp_path, network):
    async with open_session_world(network, tmp_path) as scene:
        first = await scene.start_process()
        name = await _submit_and_wait_for_worker(first.session, request())
        await first.close()
        await until(lambda: scene.contracts[0].closed)
        await trio.sleep(30)
        session = (await scene.start_process()).session
        summary = await session.summary(name)
        assert (summary.job_state, summary.outcome) == ("ready", "stopped early")
        why = explain(session.job_index.find(name), 0, running=False, report=summary.activity).why
        assert why.startswith("validation loss") and why.endswith("result is kept by its worker until you fetch it")
        result = await session.result(name)
        assert (result.outcome, scene.paid_steps) == ("stopped early", LAST_STEP)


@pytest.mark.parametrize("extra_units", [0, 1])
async def test_a_short_last_claim_may_cover_its_jurors_and_no_more(autojump_clock, monkeypatch, extra_units):
    monkeypatch.setattr(simulated, "validation_at", lambda step: step)
    monkeypatch.setattr(claim_writer, "max", lambda *units: max(units) + extra_units, raising=False)
    order, blobs = simulated.simulated_order(30)
    async with open_deals() as world:
        deal = await world.start(Order(encode_order(replace(order, eval_steps=1, patience=1)), blobs), fee=10 * FEE)
        contract = await deal.closed()
        if extra_units:
            assert contract.paid_units == 0
        else:
            assert contract.paid_units == break_even_units(contract.terms) > 2 and world.gains("worker") >= (0,)
            assert (await deal.outcome()).work.has_stopped_early and deal.saved == [deal.weights(2)]


def stop_at_first_evaluation(monkeypatch):
    monkeypatch.setattr(simulated, "after_evaluation", lambda plateau, step, loss: Plateau(step, step, 0, 5))


async def test_jurors_refuse_a_stop_after_more_evaluations_than_were_scheduled(autojump_clock, monkeypatch):
    stop_at_first_evaluation(monkeypatch)
    order, blobs = simulated.simulated_order(30)
    async with open_deals() as world:
        deal = await world.start(Order(encode_order(replace(order, eval_steps=4, patience=5)), blobs))
        assert (await deal.closed()).paid_units == 0


async def test_without_a_jury_such_a_stop_is_a_failure(autojump_clock, monkeypatch):
    stop_at_first_evaluation(monkeypatch)
    async with open_laptop(1, private=True) as laptop:
        laptop.submit(request())
        result = await laptop.result()
        assert laptop.job_log.outcome == "failed" and "evaluations that were not scheduled" in result.reason


async def test_a_worker_that_could_not_store_its_count_takes_it_from_its_last_claim(autojump_clock, monkeypatch):
    update = ContractStore.update

    def update_on_full_disk(records, job, **changes):
        if "plateau" in changes and changes["plateau"].step > 200:
            raise LocalError("the disk is full")
        return update(records, job, **changes)

    monkeypatch.setattr(ContractStore, "update", update_on_full_disk)
    async with open_laptop() as laptop:
        laptop.submit(request())
        await laptop.reaches("checkpoint")
        laptop.world.kill(worker := laptop.worker())
        await trio.sleep(5)
        await laptop.world.start(worker)
        assert_stopped_in_time(laptop, await laptop.result())


async def test_a_group_bills_no_step_after_a_stop_that_does_not_cover_the_jurors(autojump_clock, monkeypatch):
    monkeypatch.setattr(simulated, "validation_at", lambda step: step)
    plain = sample_request(500)
    job = JobRequest(replace(plain.order, eval_steps=1), plain.size, blobs=plain.blobs)
    async with open_laptop(private=True) as laptop:
        laptop.submit(job.with_terms(patience=1))
        receipt = (await laptop.result()).receipt
        assert verify_receipt(receipt) and receipt["units"]["paid"] == 2 and receipt["paid"]["worker"] < 0
        bill = receipt_bill(receipt)
        assert bill.split.work + bill.split.verification == await laptop.spent()
        assert min(bill.split.work, bill.split.verification) > 0 and not bill.minimum_claims


@pytest.mark.parametrize("is_worker_gone", [False, True])
async def test_a_job_that_release_0_8_has_stopped_early_ends_so(autojump_clock, is_worker_gone):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(1_800))
        await laptop.reaches("checkpoint")
        await laptop.kill()
        if is_worker_gone:
            laptop.world.kill(laptop.worker())
        store_stop(laptop.peer.journal, laptop.job_log.number, Stop(Outcome.STOPPED_EARLY, "no gain"))
        laptop.resume()
        result = await laptop.result()
        assert (laptop.job_log.outcome, result.reason) == ("stopped early", "no gain")
