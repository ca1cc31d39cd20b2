"""Reads the stored award of an open contract, which its buyer may have signed under an earlier protocol version."""

from __future__ import annotations

from dataclasses import asdict
from typing import TypeVar

import msgspec

from ..contract.accounts import Terms
from ..envelope.envelope import Envelope, Signed
from ..messages.trade import Announce, Award, Bid
from ..units import JobId, NodeId
from .ranking import AwardAudit
from .receipt import NEWEST

M = TypeVar("M", bound=msgspec.Struct)


def read_stored_award(raw: bytes, genesis: bytes, program: bytes) -> AwardAudit:
    """Verify an award by the rules of its own version, and return it in today's types. Raises RemoteError."""
    audited = NEWEST.rules_of(raw).audit(raw, genesis, program)
    award = _converted(raw, Award).message
    first_bids = {bid.sender: bid for bid in (_converted(envelope, Bid) for envelope in reversed(award.bids))}
    terms = asdict(audited.terms)
    terms["judging_slots"] = terms.pop("slots")
    return AwardAudit(
        job=JobId(audited.job),
        requester=NodeId(audited.requester),
        worker=NodeId(audited.worker),
        announce=_converted(award.announce, Announce).message,
        award=award,
        terms=Terms(**terms),
        ranking=tuple(first_bids[NodeId(bid.sender)] for bid in audited.ranking),
        raw=raw,
    )


def _converted(raw: bytes, kind: type[M]) -> Signed[M]:
    """Decode a verified envelope. Fields that have been removed are skipped, and new ones take their defaults."""
    envelope = msgspec.msgpack.decode(raw, type=Envelope)
    fields = msgspec.msgpack.decode(envelope.body)
    known_fields = {name: value for name, value in fields.items() if name in kind.__struct_fields__}
    return Signed(NodeId(envelope.sender), msgspec.convert(known_fields, kind), raw)
