"""A worker's answers between two steps, from its queue entry to the buyer's log and `job status`."""

import math
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from cyxnode.client.record.run_view import job_activity
from cyxnode.client.requester.progress import JobProgress
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.messages.deal import Moment, Progress
from cyxnode.protocol.messages.queue import QueueEntry
from cyxnode.protocol.network_policy import NetworkPolicy
from cyxnode.scheduler.buyer.log.job_log import read_job_log
from cyxnode.scheduler.buyer.purchase import status
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.recorder import JobRecorder
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.contract.events import Bound, Named
from support.market.node_world import sample_request

JOB = bytes(32)


class Buyer:
    """Follows a started job of 100 steps, whose worker answers with `entry`."""

    def __init__(self, monkeypatch, has_list=True):
        self.entry = None
        self.lines = []
        self.progress = JobProgress()
        self.clock = SimpleNamespace(unix_ms=lambda: round(1_000 * trio.current_time()))
        self.recorder = JobRecorder(self.clock, MemoryJournal(), self.observe)
        self.recorder.place(Quote.of(sample_request(100)), "")
        self.recorder.emit(Named(genesis=JOB, program=JOB, job=JOB))
        self.recorder.stage("announced")
        self.recorder.emit(Bound(worker=JOB, price=1, deadline_ms=0))
        link = Mock()
        link.chain.is_unreachable = True  # So nobody asks the chain whether the worker is off.
        link.chain.party.wire.clock = self.clock
        link.chain.party.policy = NetworkPolicy(Mock(has_list=has_list, home_of=lambda node: "ada"))
        link.chain.reached = lambda job, *stage: self.recorder.stage(*stage)
        contract = Mock(job=JOB, worker=JOB, claim=None, claims=0, closed=False, terms=Mock(min_jury=0))
        self.watch = status.WorkerStatus(link, Mock(contract=contract), self.on_status)
        monkeypatch.setattr(status, "ask_queue", self.ask_queue)

    def on_status(self, worker_status):
        self.recorder.set_blocker(worker_status.blocker, worker_status.delay)

    async def ask_queue(self, *_):
        return self.entry and SimpleNamespace(entries=[self.entry], sent_at_ms=0)

    def observe(self, event):
        if isinstance(event, Stage) and self.progress.is_news(event):
            self.lines.append(self.progress.stage_line(event))
        self.progress.update(event, trio.current_time())

    async def status_after_minutes(self, state, reason=""):
        self.entry = state and QueueEntry(job=JOB, buyer=JOB, home="", kind="train", state=state, reason=reason)
        with trio.move_on_after(300):
            await self.watch.run()
        return self.progress.status(trio.current_time())

    def report_step(self, step):
        moment = Moment(
            progress_ppm=10_000 * step, step=step, epoch=0, batch_micro=(1,), validation_micro=(), learning_rate_nano=0
        )
        self.watch.on_progress(step)
        self.recorder.progressed(Progress(job=JOB, step_time_us=13_000_000, moments=(moment,)))

    @property
    def stored_activity(self):
        job_log = read_job_log(self.recorder.journal, self.recorder.job_log.number)
        return job_activity(job_log, self.clock.unix_ms(), running=True)


@pytest.mark.parametrize("has_list", [True, False])
async def test_the_trial_and_an_evaluation_are_named_until_the_next_step(autojump_clock, monkeypatch, has_list):
    buyer = Buyer(monkeypatch, has_list)
    assert await buyer.status_after_minutes("running", "trying the first step") == "trying the first step"
    assert str(buyer.stored_activity) == "running, trying the first step"
    buyer.report_step(50)
    during_steps = buyer.progress.status(trio.current_time())
    assert await buyer.status_after_minutes("running", "evaluating") == f"{during_steps}  (evaluating)"
    buyer.report_step(51)
    assert buyer.progress.status(trio.current_time()).endswith("left")
    assert (buyer.stored_activity.reason, buyer.stored_activity.ends_at_ms) == ("", 1_000 * (600 + 49 * 13))
    assert [text for label, text in buyer.lines if label == "worker"] == ["trying the first step", "evaluating"]


@pytest.mark.parametrize("reason", ["", "loading the model"])
async def test_a_worker_is_silent_only_when_it_stops_answering(autojump_clock, monkeypatch, reason):
    buyer = Buyer(monkeypatch)
    assert await buyer.status_after_minutes("running", reason) == (reason or "working")
    assert (await buyer.status_after_minutes(None)).startswith("no answer from ada")
    assert str(buyer.stored_activity).startswith("worker unreachable, no answer from ada")
    assert await buyer.status_after_minutes("running", reason) == (reason or "working")


async def test_a_pause_on_a_public_network_is_shown_but_excuses_nothing(autojump_clock, monkeypatch):
    buyer = Buyer(monkeypatch, has_list=False)
    assert await buyer.status_after_minutes("paused", "the disk is full") == str(buyer.stored_activity)
    assert (buyer.stored_activity.state, buyer.stored_activity.reason) == ("paused", "the disk is full")
    assert not buyer.watch.is_excused and buyer.watch.excused_s == buyer.watch.heard_s == -math.inf
