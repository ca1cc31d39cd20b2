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
    """What `finish` would do."""

    REFUND = auto()
    PAY = auto()
    UPHOLD = auto()  # pay, and the buyer loses the bond of its objection
    SLASH = auto()
    FINE = auto()  # slash the worker, and the jurors who approved
    WITHDRAWN = auto()


@dataclass(slots=True)
class FormerHistory:
    """`started` is the contract in today's terms, whose price is all that each side locked. `approvers` signed the
    claim, and `deciders` a verdict that ended the contract."""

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
    finished_slot: int | None = None  # or that of its conversion
    converted: bool = False

    @property
    def is_paid(self) -> bool:
        return self.outcome in (FormerOutcome.PAY, FormerOutcome.UPHOLD)

    @property
    def bond(self) -> int:
        """What the buyer has locked by objecting."""
        terms = self.started.terms
        return terms.work_price // 5 + FORMER_FEES * terms.fee if self.objected else 0

    @property
    def penalty(self) -> int:
        """What the worker has paid for withdrawing its claim."""
        terms = self.started.terms
        return terms.work_price // 2 + FORMER_FEES * terms.fee if self.withdrawn else 0

    @property
    def paid_price(self) -> int:
        return self.started.terms.work_price * self.units // self.started.terms.units if self.is_paid else 0

    def payments(self, treasury: NodeId) -> Counter[NodeId]:
        """What each key gains when the contract is finished; negative for a worker that is slashed. The fines of jurors
        depend on their stakes, and are left out."""
        worker = self.started.worker
        terms = self.started.terms
        paid = Counter(dict.fromkeys(self.deciders, terms.fee))
        if self.outcome in (FormerOutcome.SLASH, FormerOutcome.FINE):
            paid[worker] -= terms.price
        if self.outcome not in (
            FormerOutcome.REFUND,
            FormerOutcome.PAY,
        ):  # the loser pays the deciders, and the rest is forfeit
            forfeit = self.bond if self.outcome is FormerOutcome.UPHOLD else self.penalty or terms.price
            paid[treasury] += forfeit - len(self.deciders) * terms.fee
        if self.is_paid:
            price = self.paid_price
            jurors = self.approvers or (treasury,) * (FORMER_QUORUM * self.seated)
            paid[worker] += price - price // 10
            paid[treasury] += price // 10 - min(price // 10 - price // 100, len(jurors) * terms.fee)
            for juror in jurors:
                paid[juror] += terms.fee
        return paid

    def closed(self, treasury: NodeId) -> Contract:
        """As a closed contract of today."""
        spent = MicroCyx(sum(self.payments(treasury).values()) - (0 if self.converted else self.penalty))
        contract = replace(self.started, spent=spent, claims=int(self.digest != NO_DIGEST), closed=True)
        if not self.is_paid:
            return contract
        slot = self.finished_slot or 0
        return replace(contract, paid_units=self.units, result=self.digest, signers=self.approvers, paid_slot=slot)


def started_by(call: ProgramCall) -> Contract | None:
    """The contract that a `start` made; None for another instruction. The buyer is who signed the award."""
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
    """The contract after `calls`; None unless they begin with this program's `start`."""
    if not calls or (started := started_by(calls[0])) is None:
        return None
    former = FormerHistory(started)
    for call in calls[1:]:
        try:
            _apply(former, call)
        except (struct.error, IndexError):
            raise RemoteError(
                f"the RPC server says that the malformed transaction {call.transaction} succeeded"
            ) from None
    return former


def _apply(former: FormerHistory, call: ProgramCall) -> None:
    tag = call.tag
    data = call.instruction.data
    if tag == Former.CLAIM:
        former.units, former.digest = _CLAIM.unpack(data)
    elif tag == SEAT:
        former.seated = True
    elif tag == Former.JUDGE and data[1] == _RIGHT and not former.objected:
        former.outcome = FormerOutcome.PAY
        former.approvers = call.signers
    elif tag == Former.JUDGE:
        former.outcome = {_RIGHT: FormerOutcome.UPHOLD, _FALSE: FormerOutcome.SLASH}.get(data[1], FormerOutcome.FINE)
        former.deciders = call.signers
    elif tag == Former.JUDGE_INCONCLUSIVE:
        former.deciders = call.signers
    elif tag == Former.ACCEPT:
        former.outcome, former.units = FormerOutcome.PAY, _UNITS.unpack(data)[0]
    elif tag == Former.OBJECT:
        former.outcome, former.objected, former.approvers = FormerOutcome.PAY, True, former.approvers or call.signers
    elif tag == Former.WITHDRAW_CLAIM:
        former.outcome = FormerOutcome.WITHDRAWN
        former.withdrawn = True
    elif tag == Former.VOTE:
        former.voters.append(NodeId(call.instruction.account(0)))
    elif tag == Former.FINISH:
        former.finished_slot = call.slot
        _count_votes(former, call.instruction)
    elif tag == CONVERT:  # pays approved work, and nothing else
        approved = former.is_paid and (not former.objected or former.deciders or len(former.approvers) >= FORMER_QUORUM)
        former.outcome = FormerOutcome.PAY if approved else FormerOutcome.REFUND
        former.deciders = ()
        former.finished_slot = call.slot
        former.converted = True


def _count_votes(former: FormerHistory, finish: PastInstruction) -> None:
    """No transaction says whether votes were enough. But `finish` names the purses of those who are paid for theirs."""
    program = Pubkey.from_bytes(finish.program)
    paid = tuple(one for one in dict.fromkeys(former.voters) if bytes(purse_address(program, one)) in finish.accounts)
    if paid and not former.deciders and not former.is_paid:
        former.deciders = paid
        former.outcome = FormerOutcome.SLASH if former.outcome is FormerOutcome.REFUND else former.outcome


def describe(data: bytes, job: str) -> str:
    """An instruction about a contract, other than `start`, in words. Raises struct.error if it is cut short."""
    said = data[1] if len(data) > 1 else 0
    if data[0] == Former.CLAIM:
        return f"claimed {units} units of {job}" if (units := _CLAIM.unpack_from(data)[0]) else f"gave up {job}"
    texts: dict[int, str] = {
        Former.JUDGE: f"jurors found {job} {_VERDICTS.get(said, said)}",
        Former.ACCEPT: f"the buyer accepted {job}",
        Former.OBJECT: f"objected to {job}",
        Former.FINISH: f"finished {job}: all amounts owed were paid",
        Former.JUDGE_INCONCLUSIVE: f"jurors found {job} INCONCLUSIVE",
        Former.VOTE: f"a juror voted {_VOTES.get(said, said)} on {job}",
        Former.WITHDRAW_CLAIM: f"withdrew the claim of {job}",
        Former.EVICT: f"removed the registration of a juror who was absent from {job}",
    }
    return texts.get(data[0], f"selected the jurors of {job}")


def start_price(data: bytes) -> int:
    """The price that a `start` names. Raises struct.error if it has another length."""
    return decode_former_terms(data[_TERMS_AT:]).work_price
