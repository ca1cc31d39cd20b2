"""The invariants of every simulation, and the auditor that checks them after each transaction and at the end.

Invariant 6 is statistical. A single run is too small to test it, so `profits` checks it over all runs of a sweep.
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
from .finishing import STARTED_JOBS_END, finishing_faults
from .promises import JUROR_PROMISE, PAYMENT_PROMISE, ContractChange, NoticeWatch, breaches
from .unattended import ENDS_UNATTENDED, unattended_faults
from .verification import VerificationAuditor
from .world.market_job import MarketJob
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
    12: "no honest juror approves a false drawn step, and correct steps deliver the true weights",
    13: "a claim's steps are drawn once, and a job survives one failed claim, at another home",
    14: "no step of a verified job is paid unverified without its buyer's signature, or called verified then",
    15: "only members connect, and a removed one gets nothing new after a minute",
    16: "a queued or paused job ends without its buyer, if its worker and jurors come back",
    17: "in a group, a started job ends with its weights and with no second command",
    18: "from its submission on, a job's log says truly what it waits for, and who can end that",
    19: "a cancellation holds, also while the job's follower is suspended or killed",
}
"""The description of each invariant by its number. A run that crashes violates number 0."""
# These two invariants are checked in `accounts`.
REPORTS_ARE_TRUE = 7
LIMITS_HOLD = 8

MEMBERS_ONLY = 15
LOGS_ARE_TRUE = 18  # checked in `truth`
CANCELLATIONS_HOLD = 19  # checked in `cancellations`


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated invariant: its number, the virtual time in seconds, and a description."""

    number: int
    at_s: float | None
    text: str


@dataclass(slots=True)
class Auditor:
    """Tracks all escrow balances and contracts on the chain, and records violated invariants.

    `moved` holds each key's net gain from each contract, in micro-CYX.
    """

    world: World
    config: Config
    violations: list[Violation] = field(default_factory=list)
    contracts: dict[JobId, Contract] = field(default_factory=dict)  # The latest state of each contract.
    started_at_s: dict[JobId, float] = field(default_factory=dict)
    closed_at_s: dict[JobId, float] = field(default_factory=dict)
    moved: defaultdict[JobId, Counter[NodeId]] = field(default_factory=lambda: defaultdict(Counter))
    purses: dict[NodeId, Purse] = field(default_factory=dict)
    pay: Counter[NodeId] = field(default_factory=Counter)  # Each worker's income from paid claims.
    lost_deposits: Counter[NodeId] = field(default_factory=Counter)
    unpaid: Counter[NodeId] = field(default_factory=Counter)  # the prices of claims that were closed unpaid
    transactions: defaultdict[JobId, list[str]] = field(default_factory=lambda: defaultdict(list))
    verification: VerificationAuditor = field(init=False)
    _job_by_address: dict[bytes, JobId] = field(default_factory=dict)  # Contracts whose account still exists.
    _notices: defaultdict[JobId, NoticeWatch] = field(default_factory=lambda: defaultdict(NoticeWatch))

    def __post_init__(self) -> None:
        self.verification = VerificationAuditor(self.world)
        for _, account in self.world.cluster.program_accounts(LOCAL_PROGRAM_ID):
            if len(account.data) == PURSE_BYTES and account.data[0] == PURSE_TAG:
                self._update_balance(bytes(account.data))
        self.world.cluster.after_transaction = self._on_transaction

    def record_violation(self, number: int, text: str) -> None:
        """Record a violation of the invariant with this number."""
        violation = Violation(number, round(trio.current_time(), 3), text)
        self.violations.append(violation)
        self.world.trace.event("violation", f"{number} {text}")

    def _on_transaction(self, record: TransactionRecord) -> None:
        self.world.trace.event("transaction", record.signature)
        if record.error:
            return
        contracts = list[Contract]()
        gains = dict[NodeId, int]()
        for address in record.addresses:
            account = self.world.cluster.account(address)
            data = bytes(account.data) if account is not None else b""
            if len(data) == CONTRACT_BYTES and data[0] == CONTRACT_TAG:
                contract = decode_contract(data)
                contracts.append(contract)
                if contract.job in self.contracts and address not in self._job_by_address:
                    self.record_violation(
                        PAYMENT_PROMISE, f"contract {base58(contract.job)[:8]} restarted after it had ended"
                    )
                self._job_by_address[address] = contract.job
            elif address in self._job_by_address and not data:
                contracts.append(replace(self.contracts[self._job_by_address.pop(address)], closed=True, claim=None))
            elif len(data) == PURSE_BYTES and data[0] == PURSE_TAG:
                gains |= self._update_balance(data)
        for contract in contracts:
            self.transactions[contract.job].append(record.signature)
        changed = [contract for contract in contracts if contract != self.contracts.get(contract.job)]
        assert len(changed) <= 1, "the money of a transaction with several contracts cannot be attributed"
        if changed:
            self._check(record, changed[0], gains)
        elif losers := [key for key, gain in gains.items() if gain < 0 and key != record.addresses[0]]:
            self.record_violation(JUROR_PROMISE, f"{base58(losers[0])[:8]} lost tokens outside of any contract")

    def _update_balance(self, data: bytes) -> dict[NodeId, int]:
        """Record the new state of an escrow account, and return its owner's gain since the previous state."""
        purse = decode_purse(data, self.config, slot=0, lamports=0)
        before = self.purses.get(purse.owner, purse)
        self.purses[purse.owner] = purse
        return {purse.owner: purse.balance + purse.stake - before.balance - before.stake}

    def _check(self, record: TransactionRecord, new: Contract, gains: dict[NodeId, int]) -> None:
        job = new.job
        worker = new.worker
        old = self.contracts.get(job)
        self.contracts[job] = new
        self.started_at_s.setdefault(job, trio.current_time())
        if new.closed:
            self.closed_at_s.setdefault(job, trio.current_time())
        self.moved[job].update(gains)
        gains[new.requester] = gains.get(new.requester, 0) + _locked(new) - (0 if old is None else _locked(old))
        old = old or Contract(job=job, requester=new.requester, worker=worker, terms=new.terms, started_slot=0)
        is_signed = acceptance_message(self.config.genesis, LOCAL_PROGRAM_ID, new, new.paid_units) in record.raw
        change = ContractChange(self.config, record.slot, old, new, gains, is_signed, self._computed_units(new))
        for number, text in (
            *breaches(change),
            *self._notices[job].breaches(change),
            *self.verification.breaches(change),
        ):
            self.record_violation(number, f"contract {base58(job)[:8]}: {text}")
        self.pay[worker] += gains.get(worker, 0) if change.paid_units else 0
        self.lost_deposits[worker] += change.lost_deposit
        self.unpaid[worker] += (change.failed_price or 0) if new.closed else 0

    def _computed_units(self, contract: Contract) -> int:
        """Return the units that count as a worker's risk. With free money it computes on while jurors are missing."""
        return 0 if self.world.plan.private else self.checkpointed_units(contract)

    def checkpointed_units(self, contract: Contract) -> int:
        """Return how many units an honest worker has computed for a contract, or 0 for a cheater.

        The count comes from the worker's checkpoints, whose names consist of the job id and the first unit.
        """
        honest = (peer for peer in self.world.peers if peer.node_id == contract.worker and not peer.cheat)
        checkpoints = (checkpoint for peer in honest for checkpoint in peer.compute.checkpoints.items())
        ends = (int.from_bytes(name[32:], "big") + units for name, units in checkpoints if name[:32] == contract.job)
        return max(ends, default=0)

    @property
    def open_contracts(self) -> list[Contract]:
        return [contract for contract in self.contracts.values() if not contract.closed]

    def contracts_of(self, job: MarketJob) -> list[Contract]:
        """Return the contracts that were started for a job, oldest first."""
        return [self.contracts[job_id] for job_id in job.contracts if job_id in self.contracts]

    def final(self, jobs: Iterable[MarketJob]) -> None:
        """Check the invariants that apply at the end of a run."""
        account = self.world.cluster.account(bytes(vault_address(Pubkey.from_bytes(LOCAL_PROGRAM_ID))))
        vault = read_token_account(account.data) if account is not None else None
        total = sum(purse.balance + purse.stake for purse in self.purses.values())
        total += sum(map(_locked, self.open_contracts))
        if vault is None or vault.amount != total:
            self.record_violation(
                1,
                f"escrow balances and contracts total {total} micro-CYX, but the vault holds {vault and vault.amount}",
            )
        for contract in self.open_contracts:
            self.record_violation(3, f"contract {base58(contract.job)[:8]} is still open")
        for leak, at_s in self.world.founder.leaks.items() if self.world.founder is not None else ():
            self.record_violation(
                MEMBERS_ONLY, f"{leak.receiver} got {leak.channel} from {leak.sender} at {at_s:.1f} s"
            )
        honest = {peer.name: peer.node_id for peer in self.world.requesters if not peer.cheat}
        for record in jobs:
            if record.requester in honest:
                self._check_job(record, honest[record.requester])

    def _check_job(self, record: MarketJob, buyer: NodeId) -> None:
        if (absence := record.unattended) is not None:
            has_failed_claim = self.verification.histories[absence.job].has_failed_claim
            contract = self.contracts[absence.job]
            for fault in unattended_faults(self.world, absence, contract, has_failed_claim=has_failed_claim):
                self.record_violation(ENDS_UNATTENDED, f"job {record.number}: {fault}")
        contracts = self.contracts_of(record)
        for fault in finishing_faults(self.world, record, contracts):
            self.record_violation(STARTED_JOBS_END, f"job {record.number}: {fault}")
        result = record.result
        if not record.error and (result is None or result.phase not in FINAL):
            return self.record_violation(5, f"job {record.number} never ended; stages {list(record.stages)}")
        for number, text in self.verification.job_breaches(record, contracts):
            self.record_violation(number, f"job {record.number}: {text}")
        cost = -sum(self.moved[contract.job][buyer] for contract in contracts)
        cheaters = {peer.node_id for peer in self.world.peers if peer.cheat or self.world.is_removed(peer)}
        honest = not any(contract.worker in cheaters for contract in contracts)
        has_honest_holder = not any(
            {contract.worker, *contract.signers} <= cheaters for contract in contracts if contract.paid_units
        )
        has_result = "fetched" in record.stages or (result is not None and result.result is not None)
        if cost > 0 and has_honest_holder and not has_result:
            reason = record.error or result
            self.record_violation(5, f"job {record.number} cost {cost} micro-CYX and returned no result: {reason}")
        for fault in continuity_faults(record, contracts, honest=honest):
            self.record_violation(9, fault)
        return None


def _locked(contract: Contract) -> int:
    """Return the amount of the buyer's money that a contract still holds."""
    return 0 if contract.closed else contract.terms.price - contract.spent
