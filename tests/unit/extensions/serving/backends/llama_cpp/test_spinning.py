"""The choice between long and short spinning of llama.cpp's compute threads."""

from __future__ import annotations

import math
import subprocess
import sys
import threading
from collections.abc import Callable
from ctypes.util import find_library

import pytest

from cyxnode.extensions.serving.backends.llama_cpp.spinning import SHORT_SPINNING_S, WINDOW_S, SpinGovernor, SpinTimer
from support.harness.patience import HANG_S

STEP_S = 1 / 64  # exact in binary
WINDOW_END_S = STEP_S * math.ceil(WINDOW_S / STEP_S)
PROGRAM = """
import ctypes, os, threading, time
from cyxnode.extensions.serving.backends.llama_cpp import spinning

def count_threads():
    return len(os.listdir("/proc/self/task"))

def wait_for_threads(count):
    while count_threads() != count:
        threading.Event().wait(0.01)

cpus = os.sched_getaffinity(0)
spinning.load_openmp(1)
assert os.sched_getaffinity(0) == cpus
assert ctypes.CDLL("libgomp.so.1").omp_get_max_threads() == 1
elapsed = threading.Event()
time.sleep = lambda _: elapsed.wait()
before = count_threads()
spinning.shorten_spinning()
wait_for_threads(before + 2)
elapsed.set()
wait_for_threads(before)
"""


def shortenings(threads: int, cores_at: Callable[[float], float], duration_s: float) -> list[float]:
    """Return when the spinning is shortened, during a response that uses `cores_at` each time."""
    times_s = list[float]()
    now_s = cpu_s = 0.0
    governor = SpinGovernor(threads, lambda: times_s.append(now_s))
    governor.start_window(now_s, cpu_s)
    while now_s < duration_s:
        cpu_s += STEP_S * cores_at(now_s)
        now_s += STEP_S
        governor.observe(now_s, cpu_s)
    return times_s


def test_threads_with_free_cores_keep_spinning_and_a_single_one_waits_for_nobody() -> None:
    assert shortenings(4, lambda _: 3.6, 10) == []
    assert shortenings(1, lambda _: 0.1, 10) == []


def test_threads_that_share_their_cores_try_long_spinning_only_briefly() -> None:
    period_s = SHORT_SPINNING_S + WINDOW_END_S
    assert shortenings(4, lambda _: 2, 5) == [WINDOW_END_S + count * period_s for count in range(3)]


def test_the_low_cpu_time_of_sleeping_threads_does_not_prolong_the_short_spinning() -> None:
    assert shortenings(4, lambda now_s: 2 if now_s < WINDOW_END_S + SHORT_SPINNING_S else 3.6, 10) == [WINDOW_END_S]


def test_the_pause_between_requests_is_not_taken_for_a_busy_machine() -> None:
    governor = SpinGovernor(2, lambda: pytest.fail("the cores were free"))
    governor.start_window(0, 0)
    governor.start_window(60, 0.2)
    governor.observe(61, 2)


def test_a_computation_that_gets_no_cpu_time_is_noticed_although_it_gives_no_token() -> None:
    shortened = threading.Event()
    timer = SpinTimer(SpinGovernor(1_000, shortened.set))
    threading.Thread(target=timer.run, daemon=True).start()
    with timer.computing():
        with timer.computing():
            pass
        assert shortened.wait(HANG_S)


@pytest.mark.slow
@pytest.mark.skipif(find_library("gomp") is None, reason="needs libgomp")
def test_libgomp_counts_the_compute_threads_as_its_cpus_and_the_extra_team_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)  # so that it defaults to the CPUs that libgomp counts
    subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=HANG_S)
