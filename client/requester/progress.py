"""Turns a job's events into the text of its progress bar and the lines of its log. Time is an argument."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from ...common.text import duration_text, plain, size_text
from ...protocol.causes import shortened
from ...protocol.job_kinds import traits, unit_word
from ...protocol.limits.deal import ALIVE_INTERVAL_S
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import INSTALMENT_S
from ...protocol.loss_curve import metric_text
from ...scheduler.buyer.log.blocker import Blocker, BlockerCause, blocker_after
from ...scheduler.buyer.log.delays import TASK, Delay
from ...scheduler.buyer.log.phases import stage_label
from ...scheduler.buyer.recorder import evaluation_text
from ...scheduler.buyer.request import JobRequest, JobUpdate, Measured, Stage
from ...scheduler.contract.stage_facts import StageFacts, stage_detail
from ...scheduler.contract.start_comparison import StartComparison
from ...scheduler.legacy.stage_details import in_current_words, without_prices
from ..limits import ID_SHOWN
from ..network.display import MARKET, Display
from ..record.activity import JobActivity, delay_activity
from ..record.blockers import WORDINGS
from ..record.duration import remaining_s
from ..record.entries import RunEvent
from ..record.states import JobState

TICK_S = 1.0  # interval between calls of `due_lines`
FIRST_LINES_S = 10.0  # interval between log lines at the start of a stage; it then grows
LINES_S = 50.0  # the longest interval
IDLE_LINES_S = 1_800.0  # the longest interval during a wait that may last for hours
IDLE_FIRST_LINE_S = 60.0
LATE_STEPS = 3  # a worker is late after this many step times, or keepalive intervals if those are longer
EVALUATIONS_IN_FULL = 200  # after this many evaluation lines, at most one is logged per second

WORKING = "working"
ACTIVITIES = {
    "": "connecting to the network",
    "submitted": "depositing into escrow",
    "announced": "finding a worker",
    "awarded": "the worker is fetching the job",
    "started": WORKING,
    "claimed": "jurors are being selected",
    "seated": "jurors are verifying the work",
    "carried": "downloading the result",
    "fetched": "the worker is closing the contract",
    "checkpoint": WORKING,
    "notice": "waiting for the worker's last claim, or the end of the notice period",
    "left": "finding another worker",
    "completed": "done",
    "cancelled": "done",
    "failed": "done",
    "unsold": "done",
}
"""The activity to display after each stage."""
_DECISION_ACTIVITIES = {
    BlockerCause.NO_JURORS: "jurors are missing: wait, or run cyxnode job accept {job}",
    BlockerCause.REFUSED: "the jury refused a claim: run cyxnode job accept {job}, or job retry",
    BlockerCause.STOPPED: "stopped after a failed claim",
    BlockerCause.AWAITING_JURY: "jurors are missing, so no node can take the job",
}
"""Short forms, since a bar has no room for all choices."""
MONEY_STAGES = ("deposited", "bids", "paid")
_UNDER_CONTRACT = ("started", "claimed", "seated", "carried", "fetched", "checkpoint")

Line = tuple[str, str]
"""A label and its text."""


def stage_text(stage: Stage | RunEvent, display: Display, unit_name: str = "units") -> Line:
    """Return a stage's label and text. Its stored `detail` is worded for a market, and counts in "units".

    `unit_name` is for the work of a checkpoint. A claim is counted as the chain bills it, which can exceed its steps.
    """
    is_time = unit_name == "seconds"
    unit_name = unit_name if stage.name == "checkpoint" or is_time else "units"
    name = stage.outcome or stage.name
    label = stage_label(name, unverified=stage.unverified)
    if name == "paid":
        return label, "whatever the job has not spent is back in your escrow balance"
    if name == "fetched":
        return label, f"ipfs://{stage.detail}"
    if stage.facts is None:
        detail = in_current_words(stage.detail, unit_name)
        if not display.shows_prices:
            detail = without_prices(name, detail, unverified=stage.unverified)
    else:
        detail = stage_detail(stage.name, stage.facts, unit_name, shows_prices=display.shows_prices)
        detail = shortened(detail) or stage.detail
    if name == "carried" and is_time:
        label = "ran"  # A script that has failed is paid too.
    return label, display.with_names(detail) if name in ("awarded", "started", "seated", "declined") else detail


def metrics_text(metrics: Mapping[str, float]) -> str:
    return "  ".join(f"{plain(name)} {metric_text(value)}" for name, value in metrics.items())


def loss_lines(training_loss: Mapping[str, float]) -> list[Line]:
    """Return the lines that compare the loss at both ends of a training. See `Result.training_loss`."""
    if not training_loss:
        return []
    steps = int(training_loss["after_steps"])
    last = f"mean training loss of the last {steps:,} steps" if steps > 1 else "training loss of the last step"
    return [
        ("loss before", f"{training_loss['before']:.4g} (training loss of the first step, as reported by the worker)"),
        ("loss after", f"{training_loss['after']:.4g} ({last})"),
    ]


def comparison_lines(comparison: StartComparison | None) -> list[str]:
    """Return the line of a job's summary that compares its result with step 0."""
    if comparison is None:
        return []
    if comparison.is_worse:
        return [f"warning       {comparison.warning}"]
    before, after = map(metric_text, (comparison.initial_loss, comparison.result_loss))
    return [f"since step 0  validation loss {before} -> {after}"]


@dataclass(slots=True)
class JobProgress:
    """Tracks how far a job is. A `total` that is unknown, or only that of one contract, is derived from the reports."""

    total: int = 0
    units: str = "units"
    is_verified: bool = True
    instalment_s: int = INSTALMENT_S
    stage: str = ""
    validation: Mapping[str, float] = field(default_factory=dict)
    validation_step: int | None = None
    job: str = "JOB"  # The id to use in suggested commands.
    display: Display = MARKET
    counts_seconds: bool = False  # A script reports no steps. Its own output shows its progress.
    stopping: StageFacts | None = None  # Where the worker of a cancelled job stops.
    _blocker: Blocker | None = None
    _delay: Delay | None = None
    _delay_s: float = 0.0  # when that delay was reported
    _download: str = ""
    _task: str = ""  # what the worker does between two steps, in its own words
    _report: Measured | None = None
    _stage_s: float = 0.0  # when the stage began
    _report_s: float = 0.0  # when the worker last reported anything
    _step_s: float = 0.0  # when it last reported a new step
    _line_s: float | None = None  # when the log last got a line about the progress
    _evaluation_s: float = 0.0
    _evaluations: deque[str] = field(default_factory=lambda: deque(maxlen=EVALUATIONS_IN_FULL))

    def expect(self, request: JobRequest) -> None:
        """Take the job's length and size from its request."""
        self.display = self.display.for_terms(request.terms)
        self.total = request.units
        self.units = unit_word(request.kind)
        self.counts_seconds = traits(request.kind).counts_seconds
        self.instalment_s = request.terms.instalment_s
        sizes = {"this machine": request.data_bytes - request.hub_bytes, "the hub": request.hub_bytes}
        self._download = ", ".join(f"{size_text(size)} from {source}" for source, size in sizes.items() if size)

    def update(self, event: JobUpdate, now_s: float) -> list[Line]:
        """Take the next event, and return the lines that a log gets for it immediately."""
        if isinstance(event, Stage):
            return self._on_stage(event, now_s)
        return self._on_script_report() if self.counts_seconds else self._on_report(event, now_s)

    def due_lines(self, now_s: float) -> list[Line]:
        """Return the line that keeps a log current, if it is time for one."""
        if self._line_s is None:
            self._line_s = self._stage_s = now_s
        interval_s = min(max(FIRST_LINES_S, (now_s - self._stage_s) / 4), LINES_S)
        if self._is_idle(now_s):
            interval_s = min(max(IDLE_FIRST_LINE_S, self._line_s - self._stage_s), IDLE_LINES_S)
        if now_s < self._line_s + interval_s or self.has_ended:
            return []
        self._line_s = now_s
        if (delay := self._delay_activity(now_s)) is not None:
            return [(delay.state, delay.detail)]
        if self._report is not None and self.is_working and not self._is_idle(now_s):
            return [(self.label, self.status(now_s))]
        status = self.status(now_s)
        label = TASK if status == self._task else "waiting"
        return [(label, f"{status} ({duration_text(now_s - self._stage_s)} so far)")]

    @property
    def share(self) -> float:
        return 0.0 if self._report is None else self._report.share

    @property
    def has_ended(self) -> bool:
        return ACTIVITIES[self.stage] == "done"

    @property
    def is_working(self) -> bool:
        """Whether a worker has steps left to do. It keeps working while an instalment is verified."""
        return self.stage in _UNDER_CONTRACT and self._report is not None and self.share < 1

    @property
    def label(self) -> str:
        return "training" if self._report is not None and self._report.batch else WORKING

    def status(self, now_s: float) -> str:
        """Say in one line what the job is doing. A narrow terminal cuts it, so the main facts come first."""
        if (delay := self._delay_activity(now_s)) is not None:
            return str(delay)
        activity = self._activity(now_s)
        if self._report is None or not self.is_working:
            return activity
        if self._is_outdated(self._report):
            return "the worker is stopping" if activity == WORKING else activity
        return self._step_text(self._report, "" if activity == WORKING else f"({activity})")

    def bar_text(self, now_s: float) -> str:
        """Return the status with the latest evaluation, for which a bar has no line of its own."""
        return self.status(now_s) + (f"  validation: {metrics_text(self.validation)}" if self.validation else "")

    def is_news(self, stage: Stage) -> bool:
        """Return whether the next stage deserves a line. New byte counts and estimates wait for `due_lines`."""
        if stage.name == TASK:
            return stage.detail not in ("", self._task)
        if stage.name == "fetched" or (self.counts_seconds and stage.name == "not verified"):  # The summary says more.
            return False
        if stage.name in MONEY_STAGES and not self.display.shows_prices:
            return False
        old = self._delay
        new = stage.delay
        if old is None or new is None:
            return stage.name != "evaluated"
        return (old.state, old.position, old.reason) != (new.state, new.position, new.reason)

    def stage_line(self, stage: Stage) -> Line:
        """Return the line that reports a stage."""
        if stage.delay is not None:
            return stage.delay.state, delay_activity(stage.delay, stage.delay.heard_at_ms).detail
        if (blocker := blocker_after(None, stage.name, stage.detail, stage.facts)) is not None:
            stage = replace(stage, detail=blocker.with_choices(self.job) or str(blocker))
        return stage_text(stage, self.display, self.units)

    def _delay_activity(self, now_s: float) -> JobActivity | None:
        if self._delay is None:
            return None
        return delay_activity(self._delay, self._delay.heard_at_ms + round(1_000 * (now_s - self._delay_s)))

    def _is_idle(self, now_s: float) -> bool:
        """Return whether the job waits for people or other jobs, so that a log has nothing new to say."""
        if self._delay is not None:
            return self._delay.state != "downloading"
        if self.counts_seconds and self.stage == "started":
            return True
        is_computing = self.is_working and now_s - self._step_s <= self._late_s
        return self._blocker is not None and not is_computing

    @property
    def _late_s(self) -> float:
        return LATE_STEPS * max(ALIVE_INTERVAL_S, self._report.step_s if self._report else 0)

    def _on_blocker(self, stage: Stage, blocker: Blocker | None, now_s: float) -> None:
        """Begin, update or end a blocker. Its time does not count as the worker's silence."""
        if self.is_news(stage):
            self._line_s = self._stage_s = now_s
        if not self.stage:
            is_for_sale = blocker is not None and WORDINGS[blocker.cause].state is JobState.SUBMITTED
            self.stage = "announced" if is_for_sale else "started"
        self._blocker = blocker
        self._delay = stage.delay
        self._delay_s = self._report_s = self._step_s = now_s

    def _on_task(self, task: str, now_s: float) -> None:
        """Take a worker's answer. It is a sign of life, and the time of a task does not make the next step late."""
        if task != self._task:
            self._step_s = now_s
            if task and ACTIVITIES[self.stage] == WORKING and not self.is_working:
                self._line_s = self._stage_s = now_s
        if not self.stage:
            self.stage = "started"
        self._task = task
        self._report_s = now_s

    def _activity(self, now_s: float) -> str:
        activity = ACTIVITIES[self.stage]
        if self.stage == "submitted" and not self.display.shows_prices:
            return "submitting the job"
        if self.counts_seconds and not self.stage:
            return "for news from a provider"
        late_s = self._late_s
        if (blocker := self._blocker) is not None and not self.has_ended:
            return _DECISION_ACTIVITIES.get(blocker.cause, "").format(job=self.job) or plain(str(blocker))
        if self.counts_seconds and activity == WORKING:
            return plain(self._task) or "the script is running"
        if (activity == WORKING or self.is_working) and now_s - self._report_s > late_s:
            return f"the worker has been silent for {duration_text(now_s - self._report_s)}"
        if self._task and (activity == WORKING or self.is_working):
            return plain(self._task)
        if activity != WORKING or self._report is None:
            return activity
        if self.share >= 1:
            return "the worker is finishing and preparing its claim"
        if now_s - self._step_s > late_s:
            return f"no new step for {duration_text(now_s - self._step_s)}, but the worker is online"
        return activity

    def _on_stage(self, stage: Stage, now_s: float) -> list[Line]:
        if stage.name == "evaluated":
            return self._evaluation_lines(stage.detail, now_s)
        if stage.name == TASK:
            self._on_task(stage.detail, now_s)
        blocker = blocker_after(self._blocker, stage.name, stage.detail, stage.facts)
        if blocker != self._blocker or stage.delay is not None:
            self._on_blocker(stage, blocker, now_s)
        if stage.facts is not None and stage.facts.last_unit is not None:
            self.stopping = stage.facts
        if stage.name == "named":
            self.job = stage.detail[:ID_SHOWN]
            self._task = ""
        if stage.name in ("named", "not verified"):  # each contract gets a new id before it is marked as unverified
            self.is_verified = stage.name == "named"
        # The jury of the next claim may be selected before the last instalment is downloaded.
        is_overtaken = self.stage in ("claimed", "seated") and stage.name in ("fetched", "checkpoint")
        if stage.name not in ACTIVITIES or stage.name == self.stage or is_overtaken:
            return []
        was_working = self.is_working  # a watcher returns to "started" after each claim
        self.stage = stage.name
        self._stage_s = now_s
        if stage.name in ("submitted", "started") and not was_working:
            self._report = None
            self._report_s = now_s
        if not self.is_working:
            self._line_s = now_s
        if stage.name == "awarded" and self._download:
            if self.counts_seconds:
                return [("starting", "the worker downloads the files that it does not have yet")]
            return [("starting", f"the worker downloads the job ({self._download}) and runs its trial")]
        return []

    def _on_script_report(self) -> list[Line]:
        """Take a sign that the script runs, which is the first event for a command that resumes its job."""
        if self.stage:
            return []
        self.stage = "started"
        return [("running", f"`cyxnode job logs {self.job} --follow` shows the script's output")]

    def _on_report(self, report: Measured, now_s: float) -> list[Line]:
        self._report_s = now_s
        if not self.stage:
            self.stage = "started"
        if not report.step:
            return []
        previous = self._report
        self._report = report
        lines = []
        if previous is None or report.step != previous.step:
            self._step_s = now_s
            if self._delay is None and (previous is None or report.share >= 1) and not self._is_outdated(report):
                self._line_s = self._stage_s = now_s
                lines.append((self.label, self._step_text(report)))
        if report.validation:
            self.validation = report.validation
            self.validation_step = report.step
            if len(self._evaluations) < EVALUATIONS_IN_FULL or now_s >= self._evaluation_s + 1 or report.share >= 1:
                lines += self._evaluation_lines(evaluation_text(report.step, report.validation), now_s)
        return lines

    def _evaluation_lines(self, text: str, now_s: float) -> list[Line]:
        # Step 0 comes from the worker's metrics log, which a report can overtake. The summary has its loss anyway.
        is_overtaken = bool(self._evaluations) and text.startswith(evaluation_text(0, {}))
        if is_overtaken or text in self._evaluations:
            return []
        self._evaluations.append(text)
        self._evaluation_s = now_s
        return [("evaluated", text)]

    def _is_outdated(self, report: Measured) -> bool:
        """Return whether the worker has named a later step in its answer to a cancellation."""
        stopping = self.stopping
        return stopping is not None and stopping.is_at_last_unit and report.step < (stopping.last_unit or 0)

    def _step_text(self, report: Measured, remark: str = "") -> str:
        total, is_exact = self._total_of(report)
        count = f"{report.step:,}/{'' if is_exact else '~'}{total:,}"
        metrics = list(report.batch.items())
        parts = [f"step {count}" if metrics else f"{count} {self.units}", metrics_text(dict(metrics[:1]))]
        last_step = total if self.stopping is None or self.stopping.last_unit is None else self.stopping.last_unit
        if report.step < last_step and report.step_s:
            parts.append(f"{duration_text(self._remaining_s(report, last_step))} left")
        return "  ".join(filter(None, [*parts, remark, metrics_text(dict(metrics[1:]))]))

    def _total_of(self, report: Measured) -> tuple[int, bool]:
        """Return the steps of the whole job, and whether that number is exact. A share has six decimals."""
        if self.total and abs(report.step / self.total - report.share) < 2 / MICRO:
            return self.total, True
        total = round(report.step / max(report.share, 1 / MICRO))
        return total, 2 * total < report.share * MICRO

    def _remaining_s(self, report: Measured, total: int) -> float:
        return remaining_s(report.step, total, report.step_s, self.instalment_s if self.is_verified else None)
