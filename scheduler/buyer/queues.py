"""Finds out what waits at the providers of a network with a member list."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from ...protocol.contract.accounts import Contract
from ...protocol.errors import RemoteError, TransientError
from ...protocol.limits.job import QUEUE_ASKED_S
from ...protocol.limits.trade import QUEUE_LISTED_MAX
from ...protocol.messages.presence import Capability
from ...protocol.messages.queue import QueueList, QueueRequest
from ...protocol.units import JobId, NodeId
from ..peers.service import PresenceService
from ..wire.protocols import QUEUE
from ..wire.wire import Wire


async def ask_queue(wire: Wire, node: NodeId, job: JobId | None = None) -> QueueList | None:
    """Return a node's queue, or only one job of it. Returns None if the node does not answer."""
    try:
        return (await wire.ask(node, QUEUE, QueueRequest(job=job), QueueList, within_s=QUEUE_ASKED_S)).message
    except (RemoteError, TransientError):
        return None


def slot_count(offer: Capability) -> int:
    slots = sum(group.slots for group in offer.hardware if group.kind == offer.device)
    return min(max(1, slots), QUEUE_LISTED_MAX)


async def can_start_now(presence: PresenceService, node: NodeId, slots: int) -> bool:
    """Ask a node whether it has this many free slots, and no job that waits for them."""
    if not await presence.exchange.ask(node, within_s=QUEUE_ASKED_S) or (offer := presence.alive().get(node)) is None:
        return False
    queue = await ask_queue(presence.wire, node)
    groups = [group for group in offer.hardware if group.kind == offer.device]
    usable_slots = slot_count(offer) - sum(group.paused for group in groups)
    if queue is None:
        return usable_slots - sum(group.busy for group in groups) >= slots
    taken_slots = sum(len(entry.slots) or entry.state in ("uploading", "queued", "paused") for entry in queue.entries)
    return not queue.paused and usable_slots - taken_slots >= slots


def remaining_slots(contract: Contract) -> int:
    """Return the time that was bid for a contract's unpaid work, in slots of the chain."""
    terms = contract.terms
    return terms.work_slots * (terms.units - contract.paid_units) // terms.units


def own_backlogs_ms(
    contracts: Iterable[Contract], offers: Mapping[NodeId, Capability], slot_ms: int
) -> dict[NodeId, int]:
    """Return how long a buyer's own contracts will keep each node busy at least, whatever start that node bids.

    The oldest contract on each slot is left out, since it may be about to end.
    """
    by_worker = defaultdict[NodeId, list[Contract]](list)
    for contract in sorted(contracts, key=lambda contract: contract.terms.number):
        if contract.worker in offers and contract.terms.instalment and not (contract.closed or contract.notice_slot):
            by_worker[contract.worker].append(contract)
    backlogs = {}
    for node, open_contracts in by_worker.items():
        slots = slot_count(offers[node])
        backlogs[node] = slot_ms * sum(map(remaining_slots, open_contracts[slots:])) // slots
    return backlogs


def expected_wait_ms(queue: QueueList, home: str, slots: int) -> int | None:
    """Estimate the wait of a home's next job at a node, or return None if that is unknown.

    Nobody knows when a script ends, and a pause may have no known end either. Homes take turns, so the job passes those
    of a home that has many more.
    """
    if queue.paused and queue.resumes_at_ms is None:
        return None
    entries = [entry for entry in queue.entries if entry.slots or entry.position]
    turns = 1 + sum(entry.home == home for entry in entries)
    counts = Counter[str]()
    busy_slots = sum(max(1, len(entry.slots)) for entry in entries)
    slots = min(slots, busy_slots + 1)  # A node can claim any number, and more would not change the result.
    free_at_ms: list[float] = [queue.resumes_at_ms or 0] * slots
    for entry in entries:
        counts[entry.home] += 1
        if entry.position and counts[entry.home] > turns:
            break
        free_at_ms += [math.inf if entry.ends_at_ms is None else entry.ends_at_ms] * max(1, len(entry.slots))
    starts_at_ms = sorted(free_at_ms)[-slots]
    return None if starts_at_ms == math.inf else max(0, int(starts_at_ms) - queue.sent_at_ms)
