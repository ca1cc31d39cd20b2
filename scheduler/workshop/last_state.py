"""The last state of an unfinished training, kept in the worker's store for as long as its result.

The next stage begins there. A buyer that was away while the claim was judged and paid would otherwise have to buy the
same steps again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from ...protocol.order import TrainOrder, decode_order
from ...protocol.tree import STATE, Part, ShownState
from ...protocol.units import JobId
from ..deal.cases import Case, Cases, StoredState


def is_owed(case: Case) -> bool:
    """Whether the claim leaves a rest, and its last state is not stored yet."""
    order, claim = decode_order(case.order), case.claim
    unfinished = isinstance(order, TrainOrder) and claim is not None and claim.units < order.units
    return unfinished and not case.fault and case.last_state is None


async def store_last_state(cases: Cases, job: JobId, show: Callable[[int, Part], Awaitable[ShownState | None]]) -> None:
    """Raises LocalError when the disk is full, and what `show` raises."""
    case, cids = cases.of(job), list[str]()
    assert case.claim is not None
    for part in STATE:
        if (shown := await show(case.claim.units, part)) is None:
            return
        data = shown.parts[part]
        cids.append(await cases.office.data.store.put(data, until_ms=case.until_ms) if len(data) else "")
    assert shown is not None
    cases.put(job, replace(cases.of(job), last_state=StoredState(tuple(cids), shown.hashes, shown.proof)))


async def show_last_state(cases: Cases, job: JobId, leaf: int, part: Part, slices: bytes) -> ShownState | None:
    """A whole part of it; None for any other question."""
    case = cases.get(job)
    if case is None or case.last_state is None or case.claim is None:
        return None
    if leaf != case.claim.units or part not in STATE or slices:
        return None
    cid = case.last_state.cids[STATE.index(part)]
    data = await cases.office.data.store.view(cid) if cid else b""
    return None if data is None else ShownState({part: data}, case.last_state.hashes, case.last_state.proof)
