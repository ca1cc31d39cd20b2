"""What a job without a jury writes to the provider's disk, in virtual time."""

import itertools
import os

import pytest

from cyxnode.executor.steps.checkpoints import Checkpoints, Scratch
from cyxnode.executor.steps.restart_checkpoints import RestartCheckpoints

STATE_BYTES = 4_096
LORA_8B_BYTES = 252_000_000  # rank 8, with Adam's two moments


def state_of(step):
    return [step.to_bytes(8, "little") * (STATE_BYTES // 8)]


def open_checkpoints(file, kind=RestartCheckpoints, **options):
    """Return checkpoints whose clock advances by a second at each step."""
    scratch = Scratch(10**9, file.fileno())
    return kind(
        scratch, first_step=0, units=1_800, state_bytes=STATE_BYTES, clock=itertools.count().__next__, **options
    )


def train(checkpoints, steps):
    for step in steps:
        if checkpoints.due(step):
            checkpoints.write(step, state_of(step))


def recover(checkpoints):
    list(checkpoints.recover(lambda data: int.from_bytes(data[:8], "little")))
    return checkpoints.nearest(1_800)


@pytest.fixture
def file(tmp_path):
    with (tmp_path / "checkpoints").open("w+b") as opened_file:
        yield opened_file


@pytest.mark.parametrize(("state_bytes", "due_steps"), [(LORA_8B_BYTES, [42, 84, 126]), (10**10, [50, 100, 150])])
def test_a_large_state_is_written_three_times_in_half_an_hour(state_bytes, due_steps):
    clock = itertools.count(step=12).__next__
    checkpoints = RestartCheckpoints(Scratch(10**12), first_step=0, units=150, state_bytes=state_bytes, clock=clock)
    assert [step for step in range(1, 151) if checkpoints.due(step)] == due_steps


def test_a_crash_loses_half_a_minute_and_the_ordered_checkpoints_stay(file):
    train(open_checkpoints(file, pinned=[100]), range(1, 1_000))
    assert os.fstat(file.fileno()).st_size == 4 * STATE_BYTES
    restarted = open_checkpoints(file, pinned=[100])
    assert 970 <= recover(restarted) < 1_000
    assert restarted.read(100) == state_of(100)[0]


def test_pauses_lose_no_step_and_do_not_grow_the_file(file):
    for start in range(0, 1_700, 100):
        checkpoints = open_checkpoints(file)
        assert (recover(checkpoints) or 0) == start
        train(checkpoints, range(start + 1, start + 101))
        checkpoints.end(start + 100, lambda start=start: state_of(start + 100))
    assert os.fstat(file.fileno()).st_size <= 5 * STATE_BYTES


def test_a_job_resumes_from_the_evenly_spaced_checkpoints_of_an_earlier_release(file):
    train(open_checkpoints(file, Checkpoints), range(1, 1_601))
    assert recover(open_checkpoints(file)) == 1_600
