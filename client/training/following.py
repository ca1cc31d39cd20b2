"""Shows a run to a Python program's user, and passes its metrics to callbacks and reporters."""

from __future__ import annotations

import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from ...common.screen import Show, elapsed_s, is_watched, log_line, print_notes, progress_bar
from ...common.text import plain
from ...protocol.dead_steps import WARNING_TEXT
from ...scheduler.buyer.log.blocker import BlockerCause
from ...scheduler.buyer.request import JobRequest, JobUpdate, Measured, Stage
from ...scheduler.contract.training_metrics import STANDARD
from ..network.display import Display
from ..record.entries import metrics_row
from ..requester.client import Client
from ..requester.finishing import warn_of
from ..requester.progress import TICK_S, JobProgress, Line
from ..requester.result import Result
from ..runs.driver import Driver, RunOutcome
from ..runs.events import Cancelling, Note, RoundStarted, RunEvent
from ..runs.hosts import ClientHost, run_blocking
from ..runs.plan import RunPlan
from .chart import VALIDATION_PREFIX
from .reporters import Record


def follow(client: Client, plan: RunPlan, tracker: ProgressTracker, *, pin: bool = False) -> RunOutcome:
    """Run a plan in this thread and show it on `tracker`. Raises ExecutionFailed if it failed or has no result."""

    def show(event: RunEvent) -> None:
        match event:
            case Stage() | Measured():
                tracker.on_event(event)
            case RoundStarted():
                tracker.on_round(event)
            case Note():
                print_notes([event.text])
            case Cancelling():
                print_notes(["cancelling: completed work is paid; press Ctrl-C again to detach from the job"])

    host = ClientHost(client)
    if host.folder is not None:
        tracker.progress.display = Display.of_home(host.folder.parent).for_terms(plan.request.terms)
    outcome = run_blocking(Driver(host, show).start(plan, pin=pin))
    if plan.rounds is None:  # Otherwise the caller first saves the combined weights, which no job has.
        outcome.check()
    tracker.conclude(outcome.result, plan.request.units)
    return outcome


def end_metrics(rows: Sequence[Mapping[str, float]], best_step: int | None = None) -> dict[str, float]:
    """Compute the final metrics from a tracker's rows, by the rules of `TrainingMetrics.named`.

    The rows may also describe the averaged weights of a multi-node run.
    """
    times = [row["total_time_ms"] for row in rows if "total_time_ms" in row]
    metrics = {"total_time_ms": times[-1]} if times else {}
    prefix = VALIDATION_PREFIX if any(f"{VALIDATION_PREFIX}loss" in row for row in rows) else "epoch_"
    if epoch_rows := [row for row in rows if f"{prefix}loss" in row]:
        final = next((row for row in epoch_rows if best_step and row["step"] == best_step), epoch_rows[-1])
        metrics |= {f"final_{name}": final[prefix + name] for name in STANDARD if prefix + name in final}
        metrics["best_epoch"] = min(epoch_rows, key=lambda row: row[f"{prefix}loss"]).get("epoch", 0)
    return metrics | ({} if best_step is None else {"best_step": best_step})


@dataclass(slots=True)
class ProgressTracker:
    """Displays a job's progress and collects its metrics. It passes metric rows to `record` and events to `watch`."""

    show: Show
    record: Record
    watch: Callable[[JobUpdate], None] | None = None
    notes_unverified: bool = True
    """Whether to say that the job is not verified. Text on the progress bar would be overwritten."""
    rows: list[dict[str, float]] = field(default_factory=list)
    share: float = 0.0  # fraction of the work that is done, from 0 to 1
    progress: JobProgress = field(default_factory=JobProgress)
    writes_log: bool = False
    _round_prefix: str = ""
    _start_s: float = field(default_factory=lambda: time.monotonic() - elapsed_s())
    _lock: threading.Lock = field(default_factory=threading.Lock)  # `tick` runs in a thread of its own

    def tick(self) -> None:
        """Keep the bar and the log current while no event arrives."""
        with self._lock:
            self._display(self.progress.due_lines(self._now_s()))

    def _now_s(self) -> float:
        return time.monotonic() - self._start_s

    def _display(self, lines: list[Line]) -> None:
        self.show(self.share, self._round_prefix + self.progress.bar_text(self._now_s()))
        for label, text in lines if self.writes_log else ():
            log_line(self._now_s(), label, text)

    def on_round(self, event: RoundStarted) -> None:
        with self._lock:
            self._round_prefix = f"round {event.number}/{event.total}  "
            self._display([("round", f"{event.number} of {event.total}; the progress of its first job follows")])

    def on_event(self, event: JobUpdate) -> None:
        """Update the display and the metrics with the job's next event."""
        lines = []
        match event:
            case Stage():
                if event.name == "not verified" and self.notes_unverified:
                    self.notes_unverified = False  # only once in a multi-node run
                    print_notes([plain(f"this job is not verified: {event.detail}")])
                if event.name == "trouble" and WARNING_TEXT in event.detail and not self.writes_log:
                    warn_of(plain(event.detail))
                if (
                    event.facts.blocker == BlockerCause.REFUSED and not self.writes_log
                ):  # The bar has no room for the figures.
                    print_notes([self.progress.stage_line(event)[1]])
                self.share = 1.0 if event.name in ("completed", "cancelled") else self.share
                if event.name != "not verified" and self.progress.is_news(event):
                    lines.append(self.progress.stage_line(event))
            case Measured():
                self._record_metrics(event)
        with self._lock:
            self._display(lines + self.progress.update(event, self._now_s()))
        if self.watch is not None:
            self.watch(event)

    def conclude(self, result: Result, steps: int) -> None:
        """Add the evaluations that appear only in the result, for a job of `steps` steps."""
        for step, loss in result.validation_loss.items():
            self._merge(step, {"loss": loss})
        if result.best_step is None:
            return self.add(result.validation_metrics, steps)
        self._merge(result.best_step, result.validation_metrics)

    def add(self, metrics: Mapping[str, float], step: int) -> None:
        """Add the final weights' validation metrics to the last row, or to a new row for `step` if there is none."""
        if metrics:
            self._merge(self.rows[-1]["step"] if self.rows else step, metrics)

    def _merge(self, step: float, validation: Mapping[str, float]) -> None:
        index = bisect_left(self.rows, step, key=lambda row: row["step"])
        if index == len(self.rows) or self.rows[index]["step"] != step:
            self.rows.insert(index, {"step": step})
        row = self.rows[index] | {VALIDATION_PREFIX + name: value for name, value in validation.items()}
        if row != self.rows[index]:
            self.rows[index] = row
            self.record(row)

    def _record_metrics(self, event: Measured) -> None:
        self.share = event.share
        if not event.batch and not event.validation:
            return
        row = metrics_row(event)
        while self.rows and self.rows[-1]["step"] > event.step:  # a new worker resumed from an earlier checkpoint
            self.rows.pop()
        if not self.rows or self.rows[-1]["step"] < event.step:
            self.rows.append({})
        if self.rows[-1] != self.rows[-1] | row:
            self.rows[-1] |= row
            self.record(row)


@contextmanager
def tracking(
    request: JobRequest, record: Record, watch: Callable[[JobUpdate], None] | None = None
) -> Iterator[ProgressTracker]:
    """Yield a tracker that shows a bar to a user who is watching, and otherwise writes lines to standard error."""
    ended = threading.Event()

    def keep_current() -> None:
        while not ended.wait(TICK_S):
            tracker.tick()

    with progress_bar("training" if request.kind == "train" else "predicting") as show:
        tracker = ProgressTracker(show, record, watch, writes_log=not is_watched())
        tracker.progress.expect(request)
        ticker = threading.Thread(target=keep_current, name="cyxnode-progress", daemon=True)
        ticker.start()
        try:
            yield tracker
        finally:
            ended.set()
            ticker.join()
