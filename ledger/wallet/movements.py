"""Computes how a transaction changed one key's escrow balance and stake.

Solana reports token balances, but CYX moves between escrow accounts as numbers inside the program's data. The amounts
are therefore recomputed from the instructions and their contract's history.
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
from ..contracts import instructions as opcodes
from ..contracts.layout import purse_address
from ..legacy import former_history
from ..legacy.former import FORMER_CONTRACT_AT
from ..legacy.former import FormerInstruction as Former
from ..legacy.former_history import FINE_FEES, FormerHistory, FormerOutcome
from ..limits import CONTRACTS_CACHED_MAX, TRANSACTIONS_CACHED_MAX
from ..runtime.calls import ProgramCall

CONTRACT_AT = FORMER_CONTRACT_AT | opcodes.CONTRACT_AT
_PAYING = (opcodes.CLAIM, opcodes.JUDGE, opcodes.ACCEPT, opcodes.CLOSE)
_FORMER_PAYING = (Former.OBJECT, Former.WITHDRAW_CLAIM, Former.FINISH, opcodes.CONVERT)
_AMOUNT = struct.Struct("<8xQ")
_SIGNED_AMOUNT = struct.Struct("<8xq")


@dataclass(frozen=True, slots=True)
class Movement:
    """One instruction's effect on a key's funds, in micro-CYX.

    `purse`, `stake` and `locked` are the changes to its escrow balance, its stake, and the funds in contracts that it
    bought. `cost` is what a closed contract cost it as the buyer, and `earned` is its gain or loss in any other role.
    `known` is False if the history is too incomplete to compute the amounts.
    """

    text: str = ""
    purse: int = 0
    stake: int = 0
    locked: int = 0
    cost: int = 0
    earned: int = 0
    lost: int = 0  # a deposit, or what an earlier release slashed; it is included in `earned`
    price: int = 0  # the price of the units that this instruction paid
    fine_max: int = 0  # the upper bound of a juror's fine under an earlier release
    finished: bytes = b""  # the job id, if this instruction closed a contract that the key bought
    known: bool = True
    contract: Contract | None = field(default=None, compare=False)
    """The contract after the instruction, if that paid, slashed or closed anything. A juror gets its initial state."""


UNKNOWN = Movement("the amounts are unknown: the endpoint lacks earlier transactions of this contract", known=False)


class ContractHistory:
    """Reads and caches contracts' transactions. The cache is bounded and never stale, so it can be long-lived."""

    def __init__(self, rpc: HistoryRpc, program: bytes) -> None:
        self.rpc = rpc
        self.program = program
        self._transactions = BoundedDict[str, dict[str, Any]](TRANSACTIONS_CACHED_MAX)
        self._contracts = BoundedDict[bytes, ContractCalls](CONTRACTS_CACHED_MAX)
        self._starts = BoundedDict[bytes, Contract](CONTRACTS_CACHED_MAX)

    async def signatures(self, address: bytes, *, limit: int, before: str | None = None) -> list[dict[str, Any]]:
        return await self.rpc.signatures(address, limit=limit, before=before)

    async def transaction(self, signature: str) -> dict[str, Any] | None:
        response = self._transactions.get(signature) or await self.rpc.transaction(signature)
        if response is not None:
            self._transactions[signature] = response
        return response

    @property
    def cached(self) -> HistoryRpc:
        """This object as a caching `HistoryRpc`. It supports only `signatures` and `transaction`."""
        return cast(HistoryRpc, self)

    def learn(self, transaction: PastTransaction) -> None:
        for call in calls_in(transaction, self.program):
            if (contract := started_by(call)) is not None:
                self._starts[call.instruction.account(CONTRACT_AT[call.tag])] = contract

    def calls(self, account: bytes) -> ContractCalls:
        self._contracts[account] = self._contracts.get(account) or ContractCalls(self.cached, self.program, account)
        return self._contracts[account]

    async def start(self, account: bytes) -> Contract | None:
        """Return the initial state of the contract at this address, or None if the server lacks that history."""
        if account not in self._starts:
            first_call = await self.calls(account).first()
            contract = started_by(first_call) if first_call else None
            if contract:
                self._starts[account] = contract
        return self._starts.get(account)


async def movements(
    history: ContractHistory, transaction: PastTransaction, owner: NodeId, config: Config
) -> list[Movement]:
    """Return a movement for each instruction that affected the funds of `owner` in the program."""
    purse = bytes(purse_address(Pubkey.from_bytes(history.program), owner))
    calls = [call for call in calls_in(transaction, history.program) if purse in call.instruction.accounts]
    return [movement for call in calls if (movement := await _movement(history, call, owner, config)) is not None]


async def _movement(history: ContractHistory, call: ProgramCall, owner: NodeId, config: Config) -> Movement | None:
    tag = call.tag
    data = call.instruction.data
    if tag in (opcodes.DEPOSIT, opcodes.WITHDRAW):
        (amount,) = _AMOUNT.unpack_from(data)
        return Movement(purse=amount if tag == opcodes.DEPOSIT else -amount)
    if tag == opcodes.STAKE:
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
    if tag == opcodes.JUDGE and owner in call.signers:  # spares a juror the rest of the contract's history
        contract = await history.start(account)
        return _earning(contract.terms.fee, "a juror", contract) if contract else UNKNOWN
    calls = await history.calls(account).up_to(call) or []
    if tag in _PAYING:
        steps = replay(calls, config)
        return _step_movement(steps[-1], owner) if steps else UNKNOWN
    former = former_history.replay(calls)
    return _former_movement(former, owner, config.treasury) if former else UNKNOWN


def _step_movement(step: ReplayedInstruction, owner: NodeId) -> Movement | None:
    contract = step.contract
    loss = step.lost_deposit
    if owner == contract.requester:
        return _refund(contract, contract.terms.price)
    if owner != contract.worker:
        if loss:
            return Movement(f"received a lost deposit of {format_cyx(loss)} CYX", loss, earned=loss, contract=contract)
        return _earning(step.paid[owner], "the treasury", contract, step.price) if step.price else None
    if step.paid:
        return _earning(step.paid[owner], "the worker", contract, step.price)
    texts = [f"lost the deposit of {format_cyx(loss)} CYX for a claim that was not approved"] if loss else []
    texts += [f"locked {format_cyx(step.new_deposit)} CYX of the stake as a deposit"] if step.new_deposit else []
    final_state = contract if loss or contract.closed else None
    return Movement(", and ".join(texts), stake=-loss, earned=-loss, lost=loss, contract=final_state)


def _earning(amount: int, role: str, contract: Contract, price: int = 0) -> Movement:
    if amount < 0:
        text = f"paid {format_cyx(-amount)} CYX of the stake, because the jurors' fees exceeded the price"
        return Movement(text, stake=amount, earned=amount, price=price, contract=contract)
    return Movement(f"earned {format_cyx(amount)} CYX as {role}", amount, earned=amount, price=price, contract=contract)


def _refund(contract: Contract, locked: int) -> Movement:
    cost = contract.spent
    text = f"paid {format_cyx(cost)} CYX, and {format_cyx(locked - cost)} CYX were refunded"
    return Movement(text, locked - cost, locked=-locked, cost=cost, finished=contract.job, contract=contract)


def _former_movement(former: FormerHistory, owner: NodeId, treasury: NodeId) -> Movement:
    """Return the movement of a retired instruction, or of the conversion of an earlier release's contract."""
    bond = former.bond
    penalty = former.penalty
    terms = former.started.terms
    if former.finished_slot is None and penalty:
        return Movement(f"paid a penalty of {format_cyx(penalty)} CYX", -penalty, earned=-penalty, lost=penalty)
    if former.finished_slot is None:
        return Movement(f"locked {format_cyx(bond)} CYX for the bond of an objection", -bond, locked=bond)
    contract = former.closed(treasury)
    gain = former.payments(treasury)[owner]
    if owner == contract.requester:
        return _refund(contract, terms.price + bond)
    if former.outcome is FormerOutcome.FINE and owner in (*former.approvers, treasury):
        text = f"jurors were slashed by up to {format_cyx(FINE_FEES * terms.fee)} CYX each"
        return Movement(text, fine_max=FINE_FEES * terms.fee, known=False, contract=contract)
    if gain < 0:
        text = f"{format_cyx(-gain)} CYX of the stake were slashed"
        return Movement(text, stake=gain, earned=gain, lost=-gain, contract=contract)
    if former.converted and penalty and owner == contract.worker:
        text = f"the penalty of {format_cyx(penalty)} CYX was returned"
        return Movement(text, penalty, earned=penalty, contract=contract)
    if owner == contract.worker:
        role = "the worker"
    elif owner == treasury:
        role = "the treasury"
    else:
        role = "a juror"
    return _earning(gain, role, contract, former.paid_price)
