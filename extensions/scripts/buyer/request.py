"""Builds the request for a script job."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from ....protocol.errors import LocalError
from ....protocol.limits.trade import REFERENCE_MFLOP_PER_S
from ....protocol.order import ScriptOrder
from ....protocol.slots import SLOT_MEMORY_MIN_MB
from ....scheduler.buyer.request import JobRequest, OrderSize
from ....scheduler.buyer.terms import JobTerms


def script_request(
    order: ScriptOrder, blobs: Mapping[str, bytes | memoryview], terms: JobTerms, secrets: Mapping[str, str]
) -> JobRequest:
    """Return the request for a script. Raises LocalError if its terms ask for jurors.

    Its work is unknown, but limits how long a bid may take. So it is that of a CPU core during the time limit.
    """
    if terms.min_jurors:
        raise LocalError("is not possible, since no juror can verify a script", field="min_jurors", fix="leave it out")
    size = OrderSize(
        work_mflop=order.time_limit_s * REFERENCE_MFLOP_PER_S,
        state_bytes=0,
        memory_mb=terms.min_memory_mb or SLOT_MEMORY_MIN_MB,
    )
    return JobRequest(order, size, replace(terms, no_jury=True, min_jury=0), blobs=blobs, secrets=secrets)
