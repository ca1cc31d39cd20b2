"""Whether a job that has run out of memory waits, or is retried in a plainer mode."""

import pytest

from cyxnode.executor.sandbox.diagnosis import FreeMemory
from cyxnode.protocol.ports.compute import ComputeMode

GB = 10**9


@pytest.mark.parametrize(
    ("start_gb", "end_gb", "needed_gb", "mode", "waits"),
    [
        pytest.param(12, 12, 8, ComputeMode.TUNED, False, id="alone"),
        pytest.param(12, 12, 8, ComputeMode.PLAIN, False, id="alone and plain"),
        pytest.param(4, 4, 8, ComputeMode.TUNED, True, id="a game runs"),
        pytest.param(12, 9, 8, ComputeMode.TUNED, True, id="a game has started"),
        pytest.param(10, 10, 8, ComputeMode.TUNED, False, id="it should fit beside a browser"),
        pytest.param(10, 10, 8, ComputeMode.PLAIN, True, id="only the browser is left to give way"),
        pytest.param(4, 4, 13, ComputeMode.PLAIN, False, id="it never fits"),
    ],
)
def test_a_job_waits_only_for_memory_that_others_hold(start_gb, end_gb, needed_gb, mode, waits):
    assert FreeMemory(12 * GB, start_gb * GB, end_gb * GB).is_worth_waiting(needed_gb * GB, mode) is waits
