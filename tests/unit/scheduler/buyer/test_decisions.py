"""A job keeps its jury, stops after failed claims, and is paid unverified only on its buyer's signature."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
from msgspec import structs

from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.progress import JobProgress
from cyxnode.client.requester.summary import summarise
from cyxnode.executor.inprocess.hash_chain import Misbehavior, states
from cyxnode.protocol.contract.instructions import Close
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.evidence.verdict import assess
from cyxnode.protocol.evidence.verification import PaidUnits
from cyxnode.protocol.limits import job as job_limits
from cyxnode.protocol.limits import job as limits
from cyxnode.protocol.messages.deal import Approval, UnpaidInstalment
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.blocker import JobPaused
from cyxnode.scheduler.buyer.purchase import checkpoints
from cyxnode.scheduler.buyer.purchase.unpaid import totals_to_sign
from cyxnode.simulation.world.world import STAKE
from support.market.laptop_world import MACHINE, open_laptop
from support.market.node_world import sample_request

CHEATING = Misbehavior(false_share=1.0)


async def add_provider(laptop, rate, home="", *, cheats=False):
    world = laptop.world
    peer = world.new_peer(f"node{len(world.peers)}", replace(MACHINE, rate=rate), micro_cyx=STAKE, home=home)
    if cheats:
        peer.compute.lies = CHEATING
    world.peers.append(peer)
    await world.start(peer)
    return peer


def has_true_weights(result, job):
    return result.result[:32] == states(encode_order(job.order), job.units)[-1]


def reports(laptop):
    """Return what the status, the explanation and the progress display say about the running job."""
    explanation = explain(laptop.job_log, 0, running=True)
    progress = JobProgress()
    for stage in laptop.stages:
        progress.update(stage, 0)
    return summarise(laptop.job_log, running=True).reason, f"{explanation.why} {explanation.advice}", progress.status(0)


@pytest.mark.slow
async def test_a_worker_that_closes_while_the_juror_is_away_is_not_paid_unverified(autojump_clock):
    job = sample_request(1_200)
    async with open_laptop(2, private=True) as laptop:
        world = laptop.world
        laptop.submit(job)
        await laptop.reaches("checkpoint")
        juror = next(peer for peer in world.peers if peer is not laptop.worker())
        world.kill(juror)
        await laptop.kill()
        await world.ledger(laptop.worker().key).submit(Close(laptop.job_log.job))
        await trio.sleep(120)
        laptop.resume()
        await laptop.reaches("awaiting jury")
        await world.start(juror)
        result = await laptop.result()
        assert result.verification.verdict == "approved by jurors"
        assert [len(stage["verified_by"]) for stage in result.receipt["stages"]] == [1, 1]
        assert has_true_weights(result, job)


async def test_the_buyer_can_waive_the_jury_of_a_job_whose_juror_never_returns(autojump_clock, monkeypatch):
    monkeypatch.setattr(job_limits, "RESALE_TIMEOUT_S", 30)
    async with open_laptop(2, private=True) as laptop:
        laptop.submit(sample_request(200), detach=True)
        await laptop.result()
        worker = laptop.worker()
        laptop.world.kill(worker)
        await laptop.world.ledger(worker.key).submit(Close(laptop.job_log.job))
        await trio.sleep(120)
        laptop.resume()
        assert "--no-jury" in (await laptop.result()).fix
        laptop.retry(no_jury=True)
        assert (await laptop.result()).verification.unverified == (PaidUnits("no jury", 0, 200),)


async def test_only_the_accepted_instalment_is_unverified_even_if_its_history_is_forged(autojump_clock, monkeypatch):
    fetch_history = checkpoints._fetch_history

    async def with_forged_approvals(*arguments):
        approvals = (Approval(bytes(32), bytes(64)),)
        return tuple(
            structs.replace(claim, acceptance=b"", approvals=approvals) for claim in await fetch_history(*arguments)
        )

    monkeypatch.setattr(checkpoints, "_fetch_history", with_forged_approvals)
    async with open_laptop(2, private=True) as laptop:
        laptop.submit(sample_request(1_200))
        await laptop.reaches("started")
        with pytest.raises(LocalError, match="no computed instalment"):
            await laptop.service.decisions.accept(laptop.job_log)
        juror = next(peer for peer in laptop.world.peers if peer is not laptop.worker())
        laptop.world.kill(juror)
        await laptop.reaches("no jurors")
        assert all("jurors are missing" in text and "job accept" in text for text in reports(laptop))
        assert laptop.job_log.verification.verdict == "pending"
        work = await laptop.service.decisions.accept(laptop.job_log)
        assert (work.instalments, work.units, work.remaining_units) == (1, 600, 600)
        await laptop.reaches("checkpoint")
        assert laptop.job_log.blocker is None
        await laptop.world.start(juror)
        result = await laptop.result()
        assert result.verification.unverified == (PaidUnits("buyer", 0, 600),)
        assert result.verification == laptop.job_log.verification == assess(result.receipt).verification


@pytest.mark.slow
async def test_a_worker_without_jurors_gets_no_notice_and_all_its_work_can_be_accepted(autojump_clock, monkeypatch):
    monkeypatch.setattr(limits, "ABANDONED_TIMES", 0)
    job = sample_request(1_200)
    async with open_laptop(2, private=True) as laptop:
        laptop.submit(job)
        await laptop.reaches("started")
        laptop.world.kill(next(peer for peer in laptop.world.peers if peer is not laptop.worker()))
        await trio.sleep(420)  # The worker is now late, and its contract would count as abandoned.
        (contract,) = await laptop.service.funds.bookkeeper.settle_abandoned()
        assert not contract.notice_slot
        work = await laptop.service.decisions.accept(laptop.job_log)
        result = await laptop.result()
        assert (work.instalments, work.cost_micro_cyx) == (2, await laptop.spent())
        assert str(result.verification) == "not verified: steps 1 to 1200 were accepted by the buyer"
        assert has_true_weights(result, job)


async def test_a_refusal_is_shown_in_the_jurors_words_and_can_be_accepted(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        await add_provider(laptop, 50_000, cheats=True)
        laptop.submit(sample_request())
        await laptop.reaches("refused")
        (opinion,) = laptop.service.purchases.running[laptop.job_log.job].status.opinions.values()
        status, explanation, progress = reports(laptop)
        assert opinion.reason in status and opinion.reason in explanation
        assert all("job accept" in text for text in (status, explanation, progress))
        await laptop.service.decisions.accept(laptop.job_log)
        verification = (await laptop.result()).verification
        assert (verification.verdict, verification.failed_claims) == ("not verified", ())


@pytest.mark.slow
async def test_a_failed_claim_excludes_a_whole_home_and_the_second_stops_the_job(autojump_clock):
    job = sample_request()
    async with open_laptop(1, private=True) as laptop:
        first = await add_provider(laptop, 50_000, "mallory", cheats=True)
        await add_provider(laptop, 51_000, "mallory")
        second = await add_provider(laptop, 60_000, cheats=True)
        laptop.submit(job)
        for count in (1, 2):
            await laptop.reaches("refused", count)
            assert await laptop.service.decisions.drop_refused_claim(laptop.job_log)
        assert "job retry" in (await laptop.result()).fix
        laptop.resume()
        assert isinstance(await laptop.result(), JobPaused), "asking for the result is no consent"
        assert len(laptop.stage_details("started")) == 2
        laptop.retry()
        result = await laptop.result()
        assert laptop.worker() is laptop.world.peers[0]
        failed_workers = [claim.worker for claim in result.verification.failed_claims]
        assert failed_workers == [base58(first.node_id), base58(second.node_id)]
        assert has_true_weights(result, job)


async def test_a_claim_that_failed_while_the_buyer_was_away_bars_its_worker_until_the_buyer_says_so(autojump_clock):
    async with open_laptop(2, private=True) as laptop:
        worker, juror = laptop.world.peers
        juror.compute.judge_s = 10
        job = sample_request()
        laptop.submit(replace(job, terms=job.terms.updated({"node": worker.home})), detach=True)
        await laptop.result()
        await trio.sleep(10)
        await laptop.world.ledger(worker.key).submit(Close(laptop.job_log.job))
        await trio.sleep(40)
        laptop.resume()
        assert "excluded after a failed claim" in str(await laptop.result())
        laptop.retry(same_workers=True)
        assert str((await laptop.result()).verification).endswith("every paid claim; 1 claim failed")


async def test_a_job_does_not_wait_for_a_worker_that_was_removed(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        laptop.submit(sample_request(600))
        await laptop.reaches("started")
        laptop.world.founder.remove(laptop.worker().home)
        await laptop.reaches("notice")
        assert "no longer a member" in laptop.stage_details("notice")[0]


async def test_a_juror_that_answers_slowly_still_makes_a_jury(autojump_clock):
    async with open_laptop(2, private=True) as laptop:
        await laptop.world.open_requester(laptop.peer, lambda event: None)
        service = laptop.peer.service
        await trio.sleep(5)
        quote = await service.priced(sample_request())
        laptop.world.network.stall(laptop.world.peers[1].node_id, limits.JURORS_ASKED_S + 2)
        assert (await service.with_jury(quote)).jury.min_jury == 1


@pytest.mark.parametrize("totals", [(21,), (20, 20), (20, 15), (20, 26)])
def test_the_buyer_signs_only_for_instalments_that_its_contract_allows(totals):
    contract = SimpleNamespace(paid_units=10, worker=bytes(32), terms=SimpleNamespace(instalment=10, units=25))
    instalments = [UnpaidInstalment(units=units, digest=bytes(32), accepted=False) for units in totals]
    with pytest.raises(RemoteError, match="not an instalment"):
        totals_to_sign(SimpleNamespace(instalments=instalments), contract)
