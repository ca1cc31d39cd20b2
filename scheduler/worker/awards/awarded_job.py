"""A job between its award and its first step, and what a failure on that way means for it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

import trio

from ....protocol.contract.accounts import Contract
from ....protocol.errors import ChainReset, CyxError, DeviceFailed, DiskFull, ExecutionFailed, LocalError, OrderAtFault
from ....protocol.evidence.ranking import AwardAudit
from ....protocol.hub import HubFile
from ....protocol.job_kinds import traits
from ....protocol.messages.queue import QueueEnding
from ....protocol.messages.trade import Reason
from ....protocol.order import decode_order
from ....protocol.ports.hub import HubFailed
from ..bidding.quoting import Unfit
from ..training.faults import Faults
from ..training.limits import ComputeLimits


@dataclass(slots=True)
class AwardedJob:
    """A job that has not passed its trial yet. If it `is_queued`, its contract starts before the trial."""

    award: AwardAudit
    faults: Faults
    limits: ComputeLimits
    is_queued: bool
    awarded_at_ms: int = 0  # By the bidder's clock.
    state: Literal["uploading", "downloading", "ready"] = "uploading"
    contract: Contract | None = None
    encoded_order: bytes = b""
    hub_files: tuple[HubFile, ...] = ()
    blob_sizes: dict[str, int] | None = None  # A queued job's data by CID, once it is stored.
    arriving_until_s: float = 0.0  # Later jobs in the queue do not pass this one before that time.
    last_fitted_s: float = field(default_factory=trio.current_time)  # When the node last had slots for it.
    timeouts: int = 0  # How many trials were too slow.
    ending: tuple[QueueEnding, str] | None = None  # Why the job was aborted.
    trial_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    _scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    def set_order(self, encoded_order: bytes) -> None:
        self.encoded_order = encoded_order
        self.hub_files = tuple(decode_order(encoded_order).hub_files)

    def abort(self, ending: QueueEnding, reason: str) -> None:
        self.ending = ending, reason
        self._scope.cancel()

    @contextmanager
    def abortable(self) -> Iterator[None]:
        """Raise Unfit if the job is aborted before or within this block. The start of a contract must lie outside."""
        self._raise_if_aborted()
        with trio.CancelScope() as self._scope:
            yield
        self._raise_if_aborted()

    def _raise_if_aborted(self) -> None:
        if self.ending is not None:
            raise Unfit(Reason.DRAINING, self.ending[1])

    def classify(self, error: CyxError) -> tuple[Unfit, QueueEnding]:
        """Return how a failure declines the award, and how it closes the contract if that has started.

        Both tell the buyer whether another node could succeed.
        """
        text = str(error)
        match error:
            case Unfit():
                return error, "order" if error.reason in (Reason.ORDER, Reason.FEE) else "node"
            case HubFailed() if self.award.announce.access:
                return Unfit(Reason.GATED, text), "gated"
            case HubFailed():
                return Unfit(Reason.MODEL, text), "hub"
            case ChainReset() | DeviceFailed():
                return Unfit(Reason.DRAINING, text), "node"
            case LocalError() if isinstance(error, DiskFull) or error.field == "disk" or self.state != "ready":
                return Unfit(Reason.DISK, text), "node"
            case LocalError():  # Only the trial can find that an order is invalid.
                return Unfit(Reason.ORDER, text, blamed=True), "order"
            # A conversation has had no prompt yet, so its buyer cannot be at fault.
            case ExecutionFailed() if not traits(self.award.announce.kind).is_interactive:
                return Unfit(Reason.ORDER, text), "order" if isinstance(error, OrderAtFault) else "node"
            case _:  # For example, the chain has not answered.
                return Unfit(Reason.DRAINING, text), "node"
