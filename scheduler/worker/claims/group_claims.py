"""The claims of a group's worker, whose money is free.

A market's worker gives up work to save a deposit or a fee. A group's worker does the opposite: it keeps every step for
its buyer, and leaves its owner undisturbed.
"""

from __future__ import annotations

import trio

from ....protocol.contract.accounts import Terms
from ..training.self_checks import RecheckPlan
from .claims import ClaimSender


class GroupClaimSender(ClaimSender):
    """Submits one contract's claims in a group."""

    @staticmethod
    def min_units(terms: Terms) -> int:
        """Return 1, since the chain takes the fees that a short claim does not cover from the worker's stake."""
        return 1

    @property
    def lets_work_run_ahead(self) -> bool:
        return True

    @property
    def is_urgent(self) -> bool:
        """Whether jurors need the device while the contract still holds it. Otherwise they wait for its turn."""
        return super().is_urgent and self._turn.holds_device and not self._runner.has_fault

    def resume(self) -> None:
        """Do nothing, since an open claim waits for its turn."""

    def plan_rechecks(self, units: int) -> RecheckPlan:
        """Return no rechecks. A failed one would discard the work, whereas a jury's refusal keeps it."""
        return RecheckPlan()

    def abandon(self, reason: str) -> None:
        """Count an open claim as refused, so that its buyer can still accept it."""
        if self.contract.claim is None:
            return super().abandon(reason)
        self._note_refusal(reason, ())
        return self._verification.cancel()

    async def may_still_succeed(self) -> bool:
        await trio.lowlevel.checkpoint()
        return False

    def drop_unpaid_outputs(self) -> None:
        """Keep them, since the buyer's home may fetch unpaid work."""
