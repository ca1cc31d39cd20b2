"""A run record keeps every step once, and stays readable beside a writer and after its death."""

import pickle
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.reader import DATABASE_FILE
from cyxnode.client.record.store import RunRecord
from cyxnode.client.record.writer import JobWriter
from cyxnode.node.status.curves import LossOutline
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.request import Measured, Stage


def report(step, loss, **validation):
    return Measured(0.5, step, 0, {"loss": loss}, validation, 0.1, 0.01)


@pytest.fixture
def record(tmp_path):
    return RunRecord.create(tmp_path)


def test_a_spike_of_ten_steps_stays_in_a_long_curve(record):
    losses = {step: 9.0 if 61_230 < step <= 61_240 else 1.0 for step in range(1, 100_001)}
    record.add_losses(losses)
    record.add(report(500, 1.0))
    assert record.curves()["loss"] == (list(losses), list(losses.values()))
    outline = LossOutline()
    outline.update(record)
    chart = outline.curve
    assert len(chart) <= 128 and (61_231, 9_000_000, None) in chart


def test_a_step_has_one_event_whose_number_is_never_reused(record):
    record.add(Stage("carried", 7, "paid", unverified=True))
    record.add_validation(0, {"loss": 3.0})
    for event in report(1, 2.0), report(1, 2.0, accuracy=0.5), report(2, 1.5):
        record.add(event)
    last_number = record.events()[-1].number
    record.discard_after(1)
    record.add_note("another worker", "warn")
    assert [event.step for event in record.events()] == [None, 0, 1, None]
    assert [event.detail for event in record.events(last_number)] == ["another worker"]
    assert [event.unverified for event in record.events(metrics=False)] == [True, False]
    assert record.rows() == [{"step": 1, "epoch": 0, "learning_rate": 0.01, "loss": 2.0, "validation_accuracy": 0.5}]
    assert pickle.loads(pickle.dumps(record)).curves()["validation_loss"] == ([0], [3.0])


def test_the_jobs_of_several_nodes_form_one_curve_per_node(record, tmp_path):
    for node, round_index in (0, 0), (1, 0), (0, 1):
        writer = JobWriter(tmp_path, RunLink(record.id, 2, node, round_index, 2 * round_index).encode())
        writer.discard_after(0)
        writer.add_losses({1: node})
        writer.add_event(report(2, node))
        writer.add_event(report(3, 99))
    assert record.curves()["loss"] == ([1, 2, 3, 4], [0] * 4)
    assert record.curves(node=1)["loss"] == ([1, 2], [1, 1])


WRITER = """
import pathlib, sys
from cyxnode.client.record.store import RunRecord

def rows():
    yield {"step": 2, "loss": 1.0}
    print("in a transaction", flush=True)
    input()

record = RunRecord(pathlib.Path(sys.argv[1]))
record.add_losses({1: 2.0})
record.add_rows(rows())
"""


def test_it_is_read_during_a_write_and_continued_after_a_kill(record):
    command = [sys.executable, "-c", WRITER, record.folder]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout.readline().strip() == b"in a transaction"
        assert record.curves()["loss"].steps == [1]
        record.close()
        writer.kill()
    record.add_losses({3: 0.5})
    assert record.curves()["loss"].steps == [1, 3]


def test_a_newer_or_damaged_record_is_refused_but_stops_no_job(record, tmp_path):
    with closing(sqlite3.connect(record.folder / DATABASE_FILE)) as connection:
        connection.execute("PRAGMA user_version = 2")
    with pytest.raises(LocalError, match="format version 2"):
        record.set_settings(RunSettings(kind="order"))
    (record.folder / DATABASE_FILE).write_bytes(b"damaged" * 1_000)
    JobWriter(tmp_path, RunLink(record.id, 2).encode()).add_event(report(1, 1.0))
    with pytest.raises(LocalError, match="not a database"):
        record.curves()
