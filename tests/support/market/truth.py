"""Compares what every view says about a job with what is true in the simulated world.

`Witness` notes once a second which facts hold. A view's answer is a state and some words, and both imply facts:
"queued" implies that the slot is taken, and the word "offline" that the worker is off. A view lies if an implied fact
has not held at any time within the view's staleness. For example, a job whose owner resumed it 30 s ago may still be
shown as paused, but not after `HEARD_STALE_S`.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field, replace
from enum import StrEnum

import trio

from cyxnode.cli.job.queue import queue_lines
from cyxnode.client.record.states import JobState
from cyxnode.client.requester.explanation import explain
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.blocker import BlockerCause
from support.market.session_world import SessionWorld

# These are promises to users, so they do not follow the product's limits.
HEARD_STALE_S = 90
"""The age of an answer while its worker can be reached. The slowest poll behind a view takes a minute."""
SILENT_STALE_S = 240
"""The age of a followed job's state once its worker is silent. A buyer allows three minutes for a restart."""
STANDSTILL_S = 330
"""How long a job that stands still may be shown as running. A node allows 20 times its 10 s between two reports."""
CHAIN_RETRY_S = 60
"""How long a job may stand still after the chain is back. Its worker and then its jurors try again within 30 s."""
DISK_STALE_S = 120
"""The further age of a wait for disk space. A worker tries again at most this long after its last attempt."""
STEP_OVERDUE_S = 20
PROGRESS_TOLERANCE = 0.001


class Fact(StrEnum):
    ADVANCES = "the job advances"
    JUROR_VERIFIES = "a juror verifies a claim"
    STANDS_STILL = "the job has not advanced for a while"
    NO_CONTRACT = "the job has no open contract"
    CONTRACT_OPEN = "the job's contract is open"
    UNFINISHED = "steps remain to be paid"
    ALL_PAID = "all steps are paid"
    SLOT_TAKEN = "another job has the worker's slot"
    OWNER_PAUSED = "the worker's owner has paused it"
    DISK_FULL = "the worker's disk is full"
    FROZEN = "the job's process is frozen"
    JURORS_MISSING = "too few jurors are up"
    WORKER_OFF = "the worker is switched off"
    WORKER_UNREACHABLE = "the buyer cannot reach the worker"
    WORKER_MAY_RETURN = "the worker is still a member"
    WORKER_REMOVED = "the worker is no longer a member"
    BUYER_CUT_OFF = "the buyer reaches no provider"
    PROVIDER_MISSING = "a provider is unreachable, or none has taken the job"
    CHAIN_OFF = "the chain is down"
    CANCELLED = "the buyer has cancelled the job"


USUAL_FACTS = (Fact.CONTRACT_OPEN, Fact.UNFINISHED, Fact.WORKER_MAY_RETURN, Fact.PROVIDER_MISSING)  # not reported
STATE_FACTS = {
    JobState.SUBMITTED: (Fact.NO_CONTRACT,),
    JobState.QUEUED: (Fact.SLOT_TAKEN, Fact.OWNER_PAUSED, Fact.DISK_FULL),
    JobState.PAUSED: (Fact.OWNER_PAUSED, Fact.DISK_FULL, Fact.FROZEN, Fact.CHAIN_OFF),
    JobState.WORKER_OFFLINE: (Fact.WORKER_UNREACHABLE,),
    JobState.WAITING_FOR_JUROR: (Fact.JURORS_MISSING,),
    JobState.STOPPED: (Fact.NO_CONTRACT, Fact.WORKER_REMOVED),
    JobState.CANCELLING: (Fact.CANCELLED,),
    JobState.READY: (Fact.ALL_PAID,),
    JobState.UNKNOWN: (Fact.WORKER_UNREACHABLE, Fact.CHAIN_OFF),
}
"""Each state implies one of its facts. Nothing in these worlds justifies a state that is missing here."""
BLOCKER_FACTS = {
    BlockerCause.CHAIN: (Fact.CHAIN_OFF,),
    BlockerCause.NO_PROVIDER: (Fact.NO_CONTRACT,),
    BlockerCause.BUSY: (Fact.SLOT_TAKEN, Fact.OWNER_PAUSED),
    BlockerCause.ABSENT_JURORS: (Fact.PROVIDER_MISSING,),
    BlockerCause.AWAITING_JURY: (Fact.JURORS_MISSING,),
    BlockerCause.QUEUED: STATE_FACTS[JobState.QUEUED],
    BlockerCause.PAUSED: (Fact.OWNER_PAUSED, Fact.DISK_FULL, Fact.FROZEN),
    BlockerCause.WORKER_SILENT: (Fact.WORKER_UNREACHABLE,),
    BlockerCause.NO_JURORS: (Fact.JURORS_MISSING,),
    BlockerCause.UNSOLD: (Fact.NO_CONTRACT,),
    BlockerCause.DETACHED: STATE_FACTS[JobState.STOPPED],
}
"""Each blocker implies one of its facts. Nothing in these worlds justifies one that is missing here."""
BLOCKED_STATES = (JobState.QUEUED, JobState.PAUSED, JobState.WORKER_OFFLINE, JobState.WAITING_FOR_JUROR)
BUSY_STATES = (JobState.SUBMITTED, JobState.RUNNING)
"""In these states a job must advance, unless the view's words name a blocker."""
BLOCKER_WORDS = {
    r"its owner paused": Fact.OWNER_PAUSED,
    r"\bdisk is full|no space|for disk space": Fact.DISK_FULL,
    r"jurors are missing|too few jurors|short of jurors|jurors to come online": Fact.JURORS_MISSING,
    r"chain,? (is (down|off|unreachable)|does not answer|cannot be|could not be)|for the chain": Fact.CHAIN_OFF,
    r"silent|is away|no answer|not answer, |worker does not answer|unreachable worker": Fact.WORKER_UNREACHABLE,
    r"provider to come online|no provider (is|answers|can)|no other can take": Fact.PROVIDER_MISSING,
    r"no new step": Fact.STANDS_STILL,
}
"""Words that name why a job stands still, with the fact that they imply."""
WORKER_IS_OFFLINE = r"(?<!jurors are )(?<!juror is )\boffline\b"
AWAITS_WORKER = r"when (it|its worker) is back|worker to come back|worker to resume|it runs without you"
HOPES_FOR_WORKER = r"if the worker can continue"
"""Unlike a promise, these words are also true for a buyer that cannot learn that its worker is gone for good."""
SHOWS_WORK = r"^(step )?[\d,]+/|^working|^jurors are (being selected|verifying)|^the worker is finishing"
STEPS_DONE = r"([\d,]+) of [\d,]+ (?:units|steps) are done"


@dataclass(frozen=True)
class Answer:
    """What one view says. `state` is None for words from which no state can be read."""

    view: str
    state: JobState | None
    words: str
    progress: float | None = None
    is_blocked: bool = False  # Its view names a `Blocker`.


@dataclass(frozen=True)
class Lie:
    rule: str
    at_s: int
    answer: Answer
    facts: list[str]

    def __str__(self):
        answer = self.answer
        return f"{self.rule}: at {self.at_s} s, {answer.view} says {answer.words!r}, but {'; '.join(self.facts)}"


@dataclass
class Witness:
    """Watches the buyer's only job. Its clock stops while the buyer sleeps, because no view can learn anything then."""

    scene: SessionWorld
    steps: int
    is_buyer_asleep: bool = False
    is_cancelled: bool = False
    lies: dict[tuple[str, str], Lie] = field(default_factory=dict)  # the first of each rule and view
    shown_states: set[JobState] = field(default_factory=set)
    _now_s: int = 0
    _held_at_s: dict[Fact, int] = field(default_factory=dict)
    _computed_steps: dict[int, int] = field(default_factory=dict)  # by time
    _work: tuple = ()
    _has_shown_end: bool = False
    _agreed_at_s: int = 0

    async def watch(self):
        while True:
            self._note_facts()
            await trio.sleep(1)
            self._now_s += not self.is_buyer_asleep

    def _note_facts(self):
        scene = self.scene
        work = (scene.computed_steps, scene.paid_steps, len(scene.contracts), scene.process_count)
        if work != self._work:
            self._held_at_s[Fact.ADVANCES] = self._now_s
        elif self.standstill_s > STEP_OVERDUE_S:
            self._held_at_s[Fact.STANDS_STILL] = self._now_s
        self._work = work
        nodes = [peer.node for peer in scene.world.peers if peer.node is not None]
        verifications = [each for node in nodes for each in node.juror.verifications.values()]
        if any(not verification.done.is_set() for verification in verifications):
            self._held_at_s[Fact.JUROR_VERIFIES] = self._now_s
        self._computed_steps[self._now_s] = scene.computed_steps
        self._held_at_s |= dict.fromkeys(self._facts(), self._now_s)

    def _facts(self):
        scene = self.scene
        world = scene.world
        worker = scene.worker
        is_open = any(not contract.closed for contract in scene.contracts)
        facts = {
            Fact.CONTRACT_OPEN if is_open else Fact.NO_CONTRACT: True,
            Fact.ALL_PAID if scene.paid_steps == self.steps else Fact.UNFINISHED: True,
            Fact.CHAIN_OFF: scene.is_chain_off,
            Fact.CANCELLED: self.is_cancelled,
            Fact.BUYER_CUT_OFF: not any(self._can_reach(scene.buyer, peer) for peer in world.peers),
            Fact.PROVIDER_MISSING: not (is_open and all(self._can_reach(scene.buyer, peer) for peer in world.peers)),
        }
        if worker is not None:
            rivals = (one for one in scene.auditor.open_contracts if one.requester != scene.buyer.node_id)
            facts |= {
                Fact.SLOT_TAKEN: any(contract.worker == worker.node_id for contract in rivals),
                Fact.OWNER_PAUSED: worker.is_paused,
                Fact.DISK_FULL: worker.compute.device.disk.is_full,
                Fact.FROZEN: worker.compute.frozen_count and not worker.compute.thawed.is_set(),
                Fact.JURORS_MISSING: self._juror_count(worker) < scene.contracts[-1].terms.min_jury,
                Fact.WORKER_OFF: worker.node is None,
                Fact.WORKER_UNREACHABLE: self.is_buyer_asleep or not self._can_reach(scene.buyer, worker),
                Fact.WORKER_REMOVED if world.is_removed(worker) else Fact.WORKER_MAY_RETURN: True,
            }
        return [fact for fact, holds in facts.items() if holds]

    def _can_reach(self, peer, provider):
        world = self.scene.world
        return world.network.reachable(peer.node_id, provider.node_id) and not world.is_removed(provider)

    def _juror_count(self, worker):
        """Count the jurors of the open contract, or those that a successor of a departed worker would have."""
        world = self.scene.world
        others = [peer for peer in world.peers if peer is not worker and not peer.is_paused]
        if not self.scene.contracts[-1].closed:
            return sum(self._can_reach(worker, peer) for peer in others)
        return sum(self._can_reach(self.scene.buyer, peer) for peer in world.peers if not peer.is_paused) - 1

    @property
    def standstill_s(self):
        return self._now_s - self._held_at_s[Fact.ADVANCES]

    def _was_true_within(self, fact, within_s):
        if fact is Fact.DISK_FULL:
            within_s += DISK_STALE_S
        return self._now_s - self._held_at_s.get(fact, -math.inf) <= within_s

    async def inspect(self, process, name):
        """Ask every view, record the lies, and return the job's summary."""
        session = process.session
        began_s = self._now_s
        queue_answers = _queue_answers(await session.queue(), self.scene.contracts)
        summary = await session.summary(name)
        answers = self._buyer_answers(process, summary)
        self._note_facts()
        self.shown_states.add(summary.job_state)
        asked_stale_s = HEARD_STALE_S + self._now_s - began_s
        is_waiting_out = not summary.detached and self._was_true_within(Fact.WORKER_UNREACHABLE, SILENT_STALE_S)
        for answer in answers:
            self._check(answer, SILENT_STALE_S if is_waiting_out else asked_stale_s)
        for answer in queue_answers:
            self._check(answer, asked_stale_s)
        self._check_blocker(summary, answers[0], asked_stale_s)
        self._compare(summary, answers, queue_answers)
        return summary

    def _buyer_answers(self, process, summary):
        session = process.session
        job_log = session.job_index.find(summary.job_id)
        view = session.view(job_log)
        explanation = self._explanation(job_log, summary)
        explained_words = "; ".join((explanation.why, explanation.waits_for, explanation.then))
        summary_words = f"{summary.view}; {summary.activity.detail}"
        if summary.job_state is JobState.SUBMITTED:  # The nodes' declines say why nobody takes it.
            summary_words += f"; {summary.reason}"
            explained_words += "".join(f"; {cause}" for cause in explanation.causes)
        is_blocked = summary.activity.blocker is not None
        answers = [
            Answer("summary", summary.job_state, summary_words, summary.activity.progress, is_blocked),
            Answer("view", view.state, summary_words if view == summary.view else str(view), None, is_blocked),
            Answer("explain", explanation.view.state, explained_words, None, is_blocked),
        ]
        if not summary.detached and process.progress.stage:
            line = process.progress.status(trio.current_time())
            state = JobState.ENDED if process.progress.has_ended else _state_of_line(line)
            answers.append(Answer("progress line", state, line))
        return answers

    def _explanation(self, job_log, summary):
        """Explain the job with what `job explain` would read."""
        scene = self.scene
        return explain(
            job_log,
            scene.buyer.clock.unix_ms(),
            running=not summary.detached,
            chain_problem="it does not answer" if scene.is_chain_off else "",
            report=summary.activity if summary.detached else None,
            shows_prices=not scene.world.plan.private,
        )

    def _check(self, answer, stale_s):
        if answer.state is JobState.ENDED:
            return
        blockers = [fact for words, fact in BLOCKER_WORDS.items() if re.search(words, answer.words)]
        for fact in blockers:
            if not self._was_true_within(fact, stale_s):
                self._record(f"it names a blocker that does not exist ({fact})", answer)
        is_chain_just_back = self._was_true_within(Fact.CHAIN_OFF, CHAIN_RETRY_S) and not self.scene.is_chain_off
        if (
            answer.state in BUSY_STATES
            and not (blockers or answer.is_blocked or is_chain_just_back)
            and not self._was_true_within(Fact.ADVANCES, STANDSTILL_S)
            and not self._was_true_within(Fact.JUROR_VERIFIES, 1)  # Nothing is paid until the verdict.
        ):
            self._record(f"a job that stands still is shown as {answer.state}, without a blocker", answer)
        is_justified = any(self._was_true_within(fact, stale_s) for fact in STATE_FACTS.get(answer.state, ()))
        if answer.state not in (None, JobState.RUNNING) and not is_justified:
            self._record(f"nothing justifies the state '{answer.state}'", answer)
        if re.search(WORKER_IS_OFFLINE, answer.words) and not self._was_true_within(Fact.WORKER_OFF, stale_s):
            self._record("a worker that is on is called offline", answer)
        can_return = self._was_true_within(Fact.CONTRACT_OPEN, stale_s) and self._was_true_within(
            Fact.WORKER_MAY_RETURN, stale_s
        )
        if not can_return and not self._was_true_within(Fact.ALL_PAID, 0):
            if re.search(AWAITS_WORKER, answer.words):
                self._record("it promises a worker that will never continue the job", answer)
            if re.search(HOPES_FOR_WORKER, answer.words) and not self._was_true_within(Fact.BUYER_CUT_OFF, stale_s):
                self._record("it hopes for a worker that is known to be gone", answer)
        self._check_progress(answer, stale_s)

    def _check_blocker(self, summary, answer, stale_s):
        if (blocker := summary.activity.blocker) is None:
            if summary.job_state in BLOCKED_STATES:
                self._record("a job that waits has no blocker", answer)
        elif not any(self._was_true_within(fact, stale_s) for fact in BLOCKER_FACTS.get(blocker.cause, ())):
            self._record(f"its blocker '{blocker.cause}' does not exist", answer)
        elif (blocker.ended_by == "buyer") != (summary.activity.state is JobState.STOPPED):
            self._record("exactly the jobs that have stopped wait for their buyer", answer)

    def _check_progress(self, answer, stale_s):
        if (answer.progress or 0) > max(self._computed_steps.values()) / self.steps + PROGRESS_TOLERANCE:
            self._record("it shows steps that nobody has computed", answer)
        earlier_steps = min(self._computed_steps.get(self._now_s - stale_s, 0), self.scene.computed_steps)
        if (match := re.search(STEPS_DONE, answer.words)) and int(match[1].replace(",", "")) < earlier_steps:
            self._record("it denies steps that are done", answer)

    def _compare(self, summary, answers, queue_answers):
        """Compare the views with each other, and an outcome with the chain."""
        has_ended = summary.job_state is JobState.ENDED
        self._has_shown_end |= has_ended
        if summary.job_state is not JobState.READY and has_ended != (summary.outcome is not None):
            self._record("a job has an outcome exactly if it has ended, unless it is ready", answers[0])
        if summary.outcome == "completed" and not self._was_true_within(Fact.ALL_PAID, 0):
            self._record("a job is shown as completed before it is", answers[0])
        for answer in answers:
            if self._has_shown_end and answer.state is not JobState.ENDED:
                self._record("an ended job shows an open state", answer)
            if answer.view != "progress line" and answer.state is not summary.job_state:
                self._record("it contradicts the summary", answer)
        listed = [answer for answer in queue_answers if answer.state is not None]
        if all(answer.state is summary.job_state for answer in listed) or self.is_cancelled:
            self._agreed_at_s = self._now_s
        elif self._now_s - self._agreed_at_s > SILENT_STALE_S:
            self._record(f"it keeps contradicting the summary ({summary.job_state})", listed[0])

    def _record(self, rule, answer):
        facts = [fact for fact in self._facts() if fact not in USUAL_FACTS]
        facts.append(f"it reached step {self.scene.computed_steps}, and last advanced {self.standstill_s} s ago")
        self.lies.setdefault((rule, answer.view), Lie(rule, round(trio.current_time()), answer, facts))


def _state_of_line(line):
    """Return the state that a reader takes from a progress line."""
    if re.search(SHOWS_WORK, line):
        return JobState.RUNNING
    return next((state for state in STATE_FACTS if line.startswith(state)), None)


def _queue_answers(queue, contracts):
    """Return what the queue says about the latest contract and its worker."""
    answers = []
    for contract in contracts[-1:]:
        for provider in queue.providers:
            if provider.node == base58(contract.worker):
                heading = queue_lines(replace(queue, providers=(provider,), problems=()))[0]
                answers.append(Answer("queue's provider", None, "offline" * ("offline" in heading)))
                activities = (job.activity for job in provider.jobs if job.job_id == base58(contract.job))
                answers += [Answer("queue", one.state, f"{one}; {provider.detail}") for one in activities]
    return answers
