"""Honest contracts and receipts, signed by fixed keys with the live code. Each claim has three jurors' approvals."""

from __future__ import annotations

from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any

from msgspec import UNSET, structs

from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.contract.pools import is_large
from cyxnode.protocol.contract.statements import FLOAT32, acceptance_message, approval_message, award_message, job_id
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import seal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.evidence.frozen.receipt2 import Network
from cyxnode.protocol.evidence.frozen.receipt3 import report_statement
from cyxnode.protocol.evidence.frozen.receipt4 import ProvenStage
from cyxnode.protocol.evidence.frozen.receipt5 import ClaimEvidence
from cyxnode.protocol.evidence.frozen.receipt6 import AcceptedClaim
from cyxnode.protocol.evidence.ranking import terms_of
from cyxnode.protocol.evidence.receipt import NEWEST, job_fields, sign_receipt
from cyxnode.protocol.evidence.verification import FailedClaim
from cyxnode.protocol.messages.deal import Approval, ApprovedClaim, ClaimFile
from cyxnode.protocol.messages.trade import Announce, Award, Bid
from cyxnode.protocol.order import AnyOrder, TrainOrder, encode_order, order_hash
from cyxnode.protocol.units import NodeId
from support.network.sample_messages import CID, CLAIM_FILE, GENESIS, KEY, MESSAGES

WORKER, *JURORS = (KeyPair(bytes([number]) * 32) for number in range(1, 5))
NETWORK = Network(GENESIS, b"P" * 32, NodeId(b"T" * 32))
WHERE = (NETWORK.genesis, NETWORK.program)
ORDER = TrainOrder(
    program=CID, train=CID, optimizer="sgd", learning_rate_nano=1, epochs=1, steps=1_000, first_state=CID, seed=0,
    secret=bytes(32),
)  # fmt: skip


@dataclass(frozen=True)
class SampleContract:
    """A contract as the chain has it, with its evidence."""

    contract: Contract
    award: bytes
    order: bytes
    claims: tuple[ApprovedClaim, ...] = ()

    def paid(self, claim: ClaimFile = CLAIM_FILE, jurors: list[KeyPair] = JURORS, **changes: Any) -> SampleContract:
        """Return the contract after one more paid claim, of a whole instalment unless `changes` say otherwise."""
        contract = self.contract
        terms = self.contract.terms
        units = min(terms.instalment, terms.units - contract.paid_units)
        previous = contract.result
        fields = {"spec_hash": terms.spec_hash, "units": units, "charged": units}
        claim = structs.replace(claim, **fields | {"previous": previous if self.claims else UNSET} | changes)
        file = codec.encode(claim)
        number = contract.claims + 1
        message = approval_message(*WHERE, contract, number, claim.charged, sha256(file).digest())
        approvals = tuple(Approval(juror=key.node_id, signature=key.sign(message)) for key in jurors)
        contract = replace(
            contract, paid_units=contract.paid_units + claim.charged, result=sha256(file).digest(), claims=number,
            signers=tuple(key.node_id for key in jurors),
        )  # fmt: skip
        approved = ApprovedClaim(file=file, number=number, approvals=approvals)
        return replace(self, contract=contract, claims=(*self.claims, approved))

    def delivered(self, result: str = CID, **changes: Any) -> SampleContract:
        """Return the contract after one more paid claim, whose result the worker has signed."""
        signature = WORKER.sign(report_statement(GENESIS, self.contract.job, result, b""))
        return self.paid(result=result, report=b"", report_signature=signature, **changes)

    def accepted(self, key: KeyPair = KEY, extra_units: int = 0, **changes: Any) -> SampleContract:
        """Return the contract after one more claim, which was paid on the signature of `key`."""
        sample = self.delivered(**{"jurors": []} | changes)
        message = acceptance_message(*WHERE, sample.contract, sample.contract.paid_units + extra_units)
        return replace(sample, claims=(*self.claims, structs.replace(sample.claims[-1], acceptance=key.sign(message))))

    def stage(self) -> ProvenStage:
        """Raises RemoteError unless the evidence holds."""
        claims = []
        for claim in self.claims:
            fields = claim.file, claim.number, tuple((vote.juror, vote.signature) for vote in claim.approvals)
            claims.append(AcceptedClaim(*fields, claim.acceptance) if claim.acceptance else ClaimEvidence(*fields))
        return ProvenStage(NEWEST.prove_claims(NETWORK, self.award, self.order, claims), self.order)


def awarded(
    order: AnyOrder = ORDER, instalments: int = 1, price: int = 1_000_000, key: KeyPair = KEY, **announced: Any
) -> SampleContract:
    """A contract that has just started."""
    encoded = encode_order(order)
    announce, bid = (one for one in MESSAGES if isinstance(one, Announce | Bid))
    fields = {"kind": order.kind, "pool": FLOAT32, "spec_hash": order_hash(encoded), "cost_limit": 10**12}
    fields |= {"units": getattr(order, "units", 1_000), "work_mflop": 10**6 * instalments}
    fields["work_mflop"] *= 50 if is_large(announced.get("pool", FLOAT32)) else 1  # or the bid would be too slow
    announce = structs.replace(announce, **fields | announced)
    job = job_id(key.node_id, announce.number)
    bid = structs.replace(bid, job=job, price=price, work_ms=1_800_000 * instalments, done=0)
    terms = terms_of(announce, bid, 500)
    award = Award(
        job=job, announce=seal(key, GENESIS, announce), worker=WORKER.node_id, turn=0, last_slot=terms.last_slot,
        bids=(seal(WORKER, GENESIS, bid),),
        signature=key.sign(award_message(*WHERE, key.node_id, WORKER.node_id, terms)),
    )  # fmt: skip
    contract = Contract(job=job, requester=key.node_id, worker=WORKER.node_id, terms=terms, started_slot=500)
    return SampleContract(contract, seal(key, GENESIS, award), encoded)


def receipt(*contracts: SampleContract, failures: tuple[FailedClaim, ...] = (), **changes: Any) -> dict[str, Any]:
    """Return a receipt signed by the buyer, which `changes` may falsify. The default has one contract with two
    claims.
    """
    honest = {
        "transactions": {"started": "5" * 88},
        "timeline_ms": {"submitted": 0, "completed": 9_000},
        "completed_in_ms": 9_000,
        **job_fields([one.stage() for one in contracts or [awarded(instalments=2).paid(state=CID).paid()]], failures),
    }
    return sign_receipt({**honest, **changes}, KEY)
