"""Chooses the devices and kernels that a juror uses, and confirms each rejection on a second code path.

Machines differ by far more than rounding in the edge cases of some operations, which a buyer can trigger, and a GPU can
miscompute silently. So one code path alone never rejects a claim: the milder of two findings counts.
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


def code_paths(
    default_settings: WorkerSettings, *, fits_gpu: bool, fits_cpu: bool, large: bool
) -> list[WorkerSettings]:
    """Return the worker settings to verify with, best first. For a `large` job, the slow CPU is the last resort."""
    cpu = replace(default_settings, device="cpu")
    cpus = [cpu, replace(cpu, arithmetic=cpu.arithmetic.other)]
    if default_settings.device == "cpu":
        return cpus
    other_kernels = replace(default_settings, other_kernels=True)
    if large or not fits_cpu:
        return [default_settings, other_kernels, *(cpus if fits_cpu else ())]
    return [default_settings, *cpus, other_kernels] if fits_gpu else [*cpus, default_settings, other_kernels]


async def confirmed_finding(
    paths: Sequence[WorkerSettings], verify: Callable[[WorkerSettings], Awaitable[Finding]]
) -> Finding:
    """Return the first working path's finding, confirming a rejection on the next working path.

    Raises DeviceFailed if the paths run out, because a juror with failing hardware must not give a verdict.
    """
    rejection: Finding | None = None
    failure = "there is no second code path"
    for path in paths:
        try:
            finding = await verify(path)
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
            # A worker cannot escape a rejection by no longer answering.
            return rejection if finding.status is ClaimStatus.UNAVAILABLE else min(finding, rejection, key=_severity)
        if finding.status in (ClaimStatus.VALID, ClaimStatus.UNAVAILABLE):
            return finding
        rejection = finding
    raise DeviceFailed(failure if rejection is None else f"a rejection could not be confirmed: {failure}")


def _severity(finding: Finding) -> int:
    return _MILDEST_FIRST.index(finding.status)
