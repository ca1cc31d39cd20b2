"""A program waits for its job: hears how it goes, and what becomes of it when the waiting is broken off."""

from __future__ import annotations

import threading
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from ...common.screen import Show, elapsed_s, is_watched, log_line, progress_bar, tell
from ...protocol.errors import ExecutionFailed
from ...scheduler.buyer.request import JobRequest, Measured, News, Stage
from ...scheduler.contract.training_metrics import STANDARD
from ..requester.client import Client
from ..requester.progress import TICK_S, JobProgress, Line
from ..requester.result import Result
from .chart import HELD_OUT
from .reporters import Record


def follow(client: Client, job: str, diary: ProgressTracker) -> Result:
    """Hear all news of a job until it has ended. Whatever breaks that off cancels the job, and is raised when that is
    done; but an interruption that brings a result has got what it wanted. Raises ExecutionFailed when nothing came."""
    heard = 0
    try:
        for news in client.watch(job):
            heard += 1
            diary.hear(news)
    except BaseException as error:
        client.cancel(job)
        tell(["cancelling: completed work is paid; press Ctrl-C again to detach from the job"])
        for news in client.watch(job, after=heard):
            if isinstance(error, KeyboardInterrupt):
                diary.hear(news)
        result = client.result(job)
        if not isinstance(error, KeyboardInterrupt) or not result.is_there:
            raise
        return result
    result = client.result(job)
    if not result.is_there:
        raise ExecutionFailed(f"job {job} produced no result: {result.reason or result.status}")
    if result.status == "failed":
        raise ExecutionFailed(f"job {job} failed: {result.reason}; Client.result has the partial result")
    return result


def end_metrics(rows: Sequence[Mapping[str, float]], best_step: int | None = None) -> dict[str, float]:
    """From a tracker's rows, by the rules of `TrainingMetrics.named`; also of several nodes' averaged weights."""
    times = [row["total_time_ms"] for row in rows if "total_time_ms" in row]
    found = {"total_time_ms": times[-1]} if times else {}
    prefix = HELD_OUT if any(f"{HELD_OUT}loss" in row for row in rows) else "epoch_"
    if ends := [row for row in rows if f"{prefix}loss" in row]:
        final = next((row for row in ends if best_step and row["step"] == best_step), ends[-1])
        found |= {f"final_{name}": final[prefix + name] for name in STANDARD if prefix + name in final}
        found["best_epoch"] = min(ends, key=lambda row: row[f"{prefix}loss"]).get("epoch", 0)
    return found | ({} if best_step is None else {"best_step": best_step})


@dataclass(slots=True)
class ProgressTracker:
    """How a job goes: on a bar, and the metrics of a training as rows, told to all who want them."""

    show: Show
    record: Record
    watch: Callable[[News], None] | None = None
    warns: bool = True  # of a job that is not verified, which a progress bar would not keep
    rows: list[dict[str, float]] = field(default_factory=list)
    share: float = 0.0  # of the work that is done, from 0 to 1
    progress: JobProgress = field(default_factory=JobProgress)
    writes_log: bool = False
    _start_s: float = field(default_factory=lambda: time.monotonic() - elapsed_s())
    _lock: threading.Lock = field(default_factory=threading.Lock)  # `tick` runs in a thread of its own

    def tick(self) -> None:
        """Keep the bar and the log current while no event arrives."""
        with self._lock:
            self._display(self.progress.due_lines(self._now_s()))

    def _now_s(self) -> float:
        return time.monotonic() - self._start_s

    def _display(self, lines: list[Line]) -> None:
        self.show(self.share, self.progress.bar_text(self._now_s()))
        for label, text in lines if self.writes_log else ():
            log_line(self._now_s(), label, text)

    def hear(self, news: News) -> None:
        """Take the job's next event."""
        lines = []
        match news:
            case Stage():
                if news.name == "not verified" and self.warns:
                    self.warns = False  # once for all jobs of a training
                    warnings.warn_explicit(f"this job is not verified: {news.detail}", UserWarning, "cyxnode", 0)
                self.share = 1.0 if news.name in ("completed", "cancelled") else self.share
                if news.name not in ("evaluated", "not verified"):
                    lines.append(self.progress.stage_line(news))
            case Measured():
                self._measured(news)
        with self._lock:
            self._display(lines + self.progress.update(news, self._now_s()))
        if self.watch is not None:
            self.watch(news)

    def conclude(self, result: Result, steps: int) -> None:
        """Add what only the result of a job of so many `steps` tells, such as evaluations that no report has."""
        for step, loss in result.validation_loss.items():
            self._merge(step, {"loss": loss})
        if result.best_step is None:
            return self.add(result.validation_metrics, steps)
        self._merge(result.best_step, result.validation_metrics)

    def add(self, figures: Mapping[str, float], step: int) -> None:
        """Held-out metrics of the result itself, which belong to its last row."""
        if figures:
            self._merge(self.rows[-1]["step"] if self.rows else step, figures)

    def _merge(self, step: float, held_out: Mapping[str, float]) -> None:
        at = sum(row["step"] < step for row in self.rows)
        if at == len(self.rows) or self.rows[at]["step"] != step:
            self.rows.insert(at, {"step": step})
        if (row := self.rows[at] | {HELD_OUT + name: value for name, value in held_out.items()}) != self.rows[at]:
            self.rows[at] = row
            self.record(row)

    def _measured(self, news: Measured) -> None:
        self.share = news.share
        if not news.batch and not news.validation:
            return
        held_out = {HELD_OUT + name: value for name, value in news.validation.items()}
        row = {"step": news.step, "epoch": news.epoch, "learning_rate": news.learning_rate, **news.batch, **held_out}
        row |= {name: value for name, value in news.metrics.items() if name.startswith(("batch_", "total_"))}
        row |= {f"epoch_{name}": news.epoch_means[name] for name in STANDARD if name in news.epoch_means}
        while self.rows and self.rows[-1]["step"] > news.step:  # another worker went on from an earlier state
            self.rows.pop()
        if not self.rows or self.rows[-1]["step"] < news.step:
            self.rows.append({})
        if self.rows[-1] != self.rows[-1] | row:
            self.rows[-1] |= row
            self.record(row)


@contextmanager
def tracking(
    request: JobRequest, record: Record, watch: Callable[[News], None] | None = None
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
