"""Keeps the loss of every step and all evaluations of a contract, for as long as the contract's record.

Progress reports and claims hold only samples. The buyer reads this log while the job runs, or whenever it returns.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from ....protocol.envelope import codec
from ....protocol.envelope.identity import verify
from ....protocol.errors import LocalError, Refusal
from ....protocol.limits import deal as limits
from ....protocol.messages.deal import Moment
from ....protocol.messages.metrics import MetricsAnswer, MetricsPage, MetricsRequest, permit_message
from ....protocol.ports.machine import Journal
from ....protocol.units import JobId, NodeId
from ...contract.records import ContractStore
from ...contract.retention import METRICS_PAGES

_REQUEST_MAX_BYTES = 256


class MetricsLog:
    """Appends one contract's metrics to the journal in pages. After a restart, later pages may repeat some steps."""

    def __init__(self, journal: Journal, job: JobId) -> None:
        self._journal = journal
        self._job = job
        self._page_count = sum(1 for _ in journal.items(METRICS_PAGES + job))
        self._written_s = trio.current_time()
        self._losses = bytearray()
        self._last_step = 0  # the step of the last entry in `_losses`
        self._moments: list[Moment] = []
        self._step_time_us = 0

    def add(self, moment: Moment, losses: bytes, step_time_us: int) -> None:
        """Log the progress at one step. `losses` are those of the steps up to it."""
        if 0 < (count := len(losses) // 4) <= moment.step:
            is_consecutive = moment.step - count == self._last_step
            if self._losses and (not is_consecutive or len(self._losses) // 4 + count > limits.LOSSES_MAX):
                self.flush()
            self._losses += losses[: 4 * count]
            self._last_step = moment.step
        if self._moments and not (self._moments[-1].validation_micro or self._moments[-1].epoch_micro):
            self._moments.pop()
        self._moments.append(moment)
        self._step_time_us = step_time_us
        is_due = trio.current_time() >= self._written_s + limits.METRICS_INTERVAL_S
        if is_due or not moment.step or len(self._moments) == limits.MOMENTS_MAX:
            self.flush()

    def flush(self) -> None:
        """Write the pending metrics as one page."""
        if not self._moments:
            return
        first_step = self._last_step - len(self._losses) // 4
        page = MetricsPage(first_step, bytes(self._losses), self._step_time_us, tuple(self._moments))
        with suppress(LocalError):  # A full disk must not end the work.
            self._journal.note(_page_key(self._job, self._page_count), codec.encode(page))
            self._page_count += 1
        self._losses.clear()
        self._moments.clear()
        self._written_s = trio.current_time()


async def serve_metrics(records: ContractStore, peer: NodeId, payload: bytes) -> bytes:
    """Answer a MetricsRequest of a contract's buyer, or of a key that has its permit."""
    request = codec.decode(payload, MetricsRequest, max_bytes=_REQUEST_MAX_BYTES)
    job = JobId(request.job)
    record = records.get(job)
    is_allowed = record is not None and (
        record.requester == peer or verify(record.requester, permit_message(job, peer), request.permit or b"")
    )
    if not is_allowed:
        raise Refusal("this node holds no metrics of such a contract", peer=peer)
    pages: list[bytes] = []
    size = 0
    while page := records.chain.party.journal.get(_page_key(job, request.page + len(pages))):
        size += len(page)
        if len(pages) == limits.METRICS_PAGES_MAX or size > limits.METRICS_PAGES_MAX_BYTES:
            break
        pages.append(page)
    return codec.encode(MetricsAnswer(tuple(pages), has_more=bool(page)))


def _page_key(job: JobId, number: int) -> bytes:
    return METRICS_PAGES + job + number.to_bytes(8, "big")
