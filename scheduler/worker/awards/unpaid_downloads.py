"""Downloads the hub files of awards that have no contract yet, as on an open network.

Naming a file costs a stranger nothing, and a failed download is never held against the buyer. So the node limits the
downloads themselves: their number, their duration, and the bytes per day that lead to no contract.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.evidence.ranking import MB, AwardAudit, fetch_ms, slow_download_ms
from ....protocol.hub import HubFile
from ....protocol.limits.data import UNPAID_BYTES_PER_DAY, UNPAID_DOWNLOADS_MAX
from ....protocol.limits.trade import IGNORED_MAX
from ....protocol.messages.trade import Reason
from ....protocol.ports.hub import HubFailed, HubUnavailable
from ....protocol.units import JobId, NodeId
from ...data.hub import on_received
from ...data.weights import JobWeights
from ..bidding.quoting import Unfit
from .allowance import DailyAllowance


@dataclass(slots=True)
class UnpaidDownloads:
    """The running downloads (`awards`) of one node, and their budget."""

    awards: dict[JobId, AwardAudit] = field(default_factory=dict)
    unproven_buyers: BoundedDict[NodeId, None] = field(default_factory=lambda: BoundedDict(IGNORED_MAX))
    """The buyers whose last download led to no contract. No slot stays idle while their next job's data arrives."""
    _charges: BoundedDict[JobId, int] = field(default_factory=lambda: BoundedDict(IGNORED_MAX))
    _allowance: DailyAllowance = field(default_factory=lambda: DailyAllowance(UNPAID_BYTES_PER_DAY))

    async def fetch(self, weights: JobWeights, award: AwardAudit, files: Sequence[HubFile]) -> None:
        """Download an award's hub files, which stay reserved under its job id.

        The download goes on if the buyer stops waiting, so that its next attempt finds the files.
        """
        missing_bytes = weights.missing_bytes(files)
        if missing_bytes and len(self.awards) >= UNPAID_DOWNLOADS_MAX:
            raise Unfit(Reason.BUSY, f"this node already downloads weights for {len(self.awards)} jobs")
        if missing_bytes and self._allowance.is_exhausted:
            limit = f"{UNPAID_BYTES_PER_DAY // MB} MB a day"
            raise Unfit(Reason.DOWNLOAD_LIMIT, f"this node has reached its limit for unpaid downloads, {limit}")
        self.awards[award.job] = award
        token = on_received.set(partial(self._charge, award.job))
        try:
            await _download(weights, award, files)
        finally:
            on_received.reset(token)
            del self.awards[award.job]

    def record_contract(self, award: AwardAudit) -> None:
        """Return a download's bytes to the budget, since its contract has started."""
        self._allowance.spend(-self._charges.pop(award.job, 0))
        self.unproven_buyers.pop(award.requester, None)

    def _charge(self, job: JobId, count: int) -> None:
        self._charges[job] = self._charges.get(job, 0) + count
        self._allowance.spend(count)


async def _download(weights: JobWeights, award: AwardAudit, files: Sequence[HubFile]) -> None:
    """Download the files in time. Another node may reach a hub that sends us nothing, so that is not waited for."""
    missing_bytes = weights.missing_bytes(files)
    timeout_s = (fetch_ms(award.announce, award.bid) + slow_download_ms(award.announce)) / 1_000
    with trio.move_on_after(timeout_s):
        try:
            return await weights.fetch(award.job, files, wait=False)
        except HubUnavailable:
            if weights.missing_bytes(files) >= missing_bytes:
                raise
        return await weights.fetch(award.job, files)
    raise HubFailed(f"timeout: the weights were not downloaded from the hub within {timeout_s:.0f} s")
