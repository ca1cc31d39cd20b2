"""Protocol version 1, as far as a receipt depends on it. Released: never change this file.

The message types declare only the fields that verification reads. Other fields are covered by the envelope's signature
and are skipped, so a later version that adds a field can reuse these types.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated, Generic, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from ...envelope.identity import KeyPair, verify
from ...errors import RemoteError

M = TypeVar("M", bound=Struct)
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]
Unsigned = Annotated[int, Meta(ge=0, le=2**53)]
Uint32 = Annotated[int, Meta(ge=0, le=2**32 - 1)]

EVIDENCE_MAX_BYTES = 256 * 1024
AWARD, RIGHT, FALSE, OVERLOOKED = 1, 2, 3, 4  # kinds of statement that the Solana program checks


class Envelope(Struct, frozen=True, forbid_unknown_fields=True):
    version: int
    kind: Annotated[str, Meta(max_length=32)]
    sender: Bytes32
    body: bytes
    signature: bytes


class Announce(Struct, frozen=True):
    number: Annotated[int, Meta(ge=1, le=2**53)]
    kind: Literal["train", "predict", "infer", "converse"]
    pool: Bytes32
    spec_hash: Bytes32
    units: Annotated[int, Meta(ge=1, le=2**32 - 1)]
    work_mflop: Unsigned
    memory_mb: Uint32
    price_limit: Unsigned
    fee: Unsigned
    worth_micro_per_s: Unsigned
    tokens: Unsigned


class Bid(Struct, frozen=True):
    job: Bytes32
    price: Unsigned
    starts_in_ms: Uint32
    work_ms: Unsigned
    done: Unsigned
    failed: Unsigned


class Award(Struct, frozen=True):
    job: Bytes32
    announce: bytes
    worker: Bytes32
    turn: Uint32
    last_slot: Unsigned
    signature: bytes
    bids: Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=64)]


class ClaimFile(Struct, frozen=True):
    spec_hash: Bytes32
    charged: Uint32
    root: Bytes32
    losses: bytes
    result: Annotated[str, Meta(max_length=128, pattern=r"^b[a-z2-7]{20,120}\Z")]
    result_bytes: Unsigned
    ended: str


class Opinion(Struct, frozen=True):
    draw: Uint32
    kind: Annotated[int, Meta(ge=0, le=255)]
    signature: bytes


class AcceptAnswer(Struct, frozen=True):
    job: Bytes32
    units: Uint32
    signature: bytes


class Answered(Struct, frozen=True):
    job: Bytes32
    number: Uint32
    outcome: str
    prompt_tokens: Uint32
    generated_tokens: Uint32
    units: Uint32
    digest: Bytes32


class ConversationOrder(Struct, frozen=True):
    kind: Literal["conversation"]
    model: Bytes32
    prompt_units: Uint32
    generated_units: Uint32


@dataclass(frozen=True, slots=True)
class Signed(Generic[M]):
    """A message whose envelope signature has been verified."""

    sender: bytes
    message: M


@dataclass(frozen=True, slots=True)
class Terms:
    """What the buyer signs in an award, in the order in which it is signed."""

    number: int
    pool: bytes
    spec_hash: bytes
    price: int
    fee: int
    units: int
    memory_mb: int
    slots: int
    last_slot: int


@dataclass(frozen=True, slots=True)
class AuditedAward:
    """An award recomputed from its signed bids. `ranking` has the best bid first."""

    rules: Rules
    job: bytes
    requester: bytes
    worker: bytes
    announce: Announce
    turn: int
    terms: Terms
    ranking: tuple[Signed[Bid], ...]

    @property
    def place(self) -> int:
        """The worker's position in the ranking, from 0."""
        return next(place for place, bid in enumerate(self.ranking) if bid.sender == self.worker)

    @property
    def fault(self) -> str:
        """How the buyer broke the auction's rules; empty if it did not. It affects neither contract nor payment."""
        if self.turn == self.place:
            return ""
        return f"the winner's bid ranks {self.place + 1}., and the award says {self.turn + 1}."


def decode(data: bytes, kind: type[M]) -> M:
    """Parse untrusted MessagePack. Encoding it again must give the same bytes, which rules out repeated keys."""
    if len(data) > EVIDENCE_MAX_BYTES:
        raise RemoteError(f"{kind.__name__}: {len(data)} bytes, at most {EVIDENCE_MAX_BYTES} are allowed")
    try:
        message = msgspec.msgpack.decode(data, type=kind)
        canonical = msgspec.msgpack.encode(msgspec.msgpack.decode(data)) == data
    except (ValueError, TypeError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
        raise RemoteError(f"{kind.__name__}: {str(error)[:200]}") from None
    if not canonical:
        raise RemoteError(f"{kind.__name__}: not in canonical encoding")
    return message


def pool_id(name: str) -> bytes:
    return sha256(b"cyx/pool" + name.encode()).digest()


def statement(kind: int, draw: int, network: bytes, job: bytes, worker: bytes, content: bytes) -> bytes:
    """The 40 bytes that a buyer or juror signs for the Solana program. `network` is genesis hash and program id."""
    return b"CYX2" + struct.pack("<BBH", kind, draw, 0) + sha256(network + job + worker + content).digest()


class Rules:
    """Envelopes, bid ranking and contract terms. A later version subclasses this and overrides what it changes."""

    version = 1

    def open(self, raw: bytes, genesis: bytes, kind: type[M]) -> Signed[M]:
        """Verify an envelope of this version that holds a `kind`. Raises RemoteError."""
        envelope = decode(raw, Envelope)
        if envelope.version != self.version:
            raise RemoteError(f"expected protocol version {self.version}, got {envelope.version}")
        if envelope.kind != kind.__name__:
            raise RemoteError(f"expected {kind.__name__}, got {envelope.kind}")
        if not verify(envelope.sender, self._signed_bytes(genesis, envelope.kind, envelope.body), envelope.signature):
            raise RemoteError(f"{envelope.kind}: the signature is wrong, or for another network")
        return Signed(envelope.sender, decode(envelope.body, kind))

    def seal(self, key: KeyPair, genesis: bytes, message: AcceptAnswer) -> bytes:
        """The buyer's acceptance is the one envelope that is made when a receipt is written."""
        kind, body = type(message).__name__, msgspec.msgpack.encode(message)
        signature = key.sign(self._signed_bytes(genesis, kind, body))
        return msgspec.msgpack.encode(Envelope(self.version, kind, key.node_id, body, signature))

    def _signed_bytes(self, genesis: bytes, kind: str, body: bytes) -> bytes:
        return b"cyx/%d/" % self.version + genesis + bytes([len(kind)]) + kind.encode() + body

    def open_announce(self, raw: bytes, genesis: bytes) -> Signed[Announce]:
        return self.open(raw, genesis, Announce)

    def open_bid(self, raw: bytes, genesis: bytes) -> Signed[Bid]:
        return self.open(raw, genesis, Bid)

    def cost(self, announce: Announce, bid: Bid) -> int:
        """The price in micro-CYX, raised by the bidder's failures and by what its time is worth to the buyer."""
        record = bid.done + bid.failed + 1_000_000_000
        time_cost = announce.worth_micro_per_s * (bid.starts_in_ms + bid.work_ms) // 1_000
        return bid.price * (2 * record - bid.done) // record + time_cost

    def counts(self, announce: Announce, bid: Bid) -> bool:
        """Whether a bid can win: within the price limit, and at most ten times slower than 5 GFLOP/s."""
        return bid.price <= announce.price_limit and bid.work_ms <= max(60_000, 2 * announce.work_mflop)

    def terms(self, announce: Announce, bid: Bid, last_slot: int) -> Terms:
        return Terms(
            number=announce.number,
            pool=pool_id("float32") if announce.kind == "converse" else announce.pool,
            spec_hash=announce.spec_hash,
            price=bid.price,
            fee=announce.fee,
            units=min(max(1, announce.tokens), 2**32 - 1) if announce.kind == "infer" else announce.units,
            memory_mb=announce.memory_mb,
            slots=min(6_480_000, 2 * bid.work_ms // 400 + 1_500),
            last_slot=last_slot,
        )

    def precision(self, terms: Terms) -> Literal["float32", "bf16"]:
        """The precision in which the contract was computed and judged."""
        return "float32"

    def audit(self, raw: bytes, genesis: bytes, program: bytes) -> AuditedAward:
        """Verify an award and everything in it. Raises RemoteError."""
        signed = self.open(raw, genesis, Award)
        award, requester = signed.message, signed.sender
        announced = self.open_announce(award.announce, genesis)
        announce = announced.message
        job = sha256(b"cyx/contract" + requester + struct.pack("<Q", announce.number)).digest()
        if announced.sender != requester or award.job != job:
            raise RemoteError("the award is for another job than the announce in it")
        first = dict[bytes, Signed[Bid]]()
        for bid in (self.open_bid(one, genesis) for one in award.bids):
            if bid.message.job == job and self.counts(announce, bid.message):
                first.setdefault(bid.sender, bid)
        if award.worker not in first:
            raise RemoteError("the award goes to somebody without a bid in it")
        terms = self.terms(announce, first[award.worker].message, award.last_slot)
        amounts = terms.price, terms.fee, terms.units, terms.memory_mb, terms.slots, terms.last_slot
        packed = struct.pack("<Q32s32sQQIIIQ", terms.number, terms.pool, terms.spec_hash, *amounts)
        if not verify(requester, statement(AWARD, 0, genesis + program, job, award.worker, packed), award.signature):
            raise RemoteError("the award's signature does not cover its terms")

        def rank(bid: Signed[Bid]) -> tuple[int, bytes, bytes]:
            return self.cost(announce, bid.message), sha256(job + bid.sender).digest()[:8], bid.sender

        ranking = tuple(sorted(first.values(), key=rank))
        return AuditedAward(self, job, requester, award.worker, announce, award.turn, terms, ranking)
