"""A detached job shows how it has ended before its result is fetched, and the fetched result agrees."""

import dataclasses

import pytest
import trio
from msgspec.structs import replace

from cyxnode.cli.job.text import list_lines
from cyxnode.client.record.job_record import Selection
from cyxnode.client.record.run_view import RunView, needs_report
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.removal import end_discarded_job
from cyxnode.client.requester.session import JobSession
from cyxnode.client.requester.summary import summarise
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.costs import ContractRecord, write_contract
from cyxnode.scheduler.buyer.log.job_log import read_job_log
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.log.reported_end import ReportedEnd, write_reported_end
from cyxnode.scheduler.buyer.result_release import release_result
from cyxnode.scheduler.contract.events import Paid, Worked
from cyxnode.scheduler.contract.training_metrics import TrainingMetrics
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.simulation.cheaters.orders import sabotage
from cyxnode.simulation.world.world import BALANCE
from support.market.chronicles import CONTRACT, JOB, NAMED_ONLY, PLACED, RUNNING, SETTLED, job_log_of
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request


async def left_overnight(world, nursery, folder, request):
    peer = world.new_peer("ada", micro_cyx=BALANCE, home="ada")
    await world.open_requester(peer, lambda event: None)
    await trio.sleep(6)
    session = JobSession(peer.service, nursery, folder / "requester")
    job_log = await session.ended(await session.submit(request, detach=True))
    await trio.sleep(120)
    return session, job_log.name


@pytest.mark.parametrize(("edit", "outcome"), [(lambda request: request, "completed"), (sabotage, "failed")])
async def test_the_outcome_is_listed_before_the_fetch_and_while_the_worker_is_off(
    autojump_clock, tmp_path, edit, outcome
):
    async with open_laptop(1, private=True) as laptop, plain_nursery() as nursery:
        world = laptop.world
        session, name = await left_overnight(world, nursery, tmp_path, edit(sample_request(40)))
        (summary,) = await session.summaries(9)
        assert (summary.job_state, summary.outcome, bool(summary.reason)) == ("ready", outcome, outcome == "failed")
        assert f" {outcome} " in list_lines([summary])[1] and summary.reason in list_lines([summary])[1]

        world.kill(world.peers[0])
        await trio.sleep(60)
        (later_summary,) = await session.summaries(9, Selection(outcome=summary.outcome))
        assert (later_summary.outcome, later_summary.reason) == (outcome, summary.reason)

        await world.start(world.peers[0])
        await trio.sleep(30)
        result = await JobSession(session.service, nursery, session.folder).result(name)
        assert (result.outcome, result.reason) == (outcome, summary.reason)


async def test_a_discarded_job_has_ended(autojump_clock, tmp_path):
    async with open_laptop(1, private=True) as laptop, plain_nursery() as nursery:
        session, name = await left_overnight(laptop.world, nursery, tmp_path, sample_request(40))
        await session.summaries(9)
        job_log = session.job_index.find(name)
        await release_result(session.service.party.wire, job_log.bound.worker, job_log.job)
        end_discarded_job(session.job_index, name)
        (summary,) = await session.summaries(9)
        assert (summary.job_state, summary.outcome) == ("ended", "completed")
        assert summary.reason == "its result was discarded"


@pytest.mark.parametrize(
    ("events", "running", "label"),
    [
        ((*RUNNING, Paid("paid", 7)), False, "completed"),
        ((PLACED,), False, "unsold"),
        (RUNNING, False, "stopped"),
        (NAMED_ONLY, False, "stopped"),
        ((PLACED,), True, "running"),
    ],
)
def test_the_chat_of_a_killed_process_has_ended_once_no_contract_is_open(events, running, label):
    job_log = job_log_of((replace(PLACED, kind="converse"), *events[1:]))
    assert RunView.of(job_log, 0, running=running).label == label
    if label == "completed":
        assert "nothing is left to do" in explain(job_log, 0, running=False).why


@pytest.mark.parametrize(
    ("paid_units", "closed", "outcome", "is_believed"),
    [
        (0, False, "completed", False),
        (0, True, "failed", False),
        (32, False, "failed", False),
        (32, True, "completed", False),
        (32, True, "failed", True),
        (32, True, "stopped early", True),
        (64, True, "completed", True),
    ],
)
def test_a_worker_s_report_counts_only_if_the_chain_agrees(paid_units, closed, outcome, is_believed):
    job_log = job_log_of(RUNNING)
    contract = dataclasses.replace(CONTRACT, paid_units=paid_units, closed=closed)
    write_contract(job_log.journal, job_log.number, ContractRecord(job=JOB, status="open", contract=contract))
    write_reported_end(job_log.journal, JOB, ReportedEnd(Outcome(outcome), validation_micro=1))
    job_log = read_job_log(job_log.journal, job_log.number)
    summary = summarise(job_log, running=False)
    assert (summary.outcome, summary.validation_loss) == ((outcome, 1e-6) if is_believed else (None, None))
    assert needs_report(job_log) != is_believed


@pytest.mark.parametrize(
    "metrics",
    [
        TrainingMetrics(paid_validation_micro=500_000),
        TrainingMetrics(paid_validation_micro=500_000, batch_micro={"loss": 1}, validation_micro={"loss": 3_000_000}),
        TrainingMetrics(paid_validation_micro=900_000, result_micro={"loss": 500_000}, is_best=True),
    ],
    ids=["never followed", "followed for a while", "best checkpoint"],
)
def test_the_validation_loss_of_a_fetched_job_is_that_of_its_paid_result(metrics):
    job_log = job_log_of((*SETTLED, Worked(progress_ppm=1, epoch=0, loss_micro=1, metrics=metrics)))
    assert summarise(job_log, running=False).validation_loss == 0.5


async def test_a_run_cannot_take_the_name_of_a_sweep(autojump_clock, tmp_path):
    RunRecord.create(tmp_path / "requester", name="bank-1", sweep="bank")
    async with open_laptop(1, private=True) as laptop, plain_nursery() as nursery:
        with pytest.raises(LocalError, match="bank is the name of a sweep"):
            await left_overnight(laptop.world, nursery, tmp_path, sample_request(40).with_terms(name="bank"))
