"""Receipt version 2: evidence of protocol version 1. Released: never change this file."""

from __future__ import annotations

import json
import struct
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from hashlib import sha256
from math import isfinite
from typing import Any, Literal

from ...envelope.identity import KeyPair, verify
from ...errors import LocalError, RemoteError
from ...units import base58, parse_id
from . import protocol1
from .protocol1 import (
    FALSE,
    OVERLOOKED,
    RIGHT,
    AcceptAnswer,
    Answered,
    AuditedAward,
    ClaimFile,
    ConversationOrder,
    Envelope,
    M,
    Opinion,
    Rules,
    Signed,
    Terms,
    decode,
    statement,
)

STATUS_AFTER = {RIGHT: "CARRIED", FALSE: "FALSE", OVERLOOKED: "OVERLOOKED"}


@dataclass(frozen=True, slots=True)
class Evidence:
    """The envelopes and the claim file that a receipt rests on; empty where there is none."""

    award: bytes
    file: bytes = b""
    opinions: tuple[bytes, ...] = ()  # of the jurors who decided
    acceptance: bytes = b""  # the buyer's AcceptAnswer
    order: bytes = b""  # of a conversation, encoded
    answered: bytes = b""  # the worker's Answered in that conversation


@dataclass(frozen=True, slots=True)
class Network:
    genesis: bytes
    program: bytes
    treasury: bytes


@dataclass(frozen=True, slots=True)
class ProvenContract:
    """The part of a contract that signatures prove."""

    job: bytes
    requester: bytes
    worker: bytes
    terms: Terms
    units: int  # claimed, or paid
    fault: bool
    digest: bytes  # sha256 of the claim file; zeros without one
    draw: int
    status: str = "WORKING"
    right: tuple[bytes, ...] = ()  # jurors who found the claim right
    decided: tuple[bytes, ...] = ()  # jurors who signed any other verdict

    def verdict(self, network: Network, kind: int, units: int) -> bytes:
        """What a juror signs about the claim, and what the buyer signs with RIGHT to accept `units`."""
        content = struct.pack("<IB", units, self.fault) + self.digest
        return statement(kind, self.draw, network.genesis + network.program, self.job, self.worker, content)

    def earned(self, units: int) -> int:
        return self.terms.price * units // self.terms.units


@dataclass(frozen=True, slots=True)
class Settled:
    """How a contract ended, according to its evidence."""

    network: Network
    evidence: Evidence
    award: AuditedAward
    contract: ProvenContract
    claim: ClaimFile | None

    @property
    def precision(self) -> Literal["float32", "bf16"]:
        return self.award.rules.precision(self.contract.terms)


def canonical(value: Any) -> bytes:
    """JSON with sorted keys and no spaces: the bytes that digests cover."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


@contextmanager
def _named(field: str) -> Iterator[None]:
    """Prefix a RemoteError with the receipt field that caused it."""
    try:
        yield
    except RemoteError as error:
        raise RemoteError(f"{field}: {error}") from None


class ReceiptFormat:
    """Writes and verifies receipts of one version. A later version subclasses this and overrides what it changes."""

    version = 2
    protocols: tuple[Rules, ...] = (protocol1.Rules(),)  # whose envelopes may be evidence, oldest first
    fields: tuple[str, ...] = (
        "version", "network", "job", "requester", "worker", "status", "reason", "price_micro_cyx", "paid", "units",
        "draw", "result", "metrics", "verified_by", "transactions", "timeline_ms", "completed_in_ms", "evidence",
    )  # fmt: skip
    fees_laid = 5  # juror fees that the buyer escrows beside the price

    def rules_of(self, envelope: bytes) -> Rules:
        """The rules of the protocol version under which an envelope was signed. Raises RemoteError."""
        version = decode(envelope, Envelope).version
        for rules in self.protocols:
            if rules.version == version:
                return rules
        raise RemoteError(f"protocol version {version} is no evidence in a receipt of version {self.version}")

    def open_envelope(self, envelope: bytes, genesis: bytes, kind: type[M]) -> Signed[M]:
        return self.rules_of(envelope).open(envelope, genesis, kind)

    def settle(self, network: Network, evidence: Evidence, *, draw: int, fault: bool) -> Settled:
        """Rebuild the contract from what was signed. RemoteError names the evidence that is invalid."""
        with _named("evidence.award"):
            award = self.rules_of(evidence.award).audit(evidence.award, network.genesis, network.program)
        claim, digest = None, bytes(32)
        if evidence.file:
            with _named("evidence.file"):
                claim, digest = decode(evidence.file, ClaimFile), sha256(evidence.file).digest()
                if claim.spec_hash != award.terms.spec_hash or claim.charged > award.terms.units:
                    raise RemoteError("a claim for another order")
        units = claim.charged if claim is not None else 0
        contract = ProvenContract(award.job, award.requester, award.worker, award.terms, units, fault, digest, draw)
        contract = self._judged(network, evidence.opinions, contract)
        if evidence.acceptance:
            with _named("evidence.acceptance"):
                accepted = self.open_envelope(evidence.acceptance, network.genesis, AcceptAnswer).message
                message = contract.verdict(network, RIGHT, accepted.units)
                if accepted.units > award.terms.units or not verify(award.requester, message, accepted.signature):
                    raise RemoteError("not the buyer's signature under these units")
            contract = replace(contract, status="PAID", units=accepted.units)
        return Settled(network, evidence, award, contract, claim)

    def _judged(self, network: Network, opinions: tuple[bytes, ...], contract: ProvenContract) -> ProvenContract:
        kinds, jurors = set[int](), list[bytes]()
        for index, raw in enumerate(opinions):
            with _named(f"evidence.opinions[{index}]"):
                opinion = self.open_envelope(raw, network.genesis, Opinion)
                kind = opinion.message.kind
                message = contract.verdict(network, kind, contract.units)
                if kind not in STATUS_AFTER or not verify(opinion.sender, message, opinion.message.signature):
                    raise RemoteError("not a signature under this claim")
            kinds.add(kind)
            jurors.append(opinion.sender)
        if len(kinds) > 1 or len(set(jurors)) != len(jurors):
            raise RemoteError("evidence.opinions: not one verdict of different jurors")
        if kinds == {RIGHT}:
            return replace(contract, status=STATUS_AFTER[RIGHT], right=tuple(jurors))
        return replace(contract, status=STATUS_AFTER[kinds.pop()], decided=tuple(jurors)) if kinds else contract

    def accept(self, found: Settled, key: KeyPair, units: int) -> Settled:
        """Add the buyer's acceptance of `units` to the evidence."""
        network, contract = found.network, found.contract
        answer = AcceptAnswer(contract.job, units, key.sign(contract.verdict(network, RIGHT, units)))
        evidence = replace(found.evidence, acceptance=self.protocols[-1].seal(key, network.genesis, answer))
        return self.settle(network, evidence, draw=contract.draw, fault=contract.fault)

    def payments(self, contract: ProvenContract, treasury: bytes) -> Counter[bytes]:
        """90 % go to the worker, up to 9 % to the jurors, the rest to the treasury. Each juror gets its full fee."""
        paid = Counter[bytes]()
        if contract.status not in ("CARRIED", "PAID"):
            return paid
        whole, fee = contract.earned(contract.units), contract.terms.fee
        jurors = contract.right or ((treasury,) * 3 if contract.decided else ())
        paid[contract.worker] += whole - whole // 10
        paid[treasury] += whole // 10 - min(whole // 10 - whole // 100, len(jurors) * fee)
        for juror in jurors:
            paid[juror] += fee
        return paid

    def derive(self, found: Settled) -> dict[str, Any]:
        """The evidence, and all fields that follow from it."""
        contract, claim, evidence, treasury = found.contract, found.claim, found.evidence, found.network.treasury
        paid = self.payments(contract, treasury)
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
            "status": contract.status,
            "reason": claim.ended if claim else "",
            "price_micro_cyx": contract.terms.price,
            "paid": {
                "worker": paid[contract.worker],
                "jurors": sum(paid[juror] for juror in contract.right),
                "treasury": paid[treasury],
                "returned": contract.terms.price + self.fees_laid * contract.terms.fee - sum(paid.values()),
            },
            "units": {"paid": contract.units, "all": contract.terms.units},
            "verified_by": [base58(node) for node in contract.right or contract.decided],
            "result": self._answer(found) if evidence.answered else _claimed(found),
            "metrics": _metrics(claim.losses) if claim else {},
        }

    def _answer(self, found: Settled) -> dict[str, Any]:
        contract, evidence = found.contract, found.evidence
        with _named("evidence.order"):
            order = decode(evidence.order, ConversationOrder)
            if sha256(evidence.order).digest() != contract.terms.spec_hash:
                raise RemoteError("not the conversation that was awarded")
        with _named("evidence.answered"):
            signed = self.open_envelope(evidence.answered, found.network.genesis, Answered)
            answer = signed.message
            own = answer.prompt_tokens * order.prompt_units + answer.generated_tokens * order.generated_units
            accepted = (contract.worker, contract.job, contract.units)
            if (signed.sender, answer.job, answer.units) != accepted or own > answer.units:
                raise RemoteError("not the worker's answer that the buyer has accepted")
        return {
            "answer": answer.number,
            "model": order.model.hex(),
            "sha256": answer.digest.hex(),
            "prompt_tokens": answer.prompt_tokens,
            "generated_tokens": answer.generated_tokens,
            "outcome": answer.outcome,
            "cost_micro_cyx": contract.earned(answer.units) - contract.earned(answer.units - own),
        }

    def sign(self, receipt: dict[str, Any], key: KeyPair) -> dict[str, Any]:
        """Add a digest of each field, and the buyer's signature over the digests."""
        digests = {name: sha256(canonical(receipt[name])).hexdigest() for name in self.fields}
        return {**receipt, "digests": digests, "signature": key.sign(self._signed_bytes(digests)).hex()}

    def _signed_bytes(self, digests: dict[str, str]) -> bytes:
        return b"cyx/receipt/%d" % self.version + canonical(digests)

    def open(self, receipt: dict[str, Any]) -> Settled:
        """What the evidence in a receipt proves."""
        where, draw, hexed = receipt["network"], receipt["draw"], receipt["evidence"]
        ids = (parse_id(where[name], field=f"receipt.network.{name}") for name in ("genesis", "program", "treasury"))
        network, types = Network(*ids), {name: type(value) for name, value in draw.items()}
        if types != {"draw": int, "fault": bool} or not 0 <= draw["draw"] < 7:
            raise LocalError("is none that the program makes", field="receipt.draw")
        award, file, acceptance = (bytes.fromhex(hexed[name]) for name in ("award", "file", "acceptance"))
        order, answered = (bytes.fromhex(hexed.get(name, "")) for name in ("order", "answered"))
        evidence = Evidence(award, file, tuple(map(bytes.fromhex, hexed["opinions"])), acceptance, order, answered)
        return self.settle(network, evidence, **draw)

    def verify(self, receipt: dict[str, Any]) -> Settled:
        """Check digests, signature and evidence, and that every derived field follows from the evidence."""
        self._check_digests(receipt)
        found = self.open(receipt)
        for name, value in self.derive(found).items():
            if receipt[name] != value:
                raise LocalError("does not follow from the evidence", field=f"receipt.{name}")
        return found

    def _check_digests(self, receipt: dict[str, Any]) -> None:
        for name in self.fields:
            if receipt["digests"].get(name) != sha256(canonical(receipt[name])).hexdigest():
                fix = "ask whoever gave it to you for the file as it was written"
                raise LocalError("was changed after the receipt was signed", field=f"receipt.{name}", fix=fix)
        if set(receipt["digests"]) != set(self.fields):
            raise LocalError("names other fields", field="receipt.digests")
        buyer = parse_id(receipt["requester"], field="receipt.requester")
        signature = bytes.fromhex(receipt["signature"])
        if receipt["signature"] != signature.hex():
            raise LocalError("is not in lower case hexadecimal", field="receipt.signature")
        if not verify(buyer, self._signed_bytes(receipt["digests"]), signature):
            raise LocalError("does not hold over the digests", field="receipt.signature")


def _claimed(found: Settled) -> dict[str, Any]:
    if (claim := found.claim) is None:
        return {}
    return {
        "uri": f"ipfs://{claim.result}",
        "bytes": claim.result_bytes,
        "claim_sha256": found.contract.digest.hex(),
        "merkle_root": claim.root.hex(),
    }


def _metrics(losses: bytes) -> dict[str, int]:
    """The first and last loss that the worker reported; one that is not finite is left out."""
    ends = {"first_loss_micro": losses[:4], "final_loss_micro": losses[-4:]} if len(losses) >= 4 else {}
    numbers = {name: struct.unpack("<f", loss)[0] for name, loss in ends.items()}
    return {name: round(loss * 1_000_000) for name, loss in numbers.items() if isfinite(loss)}
