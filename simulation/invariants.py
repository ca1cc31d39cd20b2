"""What must hold in every world, whatever happens, and who looks at it: after each transaction, and at the end.

Law 6 is one of averages. One world is too small for it, so a sweep looks at the sums of all (`profits`).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

import trio
from solders.pubkey import Pubkey

from ..ledger.contracts.layout import (
    CONTRACT_BYTES,
    CONTRACT_TAG,
    LOCAL_PROGRAM_ID,
    PURSE_BYTES,
    PURSE_TAG,
    decode_contract,
    decode_purse,
    vault_address,
)
from ..ledger.local.history import TransactionRecord
from ..ledger.runtime.token import read_token_account
from ..protocol.contract.accounts import Config, Contract, Purse
from ..protocol.contract.statements import acceptance_message
from ..protocol.units import JobId, NodeId, base58
from ..scheduler.buyer.log.phases import FINAL
from .continuity import continuity_faults
from .promises import JUROR_PROMISE, PAYMENT_PROMISE, ContractChange, NoticeWatch, breaches
from .world.buyers import MarketJob
from .world.world import World

INVARIANTS = {
    0: "the simulation runs to completion",
    1: "tokens are conserved",
    2: "a worker loses at most two instalments, and one deposit per failed claim",
    3: "every contract ends",
    4: "a buyer pays only for approved or signed units, each once",
    5: "every honest buyer gets its result or a refund",
    6: "on average cheating earns less than honest work, and no juror earns less than it spends",
    7: "every reported cost and earning equals the chain's",
    8: "nothing is paid beyond a budget or a max_cost",
    9: "no unit of a job is bought twice, and no job is cut short",
    10: "after its notice a buyer pays at most two instalments, and can close in time",
    11: "a juror never loses tokens, and only the treasury receives a lost deposit",
}
"""Numbered; 0 is for a world that broke down."""
REPORTS_ARE_TRUE, LIMITS_HOLD = 7, 8  # checked in `accounts`


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken law: its number, when (seconds of the world), and what was seen."""

    number: int
    at_s: float | None
    text: str


@dataclass(slots=True)
class Auditor:
    """Remembers all purses and contracts. `moved` is what each contract brought to whom, in micro-CYX."""

    world: World
    config: Config
    violations: list[Violation] = field(default_factory=list)
    contracts: dict[JobId, Contract] = field(default_factory=dict)  # as they stood last
    moved: defaultdict[JobId, Counter[NodeId]] = field(default_factory=lambda: defaultdict(Counter))
    purses: dict[NodeId, Purse] = field(default_factory=dict)
    pay: Counter[NodeId] = field(default_factory=Counter)  # of workers, for their paid claims
    lost_deposits: Counter[NodeId] = field(default_factory=Counter)
    unpaid: Counter[NodeId] = field(default_factory=Counter)  # the prices of claims that were closed unpaid
    transactions: defaultdict[JobId, list[str]] = field(default_factory=lambda: defaultdict(list))
    _at: dict[bytes, JobId] = field(default_factory=dict)  # by address, while the account exists
    _notices: defaultdict[JobId, NoticeWatch] = field(default_factory=lambda: defaultdict(NoticeWatch))

    def __post_init__(self) -> None:
        for _, account in self.world.cluster.program_accounts(LOCAL_PROGRAM_ID):
            if len(account.data) == PURSE_BYTES and account.data[0] == PURSE_TAG:
                self._gain(bytes(account.data))
        self.world.cluster.after_transaction = self._after

    def broken(self, number: int, text: str) -> None:
        """A law is broken."""
        violation = Violation(number, round(trio.current_time(), 3), text)
        self.violations.append(violation)
        self.world.trace.event("violation", f"{number} {text}")

    def _after(self, record: TransactionRecord) -> None:
        self.world.trace.event("transaction", record.signature)
        if record.error:
            return
        seen = list[Contract]()
        gains = dict[NodeId, int]()
        for address in record.addresses:
            account = self.world.cluster.account(address)
            data = bytes(account.data) if account is not None else b""
            if len(data) == CONTRACT_BYTES and data[0] == CONTRACT_TAG:
                seen.append(contract := decode_contract(data))
                if contract.job in self.contracts and address not in self._at:
                    self.broken(PAYMENT_PROMISE, f"contract {base58(contract.job)[:8]} restarted after it had ended")
                self._at[address] = contract.job
            elif address in self._at and not data:
                seen.append(replace(self.contracts[self._at.pop(address)], closed=True, claim=None))
            elif len(data) == PURSE_BYTES and data[0] == PURSE_TAG:
                gains |= self._gain(data)
        for contract in seen:
            self.transactions[contract.job].append(record.signature)
        changed = [one for one in seen if one != self.contracts.get(one.job)]
        assert len(changed) <= 1, "the money of a transaction with several contracts cannot be attributed"
        if changed:
            self._check(record, changed[0], gains)
        elif losers := [key for key, gained in gains.items() if gained < 0 and key != record.addresses[0]]:
            self.broken(JUROR_PROMISE, f"{base58(losers[0])[:8]} lost tokens outside of any contract")

    def _gain(self, data: bytes) -> dict[NodeId, int]:
        """What a purse has gained since it was last seen."""
        purse = decode_purse(data, self.config, slot=0, lamports=0)
        before = self.purses.get(purse.owner, purse)
        self.purses[purse.owner] = purse
        return {purse.owner: purse.balance + purse.stake - before.balance - before.stake}

    def _check(self, record: TransactionRecord, new: Contract, gains: dict[NodeId, int]) -> None:
        job = new.job
        worker = new.worker
        old = self.contracts.get(job)
        self.contracts[job] = new
        self.moved[job].update(gains)
        gains[new.requester] = gains.get(new.requester, 0) + _locked(new) - (0 if old is None else _locked(old))
        old = old or Contract(job=job, requester=new.requester, worker=worker, terms=new.terms, started_slot=0)
        is_signed = acceptance_message(self.config.genesis, LOCAL_PROGRAM_ID, new, new.paid_units) in record.raw
        change = ContractChange(self.config, record.slot, old, new, gains, is_signed, self._computed_units(new))
        for number, text in (*breaches(change), *self._notices[job].breaches(change)):
            self.broken(number, f"contract {base58(job)[:8]}: {text}")
        self.pay[worker] += gains.get(worker, 0) if change.paid_units else 0
        self.lost_deposits[worker] += change.lost_deposit
        self.unpaid[worker] += (change.failed_price or 0) if new.closed else 0

    def _computed_units(self, contract: Contract) -> int:
        """By an honest worker's checkpoints, which are named by contract and first unit."""
        honest = (peer for peer in self.world.peers if peer.node_id == contract.worker and not peer.cheat)
        kept = (one for peer in honest for one in peer.compute.checkpoints.items())
        ends = (int.from_bytes(name[32:], "big") + units for name, units in kept if name[:32] == contract.job)
        return max(ends, default=0)

    @property
    def open_contracts(self) -> list[Contract]:
        return [contract for contract in self.contracts.values() if not contract.closed]

    def final(self, jobs: Iterable[MarketJob]) -> None:
        """What must hold when all is over."""
        account = self.world.cluster.account(bytes(vault_address(Pubkey.from_bytes(LOCAL_PROGRAM_ID))))
        vault = read_token_account(account.data) if account is not None else None
        held = sum(purse.balance + purse.stake for purse in self.purses.values())
        held += sum(map(_locked, self.open_contracts))
        if vault is None or vault.amount != held:
            self.broken(
                1, f"escrow balances and contracts total {held} micro-CYX, but the vault holds {vault and vault.amount}"
            )
        for contract in self.open_contracts:
            self.broken(3, f"contract {base58(contract.job)[:8]} is still open")
        honest = {peer.name: peer.node_id for peer in self.world.requesters if not peer.cheat}
        for record in jobs:
            if record.requester in honest:
                self._check_job(record, honest[record.requester])

    def _check_job(self, record: MarketJob, buyer: NodeId) -> None:
        result = record.result
        if not record.error and (result is None or result.phase not in FINAL):
            return self.broken(5, f"job {record.number} never ended; stages {list(record.stages)}")
        contracts = [self.contracts[job] for job in record.contracts if job in self.contracts]
        cost = -sum(self.moved[contract.job][buyer] for contract in contracts)
        cheaters = {peer.node_id for peer in self.world.peers if peer.cheat}
        honest = not any(contract.worker in cheaters for contract in contracts)
        is_held = not any({one.worker, *one.signers} <= cheaters for one in contracts if one.paid_units)
        has_result = "fetched" in record.stages or (result is not None and result.result is not None)
        if cost > 0 and is_held and not has_result:
            why = record.error or result
            self.broken(5, f"job {record.number} cost {cost} micro-CYX and returned no result: {why}")
        for fault in continuity_faults(record, contracts, honest=honest):
            self.broken(9, fault)
        return None


def _locked(contract: Contract) -> int:
    """What a contract still holds of its buyer's money."""
    return 0 if contract.closed else contract.terms.price - contract.spent
