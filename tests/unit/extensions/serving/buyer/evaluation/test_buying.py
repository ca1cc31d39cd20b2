"""An evaluation waits for its turn, survives what interrupts it, and pays once. Real nodes run in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import pytest
import trio
from msgspec import structs

from cyxnode.client.programs import ProgramFiles
from cyxnode.client.record.states import JobState
from cyxnode.client.requester.deleting import deletable_paths, delete_paths
from cyxnode.client.requester.job_index import ALL
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.serving.buyer.evaluation import buying, stored
from cyxnode.extensions.serving.buyer.evaluation.buying import Observer, Payer, buy_responses
from cyxnode.extensions.serving.buyer.evaluation.record import EvaluationCancelled
from cyxnode.extensions.serving.router.providers import HostedModel
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import ExecutionFailed, LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages.hosting import HostRequest, HostStatus, HubModel, UploadedFile, UploadedModel
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.wire.protocols import HOSTING
from support.market.conversation_world import serving
from support.market.talkers_world import talkers
from support.serving.gaming_pc import gaming_pc, training
from support.serving.scripted_hosts import ScriptedHost, scripted_hosts
from support.serving.simulated_models import SimulatedInferenceSession

pytestmark = pytest.mark.slow
FIRST, SECOND = (HostedModel(name, HubModel(repository=f"me/{name}", revision="a" * 40)) for name in ("one", "two"))
TASKS = [InferTask(prompts=(f"Question {number}",), num_predict=1) for number in range(10, 30)]
REQUESTS = [(FIRST, TASKS), (SECOND, TASKS)]


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(buying, "BATCH_TASKS_MAX", 8)


@dataclass
class Evaluating:
    """One buyer's evaluations, with the lines that they show and the progress of the latest."""

    session: JobSession
    lines: list[str] = field(default_factory=list)
    progress: float = 0.0

    async def buy(self, requests=REQUESTS, payer=Payer(), **terms):  # noqa: B008 - frozen
        observer = Observer(
            on_stage=lambda label, text: self.lines.append(f"{label} {text}"),
            on_progress=partial(setattr, self, "progress"),
        )
        with trio.move_on_after(700):
            return await buy_responses(self.session, requests, JobTerms(**terms), payer=payer, observer=observer)
        pytest.fail(f"it does not end: {self.lines}")

    async def until(self, condition):
        with trio.fail_after(600):
            while not condition():  # noqa: ASYNC110 -- the time is virtual
                await trio.sleep(0.1)

    def rows(self):
        """Return the evaluations as `job list` has them."""
        job_index = self.session.job_index
        job_logs = job_index.latest(-1, ALL)
        return [self.session.job_summary(job_log) for job_log in reversed(job_logs) if job_log.kind != "train"]

    @property
    def signed_units(self):
        job_logs = read_job_logs(self.session.service.party.journal, 1_000)
        contracts = [record for job_log in job_logs for record in job_log.costs.contracts.values()]
        return sum(record.signed_units or 0 for record in contracts)


def evaluating_as(service, nursery, folder):
    object.__setattr__(service.party, "programs", ProgramFiles(folder))  # A simulated buyer has no locks on its jobs.
    return Evaluating(JobSession(service, nursery, folder))


@asynccontextmanager
async def group(folder: Path, nodes=1, *, has_members=True):
    serve = lambda name: serving(seconds_per_token=1.0)  # noqa: E731
    async with talkers(nodes=nodes, serve=serve, has_members=has_members) as world:
        scripted_hosts(world)
        yield world, evaluating_as(world.service, world.world.nursery, folder)


def busy_node(world):
    return next(node for node in world.nodes.values() if node.model_turns.by_job)


@pytest.mark.parametrize("has_members", [True, False])
async def test_it_is_one_job_and_its_repetition_is_free(tmp_path, autojump_clock, has_members):
    async with group(tmp_path, has_members=has_members) as (world, evaluating):
        first = await evaluating.buy()
        units = evaluating.signed_units
        world.kill(next(iter(world.computes)))
        again = await evaluating.buy()
        assert again.responses == first.responses and all(response.text for response in first.responses[1])
        assert (first.notes, again.cost_micro_cyx, evaluating.signed_units) == ([], 0, units)
        assert "40 of 40 responses are stored from eval-1" in again.notes[0]
        rows = [(row.job_id, row.kind, row.outcome, row.cost_micro_cyx) for row in evaluating.rows()]
        assert rows == [("eval-1", "eval", "completed", first.cost_micro_cyx), (rows[1][0], "eval", "completed", 0)]
        assert first.cost_micro_cyx > 0


async def test_a_response_is_reused_only_for_the_same_model_task_payer_and_node(tmp_path, autojump_clock, monkeypatch):
    async with group(tmp_path, nodes=2) as (world, evaluating):
        first_node, second_node = (Sellers(only=frozenset({node})) for node in world.computes)

        async def is_bought(model=FIRST, task=TASKS[0], **options):
            return (await evaluating.buy([(model, [task])], **{"sellers": first_node} | options)).cost_micro_cyx > 0

        assert await is_bought() and not await is_bought(replace(FIRST, name="renamed"))
        assert await is_bought(replace(FIRST, source=structs.replace(FIRST.source, revision="b" * 40)))
        assert await is_bought(task=structs.replace(TASKS[0], system="Be brief."))
        assert await is_bought(payer=Payer("key")) and not await is_bought(payer=Payer("key"))
        job_index = evaluating.session.job_index
        delete_paths(deletable_paths(job_index, job_index.find_record("eval-1")))
        assert await is_bought() and await is_bought(sellers=second_node)
        for path in (tmp_path / "responses").iterdir():
            path.write_bytes(path.read_bytes()[:-3])
        assert await is_bought() and not await is_bought()
        monkeypatch.setattr(stored, "STORED_MAX_BYTES", 10)
        assert await is_bought()


async def test_the_responses_of_a_local_base_are_reused_without_a_node(tmp_path, autojump_clock):
    uploaded = UploadedModel(texts={}, shards=(UploadedFile(cid=cid_of(b"weights"), size=7),))
    requests = [(HostedModel("mine:base", HubModel(repository="local-base-model", uploaded=uploaded)), TASKS[:1])]
    async with group(tmp_path) as (world, evaluating):
        first = await evaluating.buy(requests)
        world.kill(next(iter(world.computes)))
        again = await evaluating.buy(requests, wait_s=20)
        assert (again.responses, again.cost_micro_cyx) == (first.responses, 0)


@pytest.mark.parametrize("cause", ["Ctrl-C", "job cancel", "budget"])
async def test_the_same_command_buys_only_what_is_missing(tmp_path, autojump_clock, cause):
    async def interrupted():
        with pytest.raises(EvaluationCancelled if cause == "job cancel" else LocalError):
            await evaluating.buy(budget=whole.cost_micro_cyx * 3 // 4 if cause == "budget" else 0)

    async with group(tmp_path) as (_, evaluating):
        whole = await evaluating.buy(payer=Payer("another key"))
        whole_units = evaluating.signed_units
        evaluating.progress = 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupted)
            await evaluating.until(lambda: evaluating.progress >= 0.3)
            row = evaluating.rows()[-1]
            assert (row.job_state, row.activity.progress) == (JobState.RUNNING, 0.3) and row.cost_micro_cyx
            if cause == "Ctrl-C":
                nursery.cancel_scope.cancel()
            elif cause == "job cancel":
                await evaluating.session.cancel(row.job_id)
        row = evaluating.rows()[-1]
        assert row.outcome == ("failed" if cause == "budget" else "cancelled")
        assert (
            row.cost_micro_cyx <= whole.cost_micro_cyx * 3 // 4 and "of 40 responses are kept" in evaluating.lines[-1]
        )
        rest = await evaluating.buy()
        assert rest.responses == whole.responses and f"are stored from {row.job_id}" in rest.notes[0]
        assert evaluating.signed_units == 2 * whole_units


@pytest.mark.parametrize("event", ["pause", "restart", "restart at once", "kill", "pause with another node"])
async def test_it_goes_on_after_it_has_lost_its_node(tmp_path, autojump_clock, event):
    async def disturb():
        await evaluating.until(lambda: evaluating.progress >= 0.3)
        node = busy_node(world)
        if event.startswith("pause"):
            node.pause({slot.name: "a game runs" for slot in node.compute.slots}, ())
        else:
            name = world.kill(node.party.me)
        if event in ("pause", "restart"):
            await trio.sleep(90)
            assert evaluating.rows()[-1].job_state == (JobState.PAUSED if event == "pause" else JobState.WORKER_OFFLINE)
        if event == "pause":
            node.pause({}, ())
        elif event.startswith("restart"):
            await trio.sleep(1)
            await world.world.nursery.start(partial(world.add, serves_models=True), name)
            world.nodes[name].party.wire.serve(HOSTING, HostRequest, ScriptedHost(world.nodes[name]).answer)

    async with group(tmp_path, nodes=2 if event in ("kill", "pause with another node") else 1) as (world, evaluating):
        whole = await evaluating.buy(payer=Payer("another key"))
        whole_units = evaluating.signed_units
        evaluating.progress = 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            assert (await evaluating.buy()).responses == whole.responses
        assert evaluating.signed_units == 2 * whole_units
        assert (len(world.nodes) == 2) == any(line.startswith("moved") for line in evaluating.lines)


async def test_a_node_that_dies_before_the_first_response_is_waited_for(tmp_path, autojump_clock):
    async with group(tmp_path) as (world, evaluating), trio.open_nursery() as nursery:
        nursery.start_soon(evaluating.buy)
        await evaluating.until(lambda: world.nodes["node0"].model_turns.by_job)
        await trio.sleep(0.5)
        world.kill(next(iter(world.computes)))
        await trio.sleep(60)
        assert (evaluating.rows()[-1].job_state, evaluating.progress) == (JobState.WORKER_OFFLINE, 0)
        nursery.cancel_scope.cancel()


async def test_a_node_that_is_up_but_always_fails_ends_it_free_of_charge(tmp_path, autojump_clock, monkeypatch):
    async def fail(*_):
        raise ExecutionFailed("the model has crashed")

    monkeypatch.setattr(SimulatedInferenceSession, "generate", fail)
    async with group(tmp_path) as (_, evaluating):
        with pytest.raises(TransientError, match="the model has crashed"):
            await evaluating.buy()
        assert [(row.outcome, row.cost_micro_cyx) for row in evaluating.rows()] == [("failed", 0)]


@pytest.mark.parametrize("has_members", [True, False])
async def test_the_router_gives_up_a_node_that_always_fails(tmp_path, autojump_clock, monkeypatch, has_members):
    def fail(*_):
        raise ExecutionFailed("the model has crashed")

    async with group(tmp_path, nodes=2, has_members=has_members) as (world, evaluating):
        broken, healthy = world.computes
        monkeypatch.setattr(world.computes[broken].models, "session", fail)
        with pytest.raises(TransientError, match="the model has crashed"):
            await evaluating.buy(sellers=Sellers(only=frozenset({broken})))
        assert all(response.text for response in (await evaluating.buy([(FIRST, TASKS)])).responses[0])
        assert (await evaluating.buy([(FIRST, TASKS)], sellers=Sellers(only=frozenset({healthy})))).cost_micro_cyx == 0


async def test_a_market_does_not_hold_interruptions_against_a_buyer(tmp_path, autojump_clock):
    async with group(tmp_path, has_members=False) as (world, evaluating):
        for progress in 0.1, 0.3, 0.5:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(evaluating.buy)
                await evaluating.until(lambda progress=progress: evaluating.progress >= progress)
                nursery.cancel_scope.cancel()
            await trio.sleep(10)
            assert (
                not world.nodes["node0"].quoter.ignored["converse"].nodes(world.service.party.wire.clock.monotonic_ms())
            )
        assert any(line.startswith("stopping") for line in evaluating.lines)
        assert (await evaluating.buy()).cost_micro_cyx


async def test_it_waits_behind_a_training_and_a_later_one_waits_for_it(tmp_path, autojump_clock, nursery):
    async def ready(_):
        return HostStatus(state="ready", offer=next(offer for offer in card.registry.offers() if offer.name == "large"))

    async def submit_later():
        await evaluating.until(lambda: evaluating.rows()[-1].job_state is JobState.QUEUED)
        await machine.submit(ada, training(5, memory_gb=10))

    async with gaming_pc(tmp_path) as (machine, card, ada, bob):
        machine.node.party.wire.serve(HOSTING, HostRequest, ready)
        evaluating = evaluating_as(bob.service, nursery, tmp_path / "bob")
        first_job = await machine.submit(ada, training(100, memory_gb=10))
        with pytest.raises(LocalError, match="did not start within 20 s"):
            await evaluating.buy(wait_s=20)
        nursery.start_soon(submit_later)
        assert (await evaluating.buy()).cost_micro_cyx
        assert machine.turns == [first_job] and evaluating.lines[0].startswith("queued next, starts ")
        assert [row.outcome for row in evaluating.rows()] == ["unsold", "completed"]
        assert await machine.finish() == 2
