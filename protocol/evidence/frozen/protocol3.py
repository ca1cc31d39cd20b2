"""Protocol version 3, as far as a receipt depends on it: contracts are paid in instalments, and bids exclude the fees.

Until this version is released, a change to ranking, terms or pools in the live code is repeated here with literal
constants; tests/unit/protocol/evidence/test_frozen.py compares the two. After the release this file never changes.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated

from msgspec import Meta

from ...envelope.identity import verify
from ...errors import RemoteError
from . import protocol1, protocol2
from .protocol1 import AuditedAward, Award, Signed, Uint32, Unsigned, pool_id
from .protocol2 import BF16_POOLS, LARGE_POOLS

AWARD, APPROVAL, ACCEPTANCE = 1, 2, 3  # kinds of statement that the Solana program checks
SIGNERS_MAX = 4  # a majority of the largest jury
PROGRAM_POOLS = BF16_POOLS | LARGE_POOLS | {pool_id("float32")}


class Announce(protocol2.Announce, frozen=True, kw_only=True):
    fee: Unsigned = 0  # no longer announced: it follows from the bid
    judged_mb: Uint32
    hub_mb: Uint32 = 0
    saved_mb: Uint32 = 0
    cost_limit: Unsigned
    juror_memory_mb: Uint32
    min_jury: Annotated[int, Meta(ge=0, le=7)]
    quorum: Annotated[int, Meta(ge=0, le=3)] = 0
    instalment_s: Annotated[int, Meta(ge=1, le=2**53)]
    judging_slots: Uint32


class Bid(protocol1.Bid, frozen=True):
    upload_ms: Unsigned = 0


class ClaimFile(protocol1.ClaimFile, frozen=True):
    units: Uint32
    previous: bytes = b""
    state: str = ""
    fault: str = ""


@dataclass(frozen=True, slots=True)
class Terms(protocol1.Terms):
    """`price` includes the jurors' fees, and `slots` is the judging time of one claim."""

    instalment: int
    min_jury: int
    work_price: int
    work_slots: int
    judged_mflop: int
    fetch_mb: int
    quorum: int = 0

    def packed(self) -> bytes:
        """The bytes that the buyer signs."""
        return struct.pack(
            "<Q32s32sQQ3I2HIQQIQI", self.number, self.pool, self.spec_hash, self.price, self.fee, self.units,
            self.instalment, self.memory_mb, self.min_jury, self.quorum, self.slots, self.last_slot,
            self.work_price, self.work_slots, self.judged_mflop, self.fetch_mb,
        )  # fmt: skip


def statement(kind: int, network: bytes, job: bytes, worker: bytes, content: bytes) -> bytes:
    """The 40 bytes that a buyer or juror signs for the Solana program. `network` is genesis hash and program id."""
    return b"CYX3" + struct.pack("<I", kind) + sha256(network + job + worker + content).digest()


class Rules(protocol2.Rules):
    """Derives instalments, fee, judging time and price from the announced sizes and the bid."""

    version = 3

    def open_announce(self, raw: bytes, genesis: bytes) -> Signed[protocol1.Announce]:
        opened = self.open(raw, genesis, Announce)
        return Signed(opened.sender, opened.message)

    def open_bid(self, raw: bytes, genesis: bytes) -> Signed[protocol1.Bid]:
        opened = self.open(raw, genesis, Bid)
        return Signed(opened.sender, opened.message)

    def cost(self, announce: protocol1.Announce, bid: protocol1.Bid) -> int:
        """As before, but of the price with the fees."""
        record = bid.done + bid.failed + 1_000_000_000
        time_cost = announce.worth_micro_per_s * (bid.starts_in_ms + bid.work_ms) // 1_000
        return self.terms(announce, bid, 0).price * (2 * record - bid.done) // record + time_cost

    def counts(self, announce: protocol1.Announce, bid: protocol1.Bid) -> bool:
        """Within both price limits, at most ten times slower than the pool's slowest node, and up to three hours more
        for transfers."""
        assert isinstance(announce, Announce) and isinstance(bid, Bid)
        transfers_s = min(10_800, announce.data_mb // 10 + 61 * max(0, announce.state_mb - 1) + 6 * announce.saved_mb)
        longest_ms = max(60_000, 10_000 * announce.work_mflop // _slowest(announce)) + 1_000 * transfers_s
        if not bid.upload_ms <= bid.work_ms <= longest_ms or bid.price > announce.price_limit:
            return False
        return self.terms(announce, bid, 0).price <= announce.cost_limit

    def terms(self, announce: protocol1.Announce, bid: protocol1.Bid, last_slot: int) -> Terms:
        assert isinstance(announce, Announce) and isinstance(bid, Bid)
        units = min(max(1, announce.tokens), 2**32 - 1) if announce.kind == "infer" else announce.units
        work_ms = max(0, bid.work_ms - bid.upload_ms)
        count = _instalments(announce, work_ms, bid.upload_ms)
        min_jury = 0 if announce.kind == "converse" else announce.min_jury
        fetch_mb = _fetch_mb(announce, count)
        fee = _fee(announce, bid.price, fetch_mb) if min_jury else 0
        judging_ms = _judging_ms(announce, bid.upload_ms, announce.judged_mb)
        return Terms(
            number=announce.number,
            pool=announce.pool,
            spec_hash=announce.spec_hash,
            price=max(bid.price, _up(90 * bid.price + 100 * count * SIGNERS_MAX * fee, 99)),
            fee=fee,
            units=units,
            memory_mb=announce.juror_memory_mb,
            slots=min(6_480_000, announce.judging_slots + 2 * judging_ms // announce.slot_ms),
            last_slot=last_slot,
            instalment=0 if announce.kind == "converse" else _up(units, count),
            min_jury=min_jury,
            quorum=max(announce.quorum, min_jury // 2 + 1) if announce.quorum and min_jury else 0,
            work_price=bid.price,
            work_slots=min(2**31 - 1, _up(work_ms, announce.slot_ms)),
            judged_mflop=_judged_share(announce, announce.work_mflop),
            fetch_mb=min(2**31 - 1, fetch_mb),
        )

    def audit(self, raw: bytes, genesis: bytes, program: bytes) -> AuditedAward:
        """Verify an award and everything in it. Raises RemoteError."""
        signed = self.open(raw, genesis, Award)
        award, requester = signed.message, signed.sender
        announced = self.open_announce(award.announce, genesis)
        announce = announced.message
        job = sha256(b"cyx/contract" + requester + struct.pack("<Q", announce.number)).digest()
        if announced.sender != requester or award.job != job:
            raise RemoteError("the award is for a different job than the announcement in it")
        first = dict[bytes, Signed[protocol1.Bid]]()
        for bid in (self.open_bid(one, genesis) for one in award.bids):
            if bid.message.job == job and self.counts(announce, bid.message):
                first.setdefault(bid.sender, bid)
        if award.worker not in first:
            raise RemoteError("the award goes to a node that has no bid in it")
        terms = self.terms(announce, first[award.worker].message, award.last_slot)
        if not verify(
            requester, statement(AWARD, genesis + program, job, award.worker, terms.packed()), award.signature
        ):
            raise RemoteError("the award's signature does not cover its terms")

        def rank(bid: Signed[protocol1.Bid]) -> tuple[int, bytes, bytes]:
            return self.cost(announce, bid.message), sha256(job + bid.sender).digest()[:8], bid.sender

        ranking = tuple(sorted(first.values(), key=rank))
        return AuditedAward(self, job, requester, award.worker, announce, award.turn, terms, ranking)


def _up(dividend: int, divisor: int) -> int:
    return -(-dividend // divisor)


def _slowest(announce: Announce) -> int:
    """The throughput of the pool's slowest node, in MFLOP/s."""
    return 250_000 if announce.pool in LARGE_POOLS else 5_000


def _judged_share(announce: Announce, whole: int) -> int:
    """A juror computes eight units for one claim."""
    return _up(whole * min(announce.units, 8), announce.units)


def _precision_factor(announce: Announce) -> int:
    if announce.pool not in BF16_POOLS:
        return 1
    return 5 if announce.pool in LARGE_POOLS else 2


def _judging_ms(announce: Announce, upload_ms: int, data_mb: int) -> int:
    judged_mflop = _judged_share(announce, announce.work_mflop)
    return upload_ms + 200 * data_mb + 1_000 * judged_mflop * _precision_factor(announce) // _slowest(announce)


def _instalments(announce: Announce, work_ms: int, upload_ms: int) -> int:
    if announce.kind not in ("train", "predict"):
        return 1
    from_peers_mb = max(0, announce.judged_mb - announce.hub_mb)
    each_ms = max(1_000 * announce.instalment_s, _judging_ms(announce, upload_ms, from_peers_mb))
    count = max(1, min((2 * work_ms + each_ms) // (2 * each_ms), announce.units, 1_024))
    return _up(announce.units, _up(announce.units, count))


def _fetch_mb(announce: Announce, instalments: int) -> int:
    states = 3 if announce.kind == "train" and announce.state_mb > 64 else 13
    states = 1 if announce.kind == "predict" else states + 2 * (instalments > 1)
    from_hub = min(announce.hub_mb, announce.judged_mb)
    saved_mb = _up(announce.saved_mb, instalments)
    return states * announce.state_mb + announce.judged_mb - from_hub + _up(from_hub, 8) + saved_mb


def _fee(announce: Announce, work_price: int, fetch_mb: int) -> int:
    on_cpu = 4 * _judged_share(announce, announce.work_mflop)
    if announce.pool in PROGRAM_POOLS:
        least = 0 if announce.pool in LARGE_POOLS else on_cpu
        computing = min(max(_judged_share(announce, work_price), least), 4 * on_cpu)
    else:
        computing = _up(on_cpu, 15)
    return 25_000 + 1_000 * fetch_mb + computing * _precision_factor(announce)
