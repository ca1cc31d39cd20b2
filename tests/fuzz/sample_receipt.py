"""An honest receipt of a job of ten units that three jurors found right and the buyer accepted, by fixed keys."""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256
from typing import Any

from msgspec import structs

from cyxnode.protocol.contract.statements import Kind, award_message, job_id, verdict_message
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import open_as, seal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.evidence.frozen.receipt2 import Evidence, Network
from cyxnode.protocol.evidence.ranking import terms_of
from cyxnode.protocol.evidence.receipt import NEWEST, sign_receipt
from cyxnode.protocol.messages.deal import AcceptAnswer, ClaimFile, Opinion
from cyxnode.protocol.messages.trade import Announce, Award, Bid
from cyxnode.protocol.units import NodeId
from sample_messages import CLAIM_FILE, GENESIS, KEY, MESSAGES

WORKER, *JURORS = (KeyPair(bytes([number]) * 32) for number in range(1, 5))
NETWORK = Network(GENESIS, b"P" * 32, NodeId(b"T" * 32))
WHERE = (NETWORK.genesis, NETWORK.program)


def _award(pool: bytes | None) -> bytes:
    announce = next(one for one in MESSAGES if isinstance(one, Announce))
    announce = structs.replace(announce, pool=pool or announce.pool)
    job = job_id(KEY.node_id, announce.number)
    offer = next(one for one in MESSAGES if isinstance(one, Bid))
    bid = seal(WORKER, GENESIS, structs.replace(offer, job=job, price=1_000_000, work_ms=1_000, done=0))
    terms = terms_of(announce, open_as(bid, GENESIS, Bid).message, 500)
    award = Award(
        job=job, announce=seal(KEY, GENESIS, announce), worker=WORKER.node_id, turn=0,
        last_slot=terms.last_slot, bids=(bid,),
        signature=KEY.sign(award_message(*WHERE, KEY.node_id, WORKER.node_id, terms)),
    )  # fmt: skip
    return seal(KEY, GENESIS, award)


def evidence(claim: ClaimFile, pool: bytes | None = None) -> Evidence:
    """What the parties signed."""
    claimed = Evidence(_award(pool), codec.encode(claim))
    contract = NEWEST.settle(NETWORK, claimed, draw=1, fault=False).contract
    assert contract.digest == sha256(claimed.file).digest()
    message = verdict_message(*WHERE, contract, Kind.RIGHT)
    opinions = tuple(
        seal(key, GENESIS, Opinion(job=contract.job, draw=1, kind=2, unit=0, signature=key.sign(message), reason=""))
        for key in JURORS
    )
    accepted = AcceptAnswer(job=contract.job, units=claim.units, signature=KEY.sign(message))
    return replace(claimed, opinions=opinions, acceptance=seal(KEY, GENESIS, accepted))


def receipt(claim: ClaimFile = CLAIM_FILE, pool: bytes | None = None, **changes: Any) -> dict[str, Any]:
    """As the buyer signs it, or one in which the buyer lies."""
    proofs = evidence(claim, pool)
    honest = {
        "version": NEWEST.version,
        "transactions": {"started": "5" * 88},
        "timeline_ms": {"submitted": 0, "completed": 9_000},
        "completed_in_ms": 9_000,
        **NEWEST.derive(NEWEST.settle(NETWORK, proofs, draw=1, fault=False)),
    }
    return sign_receipt({**honest, **changes}, KEY)
