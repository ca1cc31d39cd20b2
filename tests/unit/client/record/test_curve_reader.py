"""Curves that are read in parts equal those that are read whole."""

from io import StringIO
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from cyxnode.client.record.comparison import comparison_of, validation_loss_of
from cyxnode.client.record.curve_reader import CurveReader
from cyxnode.client.record.database import RecordDatabase
from cyxnode.client.record.entries import Curve, RunLink
from cyxnode.client.record.reader import decode_event
from cyxnode.client.record.rewrites import REWRITES_MAX
from cyxnode.client.record.store import RunRecord
from cyxnode.client.record.views import write_csv
from cyxnode.node.status.curves import LossOutline
from cyxnode.scheduler.contract.start_comparison import StartComparison


@pytest.mark.parametrize("stored_steps", [[], range(1, 8), range(5, 20), [1, 2, 9]])
def test_the_parts_equal_the_whole(tmp_path, stored_steps):
    record = RunRecord.create(tmp_path)
    record.add_losses({step: 1 / step for step in stored_steps})
    record.add_losses({4: 9.0}, node=1)
    record.add_rows({"step": step, "loss": 2.0, "batch_loss": 2.0, "learning_rate": 0.1} for step in (3, 6, 9, 12))
    for step in (6, 0):
        record.add_validation(step, {"loss": 3.0, "accuracy": 0.5})
    reader = CurveReader(record)
    assert reader.losses() | reader.others() == record.curves()
    assert reader.losses(6)["validation_loss"].steps == [6]


def test_a_cursor_skips_old_steps_until_one_of_them_changes(tmp_path):
    record = RunRecord.create(tmp_path)
    reader = CurveReader(record)
    record.add_losses({1: 3.0, 2: 2.0, 3: 1.0})
    cursor = reader.cursor()
    record.add_losses({4: 0.5})
    assert reader.losses(reader.first_unread_step(cursor)) == {"loss": Curve([3, 4], [1.0, 0.5])}
    record.add_losses({2: 2.5})
    assert reader.first_unread_step(cursor) == 0
    cursor = reader.cursor()
    record.add_validation(1, {"loss": 1.0})
    assert reader.first_unread_step(cursor) == reader.first_unread_step("9" * 99) == reader.first_unread_step("x") == 0


def test_a_metric_name_is_no_spreadsheet_formula():
    text = StringIO()
    write_csv({"loss": Curve([1], [-2.0]), "=1+1": Curve([2], [3.0])}, text)
    assert text.getvalue() == "step,loss,'=1+1\n1,-2.0,\n2,,3.0\n"


def test_the_summary_of_a_run_on_several_nodes_reads_only_its_evaluations(tmp_path):
    record = RunRecord.create(tmp_path)
    record.add_rows({"step": step, "loss": 2.0} for step in range(1, 301))
    for step, loss in (0, 3.0), (100, 2.5), (200, 1.5):
        record.add_validation(step, {"loss": loss})
    placed = SimpleNamespace(run=RunLink(record.id, 100, round_index=2).encode())
    job_log = SimpleNamespace(placed=placed, ended=True, worked=())
    decode = Mock(wraps=decode_event)
    with (
        patch("cyxnode.client.record.reader.decode_event", decode),
        patch("cyxnode.client.record.curve_reader.decode_event", decode),
    ):
        assert validation_loss_of(job_log, record) == 1.5
        assert comparison_of(job_log, record) == StartComparison.of_validation(3.0, 1.5)
    assert 0 < decode.call_count <= 6


def test_a_cursor_outlasts_changes_from_its_step_on_and_repeated_values(tmp_path):
    record = RunRecord.create(tmp_path)
    reader = CurveReader(record)
    record.add_losses(dict.fromkeys(range(1, 11), 1.0))
    record.add_validation(2, {"loss": 1.0})
    cursor = reader.cursor()
    record.add_losses(dict.fromkeys(range(1, 21), 1.0))
    record.add_validation(2, {"loss": 1.0})
    record.add_validation(10, {"loss": 1.0})
    record.add_losses({1: 5.0, 2: 5.0}, node=1)
    record.add_losses({1: 6.0}, node=1)
    record.discard_after(15)
    assert reader.first_unread_step(cursor) == 10
    record.discard_after(8)
    record.add_losses(dict.fromkeys(range(9, 21), 2.0))
    assert reader.first_unread_step(cursor) == 0


def test_an_early_change_is_noticed_after_many_later_ones(tmp_path):
    record = RunRecord.create(tmp_path)
    reader = CurveReader(record)
    record.add_losses(dict.fromkeys(range(1, 11), 1.0))
    cursor = reader.cursor()
    record.add_losses(dict.fromkeys(range(11, 200), 1.0))
    for step in range(9, 10 + REWRITES_MAX):
        record.add_losses({step: 2.0})
    assert reader.first_unread_step(cursor) == 0
    assert reader.first_unread_step(reader.cursor()) == 199


@pytest.mark.parametrize("view", ["studio", "dashboard"])
def test_a_poll_costs_the_same_however_many_steps_came_before(tmp_path, monkeypatch, view):
    instructions = []
    connect = RecordDatabase._connect

    def connect_counting(self):
        connection = connect(self)
        connection.set_progress_handler(lambda: instructions.append(1), 1)
        return connection

    def work_of_a_poll(steps):
        record = RunRecord.create(tmp_path)
        record.add_losses(dict.fromkeys(range(1, steps + 1), 1.0))
        record.add_rows({"step": step, "loss": 1.0, "validation_loss": 1.0} for step in range(1, steps, 100))
        cursor = CurveReader(record).cursor()
        outline = LossOutline()
        outline.update(record)
        record.add_losses({steps + 1: 0.5})
        instructions.clear()
        with monkeypatch.context() as patched:
            patched.setattr(RecordDatabase, "_connect", connect_counting)
            if view == "dashboard":
                outline.update(record)
                assert outline.curve[-1] == (steps + 1, 500_000, None)
            else:
                reader = CurveReader(record)
                assert reader.cursor() != cursor
                assert reader.losses(reader.first_unread_step(cursor))["loss"].values == [1.0, 0.5]
        return len(instructions)

    assert 0 < work_of_a_poll(5_000) <= work_of_a_poll(500) + 10


def test_an_outline_that_has_followed_a_run_equals_one_that_reads_it_at_the_end(tmp_path):
    record = RunRecord.create(tmp_path)
    randomness = Random(0)
    followed = LossOutline()
    last_step = 0
    for page in range(30):
        if page == 12:
            last_step -= 250
            record.discard_after(last_step)
        record.add_losses({last_step + 1 + index: randomness.random() for index in range(170)})
        last_step += 170
        record.add_validation(last_step - 40, {"loss": randomness.random()})
        followed.update(record)
    whole = LossOutline()
    whole.update(record)
    assert followed.curve == whole.curve
    losses = dict(zip(*record.curves()["loss"], strict=True))
    assert all(loss == round(1e6 * losses[step]) for step, loss, _ in followed.curve)
    assert sum(validation is not None for _, _, validation in followed.curve) == 28, "two were discarded"
