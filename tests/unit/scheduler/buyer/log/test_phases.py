"""The permitted transitions between job phases."""

from __future__ import annotations

import pytest

from cyxnode.scheduler.buyer.log.phases import FINAL, STAGES, JobPhase, phase_after


def test_final_phases_have_no_transitions() -> None:
    assert {JobPhase.SETTLED, JobPhase.UNSOLD, JobPhase.FAILED, JobPhase.CANCELLED} == FINAL
    assert not [stage for phase in FINAL for stage in STAGES if phase_after(phase, stage)]


def test_every_phase_can_be_reached_and_left() -> None:
    reached = {JobPhase.DRAFT}
    for _ in JobPhase:
        reached |= {after for phase in reached for stage in STAGES if (after := phase_after(phase, stage))}
    assert reached == set(JobPhase)
    assert all(any(phase_after(phase, stage) for stage in STAGES) for phase in reached - FINAL)


def test_an_award_after_the_start_changes_nothing() -> None:
    assert phase_after(JobPhase.RUNNING, "awarded") is None and phase_after(JobPhase.RUNNING, "deposited") is None


@pytest.mark.parametrize("stage", ["completed", "failed", "cancelled"])
def test_a_started_job_can_end_in_any_phase(stage: str) -> None:
    for phase in (JobPhase.RUNNING, JobPhase.CLAIMED, JobPhase.CARRIED, JobPhase.OBJECTED):
        assert phase_after(phase, stage) in FINAL


def test_a_job_is_queued_again_when_its_worker_leaves() -> None:
    assert phase_after(JobPhase.RUNNING, "left") is JobPhase.ANNOUNCED
