"""Runs the driver as a server does, in a session's event loop, on a simulated network."""

import subprocess
import sys
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.record.entries import RunSettings
from cyxnode.client.record.views import record_json
from cyxnode.client.requester.session import JobSession
from cyxnode.client.runs.driver import Driver
from cyxnode.client.runs.events import Estimated, Note, Submitted
from cyxnode.client.runs.hosts import RunCancelled, SessionHost
from cyxnode.client.runs.plan import RunPlan
from cyxnode.executor.inprocess.hash_chain import Misbehavior
from cyxnode.executor.inprocess.simulated import SimulatedWork
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.messages.trade import Reason
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.job_log import last_number
from cyxnode.scheduler.buyer.log.stops import store_stop
from cyxnode.scheduler.buyer.request import Measured
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.scheduler.worker.bidding.quoting import Unfit
from support.market.laptop_world import open_laptop
from support.market.node_world import add_nodes, sample_request
from support.market.session_world import open_session_world

SPEC = FinetuneSpec(model="owner/model", data="chats.jsonl")


@asynccontextmanager
async def open_server(laptop, folder):
    """Yield a buyer's session, and kill its process afterwards."""
    await laptop.world.open_requester(laptop.peer, lambda event: None)
    async with plain_nursery() as nursery:
        await trio.sleep(3)
        yield JobSession(laptop.peer.service, nursery, folder)
        nursery.cancel_scope.cancel()
    laptop.world.kill_requester(laptop.peer)


@asynccontextmanager
async def open_network(folder):
    async with open_laptop(1, min_jurors=0) as laptop, open_server(laptop, folder) as session:
        yield session


async def test_a_specification_is_captured_estimated_run_and_recorded(autojump_clock, tmp_path):
    settings = RunSettings(kind="finetune", spec=SPEC.given())
    events = []

    async def capture(spec):
        return RunPlan(
            sample_request(), [f"read {spec.data}"], measure=lambda weights: {"f1": 0.5}, describe=lambda: settings
        )

    async with open_network(tmp_path) as session:
        outcome = await Driver(SessionHost(session, capture_spec=capture), events.append).start(SPEC, estimate=True)
        record = session.job_index.record(session.job_index.find(outcome.result.job))
    assert [type(event) for event in events[:3]] == [Note, Estimated, Submitted]
    assert events[-1].name == "completed"
    assert (record.id, record.settings()) == (outcome.record.id, settings)
    assert record.events()[0].detail == "read chats.jsonl"
    assert record.curves()["validation_f1"] == ([100], [0.5])


@pytest.mark.parametrize(("network", "stops"), [("group", False), ("market", True)])
async def test_a_record_says_whether_a_dead_step_would_have_ended_its_run(autojump_clock, tmp_path, network, stops):
    async with open_session_world(network, tmp_path) as scene:
        session = (await scene.start_process()).session
        record = session.job_index.record(session.job_index.find(await session.submit(sample_request())))
    assert record_json(record)["settings"]["stop_on_dead_gradient"] is stops
    assert "stop_on_dead_gradient" not in record.settings().spec  # A rerun would take it for the user's choice.


async def test_a_shutdown_detaches_and_the_next_process_resumes(autojump_clock, tmp_path):
    def shut_down_while_training(event):
        if isinstance(event, Measured):
            shutdown.cancel()

    async with open_laptop(1, min_jurors=0) as laptop:
        async with open_server(laptop, tmp_path) as session:
            driver = Driver(SessionHost(session), shut_down_while_training)
            with trio.CancelScope() as shutdown:
                await driver.start(RunPlan(sample_request(400)))
        await trio.sleep(1)
        async with open_server(laptop, tmp_path) as session:
            outcome = await Driver(SessionHost(session)).resume(*driver.running_jobs)
            assert len(await session.summaries(9)) == 1
    assert (outcome.result.outcome, outcome.result.reason) == ("completed", "")


async def test_a_resumed_run_falls_back_to_uploading_once(autojump_clock, tmp_path, monkeypatch):
    captured = []

    async def decline(self, perturbed_runs):
        raise Unfit(Reason.GATED, "any wording")

    async def capture(spec):
        captured.append(spec)
        monkeypatch.undo()
        return RunPlan(sample_request())

    monkeypatch.setattr(SimulatedWork, "attempt", decline)
    async with open_network(tmp_path) as session:
        host = SessionHost(session, capture_spec=capture)
        job = await session.submit(sample_request())
        with_upload = SPEC.updated({"upload_base": True})
        unsold = await Driver(host).resume(job, with_upload)
        outcome = await Driver(host).resume(job, SPEC)
    with pytest.raises(ExecutionFailed, match="without access to the gated model"):
        unsold.check()
    assert captured == [with_upload]
    assert outcome.result.outcome == "completed"


async def test_cancelling_stops_a_capture_and_submits_nothing(autojump_clock, tmp_path):
    async def capture(spec):
        session.nursery.start_soon(driver.cancel)
        await trio.sleep(60)
        pytest.fail("the capture went on")

    async with open_network(tmp_path) as session:
        driver = Driver(SessionHost(session, capture_spec=capture))
        with pytest.raises(RunCancelled):
            await driver.start(SPEC)
        assert await session.summaries(9) == ()


async def test_a_job_that_had_no_id_when_the_run_was_cancelled_is_cancelled(autojump_clock, tmp_path):
    async def place(request):
        await driver.cancel()
        return await session.submit(request)

    async with open_network(tmp_path) as session:
        driver = Driver(SessionHost(session, place))
        result = (await driver.start(RunPlan(sample_request()))).result
    assert (result.outcome, result.cost_micro_cyx) == ("cancelled", 0)


async def test_several_nodes_are_never_silently_run_as_one(autojump_clock, tmp_path):
    async with open_network(tmp_path) as session:
        with pytest.raises(LocalError, match="nodes: needs the model"):
            await Driver(SessionHost(session)).start(RunPlan(sample_request().with_terms(nodes=2)))


def plan_in_rounds(first_round, second_round):
    rounds = SimpleNamespace(
        rounds=2,
        jobs=len(first_round) + len(second_round),
        first_round=first_round,
        next_round=lambda index: second_round,
        combine=lambda *arguments: {},
        weights=lambda: b"combined",
    )
    return RunPlan(sample_request(), rounds=rounds)


@pytest.mark.parametrize(("cancelled_number", "job_count"), [(2, 1), (3, 2)])
async def test_a_run_ends_with_its_paid_rounds_when_one_of_its_drafts_is_cancelled(
    autojump_clock, tmp_path, cancelled_number, job_count
):
    async def place(request):
        if last_number(journal) == cancelled_number:
            store_stop(journal, cancelled_number)
        return await session.submit(request)

    async def wait_for_progress(event):
        if isinstance(event, Submitted):
            await trio.sleep(5)

    requests = [sample_request(400 + number) for number in range(4)]
    async with open_laptop(2, min_jurors=0) as laptop, open_server(laptop, tmp_path) as session:
        journal = laptop.peer.journal
        driver = Driver(SessionHost(session, place), wait_for_progress)
        outcome = await driver.start(plan_in_rounds(requests[:2], requests[2:]))
    assert (outcome.result.outcome, len(outcome.jobs)) == ("cancelled", job_count)


async def test_a_run_that_began_without_a_jury_gets_none_in_a_later_round(autojump_clock, tmp_path):
    async def add_juror(event):
        if isinstance(event, Measured) and len(laptop.world.peers) == 1:
            await add_nodes(laptop.world, 1)
            await trio.sleep(15)

    async with open_laptop(1, min_jurors=0) as laptop, open_server(laptop, tmp_path) as session:
        outcome = await Driver(SessionHost(session), add_juror).start(
            plan_in_rounds([sample_request(20)], [sample_request(21)])
        )
    assert [job.verification.jury for job in outcome.jobs] == [False, False]
    assert outcome.result.verification.verdict == "not verified"


async def test_a_run_fails_with_its_paid_weights_if_a_share_stops_after_a_failed_claim(autojump_clock, tmp_path):
    events = []
    async with open_laptop(2, min_jurors=0) as laptop, open_server(laptop, tmp_path) as session:
        honest, cheater = laptop.world.peers
        cheater.compute.lies = Misbehavior(false_share=1.0)
        requests = [
            sample_request().with_terms(sellers=Sellers(but=frozenset({peer.node_id}))) for peer in (cheater, honest)
        ]
        outcome = await Driver(SessionHost(session), events.append).start(
            plan_in_rounds(requests, [sample_request(21)])
        )
    assert [job.outcome for job in outcome.jobs] == ["completed", "cancelled"]
    assert outcome.result.outcome == "failed" and outcome.result.weights
    assert [claim.worker for claim in outcome.result.verification.failed_claims] == [base58(cheater.node_id)]
    assert len([event for event in events if isinstance(event, Submitted)]) == 2


@pytest.mark.slow
async def test_wait_limits_only_the_start_of_a_run_whose_jobs_share_one_queue(autojump_clock, tmp_path):
    request = sample_request(400).with_terms(wait_s=10)
    plan = plan_in_rounds([request, request], [request])
    async with open_laptop(1, private=True) as laptop, open_server(laptop, tmp_path) as session:
        outcome = await Driver(SessionHost(session)).start(plan)
        assert [job.outcome for job in outcome.jobs] == ["completed"] * 3
        await session.wait_until_handed_over(await session.submit(sample_request(20_000)))
        with pytest.raises(ExecutionFailed, match="did not start within 10 s"):
            await Driver(SessionHost(session)).start(plan)
        with pytest.raises(LocalError, match="wait: the job did not start"):
            await session.wait_until_handed_over(await session.submit(request))
        assert len(await laptop.contracts()) == 1


async def test_a_run_that_waits_for_a_provider_says_so_and_can_be_cancelled(autojump_clock, tmp_path):
    stages = []

    def cancel(stage):
        stages.append(stage.name)
        session.nursery.start_soon(driver.cancel)

    async with open_laptop(0, private=True) as laptop, open_server(laptop, tmp_path) as session:
        session.observe = cancel
        driver = Driver(SessionHost(session))
        with pytest.raises(RunCancelled):
            await driver.start(RunPlan(sample_request().with_terms(wait_s=60)))
    assert stages == ["awaiting provider"]


@pytest.mark.slow
def test_the_driver_imports_no_torch():
    program = "import sys, cyxnode.client.runs.driver; sys.exit('torch' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
