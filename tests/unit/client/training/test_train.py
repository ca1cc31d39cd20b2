"""Tests how the Python API follows a training job, and what an interruption does."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast

import pytest

from cyxnode.client.requester.client import Client
from cyxnode.client.requester.result import Result
from cyxnode.client.runs.plan import RunPlan
from cyxnode.client.training.following import ProgressTracker, follow, tracking
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.request import JobUpdate, Measured, Stage
from support.market.node_world import sample_request

EVENTS: list[JobUpdate] = [
    Stage("submitted", 0, ""),
    Stage("started", 1, "node"),
    Measured(0.5, 5, 1, {"loss": 0.5}, {"loss": 0.7}, 0.1, 0.01),
    Stage("claimed", 2, ""),
    Stage("completed", 3, ""),
]


class Market:
    """Replays EVENTS. A cancelled job returns `weights`."""

    def __init__(self, weights: bytes | None = b"") -> None:
        self.weights = weights
        self.cancelled = False

    def submit(self, request, wait=True) -> str:
        return "job"

    def watch(self, job: str, *, after: int = 0) -> Iterator[JobUpdate]:
        return iter(EVENTS[after:])

    def cancel(self, job: str) -> None:
        self.cancelled = True

    def result(self, job: str) -> Result:
        return Result(job, Outcome.CANCELLED if self.cancelled else Outcome.COMPLETED, "", 0, self.weights, (), None)


def followed(market: Market, error: BaseException | None = None) -> tuple[Result, ProgressTracker, list[Any]]:
    bar_updates: list[Any] = []

    def watch(update: JobUpdate) -> None:
        if isinstance(update, Measured) and error is not None:
            raise error

    tracker = ProgressTracker(lambda share, text: bar_updates.append((share, text)), lambda row: None, watch)
    return follow(cast(Client, market), RunPlan(sample_request(10)), tracker).result, tracker, bar_updates


def test_events_become_metric_rows_and_a_progress_bar() -> None:
    result, tracker, bar_updates = followed(Market())
    assert result.outcome == "completed"
    assert tracker.rows == [{"step": 5, "epoch": 1, "learning_rate": 0.01, "loss": 0.5, "validation_loss": 0.7}]
    assert bar_updates[1] == (0.0, "working") and bar_updates[-1] == (1.0, "done  validation: loss 0.7")
    assert (0.5, "step 5/10  loss 0.5  2 s left  validation: loss 0.7") in bar_updates


def test_a_program_without_a_terminal_logs_stages_steps_and_evaluations(capsys) -> None:
    with tracking(sample_request(10), lambda row: None) as tracker:
        follow(cast(Client, Market()), RunPlan(sample_request(10)), tracker)
    output = capsys.readouterr()
    assert output.out == ""
    for text in ("started", "step 5/10  loss 0.5  2 s left", "step 5: validation loss 0.7", "completed"):
        assert text in output.err


def test_each_step_has_one_row_and_repeated_steps_replace_theirs() -> None:
    tracker = ProgressTracker(lambda share, text: None, lambda row: recorded.append(dict(row)))
    recorded: list[dict[str, float]] = []
    for step, held_out in [
        (4, {"loss": 0.7}),
        (4, {}),
        (6, {}),
        (6, {}),
        (8, {"loss": 0.6}),
        (6, {}),
        (8, {"loss": 0.5}),
    ]:
        tracker.on_event(Measured(0.5, step, 0, {"loss": 1.0}, held_out, 0.1, 0.01))
    assert [(row["step"], row.get("validation_loss")) for row in tracker.rows] == [(4, 0.7), (6, None), (8, 0.5)]
    assert len(recorded) == 4


def test_an_interruption_cancels_and_returns_the_partial_result() -> None:
    result, tracker, bar_updates = followed(Market(), KeyboardInterrupt())
    assert result.outcome == "cancelled" and len(tracker.rows) == 1
    assert bar_updates[-1] == (1.0, "done  validation: loss 0.7")


def test_an_interruption_without_a_partial_result_is_raised() -> None:
    with pytest.raises(KeyboardInterrupt):
        followed(Market(weights=None), KeyboardInterrupt())


def test_an_exception_in_a_watcher_cancels_the_job() -> None:
    market = Market()
    with pytest.raises(ZeroDivisionError):
        followed(market, ZeroDivisionError())
    assert market.cancelled


def test_a_watcher_that_raises_stop_iteration_gets_it_back() -> None:
    with pytest.raises(StopIteration):
        followed(Market(), StopIteration())


def test_an_unverified_job_gets_one_note_and_no_warning(capsys):
    tracker = ProgressTracker(lambda share, text: None, lambda row: None)
    for _ in range(2):
        tracker.on_event(Stage("not verified", 0, "no capable juror is online"))
    assert capsys.readouterr().err == "note: this job is not verified: no capable juror is online\n"


def test_the_evaluations_of_a_result_are_merged_without_reading_every_row():
    reads = []

    class Row(dict):
        def __getitem__(self, name):
            reads.append(name)
            return super().__getitem__(name)

    tracker = ProgressTracker(lambda share, text: None, lambda row: None)
    tracker.rows = [Row(step=step) for step in range(2, 4_000, 2)]
    losses = {1: 0.9, 1_000: 0.8, 2_001: 0.7, 4_000: 0.6}
    tracker.conclude(Result("job", Outcome.COMPLETED, "", 0, b"", (), None, validation_loss=losses), 4_000)
    assert len(reads) < 100
    assert [row["step"] for row in tracker.rows] == sorted({*range(2, 4_000, 2), *losses})
    assert {row["step"]: row["validation_loss"] for row in tracker.rows if "validation_loss" in row} == losses
