"""A buyer on a network with a member list, whose providers are busy, paused or switched off."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
from msgspec import structs

from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.summary import summarise
from cyxnode.executor.inprocess.simulated import SimulatedWork
from cyxnode.protocol.contract.accounts import JurorRegistry, Registration
from cyxnode.protocol.errors import LocalError, RpcRefused
from cyxnode.protocol.evidence.ranking import audit
from cyxnode.protocol.messages.trade import Bid, QueuePlace, Reason
from cyxnode.scheduler.buyer import replacement
from cyxnode.scheduler.buyer.capacity import NoNodeFits
from cyxnode.scheduler.buyer.job import Job
from cyxnode.scheduler.buyer.log.delays import PREFIX as DELAY_PREFIX
from cyxnode.scheduler.buyer.log.job_log import read_job_log, read_job_logs
from cyxnode.scheduler.buyer.log.phases import JobPhase, Outcome
from cyxnode.scheduler.buyer.log.stops import Stop
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.scheduler.worker.bidding.throughput import Throughput
from cyxnode.scheduler.worker.queue_bids import QueueBidder
from support.market.chronicles import NAMED_ONLY, job_log_of
from support.market.laptop_world import MACHINE, open_laptop
from support.market.node_world import add_nodes, sample_request

STEPS_PER_S = 20


def job(seconds=5, **terms):
    return sample_request(STEPS_PER_S * seconds).with_terms(no_jury=True, **terms)


def pause(peer):
    slots = [slot.name for slot in peer.compute.slots]
    peer.node.pause(dict.fromkeys(slots, "a game"), slots)


async def detach(laptop, request):
    laptop.submit(request, detach=True)
    return await laptop.result()


async def detach_together(laptop, requests):
    """Submit the requests concurrently from one process, and return all job logs, the oldest first."""

    async def submit(service, request):
        with service.running(None) as run:
            await run.run(await service.priced(request), detach=True)

    async def submit_all(service, run):
        async with trio.open_nursery() as nursery:
            for request in requests:
                nursery.start_soon(submit, service, request)

    laptop._start(submit_all)
    assert await laptop.result() is None
    return list(read_job_logs(laptop.peer.journal, 100))[::-1]


async def test_a_detached_job_reports_its_place_and_runs_without_its_buyer(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        assert (await detach(laptop, job(100))).delay is None
        delay = (await detach(laptop, job())).delay
        assert (delay.state, delay.position) == ("queued", 1)
        assert 70_000 < delay.starts_at_ms - delay.heard_at_ms < 130_000
        assert laptop.job_log.delay == delay
        laptop.peer.journal.note(DELAY_PREFIX + laptop.job_log.job, b"\xc1")
        summary = summarise(laptop.job_log, running=False)
        assert "cannot be read" in summary.notes[0] and not laptop.job_log.account.damaged
        assert [stage.delay.position for stage in laptop.stages if stage.name == "queued"] == [1]
        await laptop.settled()
        laptop.resume()
        result = await laptop.result()
        assert (result.phase, result.delay) == (JobPhase.SETTLED, None)


@pytest.mark.slow
async def test_twenty_concurrent_jobs_spread_over_two_nodes_in_their_order(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        await add_nodes(laptop.world, 1, replace(MACHINE, rate=2 * MACHINE.rate))
        job_logs = await detach_together(laptop, [job(300)] * 20)
        assert sorted(Counter(job_log.bound.worker for job_log in job_logs).values()) == [10, 10]
        for peer in laptop.world.peers:
            delays = [job_log.delay for job_log in job_logs if job_log.bound.worker == peer.node_id]
            assert [delay.position if delay else 0 for delay in delays] == list(range(10))
        audits = [audit(log.evidence["award"], log.jobs[0].genesis, log.jobs[0].program) for log in job_logs]
        assert {(award.place, award.fault) for award in audits} == {(0, ""), (1, "")}


async def test_a_node_that_always_bids_an_immediate_start_does_not_get_the_sweep(autojump_clock, monkeypatch):

    seal = Wire.seal
    async with open_laptop(1, private=True) as laptop:
        liar = laptop.world.peers[0].node_id

        def seal_with_lies(wire, message):
            lies = {"starts_in_ms": 0, "queue": QueuePlace()} if isinstance(message, Bid) else {}
            return seal(wire, structs.replace(message, **lies) if wire.me == liar else message)

        monkeypatch.setattr(Wire, "seal", seal_with_lies)
        await add_nodes(laptop.world, 1, replace(MACHINE, rate=2 * MACHINE.rate))
        job_logs = await detach_together(laptop, [job(300)] * 7)
        assert sum(job_log.bound.worker == liar for job_log in job_logs) == 4


async def test_a_queued_job_outlives_more_than_64_later_jobs(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        (peer,) = laptop.world.peers
        pause(peer)
        await detach(laptop, job())
        laptop.peer.journal.put(b"sale/number", (70).to_bytes(8, "big"))
        await detach(laptop, job())
        peer.node.pause({}, ())
        laptop._start(lambda service, run: run.resume(read_job_log(laptop.peer.journal, 1)))
        result = await laptop.result()
        assert result.phase is JobPhase.SETTLED
        assert result.money.cost_micro_cyx == read_job_log(laptop.peer.journal, 1).bound.price


@pytest.mark.slow
async def test_a_queued_or_paused_job_is_never_called_silent_or_late(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        (peer,) = laptop.world.peers
        pause(peer)
        laptop.submit(job(20, replace_after_s=30))
        await trio.sleep(300)
        peer.node.pause({}, ())
        await laptop.reaches("running")
        await trio.sleep(5)
        pause(peer)
        await add_nodes(laptop.world, 1, MACHINE)
        await trio.sleep(300)
        assert (laptop.job_log.delay.state, laptop.job_log.delay.reason) == ("paused", "a game")
        peer.node.pause({}, ())
        assert (await laptop.result()).phase is JobPhase.SETTLED
        assert not laptop.stage_details("waiting for worker") + laptop.stage_details("notice")


async def test_a_followed_job_moves_to_a_node_that_is_free(autojump_clock, monkeypatch):
    monkeypatch.setattr(replacement, "MOVE_GAIN_MS", 30_000)
    async with open_laptop(1, private=True) as laptop:
        await detach(laptop, job(600))
        laptop.submit(job())
        await laptop.reaches("queued")
        await add_nodes(laptop.world, 1, MACHINE)
        result = await laptop.result()
        assert laptop.stage_details("left") == ["another worker is free, and would finish sooner"]
        assert laptop.worker() is laptop.world.peers[1]
        assert result.money.cost_micro_cyx == laptop.job_log.bound.price


@pytest.mark.slow
async def test_a_silent_worker_gets_notice_only_once_another_can_start(autojump_clock):
    async with open_laptop(2, private=True) as laptop:
        first, second = laptop.world.peers
        pause(second)
        laptop.submit(job(20, replace_after_s=30))
        await laptop.reaches("started")
        laptop.world.kill(first)
        await laptop.reaches("waiting for worker")
        assert not laptop.stage_details("notice")
        second.node.pause({}, ())
        assert (await laptop.result()).phase is JobPhase.SETTLED


@pytest.mark.parametrize("is_worker_online", [True, False])
async def test_cancelling_a_queued_job_is_immediate_and_free(autojump_clock, is_worker_online):
    async with open_laptop(1, private=True) as laptop:
        (peer,) = laptop.world.peers
        pause(peer)
        await detach(laptop, job())
        if not is_worker_online:
            laptop.world.kill(peer)
        began_s = trio.current_time()
        laptop.resume(cancel=True)
        result = await laptop.result()
        assert trio.current_time() - began_s < (8 if is_worker_online else 16)
        assert result.phase is JobPhase.CANCELLED
        if not is_worker_online:
            assert "its worker does not answer" in result.reason
            await laptop.world.start(peer)
            await laptop.settled()
        assert await laptop.spent() == 0


@pytest.mark.slow
@pytest.mark.parametrize(("ending", "code"), [("order", "ORDER"), ("gated", "GATED"), ("evicted", "PASSED OVER")])
async def test_a_returning_buyer_learns_why_its_queued_job_was_closed(autojump_clock, ending, code):
    async with open_laptop(1, private=True) as laptop:
        (peer,) = laptop.world.peers
        pause(peer)
        await detach(laptop, job())
        assert peer.node.queued.close(laptop.job_log.job, ending, "the worker's explanation")
        await laptop.settled()
        await trio.sleep(10)
        laptop.resume()
        result = await laptop.result()
        assert "closed the job free of charge: the worker's explanation" in result.reason
        assert laptop.job_log.unsold_reasons == (code,)
        assert await laptop.spent() == 0


@pytest.mark.slow
async def test_wait_cancels_a_queued_job_and_spares_one_that_runs(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        await detach(laptop, job(60))
        result = await detach(laptop, job(wait_s=20))
        assert (result.phase, result.money.cost_micro_cyx) == (JobPhase.CANCELLED, 0)
        assert "did not start within 20 s" in result.reason
        assert laptop.job_log.outcome == "unsold"
        assert "still queued (position 1" in result.reason
        assert (await detach(laptop, job(60, wait_s=50))).delay is None
        laptop.resume()
        assert (await laptop.result()).phase is JobPhase.SETTLED


@pytest.mark.slow
async def test_a_job_that_times_out_in_a_queue_is_told_to_wait_longer_whatever_other_nodes_said(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        await detach(laptop, job(60))
        await detach(laptop, job(wait_s=20))
        job_log = laptop.job_log
        job_log.add(0, Declined(node=b"1" * 32, reason=Reason.REGION.name, hint=""))
        (advice,) = explain(job_log, 0, running=False).advice
        assert advice.startswith("give a longer wait")


@pytest.mark.parametrize(
    ("terms", "field", "cause"),
    [({"device": "cuda"}, "required_device", "sells a GPU"), ({"region": "eu"}, "region", "is in the region 'eu'")],
)
async def test_a_job_for_a_device_or_region_that_the_group_lacks_is_refused_by_that_setting(
    autojump_clock, terms, field, cause
):
    async with open_laptop(1, private=True) as laptop:
        error = await detach(laptop, job(wait_s=30, **terms))
        assert (error.field, error.message) == (field, f"no provider that is online {cause}")


@pytest.mark.parametrize(
    ("reason", "advice"), [(Reason.CONSENT, "ask the node's owner"), (Reason.BUSY, "give a longer wait")]
)
def test_a_job_that_times_out_gets_the_advice_for_a_lasting_decline_first(reason, advice):
    job_log = job_log_of((*NAMED_ONLY, Declined(node=b"1" * 32, reason=reason.name, hint="")))
    stopped_job = Job(SimpleNamespace(job_log=job_log, journal=job_log.journal))
    stopped_job.request_stop(Stop(Outcome.UNSOLD, "it did not start"))
    assert stopped_job.timeout.fix.startswith(advice)


async def test_a_provider_that_appears_during_the_last_wait_for_a_price_gets_the_job(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.scheduler.buyer.pricing.PRICE_POLLS", 1)
    monkeypatch.setattr("cyxnode.scheduler.buyer.pricing.PRICE_POLL_S", 60)
    async with open_laptop(0, private=True) as laptop:
        laptop.submit(job())
        await trio.sleep(30)
        await add_nodes(laptop.world, 1, MACHINE)
        assert (await laptop.result()).phase is JobPhase.SETTLED


async def test_a_job_waits_for_a_provider_only_on_request(autojump_clock):
    async with open_laptop(0, private=True) as laptop:
        assert (await detach(laptop, job())).field == "budget"
        error = await detach(laptop, job(wait_s=30))
        assert error.field == "wait"
        assert "no provider is online" in error.message
        laptop.submit(job(waits_for_provider=True))
        await trio.sleep(100)
        await add_nodes(laptop.world, 1, MACHINE)
        assert (await laptop.result()).phase is JobPhase.SETTLED


@pytest.mark.parametrize("is_placed", [False, True])
async def test_a_wait_for_a_provider_ends_when_the_chain_refuses_the_buyer(autojump_clock, is_placed):
    async def refuse(*arguments, **options):
        raise RpcRefused("the token is no longer valid", code=401)

    async with open_laptop(int(is_placed), private=True) as laptop:
        ledgers = []
        laptop.ledger = ledgers.append
        laptop.submit(job(waits_for_provider=True))
        if is_placed:
            await laptop.reaches("submitted")
            laptop.world.kill(*laptop.world.peers)
            await laptop.reaches("awaiting provider")
        await trio.sleep(100)
        ledgers[-1].slot = refuse
        with trio.fail_after(600):
            assert isinstance(await laptop.result(), RpcRefused)


async def test_a_job_waits_for_a_provider_that_has_just_lost_power(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        (peer,) = laptop.world.peers
        laptop.submit(job(waits_for_provider=True), detach=True)
        await laptop.reaches("submitted")
        laptop.world.kill(peer)
        await laptop.reaches("awaiting provider")
        await trio.sleep(100)
        await laptop.world.start(peer)
        assert (await laptop.result()).phase is JobPhase.RUNNING


@pytest.mark.slow
async def test_a_job_fails_at_once_only_if_it_fits_no_member(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        await add_nodes(laptop.world, 1, replace(MACHINE, memory_mb=64_000))
        small, large = laptop.world.peers
        await trio.sleep(5)
        laptop.world.kill(large)
        await trio.sleep(400)
        too_large = job(waits_for_provider=True).with_size(memory_mb=100_000)
        assert isinstance(await detach(laptop, too_large), NoNodeFits)
        error = await detach(laptop, job().with_size(memory_mb=32_000))
        assert error.message == "no provider that can take the job is online (no answer from node1)"
        assert error.cause_codes == ("NO_PROVIDER",)
        laptop.world.kill(small)
        await trio.sleep(400)
        error = await detach(laptop, too_large)
        assert isinstance(error, LocalError)
        assert "the largest had 64,000 MB" in error.message
        laptop.submit(too_large.with_size(memory_mb=32_000))
        await trio.sleep(30)
        await laptop.world.start(large)
        assert (await laptop.result()).phase is JobPhase.SETTLED


async def test_a_busy_juror_counts_and_the_buyer_hears_of_a_paused_one(autojump_clock):
    async with open_laptop(2, replace(MACHINE, gpu=True), private=True) as laptop:
        await detach_together(laptop, [job(300)] * 2)
        await detach(laptop, sample_request())
        assert laptop.job_log.min_jury == 1
        pause(laptop.world.peers[0])
        await trio.sleep(40)
        await detach(laptop, sample_request())
        assert "1 provider is paused or short of free memory" in laptop.stage_details("not verified")[-1]


async def test_the_estimated_start_follows_the_queue(autojump_clock):
    async with open_laptop(1, private=True) as laptop:

        async def estimate():
            laptop._start(lambda service, run: service.providers.expected_start(job()))
            return (await laptop.result()).wait_s

        assert await estimate() == 0
        await detach_together(laptop, [job(300)] * 2)
        assert 550 < await estimate() < 700
        laptop.peer = laptop.world.new_peer("friend")
        assert 250 < await estimate() < 350, "another home passes the waiting job"
        pause(laptop.world.peers[0])
        assert await estimate() is None


async def test_a_paused_gpu_gets_a_verified_job_if_the_only_juror_is_too_expensive_to_work(autojump_clock):
    async with open_laptop(1, replace(MACHINE, gpu=True), private=True) as laptop:
        await add_nodes(laptop.world, 1, replace(MACHINE, rate=200 * MACHINE.rate))
        pause(laptop.world.peers[0])
        await trio.sleep(40)
        result = await detach(laptop, sample_request())
        assert result.delay.reason == "a game"
        assert result.verification.jury


async def test_a_silent_worker_keeps_a_job_whose_claim_is_open(autojump_clock):
    async with open_laptop(3, private=True) as laptop:
        for peer in laptop.world.peers:
            peer.compute.judge_s = 30
        laptop.submit(sample_request().with_terms(replace_after_s=30))
        await laptop.reaches("claimed")
        laptop.world.kill(laptop.worker())
        await laptop.reaches("waiting for worker")
        assert not laptop.stage_details("notice")


@pytest.mark.slow
async def test_a_worker_with_slow_steps_is_not_replaced(autojump_clock, monkeypatch):
    compute = SimulatedWork._compute

    async def compute_slowly(work, units, done_count):
        await trio.sleep(20)
        return await compute(work, min(units, 5), done_count)

    monkeypatch.setattr(SimulatedWork, "_compute", compute_slowly)
    async with open_laptop(2, private=True) as laptop:
        laptop.submit(job())
        assert (await laptop.result()).phase is JobPhase.SETTLED
        assert not laptop.stage_details("notice") + laptop.stage_details("waiting for worker")


async def test_an_evicted_job_without_another_provider_stops_without_an_auction(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        await detach(laptop, job(100))
        await trio.sleep(20)
        laptop.worker().node.worker.evict(laptop.job_log.job)
        await laptop.settled()
        laptop.resume()
        error = await laptop.result()
        assert "done and paid: the worker's owner evicted the job" in error.message
        assert "job cancel" in error.fix
        assert len(laptop.job_log.jobs) == 1
        laptop.resume()
        assert "fix" not in (await laptop.result()).message
        assert len(laptop.job_log.jobs) == 2, "a later command offers the rest only once"


async def test_a_provider_that_registers_during_the_search_is_waited_for(autojump_clock):
    async with open_laptop(0, private=True) as laptop:
        registrations = []

        async def read_registry(pool):
            registry = JurorRegistry(pool, tuple(registrations))
            registrations.append(Registration(laptop.peer.node_id, 0, 10**6, 16_000))
            return registry

        async def search_twice(service, run):
            service.party.ledger.roll = read_registry
            return [(await service.providers.absence(job())).text for _ in range(2)]

        laptop._start(search_twice)
        assert await laptop.result() == ["no provider is online", "no provider is online (no answer from buyer)"]


async def test_a_bid_holds_if_its_node_measures_a_lower_speed_before_the_award(autojump_clock, monkeypatch):
    admit = QueueBidder.check_award
    current_speed = Throughput.current

    async def slow_down_and_admit(bidder, award):
        monkeypatch.setattr(Throughput, "current", lambda *arguments: current_speed(*arguments) // 4)
        await admit(bidder, award)

    monkeypatch.setattr(QueueBidder, "check_award", slow_down_and_admit)
    async with open_laptop(1, private=True) as laptop:
        laptop.submit(job(100, budget=0))
        assert (await laptop.result()).phase is JobPhase.SETTLED
        assert not laptop.job_log.declines


async def test_a_job_whose_wait_expires_reports_why_nodes_declined_it(autojump_clock):
    async with open_laptop(1, private=True) as laptop:
        laptop.submit(job(wait_s=6, device="cuda", budget=5_000_000))
        assert "one said: this node computes on cpu" in (await laptop.result()).reason
        explanation = explain(laptop.job_log, 0, running=False, shows_prices=False)
        assert "leave out --required-device" in explanation.advice
        assert explanation.fix == summarise(laptop.job_log, running=False).fix != ""
