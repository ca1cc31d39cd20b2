"""Prepares the retry after a step of a contract's loop has failed. `training/faults.py` has the rules."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import trio

from ...protocol.errors import DiskFull, SlotLost
from ...protocol.limits import deal as limits
from ...protocol.ports.compute import ComputeMode
from .claims.claims import ClaimSender
from .training.backlog import Instalment
from .training.computation import Computation
from .training.faults import is_device_error, is_fault
from .training.runner import NotReproduced


@dataclass(frozen=True, slots=True)
class Recovery:
    """Handles the faults of one contract. Work that cannot succeed is dropped, and the rest is still claimed."""

    computation: Computation
    claims: ClaimSender
    stop: Callable[[str], None]

    def drop_unfinished(self, reason: str) -> None:
        self.computation.backlog.has_unfinished = False
        self.stop(reason)

    async def after_instalment(self, instalment: Instalment, error: Exception, worked_s: float) -> None:
        """Prepare to compute an instalment again, or end the job if every attempt has failed."""
        computation = self.computation
        faults = computation.faults
        if faults.is_exhausted or not is_fault(error):
            return self.drop_unfinished(str(error))
        earlier_mode = faults.mode
        is_new_fault = faults.error is None
        self._record(error)
        if is_device_error(error) or earlier_mode < faults.mode == ComputeMode.PLAIN:
            computation.runner.discard_checkpoints(lambda done: done == instalment.done)
        if faults.is_exhausted:
            faults.error = None
            computation.backlog.has_unfinished = bool(computation.completed_units)
            self.stop(str(error))
        elif is_new_fault and isinstance(error, SlotLost):
            faults.retry_at_s = 0.0
            await self._wait_for_equal_slot(worked_s)

    async def after_claim(self, error: Exception) -> None:
        """Prepare to serve a claim again. Unclaimed work that cannot be replayed is computed again."""
        computation = self.computation
        faults = computation.faults
        self._record(error)
        if faults.is_exhausted and not faults.shortage:
            with computation.records.chain.unless_unreachable():
                if not await self.claims.may_still_succeed():
                    self.claims.abandon(str(error))
                    faults.record_progress()  # The job goes on if its buyer accepts the claim.
        is_lost = isinstance(error, NotReproduced) or (is_device_error(error) and faults.mode is ComputeMode.PLAIN)
        if is_lost and self.claims.contract.claim is None and not computation.backlog.stop_reason:
            with suppress(DiskFull):
                computation.backlog.drop_unpaid()
                computation.runner.discard_checkpoints(lambda done: True)
                self.claims.request = None

    def _record(self, error: Exception) -> None:
        """Count a fault, and tell the node's owner and the buyer."""
        computation = self.computation
        faults = computation.faults
        is_new_fault = faults.error is None
        faults.record(error)
        computation.turn.was_interrupted = True
        if is_new_fault or not faults.shortage:
            computation.records.chain.warn(self.claims.job, faults.reason)
            computation.progress.report_fault(faults.reason)
        if is_device_error(error):
            computation.runner.reproducible_roots.clear()

    async def _wait_for_equal_slot(self, worked_s: float) -> None:
        """Wait for hardware that can use the checkpoints, but no longer than a restart on other hardware would cost."""
        runner = self.computation.runner
        began_s = trio.current_time()
        while not self.computation.backlog.stop_reason:
            slots = [slot for slot in runner.compute.slots if not slot.failure]
            is_over = trio.current_time() - began_s >= min(limits.SLOT_WAIT_S, worked_s if slots else math.inf)
            if is_over or any(slot.reproduces(runner.placement.fingerprint) for slot in slots):
                return
            await trio.sleep(limits.PROGRESS_MIN_INTERVAL_S)
