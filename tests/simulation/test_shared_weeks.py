"""The benchmark of shared PCs runs on today's scheduler, and its figures show an idle GPU and an unfair queue."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
import trio

from cyxnode.scheduler.worker.queue.queue import JobQueue

sys.path.append(str(Path(__file__).parents[2] / "benchmarks"))
from weeks import laptops
from weeks.calendar import HOUR_S, Absence, Submission
from weeks.spans import overlap, total_s, without
from weeks.week import run_week

pytestmark = pytest.mark.long

DOWNLOAD_S = 16_061 / 2.5  # 16 GB at 20 Mbit/s


def test_spans_are_subtracted_intersected_and_summed():
    assert without([(0, 5), (4, 10), (12, 11)], [(2, 3), (9, 20)]) == [(0, 2), (3, 9)]
    assert overlap([(0, 5)], [(1, 2), (4, 7)]) == [(1, 2), (4, 5)]
    assert total_s([(0, 5), (4, 10)]) == 10


def test_a_verified_job_survives_a_game_and_a_night():
    absences = [Absence("game", 2 * HOUR_S, 3 * HOUR_S), Absence("power cut", 3.3 * HOUR_S, 9 * HOUR_S)]
    week = run_week(0, [Submission("cleo", 60, 1, HOUR_S, 0)], lambda pc: absences, real_intervals=False)
    assert (week["stranded"], week["violated"], week["jobs"]["verified"]) == ([], [], 1)
    assert week["absences"] == {"game": 2, "power cut": 2}
    assert week["steps"]["trained"] > week["steps"]["paid"]
    assert week["gpu_seconds"]["idle"] < 60


def test_a_slow_and_unfair_queue_shows_in_the_figures(monkeypatch):
    def week_of_one_pc() -> dict:
        submissions = [Submission("cleo", 300, 3, 900, 0), Submission("dev", 900, 1, 900, 0)]
        absences = ([], [Absence("shutdown", 10, 1_000 * HOUR_S)])
        return run_week(0, submissions, absences.__getitem__, real_intervals=False)

    week = week_of_one_pc()
    assert (week["jobs"]["ended"], max(week["jobs_ahead"])) == (4, 1)
    assert week["gpu_seconds"]["idle"] < 60
    assert week["virtual_s"] > DOWNLOAD_S + 4 * 900

    can_start = JobQueue._can_start
    late_s = DOWNLOAD_S + 2_000
    monkeypatch.setattr(JobQueue, "_can_start", lambda *values: trio.current_time() > late_s and can_start(*values))
    monkeypatch.setattr(JobQueue, "home_of", lambda queue, buyer: "everybody")
    week = week_of_one_pc()
    assert (week["jobs"]["ended"], max(week["jobs_ahead"])) == (4, 3)
    assert week["gpu_seconds"]["idle"] > 1_000


def test_a_command_at_a_terminal_waits_for_the_pc_that_holds_its_result(monkeypatch):
    monkeypatch.setattr(laptops, "LID_OPEN_S", (HOUR_S, HOUR_S))
    monkeypatch.setattr(laptops, "LID_CLOSED_S", (4 * HOUR_S, 4 * HOUR_S))
    absences = ([Absence("shutdown", 3 * HOUR_S, 7 * HOUR_S)], [Absence("shutdown", 10, HOUR_S)])
    week = run_week(
        0, [Submission("cleo", 300, 1, 900, 0, is_attached=True)], absences.__getitem__, real_intervals=False
    )
    assert (week["stranded"], week["violated"], week["jobs"]["ended"]) == ([], [], 1)


def test_a_command_waits_if_its_winner_is_switched_off_during_the_upload():
    absences = ([Absence("shutdown", 340, 1_000)], [])
    week = run_week(0, [Submission("cleo", 300, 1, HOUR_S, 0)], absences.__getitem__, real_intervals=False)
    assert (week["stranded"], week["violated"], week["jobs"]["verified"]) == ([], [], 1)


def test_a_flawed_pc_trains_through_the_founders_night():
    absences = ([], [Absence("shutdown", HOUR_S, 6 * HOUR_S)])
    submissions = [Submission("cleo", 60, 1, 2 * HOUR_S, 0)]
    week = run_week(0, submissions, absences.__getitem__, real_intervals=False, has_faults=True)
    assert (week["stranded"], week["violated"], week["jobs"]["verified"]) == ([], [], 1)
    assert week["gpu_seconds"]["idle"] < 0.05 * week["gpu_seconds"]["ready"]
