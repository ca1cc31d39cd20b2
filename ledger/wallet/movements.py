"""What a transaction did to one key's purse and stake.

Solana reports token balances, but CYX moves between purses as numbers inside the program's accounts. So the amounts
are recomputed from the instructions and the history of their contract.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Any, cast

from solders.pubkey import Pubkey

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Config, Contract
from ...protocol.units import NodeId, format_cyx
from ..client.contract_calls import ContractCalls, calls_in
from ..client.past_transaction import PastTransaction
from ..client.replay import ReplayedInstruction, replay, started_by
from ..client.rpc import HistoryRpc
from ..contracts import instructions as ours
from ..contracts.layout import purse_address
from ..legacy import former_history
from ..legacy.former import FORMER_CONTRACT_AT
from ..legacy.former import FormerInstruction as Former
from ..legacy.former_history import FINE_FEES, FormerHistory, FormerOutcome
from ..limits import CONTRACTS_CACHED_MAX, TRANSACTIONS_CACHED_MAX
from ..runtime.calls import ProgramCall

CONTRACT_AT = FORMER_CONTRACT_AT | ours.CONTRACT_AT
_PAYING = (ours.CLAIM, ours.JUDGE, ours.ACCEPT, ours.CLOSE)
_FORMER_PAYING = (Former.OBJECT, Former.WITHDRAW_CLAIM, Former.FINISH, ours.CONVERT)
_AMOUNT = struct.Struct("<8xQ")
_SIGNED_AMOUNT = struct.Struct("<8xq")


@dataclass(frozen=True, slots=True)
class Movement:
    """Changes in micro-CYX that one instruction made for a key: of its purse, of its stake, and of what it has
    `locked` in contracts as a buyer. `cost` is what a closed contract has cost it as the buyer, and `earned` what it
    gained or lost in any other role. `known` is False where the history lacks what the amounts follow from."""

    text: str = ""
    purse: int = 0
    stake: int = 0
    locked: int = 0
    cost: int = 0
    earned: int = 0
    lost: int = 0  # a deposit, or what an earlier release slashed; it is included in `earned`
    price: int = 0  # of the units that were paid here
    fine_max: int = 0  # where an earlier release fined a juror by an unknown amount
    finished: bytes = b""  # the id of a contract that it bought, if that was closed here
    known: bool = True
    contract: Contract | None = field(default=None, compare=False)
    """Afterwards, if something was earned or lost or it was closed; for a juror, as it started."""


UNKNOWN = Movement("the amounts are unknown: the endpoint lacks earlier transactions of this contract", known=False)


class ContractHistory:
    """Reads contracts of the past. What it remembers cannot change, and is bounded, so it may be kept for good."""

    def __init__(self, rpc: HistoryRpc, program: bytes) -> None:
        self.rpc = rpc
        self.program = program
        self._transactions = BoundedDict[str, dict[str, Any]](TRANSACTIONS_CACHED_MAX)
        self._contracts = BoundedDict[bytes, ContractCalls](CONTRACTS_CACHED_MAX)
        self._starts = BoundedDict[bytes, Contract](CONTRACTS_CACHED_MAX)

    async def signatures(self, address: bytes, *, limit: int, before: str | None = None) -> list[dict[str, Any]]:
        return await self.rpc.signatures(address, limit=limit, before=before)

    async def transaction(self, signature: str) -> dict[str, Any] | None:
        if (found := self._transactions.get(signature) or await self.rpc.transaction(signature)) is not None:
            self._transactions[signature] = found
        return found

    @property
    def cached(self) -> HistoryRpc:
        """For readers of the history, which call only the two methods above."""
        return cast(HistoryRpc, self)

    def learn(self, past: PastTransaction) -> None:
        for call in calls_in(past, self.program):
            if (contract := started_by(call)) is not None:
                self._starts[call.instruction.account(CONTRACT_AT[call.tag])] = contract

    def calls(self, account: bytes) -> ContractCalls:
        self._contracts[account] = self._contracts.get(account) or ContractCalls(self.cached, self.program, account)
        return self._contracts[account]

    async def start(self, account: bytes) -> Contract | None:
        """The contract at this address as it started; None if the server has no history of that."""
        if account not in self._starts and (first := await self.calls(account).first()) and (made := started_by(first)):
            self._starts[account] = made
        return self._starts.get(account)


async def movements(history: ContractHistory, past: PastTransaction, owner: NodeId, config: Config) -> list[Movement]:
    """One for each instruction that concerned money of `owner` in the program."""
    purse = bytes(purse_address(Pubkey.from_bytes(history.program), owner))
    calls = [one for one in calls_in(past, history.program) if purse in one.instruction.accounts]
    return [moved for call in calls if (moved := await _movement(history, call, owner, config)) is not None]


async def _movement(history: ContractHistory, call: ProgramCall, owner: NodeId, config: Config) -> Movement | None:
    tag = call.tag
    data = call.instruction.data
    if tag in (ours.DEPOSIT, ours.WITHDRAW):
        (amount,) = _AMOUNT.unpack_from(data)
        return Movement(purse=amount if tag == ours.DEPOSIT else -amount)
    if tag == ours.STAKE:
        (amount,) = _SIGNED_AMOUNT.unpack_from(data)
        return Movement(purse=-amount, stake=amount)
    if (contract := started_by(call)) is not None:
        price = contract.terms.price
        if owner == contract.requester:
            return Movement(f"locked {format_cyx(price)} CYX for the price and jurors' fees", -price, locked=price)
        return Movement(f"locked {format_cyx(price)} CYX of the stake") if tag == Former.START else None
    if tag not in (*_PAYING, *_FORMER_PAYING):
        return None
    account = call.instruction.account(CONTRACT_AT[tag])
    if tag == ours.JUDGE and owner in call.signers:  # spares a juror the rest of the contract's history
        contract = await history.start(account)
        return _earning(contract.terms.fee, "a juror", contract) if contract else UNKNOWN
    calls = await history.calls(account).up_to(call) or []
    if tag in _PAYING:
        return _of_step(steps[-1], owner) if (steps := replay(calls, config)) else UNKNOWN
    former = former_history.replay(calls)
    return _of_former(former, owner, config.treasury) if former else UNKNOWN


def _of_step(step: ReplayedInstruction, owner: NodeId) -> Movement | None:
    contract = step.contract
    lost = step.lost_deposit
    if owner == contract.requester:
        return _refund(contract, contract.terms.price)
    if not step.known:
        return Movement("the amount is unknown: it depends on the size of the jury", known=False, contract=contract)
    if owner != contract.worker:
        if lost:
            return Movement(f"received a lost deposit of {format_cyx(lost)} CYX", lost, earned=lost, contract=contract)
        return _earning(step.paid[owner], "the treasury", contract, step.price) if step.price else None
    if step.paid:
        return _earning(step.paid[owner], "the worker", contract, step.price)
    texts = [f"lost the deposit of {format_cyx(lost)} CYX for a claim that was not approved"] if lost else []
    texts += [f"locked {format_cyx(step.new_deposit)} CYX of the stake as a deposit"] if step.new_deposit else []
    ended = contract if lost or contract.closed else None
    return Movement(", and ".join(texts), stake=-lost, earned=-lost, lost=lost, contract=ended)


def _earning(amount: int, role: str, contract: Contract, price: int = 0) -> Movement:
    if amount < 0:
        text = f"paid {format_cyx(-amount)} CYX of the stake, because the jurors' fees exceeded the price"
        return Movement(text, stake=amount, earned=amount, price=price, contract=contract)
    return Movement(f"earned {format_cyx(amount)} CYX as {role}", amount, earned=amount, price=price, contract=contract)


def _refund(closed: Contract, locked: int) -> Movement:
    cost = closed.spent
    text = f"paid {format_cyx(cost)} CYX, and {format_cyx(locked - cost)} CYX were refunded"
    return Movement(text, locked - cost, locked=-locked, cost=cost, finished=closed.job, contract=closed)


def _of_former(former: FormerHistory, owner: NodeId, treasury: NodeId) -> Movement:
    """An instruction about a contract of an earlier release: its conversion, or one that is gone."""
    bond = former.bond
    penalty = former.penalty
    terms = former.started.terms
    if former.finished_slot is None and penalty:
        return Movement(f"paid a penalty of {format_cyx(penalty)} CYX", -penalty, earned=-penalty, lost=penalty)
    if former.finished_slot is None:
        return Movement(f"locked {format_cyx(bond)} CYX for the bond of an objection", -bond, locked=bond)
    closed = former.closed(treasury)
    gain = former.payments(treasury)[owner]
    if owner == closed.requester:
        return _refund(closed, terms.price + bond)
    if former.outcome is FormerOutcome.FINE and owner in (*former.approvers, treasury):
        text = f"jurors were slashed by up to {format_cyx(FINE_FEES * terms.fee)} CYX each"
        return Movement(text, fine_max=FINE_FEES * terms.fee, known=False, contract=closed)
    if gain < 0:
        text = f"{format_cyx(-gain)} CYX of the stake were slashed"
        return Movement(text, stake=gain, earned=gain, lost=-gain, contract=closed)
    if former.converted and penalty and owner == closed.worker:
        text = f"the penalty of {format_cyx(penalty)} CYX was returned"
        return Movement(text, penalty, earned=penalty, contract=closed)
    role = "the worker" if owner == closed.worker else "the treasury" if owner == treasury else "a juror"
    return _earning(gain, role, closed, former.paid_price)
