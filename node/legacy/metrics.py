"""Derives the job and committee metrics of release 0.1.0 from the current contracts and juries."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...scheduler.contract.events import PAID, REFUNDED

if TYPE_CHECKING:
    from ...scheduler.node import Node
    from ..machine import Samples

ROWS = (
    ("jobs_open", "Open contracts of this node, plus the claims that it is verifying."),
    ("jobs_announced_total", "Announced jobs that this node has bid for or declined."),
    ("jobs_won_total", "Contracts that this node has started."),
    ("jobs_handed_over_total", "Contracts that were refunded, which leaves the job to another node."),
    ("jobs_claimed_total", "Claims that this node has sent for its work."),
    ("jobs_settled_total", "Contracts that were paid."),
    ("jobs_failed_total", "Contracts that were not paid, as FAILED. FRAUD is always 0.", "verdict"),
    ("seats_held", "Claims that this node is verifying."),
    ("seats_taken_total", "Verifications that this node has started."),
    ("verdicts_total", "Claims that this node has found valid (ok) or invalid (refuted).", "finding"),
    ("slashed_micro_cyx", "Lifetime losses: deposits, and slashing before release 0.4.0."),
)
"""The metrics, as (name, description, *labels)."""


def first_release_samples(node: Node, current: Samples) -> Samples:
    """Return the samples of release 0.1.0's metrics. `current` holds those of the current metrics."""
    counts = node.party.counts
    verifying = current["cyxnode_verifications_running"][()]
    ended = {ending: counts[f"jobs_ended/{ending}"] for ending in (PAID, REFUNDED)}
    samples: Samples = {
        "cyxnode_jobs_open": {(): current["cyxnode_contracts_open"][()] + verifying},
        "cyxnode_jobs_announced_total": {(): node.bidder.bid_log.announced},
        "cyxnode_jobs_won_total": {(): counts["jobs_started"]},
        "cyxnode_jobs_handed_over_total": {(): ended[REFUNDED]},
        "cyxnode_jobs_claimed_total": {(): counts["claims_sent"]},
        "cyxnode_jobs_settled_total": {(): ended[PAID]},
        "cyxnode_jobs_failed_total": {("FAILED",): ended[REFUNDED], ("FRAUD",): 0},
        "cyxnode_seats_held": {(): verifying},
        "cyxnode_seats_taken_total": {(): counts["verifications_started"]},
        "cyxnode_verdicts_total": {("ok",): counts["verdicts/valid"], ("refuted",): counts["verdicts/invalid"]},
    }
    if "cyxnode_slashed_micro_cyx_total" in current:
        samples["cyxnode_slashed_micro_cyx"] = current["cyxnode_slashed_micro_cyx_total"]
    return samples
