"""Protocol version 2, as far as a receipt depends on it: what differs from version 1.

Until this version is released, a change to ranking, terms or pools in the live code is repeated here with literal
constants; tests/unit/protocol/evidence/test_frozen.py compares the two. After the release this file never changes.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Literal

from msgspec import Meta

from . import protocol1
from .protocol1 import Bid, Signed, Terms, Uint32, pool_id

BF16_POOLS = frozenset({pool_id("bf16"), pool_id("bf16-large")})
LARGE_POOLS = frozenset({pool_id("float32-large"), pool_id("bf16-large")})


class Announce(protocol1.Announce, frozen=True):
    data_mb: Uint32
    state_mb: Uint32
    slot_ms: Annotated[int, Meta(ge=50, le=400)] = 400


class Rules(protocol1.Rules):
    """Adds pools in which jobs are computed in bf16, pools for large jobs, time for transfers, and the slot time."""

    version = 2

    def open_announce(self, raw: bytes, genesis: bytes) -> Signed[protocol1.Announce]:
        opened = self.open(raw, genesis, Announce)
        return Signed(opened.sender, opened.message)

    def counts(self, announce: protocol1.Announce, bid: Bid) -> bool:
        """At most ten times slower than the slowest node of the pool, and up to an hour more for transfers."""
        assert isinstance(announce, Announce)
        speed = 250_000 if announce.pool in LARGE_POOLS else 5_000
        transfers_s = min(3_600, announce.data_mb // 10 + 40 * max(0, announce.state_mb - 1))
        longest_ms = max(60_000, 10_000 * announce.work_mflop // speed) + 1_000 * transfers_s
        return bid.price <= announce.price_limit and bid.work_ms <= longest_ms

    def terms(self, announce: protocol1.Announce, bid: Bid, last_slot: int) -> Terms:
        """Twice the time that was bid and ten minutes, in slots of the length that the announce names."""
        assert isinstance(announce, Announce)
        slots = min(6_480_000, (2 * bid.work_ms + 600_000) // announce.slot_ms)
        return replace(super().terms(announce, bid, last_slot), slots=slots)

    def precision(self, terms: Terms) -> Literal["float32", "bf16"]:
        return "bf16" if terms.pool in BF16_POOLS else "float32"
