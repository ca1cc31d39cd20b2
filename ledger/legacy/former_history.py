"""The contracts of the Solana program of releases 0.2.0 and 0.3.0, rebuilt from their transactions.

That program deleted a contract when it paid it out. Only this module reads its instructions and knows what they paid.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from solders.pubkey import Pubkey

from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.contract.statements import job_id
from ...protocol.errors import RemoteError
from ...protocol.units import MicroCyx, NodeId
from ..contracts.instructions import CONVERT, SEAT
from ..contracts.layout import purse_address
from ..runtime.calls import PastInstruction, ProgramCall
from .former import FORMER_FEES, FORMER_QUORUM, FORMER_TERMS, decode_former_terms
from .former import FormerInstruction as Former

FINE_FEES = 200  # the most that a juror was fined
_RIGHT = 2
_FALSE = 3
_OVERLOOKED = 4
_TERMS_AT = 4
_CLAIM = struct.Struct("<4xI32s")
_UNITS = struct.Struct("<4xI")
_VERDICTS = {_RIGHT: "RIGHT", _FALSE: "FALSE", _OVERLOOKED: "OVERLOOKED"}
_VOTES = dict(enumerate(("NONE", "PRESENT", "INCONCLUSIVE", "JUDGING", "WAITING", "WITHHELD", "INVALID")))


class FormerOutcome(Enum):
    """How the `finish` instruction would settle a contract."""

    REFUND = auto()
    PAY = auto()
    UPHOLD = auto()  # pay, and the buyer loses the bond of its objection
    SLASH = auto()
    FINE = auto()  # slash the worker, and the jurors who approved
    WITHDRAWN = auto()


@dataclass(slots=True)
class FormerHistory:
    """The state of a former contract, as replayed from its transactions.

    `started` is the initial contract in today's format; its price is the whole amount that each side locked.
    `approvers` signed the claim, and `deciders` signed a verdict that ended the contract.
    """

    started: Contract
    outcome: FormerOutcome = FormerOutcome.REFUND
    units: int = 0
    digest: bytes = NO_DIGEST
    seated: bool = False
    objected: bool = False
    withdrawn: bool = False
    approvers: tuple[NodeId, ...] = ()
    deciders: tuple[NodeId, ...] = ()
    voters: list[NodeId] = field(default_factory=list)
    finished_slot: int | None = None  # the slot in which it was finished or converted
    converted: bool = False

    @property
    def is_paid(self) -> bool:
        return self.outcome in (FormerOutcome.PAY, FormerOutcome.UPHOLD)

    @property
    def bond(self) -> int:
        """The amount that the buyer locked by objecting."""
        terms = self.started.terms
        return terms.work_price // 5 + FORMER_FEES * terms.fee if self.objected else 0

    @property
    def penalty(self) -> int:
        """The amount that the worker paid for withdrawing its claim."""
        terms = self.started.terms
        return terms.work_price // 2 + FORMER_FEES * terms.fee if self.withdrawn else 0

    @property
    def paid_price(self) -> int:
        return self.started.terms.work_price * self.units // self.started.terms.units if self.is_paid else 0

    def payments(self, treasury: NodeId) -> Counter[NodeId]:
        """Return each key's gain when the contract is finished, which is negative for a slashed worker.

        Jurors' fines are omitted, because they depend on the jurors' stakes.
        """
        worker = self.started.worker
        terms = self.started.terms
        gains = Counter(dict.fromkeys(self.deciders, terms.fee))
        if self.outcome in (FormerOutcome.SLASH, FormerOutcome.FINE):
            gains[worker] -= terms.price
        if self.outcome not in (FormerOutcome.REFUND, FormerOutcome.PAY):
            # The loser pays the deciders, and forfeits the rest to the treasury.
            forfeit = self.bond if self.outcome is FormerOutcome.UPHOLD else self.penalty or terms.price
            gains[treasury] += forfeit - len(self.deciders) * terms.fee
        if self.is_paid:
            price = self.paid_price
            jurors = self.approvers or (treasury,) * (FORMER_QUORUM * self.seated)
            gains[worker] += price - price // 10
            gains[treasury] += price // 10 - min(price // 10 - price // 100, len(jurors) * terms.fee)
            for juror in jurors:
                gains[juror] += terms.fee
        return gains

    def closed(self, treasury: NodeId) -> Contract:
        """Return the equivalent closed contract in today's format."""
        spent = MicroCyx(sum(self.payments(treasury).values()) - (0 if self.converted else self.penalty))
        contract = replace(self.started, spent=spent, claims=int(self.digest != NO_DIGEST), closed=True)
        if not self.is_paid:
            return contract
        slot = self.finished_slot or 0
        return replace(contract, paid_units=self.units, result=self.digest, signers=self.approvers, paid_slot=slot)


def started_by(call: ProgramCall) -> Contract | None:
    """Return the contract that a former `start` created, or None for other calls. The award's signer is the buyer."""
    data = call.instruction.data
    if call.tag != Former.START or len(data) != _TERMS_AT + FORMER_TERMS.size or not call.signers:
        return None
    terms = decode_former_terms(data[_TERMS_AT:])
    buyer = call.signers[0]
    worker = NodeId(call.instruction.account(0))
    return Contract(
        job=job_id(buyer, terms.number), requester=buyer, worker=worker, terms=terms, started_slot=call.slot
    )


def replay(calls: Sequence[ProgramCall]) -> FormerHistory | None:
    """Return the contract's state after `calls`, or None unless they begin with the former program's `start`."""
    if not calls or (contract := started_by(calls[0])) is None:
        return None
    history = FormerHistory(contract)
    for call in calls[1:]:
        try:
            _apply(history, call)
        except (struct.error, IndexError):
            raise RemoteError(
                f"the RPC server says that the malformed transaction {call.transaction} succeeded"
            ) from None
    return history


def _apply(history: FormerHistory, call: ProgramCall) -> None:
    tag = call.tag
    data = call.instruction.data
    if tag == Former.CLAIM:
        history.units, history.digest = _CLAIM.unpack(data)
    elif tag == SEAT:
        history.seated = True
    elif tag == Former.JUDGE and data[1] == _RIGHT and not history.objected:
        history.outcome = FormerOutcome.PAY
        history.approvers = call.signers
    elif tag == Former.JUDGE:
        history.outcome = {_RIGHT: FormerOutcome.UPHOLD, _FALSE: FormerOutcome.SLASH}.get(data[1], FormerOutcome.FINE)
        history.deciders = call.signers
    elif tag == Former.JUDGE_INCONCLUSIVE:
        history.deciders = call.signers
    elif tag == Former.ACCEPT:
        history.outcome = FormerOutcome.PAY
        history.units = _UNITS.unpack(data)[0]
    elif tag == Former.OBJECT:
        history.outcome = FormerOutcome.PAY
        history.objected = True
        history.approvers = history.approvers or call.signers
    elif tag == Former.WITHDRAW_CLAIM:
        history.outcome = FormerOutcome.WITHDRAWN
        history.withdrawn = True
    elif tag == Former.VOTE:
        history.voters.append(NodeId(call.instruction.account(0)))
    elif tag == Former.FINISH:
        history.finished_slot = call.slot
        _count_votes(history, call.instruction)
    elif tag == CONVERT:  # pays approved work, and nothing else
        is_approved = history.is_paid and (
            not history.objected or history.deciders or len(history.approvers) >= FORMER_QUORUM
        )
        history.outcome = FormerOutcome.PAY if is_approved else FormerOutcome.REFUND
        history.deciders = ()
        history.finished_slot = call.slot
        history.converted = True


def _count_votes(history: FormerHistory, finish: PastInstruction) -> None:
    """Infer the outcome of a vote.

    No transaction records whether the votes sufficed, but `finish` lists the escrow accounts of the voters whom it
    pays.
    """
    program = Pubkey.from_bytes(finish.program)
    paid_voters = tuple(
        voter for voter in dict.fromkeys(history.voters) if bytes(purse_address(program, voter)) in finish.accounts
    )
    if paid_voters and not history.deciders and not history.is_paid:
        history.deciders = paid_voters
        history.outcome = FormerOutcome.SLASH if history.outcome is FormerOutcome.REFUND else history.outcome


def describe(data: bytes, job: str) -> str:
    """Describe a contract instruction other than `start`. Raises struct.error if its data is truncated."""
    code = data[1] if len(data) > 1 else 0
    if data[0] == Former.CLAIM:
        units = _CLAIM.unpack_from(data)[0]
        return f"claimed {units} units of {job}" if units else f"gave up {job}"
    texts: dict[int, str] = {
        Former.JUDGE: f"jurors found {job} {_VERDICTS.get(code, code)}",
        Former.ACCEPT: f"the buyer accepted {job}",
        Former.OBJECT: f"objected to {job}",
        Former.FINISH: f"finished {job}: all amounts owed were paid",
        Former.JUDGE_INCONCLUSIVE: f"jurors found {job} INCONCLUSIVE",
        Former.VOTE: f"a juror voted {_VOTES.get(code, code)} on {job}",
        Former.WITHDRAW_CLAIM: f"withdrew the claim of {job}",
        Former.EVICT: f"removed the registration of a juror who was absent from {job}",
    }
    return texts.get(data[0], f"selected the jurors of {job}")


def start_price(data: bytes) -> int:
    """Return the price in the data of a `start`. Raises struct.error if the data has the wrong length."""
    return decode_former_terms(data[_TERMS_AT:]).work_price
