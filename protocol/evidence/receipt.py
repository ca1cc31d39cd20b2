"""The receipt: one JSON file that verifies offline, years later, without us.

Its readable fields follow from signed evidence: the award with all bids that it counted, the worker's claim, what
jurors and buyer signed. `verify_receipt` recomputes each from the evidence. What nobody else signs (timeline,
transactions) is covered by the buyer's signature over a digest per field, so one flipped bit is found and the field
named. That the jurors were drawn by lot only the chain can tell: `cyxnode receipt verify --rpc` asks it.

An answer in a conversation has no claim and no jurors. Its receipt is that of the contract if it had ended there, and
its result is what the worker has signed of this one answer.
"""

from __future__ import annotations

import json
import struct
from dataclasses import dataclass, replace
from hashlib import sha256
from math import isfinite
from typing import Any

from ..contract.accounts import Contract, State
from ..contract.money import earned, laid, payments
from ..contract.statements import NO_DIGEST, Kind, verdict_message
from ..envelope import codec
from ..envelope.codec import read_json
from ..envelope.envelope import open_as
from ..envelope.identity import KeyPair, verify
from ..errors import CyxError, LocalError, RemoteError
from ..limits.deal import CLAIM_MAX_BYTES
from ..limits.shared import MICRO
from ..messages.conversation import Answered
from ..messages.deal import AcceptAnswer, ClaimFile, Opinion
from ..order import ConversationOrder, decode_order, order_hash
from ..units import MicroCyx, NodeId, base58, parse_id
from .ranking import AwardAudit, audit, units_text

VERSION = 2
RECEIPT_MAX_BYTES = 4 * 1024 * 1024
SIGNED_DOMAIN = b"cyx/receipt/2"
FIELDS = (
    "version", "network", "job", "requester", "worker", "status", "reason", "price_micro_cyx", "paid", "units", "draw",
    "result", "metrics", "verified_by", "transactions", "timeline_ms", "completed_in_ms", "evidence",
)  # fmt: skip
ENDS = {Kind.RIGHT: State.CARRIED, Kind.FALSE: State.FALSE, Kind.OVERLOOKED: State.OVERLOOKED}


@dataclass(frozen=True, slots=True)
class Evidence:
    """What a receipt stands on: envelopes, and the claim's file; empty where there is none."""

    award: bytes
    file: bytes = b""
    opinions: tuple[bytes, ...] = ()  # of the jurors who decided
    acceptance: bytes = b""  # the buyer's AcceptAnswer
    order: bytes = b""  # of a conversation, encoded
    answered: bytes = b""  # its worker's Answered


@dataclass(frozen=True, slots=True)
class Network:
    genesis: bytes
    program: bytes
    treasury: NodeId


@dataclass(frozen=True, slots=True)
class Settled:
    """A contract as its evidence proves it to have ended."""

    network: Network
    evidence: Evidence
    award: AwardAudit
    contract: Contract
    claim: ClaimFile | None


def canonical(value: Any) -> bytes:
    """JSON with sorted keys and no spaces: the bytes that digests cover."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def settled(network: Network, evidence: Evidence, *, draw: int, fault: bool) -> Settled:
    """Put the contract together again from what was signed. RemoteError names the evidence that does not hold."""
    award = _named("evidence.award", audit, evidence.award, network.genesis, network.program)
    claim, digest = None, NO_DIGEST
    if evidence.file:
        claim = _named("evidence.file", codec.decode, evidence.file, ClaimFile, max_bytes=CLAIM_MAX_BYTES)
        digest = sha256(evidence.file).digest()
        if claim.spec_hash != award.terms.spec_hash or claim.charged > award.terms.units:
            raise RemoteError("evidence.file: a claim for another order")
    contract = Contract(
        job=award.job, requester=award.requester, worker=award.worker, terms=award.terms, state=State.WORKING, since=0,
        units=claim.charged if claim is not None else 0, fault=fault, digest=digest, draw=draw, noted_slot=0,
        roll_length=0, seed=NO_DIGEST, step=0, bond=MicroCyx(0), jury=(), right=(), decided=(),
    )  # fmt: skip
    return Settled(network, evidence, award, _ended(network, evidence, contract), claim)


def _ended(network: Network, evidence: Evidence, contract: Contract) -> Contract:
    """With the state that jurors and buyer have signed."""
    where = (network.genesis, network.program)
    kinds, jurors = set[Kind](), list[NodeId]()
    for index, raw in enumerate(evidence.opinions):
        opinion = _named(f"evidence.opinions[{index}]", open_as, raw, network.genesis, Opinion)
        kind = Kind(opinion.message.kind)
        if not verify(opinion.sender, verdict_message(*where, contract, kind), opinion.message.signature):
            raise RemoteError(f"evidence.opinions[{index}]: not a signature under this claim")
        kinds.add(kind)
        jurors.append(opinion.sender)
    if len(kinds) > 1 or len(set(jurors)) != len(jurors):
        raise RemoteError("evidence.opinions: not one verdict of different jurors")
    if kinds:
        state = ENDS[kinds.pop()]
        carried = tuple(jurors) if state is State.CARRIED else ()
        contract = replace(
            contract, state=state, right=carried, decided=() if carried else tuple(jurors), seed=b"\1" * 32
        )
    if evidence.acceptance:
        accepted = _named("evidence.acceptance", open_as, evidence.acceptance, network.genesis, AcceptAnswer)
        units = accepted.message.units
        message = verdict_message(*where, contract, Kind.RIGHT, units=units)
        if units > contract.terms.units or not verify(contract.requester, message, accepted.message.signature):
            raise RemoteError("evidence.acceptance: not the buyer's signature under these units")
        contract = replace(contract, state=State.PAID, units=units)
    return contract


def _named(name: str, call: Any, *arguments: Any, **options: Any) -> Any:
    """Call something that opens evidence; its RemoteError begins with the evidence's name."""
    try:
        return call(*arguments, **options)
    except RemoteError as error:
        raise RemoteError(f"{name}: {error}") from None


def derived(found: Settled) -> dict[str, Any]:
    """The evidence, and all fields that follow from it. What is `returned` goes to the buyer, who had laid it down."""
    contract, claim, evidence, treasury = found.contract, found.claim, found.evidence, found.network.treasury
    paid = payments(contract, treasury)
    return {
        "network": {name: base58(getattr(found.network, name)) for name in ("genesis", "program", "treasury")},
        "draw": {"draw": contract.draw, "fault": contract.fault},
        "evidence": {
            "award": evidence.award.hex(),
            "file": evidence.file.hex(),
            "opinions": [raw.hex() for raw in evidence.opinions],
            "acceptance": evidence.acceptance.hex(),
            **({"order": evidence.order.hex(), "answered": evidence.answered.hex()} if evidence.answered else {}),
        },
        "job": base58(contract.job),
        "requester": base58(contract.requester),
        "worker": base58(contract.worker),
        "status": contract.state.name,
        "reason": claim.ended if claim else "",
        "price_micro_cyx": contract.terms.price,
        "paid": {
            "worker": paid[contract.worker],
            "jurors": sum(paid[juror] for juror in contract.right),
            "treasury": paid[treasury],
            "returned": laid(contract.terms) - sum(paid.values()),
        },
        "units": {"paid": contract.units, "all": contract.terms.units},
        "verified_by": [base58(node) for node in contract.right or contract.decided],
        "result": _answer(found) if evidence.answered else _claimed(found),
        "metrics": _metrics(claim.losses) if claim else {},
    }


def _claimed(found: Settled) -> dict[str, Any]:
    if (claim := found.claim) is None:
        return {}
    return {
        "uri": f"ipfs://{claim.result}",
        "bytes": claim.result_bytes,
        "claim_sha256": found.contract.digest.hex(),
        "merkle_root": claim.root.hex(),
    }


def _answer(found: Settled) -> dict[str, Any]:
    """RemoteError names the evidence that does not hold."""
    contract, evidence = found.contract, found.evidence
    order = _named("evidence.order", decode_order, evidence.order)
    if not isinstance(order, ConversationOrder) or order_hash(evidence.order) != contract.terms.spec_hash:
        raise RemoteError("evidence.order: not the conversation that was awarded")
    signed = _named("evidence.answered", open_as, evidence.answered, found.network.genesis, Answered)
    said = signed.message
    before = said.units - order.units_of(said.prompt_tokens, said.generated_tokens)
    if (signed.sender, said.job, said.units) != (contract.worker, contract.job, contract.units) or before < 0:
        raise RemoteError("evidence.answered: not the worker's answer that the buyer has accepted")
    return {
        "answer": said.number,
        "model": order.model.hex(),
        "sha256": said.digest.hex(),
        "prompt_tokens": said.prompt_tokens,
        "generated_tokens": said.generated_tokens,
        "outcome": said.outcome,
        "cost_micro_cyx": earned(contract.terms, said.units) - earned(contract.terms, before),
    }


def _metrics(losses: bytes) -> dict[str, int]:
    """As the worker names them; one that is no number, as when a training went astray, is left out."""
    ends = {"first_loss_micro": losses[:4], "final_loss_micro": losses[-4:]} if len(losses) >= 4 else {}
    numbers = {name: struct.unpack("<f", loss)[0] for name, loss in ends.items()}
    return {name: round(loss * MICRO) for name, loss in numbers.items() if isfinite(loss)}


def sign_receipt(receipt: dict[str, Any], key: KeyPair) -> dict[str, Any]:
    """Complete a receipt that has all FIELDS with its digests and the buyer's signature."""
    digests = {name: sha256(canonical(receipt[name])).hexdigest() for name in FIELDS}
    return {**receipt, "digests": digests, "signature": key.sign(SIGNED_DOMAIN + canonical(digests)).hex()}


def load_receipt(data: bytes) -> dict[str, Any]:
    """Parse a receipt file; LocalError when it is not one."""
    if not data:
        raise LocalError("is empty", field="receipt", fix="cyxnode job result JOB writes it again")
    if len(data) > RECEIPT_MAX_BYTES:
        raise LocalError(f"{len(data)} bytes, a receipt has at most {RECEIPT_MAX_BYTES}", field="receipt")
    try:
        receipt = read_json(data)
    except (ValueError, RecursionError) as error:
        raise LocalError(f"cannot be read: {error}"[:200], field="receipt", fix="fetch the file again") from None
    names = (*FIELDS, "digests", "signature")
    missing = [name for name in names if not isinstance(receipt, dict) or name not in receipt]
    if missing:
        raise LocalError("is missing", field=f"receipt.{missing[0]}", fix="fetch the file again")
    unknown = sorted(set(receipt) - set(names))
    if unknown or receipt["version"] != VERSION:
        raise LocalError("is unknown", field=f"receipt.{unknown[0] if unknown else 'version'}", fix="update cyxnode")
    return dict(receipt)


def verify_receipt(receipt: dict[str, Any]) -> list[str]:
    """Check every hash and signature with no network; returns what was checked, one line each. Raises LocalError whose
    `field` names the first field that does not hold."""
    try:
        return _verify(receipt)
    except LocalError:
        raise
    except CyxError as error:
        name, _, message = str(error).partition(": ")
        raise LocalError(message or name, field=f"receipt.{name}" if message else "receipt.evidence") from None
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError) as error:
        raise LocalError(f"is malformed ({error})", field="receipt") from None


def open_receipt(receipt: dict[str, Any]) -> Settled:
    """What a receipt proves; for one that `verify_receipt` has passed."""
    where, draw, said = receipt["network"], receipt["draw"], receipt["evidence"]
    genesis, program, treasury = (
        parse_id(where[name], field=f"receipt.network.{name}") for name in ("genesis", "program", "treasury")
    )
    if {name: type(value) for name, value in draw.items()} != {"draw": int, "fault": bool} or not 0 <= draw["draw"] < 7:
        raise LocalError("is none that the program makes", field="receipt.draw")
    award, file, acceptance = (bytes.fromhex(said[name]) for name in ("award", "file", "acceptance"))
    order, answered = (bytes.fromhex(said.get(name, "")) for name in ("order", "answered"))
    evidence = Evidence(award, file, tuple(map(bytes.fromhex, said["opinions"])), acceptance, order, answered)
    return settled(Network(genesis, program, NodeId(treasury)), evidence, **draw)


def _verify(receipt: dict[str, Any]) -> list[str]:
    _check_digests(receipt)
    found = open_receipt(receipt)
    for name, value in derived(found).items():
        if receipt[name] != value:
            raise LocalError("does not follow from the evidence", field=f"receipt.{name}")
    contract, award = found.contract, found.award
    jurors = contract.right or contract.decided
    lines = [
        f"the buyer's signature and {len(FIELDS)} field digests",
        f"job id follows from buyer and job number {contract.terms.number}: {receipt['job']}",
        f"award recomputed from {len(award.ranking)} signed bids: {award.fault or _which(award.place)}",
    ]
    if found.claim is not None:
        lines.append("the claim's file is the one that was signed for")
    if found.evidence.answered:
        lines.append(f"the worker signed answer {receipt['result']['answer']}, its hash and its tokens; no jury saw it")
    if jurors:
        lines.append(f"{len(jurors)} jurors signed {'RIGHT' if contract.right else contract.state.name}")
    if contract.state is State.PAID:
        lines.append(f"the buyer accepted {units_text(found.award.announce.kind, contract.units, contract.terms)}")
    return [*lines, "payments: worker, jurors, treasury and what came back add up"]


def _which(place: int) -> str:
    """A buyer may pass over better bids: their nodes have declined, or it wants another one."""
    return f"number {place + 1}, after better ones were passed over" if place else "the best"


def _check_digests(receipt: dict[str, Any]) -> None:
    for name in FIELDS:
        if receipt["digests"].get(name) != sha256(canonical(receipt[name])).hexdigest():
            fix = "ask whoever gave it to you for the file as it was written"
            raise LocalError("was changed after the receipt was signed", field=f"receipt.{name}", fix=fix)
    if set(receipt["digests"]) != set(FIELDS):
        raise LocalError("names other fields", field="receipt.digests")
    buyer, signature = parse_id(receipt["requester"], field="receipt.requester"), bytes.fromhex(receipt["signature"])
    if receipt["signature"] != signature.hex():
        raise LocalError("is not in lower case hexadecimal", field="receipt.signature")
    if not verify(buyer, SIGNED_DOMAIN + canonical(receipt["digests"]), signature):
        raise LocalError("does not hold over the digests", field="receipt.signature")
