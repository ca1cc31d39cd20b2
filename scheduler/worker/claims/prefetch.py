"""Asks the jurors of a small group to download a job's frozen weights while the worker computes."""

from __future__ import annotations

from contextlib import suppress

import trio

from ....protocol.contract.accounts import Contract
from ....protocol.contract.draw import JURORS_MAX
from ....protocol.errors import RemoteError, TransientError
from ....protocol.limits.data import PREFETCH_INTERVAL_S
from ....protocol.messages.deal import PrefetchRequest
from ...contract.records import ContractStore
from ...wire.protocols import PREFETCH
from .readiness import registered_jurors


async def request_no_prefetches(records: ContractStore, contract: Contract) -> None:
    """Ask nobody, since a stranger downloads nothing before it is drawn."""


async def request_prefetches(records: ContractStore, contract: Contract) -> None:
    """Send the requests until cancelled, so that a juror that was busy or has restarted also gets one.

    The jurors are asked only if all of them fit on the jury, so none learns more than a claim would show it.
    """
    wire = records.chain.party.wire
    job = contract.job
    if not (contract.terms.min_jury and records.of(job).frozen_weights):
        return
    request = wire.seal(PrefetchRequest(job=job))
    try:
        while True:
            jurors = await registered_jurors(records.chain, contract)
            records.expected_jurors[job] = jurors if len(jurors) <= JURORS_MAX else set()
            for juror in sorted(records.expected_jurors[job]):
                with suppress(RemoteError, TransientError):  # Such a juror downloads the weights when it is summoned.
                    await wire.deliver(juror, PREFETCH, request)
            await trio.sleep(PREFETCH_INTERVAL_S)
    finally:
        records.expected_jurors.pop(job, None)
