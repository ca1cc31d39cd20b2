"""A central matcher, as a model without a network: it knows at once which nodes are free, and never fails."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256

from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.evidence.ranking import ranked
from cyxnode.protocol.limits.trade import UNSOLD_AFTER_S
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.worker.bidding.quoting import Offer, draft_bid
from cyxnode.simulation.world.world import WAITS

from .scenario import BUDGET, Scenario, SoldJob

INTERVAL_S = 5.0
PROMPT_INTERVAL_S = 0.2


@dataclass(frozen=True)
class Overheads:
    """How long a node needs from an award to the start, and how much longer than its bid it then holds the slot."""

    start_s: float = 0.0
    hold_s: float = 0.0


def match(
    scenario: Scenario,
    arrivals_s: Sequence[float],
    free_at_s: list[float],
    overheads: Overheads,
    first_round_s: float,
    interval_s: float,
) -> list[SoldJob]:
    """Give each waiting job the best free node every `interval_s`, oldest job first, and update `free_at_s`.

    A job waits as long as it would in an auction.
    """
    job = JobId(bytes(32))
    announce = Quote(scenario.request(0), price_limit=BUDGET, going_price=BUDGET).announce(1, job, WAITS.judging)
    indices = {NodeId(sha256(b"%d" % index).digest()): index for index in range(scenario.nodes)}
    offers = [Offer(frozenset(["train"]), 0, 0, "", node.mflop_per_s, node.rate) for node in scenario.machines]
    bids = [Signed(node, draft_bid(job, announce, offers[index], None), b"") for node, index in indices.items()]
    ranking = [(indices[bid.sender], bid.message) for bid in ranked(job, announce, bids)]
    assert len(ranking) == scenario.nodes
    sold_jobs = []
    now_s = first_round_s
    for arrival_s in arrivals_s:
        while now_s < arrival_s or (min(free_at_s) > now_s and now_s <= arrival_s + UNSOLD_AFTER_S):
            now_s += interval_s
        if now_s <= arrival_s + UNSOLD_AFTER_S:
            index, bid = next((index, bid) for index, bid in ranking if free_at_s[index] <= now_s)
            start_s = now_s + overheads.start_s
            free_at_s[index] = start_s + (bid.work_ms - bid.upload_ms) / 1_000 + overheads.hold_s
            sold_jobs.append(SoldJob(bid.price, start_s - arrival_s, now_s - arrival_s))
    return sold_jobs
