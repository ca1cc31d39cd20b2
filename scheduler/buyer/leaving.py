"""Decides what it means for a job that a worker has left it unfinished."""

from __future__ import annotations

from dataclasses import replace

from ...protocol.contract.accounts import Contract
from ...protocol.messages.trade import Reason
from ..contract.decline_text import PASSED_OVER
from ..contract.events import Declined, clipped
from .auction.sellers import Sellers
from .purchase.purchase import Unfinished

_DECLINE_CODES = {"order": Reason.ORDER.name, "hub": Reason.MODEL.name, "gated": Reason.GATED.name}


def after_leaving(sellers: Sellers, contract: Contract, outcome: Unfinished) -> Sellers:
    """Return a job's seller preferences after a worker has left it unfinished, without a failed claim.

    That worker ranks last, since it may only have been paused. It is excluded if it has delivered nothing for
    the second time.
    """
    worker = frozenset({contract.worker})
    has_delivered = outcome.work is not None and bool(outcome.work.state)
    if contract.worker in sellers.last and not has_delivered:
        return replace(sellers, but=sellers.but | worker, proven_first=True)
    return replace(sellers, last=sellers.last | worker, proven_first=sellers.proven_first or not has_delivered)


def late_decline(contract: Contract, outcome: Unfinished) -> Declined | None:
    """Return the decline of a worker that has closed a queued job, as it would have declined it without a queue."""
    if outcome.ending in (None, "cancelled") or outcome.work is not None:
        return None
    return Declined(contract.worker, PASSED_OVER, clipped(outcome.cause), _DECLINE_CODES.get(outcome.ending or "", ""))
