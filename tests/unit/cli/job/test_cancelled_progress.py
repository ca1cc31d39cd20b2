"""The progress lines of a cancelled job agree with what `job cancel` has said."""

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from cyxnode.cli.job.accounts import show_session
from cyxnode.client.requester.progress import JobProgress
from cyxnode.protocol.messages.deal import Moment, Stopping
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.purchase.stopping import stopping_event
from cyxnode.scheduler.buyer.request import Measured, Stage
from cyxnode.scheduler.contract.events import facts_of
from support.market.chronicles import CONTRACT, JOB, RUNNING, job_log_of
from support.market.node_world import sample_request

STEPS = 20_000


def cancelling(computed_units, last_units):
    request = sample_request(STEPS)
    terms = replace(CONTRACT.terms, units=STEPS)
    return stopping_event(Stopping(JOB, computed_units, last_units), request.order, terms)


def report(step):
    return Measured(step / STEPS, step, 0, {"loss": 1.5}, {}, 0.1, 0.001)


def progress_after(event, *earlier_reports):
    progress = JobProgress()
    for update in (*earlier_reports, Stage(event.stage, 0, event.detail, facts=facts_of(event))):
        progress.update(update, 0)
    return progress


@pytest.mark.parametrize("earlier_reports", [(), (report(512),)])
def test_no_older_step_is_shown_once_the_worker_has_named_its_last(earlier_reports):
    event = cancelling(1_385, 1_385)
    progress = progress_after(event, *earlier_reports)
    assert progress.update(report(1_024), 1) == []
    assert progress.status(1) == "the worker is stopping"
    progress.update(report(1_386), 2)
    assert progress.status(2) == "step 1,386/20,000  loss 1.5"
    assert event.detail == "the worker stops after its current step, at about step 1,385"


def test_a_worker_that_has_not_begun_names_no_step():
    assert cancelling(0, 0).detail == "the worker stops after its current step"


def test_steps_are_shown_while_the_worker_covers_the_jurors_fees():
    progress = progress_after(cancelling(1_385, 2_151))
    assert progress.update(report(1_951), 1) == [("training", "step 1,951/20,000  loss 1.5  21 s left")]


@pytest.mark.parametrize(("events", "time_left"), [((), "30 min left"), ((cancelling(1_385, 2_151),), "21 s left")])
def test_a_command_that_resumes_a_job_knows_its_stored_cancellation(monkeypatch, capsys, events, time_left):
    async def work(observe):
        observe(report(1_951))

    monkeypatch.setattr("cyxnode.client.requester.session.open_session", lambda _, observe: nullcontext(observe))
    show_session(None, work, job_log_of((*RUNNING, *events)))
    assert time_left in capsys.readouterr().err


@pytest.mark.parametrize(("events", "time_left"), [((), "30 min left"), ((cancelling(1_385, 2_151),), "21 s left")])
def test_a_watcher_follows_a_cancellation_that_comes_after_its_start(monkeypatch, command, events, time_left):
    job_logs = [job_log_of(RUNNING)]
    has_printed = trio.Event()

    async def returning(value):
        return value

    async def follow_metrics(on_page, *_):
        job_logs.append(job_log_of((*RUNNING, *events)))
        moment = Moment(
            progress_ppm=97_550,
            step=1_951,
            epoch=0,
            batch_micro=(1_500_000,),
            validation_micro=(),
            learning_rate_nano=1,
        )
        on_page(SimpleNamespace(step_time_us=100_000, moments=(moment,)))
        has_printed.set()

    async def follow_contract(*_):
        yield CONTRACT
        await has_printed.wait()

    async def follow_nothing(*_):
        for event in await returning(()):
            yield event

    ledger = SimpleNamespace(
        contract=lambda _: returning(CONTRACT), config=lambda: returning(SimpleNamespace(genesis=bytes(32)))
    )
    job_index = SimpleNamespace(lookup=lambda _: job_logs[-1])
    for name, value in {
        "cli.job.watch.seeds": lambda *_: ["a peer"],
        "cli.job.watch.current_sources": lambda *_: None,
        "cli.job.watch.own_metrics": lambda *arguments: arguments[-1],
        "cli.job.watch.follow_metrics": follow_metrics,
        "cli.job.watch.follow_contract": follow_contract,
        "cli.job.watch.follow_progress": follow_nothing,
        "cli.job.watch.follow_blockers": follow_nothing,
        "cli.chain.session.open_wallet": lambda *_: nullcontext(SimpleNamespace(ledger=ledger)),
        "client.requester.job_index.open_job_index": lambda *_: nullcontext(job_index),
        "client.network.observer.sharing_peers": lambda *_: nullcontext(),
        "p2p.transport.Libp2pTransport": lambda *_, gate: SimpleNamespace(members=None, run=nullcontext),
        "scheduler.node.open_presence": lambda *_: nullcontext(),
        "scheduler.wire.wire.Wire": lambda *_, members: SimpleNamespace(policy=SimpleNamespace(queues_jobs=False)),
    }.items():
        monkeypatch.setattr(f"cyxnode.{name}", value)
    ended = command("job", "watch", base58(JOB))
    assert ended.code == 0 and time_left in ended.out, ended
