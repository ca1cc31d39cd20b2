"""The table of checkpoint writes in docs/reference/provider.md follows from the code that spaces checkpoints."""

import itertools
import os
from pathlib import Path

import pytest

from cyxnode.executor.sandbox.budget import HostBudget
from cyxnode.executor.steps.checkpoints import Checkpoints, Scratch
from cyxnode.executor.steps.restart_checkpoints import RestartCheckpoints

PAGE = Path(__file__).parents[3] / "docs/reference/provider.md"
STATE_BYTES = 252_000_000
STEPS = 150
STEP_S = 12
INSTALMENTS_PER_DAY = 48
DRAWN_STEPS = 4


def written_steps(kind, quota):
    clock = itertools.count(step=STEP_S).__next__
    checkpoints = kind(Scratch(quota), first_step=0, units=STEPS, state_bytes=STATE_BYTES, on_cpu=False, clock=clock)
    return [step for step in range(1, STEPS + 1) if checkpoints.due(step) or step == STEPS]


def test_the_row_of_a_job_without_a_jury():
    written_gb = INSTALMENTS_PER_DAY * len(written_steps(RestartCheckpoints, 10**12)) * STATE_BYTES / 1e9
    assert f"| No jury | {written_gb:,.0f} GB | none |" in PAGE.read_text()


@pytest.mark.parametrize("limit_gb", [None, 200, 100, 50])
def test_the_rows_of_a_verified_job(limit_gb, tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda path: type("Usage", (), {"free": 10**12}))
    budget = HostBudget(1, 1, tmp_path, limit_gb and limit_gb * 10**9 // 2)
    written_count = replayed_steps = 0
    for number in range(INSTALMENTS_PER_DAY):
        path = tmp_path / str(number)
        with budget.scratch_quota("gpu0", path, has_jury=True) as quota:
            steps = written_steps(Checkpoints, quota)
        path.touch()
        os.truncate(path, len(steps) * STATE_BYTES)  # a sparse file
        (tmp_path / str(number - 1)).unlink(missing_ok=True)
        written_count += len(steps)
        distances = [step - start for start, end in itertools.pairwise([0, *steps]) for step in range(start, end)]
        replayed_steps += DRAWN_STEPS * sum(distances) / STEPS
    path.unlink()
    limit = f"`--max-disk {limit_gb}G`" if limit_gb else "no limit"
    percent = 100 * replayed_steps / (INSTALMENTS_PER_DAY * STEPS)
    row = f"| Jury, {limit} | {written_count * STATE_BYTES / 1e9:,.0f} GB | {percent:.0f} % |"
    assert row in PAGE.read_text(), row
