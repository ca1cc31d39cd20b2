"""No single code path rejects a claim, and a juror whose hardware fails has no verdict."""

from __future__ import annotations

import pytest

from cyxnode.executor.sandbox.code_paths import code_paths, confirmed_finding
from cyxnode.executor.sandbox.launch import WorkerSettings
from cyxnode.protocol.errors import DeviceFailed, ExecutionFailed, RemoteError
from cyxnode.protocol.ports.compute import ClaimStatus, Finding

RIGHT = ClaimStatus.VALID
GREY = ClaimStatus.INCONCLUSIVE
FALSE = ClaimStatus.INVALID
ABSENT = ClaimStatus.UNAVAILABLE
FAILS = DeviceFailed("CUDA error")


@pytest.mark.parametrize(
    ("device", "fits_gpu", "fits_cpu", "large", "expected"),
    [
        ("cpu", False, True, False, "avx2 default"),
        ("cuda", True, True, False, "gpu avx2 default other"),
        ("cuda", False, True, False, "avx2 default gpu other"),
        ("cuda", True, False, False, "gpu other"),
        ("cuda", True, True, True, "gpu other avx2 default"),
    ],
)
def test_a_juror_begins_on_its_gpu_and_confirms_where_the_job_fits(device, fits_gpu, fits_cpu, large, expected):
    paths = code_paths(WorkerSettings("none", 1, device), fits_gpu=fits_gpu, fits_cpu=fits_cpu, large=large)
    names = [p.arithmetic.instructions if p.device == "cpu" else "other" if p.other_kernels else "gpu" for p in paths]
    assert names == expected.split()


async def outcome(*looks):
    """Verify with one code path for each scripted outcome, and assert that all of them are used."""
    left = list(looks)

    async def look(path):
        if isinstance(found := left.pop(0), Exception):
            raise found
        return Finding(found)

    finding = await confirmed_finding([WorkerSettings("none", 1)] * len(looks), look)
    assert not left
    return finding.status


@pytest.mark.parametrize(
    ("looks", "expected"),
    [
        ((RIGHT,), RIGHT),
        ((ABSENT,), ABSENT),
        ((FALSE, RIGHT), RIGHT),
        ((GREY, RIGHT), RIGHT),
        ((FALSE, GREY), GREY),
        ((GREY, FALSE), GREY),
        ((FALSE, ABSENT), FALSE),
        ((FALSE, RemoteError("it showed rubbish")), FALSE),
        ((FAILS, RIGHT), RIGHT),
        ((FAILS, FALSE, FALSE), FALSE),
        ((FALSE, FAILS, FALSE), FALSE),
    ],
)
async def test_the_milder_of_two_findings_holds(looks, expected):
    assert await outcome(*looks) is expected


@pytest.mark.parametrize("looks", [(FAILS, FAILS), (FAILS, FALSE), (FALSE, ExecutionFailed("killed"))])
async def test_without_two_working_code_paths_nothing_is_rejected(looks):
    with pytest.raises(DeviceFailed):
        await outcome(*looks)
