"""Where a juror computes, and how it confirms a rejection on a second code path.

At the edges of some operations machines differ by far more than rounding, a buyer can send numbers that lie there, and
a GPU can miscompute without an error. So no single code path rejects a claim: the milder of two findings holds.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import structlog

from ...protocol.errors import CyxError, DeviceFailed, ExecutionFailed
from ...protocol.ports.compute import ClaimStatus, Finding
from .launch import WorkerSettings

_MILDEST_FIRST = (ClaimStatus.VALID, ClaimStatus.INCONCLUSIVE, ClaimStatus.INVALID)
log = structlog.get_logger()


def code_paths(usual: WorkerSettings, *, fits_gpu: bool, fits_cpu: bool, large: bool) -> list[WorkerSettings]:
    """The workers to judge with, best first. `large`: a step would take a CPU too long, so it is the last resort."""
    cpu = replace(usual, device="cpu")
    cpus = [cpu, replace(cpu, arithmetic=cpu.arithmetic.other)]
    if usual.device == "cpu":
        return cpus
    other_kernels = replace(usual, other_kernels=True)
    if large or not fits_cpu:
        return [usual, other_kernels, *(cpus if fits_cpu else ())]
    return [usual, *cpus, other_kernels] if fits_gpu else [*cpus, usual, other_kernels]


async def confirmed_finding(
    paths: Sequence[WorkerSettings], look: Callable[[WorkerSettings], Awaitable[Finding]]
) -> Finding:
    """The finding of the first path that works; a rejection only if the next one that works shares it.

    Raises DeviceFailed when the paths run out: a juror whose hardware fails has no verdict.
    """
    rejection: Finding | None = None
    failure = "there is no second code path"
    for path in paths:
        try:
            finding = await look(path)
        except ExecutionFailed as error:
            failure = str(error)
            log.warning("verification failed on one code path", device=path.device, cause=failure)
            continue
        except CyxError as error:
            if rejection is None:
                raise
            log.warning("second_look_failed", cause=str(error))
            return rejection
        if rejection is not None:
            # a worker that shows nothing any more is not cleared by that
            return rejection if finding.status is ClaimStatus.UNAVAILABLE else min(finding, rejection, key=_severity)
        if finding.status in (ClaimStatus.VALID, ClaimStatus.UNAVAILABLE):
            return finding
        rejection = finding
    raise DeviceFailed(failure if rejection is None else f"a rejection could not be confirmed: {failure}")


def _severity(finding: Finding) -> int:
    return _MILDEST_FIRST.index(finding.status)
