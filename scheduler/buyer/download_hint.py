"""Tells the provider that will probably get a fine-tuning which model it needs, before the job has been captured.

The buyer sends no hint for `--estimate`, a dry run, `--upload-base`, or an adapter without `--revision`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from ...protocol.contract.statements import FLOAT32
from ...protocol.messages.hosting import DownloadHint
from ...protocol.messages.presence import Capability
from ...protocol.units import NodeId
from ..wire.protocols import DOWNLOAD_HINT
from .pricing import Pricing
from .terms import JobTerms


def likely_worker(offers: Mapping[NodeId, Capability], terms: JobTerms) -> NodeId | None:
    """Return the fastest provider with a free slot that the terms admit. A queued job downloads while it waits."""
    throughputs = {
        node: offer.mflop_per_s
        for node, offer in offers.items()
        if terms.sellers.admit(node)
        and not offer.judge_only
        and terms.region in ("", offer.region)
        and terms.device in ("", offer.device)
        and any(group.busy + group.paused < group.slots for group in offer.hardware if group.kind == offer.device)
    }
    return max(sorted(throughputs), key=throughputs.__getitem__, default=None)


async def send_download_hint(buyer: Pricing, hint: DownloadHint, terms: JobTerms) -> None:
    """Send the hint to one provider, if the network is a group. Raises CyxError."""
    if not buyer.party.policy.is_group:
        return
    terms = replace(terms, sellers=await buyer.resolve(terms.sellers))
    if not buyer.presence.exchange.is_fresh(FLOAT32):
        await buyer.presence.exchange.survey(FLOAT32)
    offers = buyer.presence.alive(FLOAT32)
    node = likely_worker(offers, terms)
    if node is not None:
        await buyer.party.wire.deliver(node, DOWNLOAD_HINT, buyer.party.wire.seal(hint))
