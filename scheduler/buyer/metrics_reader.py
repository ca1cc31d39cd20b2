"""Reads a worker's metrics log, which has the steps that progress reports skip or that the buyer has missed.

The worker keeps a job's metrics as long as the result, and `job result` fetches those of a detached job. If the worker
does not answer by then, the gaps are filled from its claims.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from ...protocol.contract.accounts import Contract
from ...protocol.envelope import codec
from ...protocol.errors import CyxError, RemoteError
from ...protocol.limits import deal as limits
from ...protocol.messages.metrics import MetricsAnswer, MetricsPage, MetricsRequest
from ...protocol.ports.transport import Transport
from ...protocol.units import base58
from ..wire.protocols import METRICS

_ANSWER_MAX_BYTES = limits.METRICS_PAGES_MAX_BYTES + 8 * limits.METRICS_PAGES_MAX
log = structlog.get_logger()


class MetricsReader:
    """Passes one contract's pages to `on_page`. `steps` are those that it may mention.

    A failure never affects the job. If the worker is offline, the claims' samples remain. A transport that does not
    have the buyer's key needs a `permit`: see `MetricsRequest`.
    """

    def __init__(
        self,
        transport: Transport,
        contract: Contract,
        steps: range,
        on_page: Callable[[MetricsPage], None],
        permit: bytes | None = None,
    ) -> None:
        self._transport = transport
        self._contract = contract
        self._steps = steps
        self._on_page = on_page
        self._permit = permit
        self._page_count = 0
        self._reading = trio.Lock()
        self._entries_left = limits.METRICS_ENTRIES_PER_STEP * (contract.terms.units + 1)
        self._progressed = trio.Event()

    def note_progress(self) -> None:
        self._progressed.set()

    async def follow(self) -> None:
        """Read new pages whenever the worker has made progress, at a limited rate, until cancelled."""
        while True:
            await self._progressed.wait()
            self._progressed = trio.Event()
            await self.catch_up()
            await trio.sleep(limits.METRICS_INTERVAL_S)

    async def catch_up(self) -> None:
        """Read to the end of the log, for at most METRICS_READ_S."""
        try:
            with trio.move_on_after(limits.METRICS_READ_S):
                async with self._reading:
                    has_more = True
                    while has_more and self._entries_left > 0:
                        has_more = await self._read_pages()
        except CyxError as error:
            log.info("could not read the worker's metrics", job=base58(self._contract.job), cause=str(error))

    async def _read_pages(self) -> bool:
        """Make one request, and return whether the log has more pages."""
        contract = self._contract
        request = codec.encode(MetricsRequest(job=contract.job, page=self._page_count, permit=self._permit))
        response = await self._transport.request(contract.worker, METRICS, request, timeout_s=limits.REPORT_S)
        answer = codec.decode(response, MetricsAnswer, max_bytes=_ANSWER_MAX_BYTES)
        for encoded_page in answer.pages:
            page = codec.decode(encoded_page, MetricsPage, max_bytes=limits.METRICS_PAGES_MAX_BYTES)
            self._check(page)
            self._on_page(page)
            self._page_count += 1
            await trio.lowlevel.checkpoint()
        return answer.has_more and bool(answer.pages)

    def _check(self, page: MetricsPage) -> None:
        loss_count = len(page.losses) // 4
        self._entries_left -= 1 + loss_count + len(page.moments)
        steps = [moment.step for moment in page.moments]
        if loss_count:
            steps += [page.first_step, page.first_step + loss_count]
        if self._entries_left < 0 or not all(step in self._steps for step in steps):
            self._entries_left = 0
            raise RemoteError("the metrics log does not fit the contract's steps", peer=self._contract.worker)
