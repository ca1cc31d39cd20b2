"""Batch, epoch and end metrics on their way from a real training to what its buyer sees and stores."""

import struct
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cyxnode.client.requester.result import read_result
from cyxnode.client.requester.results import summary
from cyxnode.client.requester.summary import summarise
from cyxnode.client.training.following import ProgressTracker, end_metrics
from cyxnode.executor.training.work import TrainingWork
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.messages.deal import Moment, Progress
from cyxnode.protocol.order import decode_order
from cyxnode.scheduler.buyer.log.job_log import begin_job_log, read_job_log
from cyxnode.scheduler.buyer.recorder import JobRecorder
from cyxnode.scheduler.contract.training_metrics import TrainingMetrics
from cyxnode.scheduler.worker.training.progress import ProgressReporter
from support.market.chronicles import PLACED
from support.training.training_orders import CPU, posted

NAMES = "loss", "accuracy"
CLOCK = SimpleNamespace(unix_ms=lambda: 1_000_000)
BATCH = {"batch_loss", "batch_accuracy", "batch_time_ms", "learning_rate", "total_time_ms"}
EPOCH = {"epoch_loss", "epoch_accuracy", "validation_loss", "validation_accuracy"}
END = {"final_loss", "final_accuracy", "best_epoch"}


async def test_all_metrics_reach_the_buyers_events_run_history_and_journal():
    order = posted()
    journal = MemoryJournal()
    updates = []
    tracker = ProgressTracker(lambda share, text: None, lambda row: None, updates.append)
    record = JobRecorder(CLOCK, journal, tracker.on_event, NAMES)
    record.job_log = begin_job_log(journal)
    record.emit(PLACED)
    reports = ProgressReporter(None, SimpleNamespace(job=bytes(32)), decode_order(order.encoded))
    work = TrainingWork(order, CPU, 1 << 20).work()
    try:
        while True:
            if event := next(work):
                reports.emit(event)
                update = Progress(job=bytes(32), step_time_us=event.step_time_us, moments=(reports.latest,))
                record.progressed(codec.decode(codec.encode(update), Progress, max_bytes=10_000))
    except StopIteration as stop:
        losses = struct.unpack("<24f", stop.value.losses)
    measured = [update.metrics for update in updates if hasattr(update, "metrics") and update.step]
    assert (measured[0].keys(), measured[-1].keys()) == (BATCH, BATCH | EPOCH | END)
    ends = [row for row in tracker.rows if "epoch_loss" in row]
    assert [row["epoch_loss"] for row in ends] == pytest.approx(
        [sum(losses[position : position + 8]) / 8 for position in (0, 8, 16)], 1e-5
    )
    assert all(row.keys() >= BATCH | EPOCH for row in ends)
    last = measured[-1]
    assert (last["batch_loss"], last["learning_rate"]) == pytest.approx((losses[-1], 0.005), 1e-5)
    assert last["final_loss"] == ends[-1]["validation_loss"]
    assert end_metrics(tracker.rows) == {name: last[name] for name in (*END, "total_time_ms")}
    assert summary(read_result(read_job_log(journal, record.job_log.number), {}))["training_metrics"] == last
    stored = summarise(read_job_log(journal, record.job_log.number), running=True).training_metrics
    assert stored == {name: last[name] for name in BATCH | EPOCH}


def report(step):
    batch = (step,) if step else ()  # a worker's first report comes before its first step
    moment = Moment(
        progress_ppm=1_000 * step, step=step, epoch=0, batch_micro=batch, validation_micro=(), learning_rate_nano=1
    )
    return Progress(job=bytes(32), step_time_us=1, moments=(moment,))


@pytest.mark.parametrize("stage", ["claimed", "cancelled"])
def test_the_last_progress_is_stored_however_soon_it_follows_the_one_before(stage):
    record = JobRecorder(CLOCK, journal := MemoryJournal(), lambda update: None)
    record.job_log = begin_job_log(journal)
    record.emit(PLACED)
    for step in (0, 5, 9):
        record.progressed(report(step))
    record.stage(stage)
    _, worked = read_job_log(journal, record.job_log.number).worked
    assert (worked.progress_ppm, worked.metrics.curve) == (9_000, ((5, 5, None), (9, 9, None)))


def after(metrics, job, epoch, elapsed_ms, **ends):
    moment = Moment(progress_ppm=0, step=1, epoch=epoch, batch_micro=(1,), validation_micro=(), learning_rate_nano=1)
    moment = replace(moment, elapsed_ms=elapsed_ms, **ends)
    return metrics.after(Progress(job=job, step_time_us=1, moments=(moment,)), moment, NAMES)


def test_time_and_best_epoch_span_all_contracts_of_a_job():
    metrics = after(TrainingMetrics(), b"one", 0, 100, epoch_micro=(9,), validation_micro=(5,))
    metrics = after(metrics, b"one", 1, 200, epoch_micro=(8,), validation_micro=(3,))
    metrics = after(metrics, b"two", 2, 300, epoch_micro=(1,), validation_micro=(4,))
    values = after(metrics, b"two", 3, 50).named(ended=True)  # its worker has restarted
    assert (values["total_time_ms"], values["best_epoch"], values["final_loss"]) == (550, 1, 4e-6)


def test_without_validation_data_the_means_of_epochs_count():
    metrics = after(TrainingMetrics(), b"one", 0, 1, epoch_micro=(2, 500_000))
    values = after(metrics, b"one", 1, 2, epoch_micro=(3, 750_000)).named(ended=True)
    assert (values["best_epoch"], values["final_loss"], values["final_accuracy"]) == (0, 3e-6, 0.75)
    assert "validation_loss" not in values


def test_every_metric_has_a_bounded_curve_in_its_own_unit():
    metrics = TrainingMetrics()
    for step in range(1, 1_001):
        update = report(step)
        moment = replace(update.moments[0], batch_micro=(9, 500_000), learning_rate_nano=2_000)
        moment = replace(moment, validation_micro=(8, 750_000) if step == 1_000 else ())
        metrics = metrics.after(replace(update, step_time_us=1_500), moment, NAMES)
    charts = metrics.with_evaluations({2_000: (7, 800_000)}, NAMES).charts()
    assert charts["accuracy"][-2:] == ((1_000, 0.5, 0.75), (2_000, None, 0.8))
    assert (charts["learning rate"][0], charts["step time, ms"][0]) == ((1, 2e-6, None), (1, 1.5, None))
    assert len(charts) == 3 and max(map(len, charts.values())) <= 128
