"""A model of the Solana program. Each method is an instruction, and its `need` lines are the rules.

It shares no arithmetic with the program or with `protocol/contract/money.py`. Lamports are left out. A refused
transaction raises `Refused` and has changed nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256

from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Config, Contract, JurorRegistry, OpenClaim, Purse, Registration, Terms
from cyxnode.protocol.contract.statements import acceptance_message, approval_message, award_message, job_id
from cyxnode.protocol.envelope.identity import verify
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from support.chain.jury_draw import jury

SLOT_HASHES = 512
SEED_BYTES = 16
ROLL_MAX = 4_096
JURORS_MAX = 7
SIGNERS_MAX = 4
SLOTS_MAX = 6_480_000
AMOUNT_MAX = 2**63 // 10_000


class Refused(Exception):
    """The program rejects the transaction."""


def need(condition: object, why: str) -> None:
    if not condition:
        raise Refused(why)


def _approvals(terms: Terms, claim: OpenClaim) -> int:
    return min(len(claim.jury) // 2 + 1, terms.quorum or JURORS_MAX)


def slot_hash(slot: int) -> bytes:
    return sha256(b"slot" + slot.to_bytes(8, "little")).digest()


@dataclass
class Owned:
    """An escrow account. `used` has a bit for each of the last 64 job numbers, the newest first."""

    balance: int = 0
    stake: int = 0
    at_risk: int = 0
    done: int = 0
    failed: int = 0
    newest: int = 0
    used: int = 0
    locked: int = 0  # the end of its last check-in, or its last check-out

    def copy(self) -> Owned:
        return Owned(**vars(self))


@dataclass
class Program:
    """One chain. `now` is its slot, which the caller moves."""

    config: Config
    program: bytes = bytes(32)
    now: int = 1_000
    purses: defaultdict[NodeId, Owned] = field(default_factory=lambda: defaultdict(Owned))
    rolls: defaultdict[bytes, list[Registration]] = field(default_factory=lambda: defaultdict(list))
    contracts: dict[JobId, Contract] = field(default_factory=dict)
    released: dict[JobId, Contract] = field(default_factory=dict)  # as they stood when their accounts were deleted
    verify: Callable[[NodeId, bytes, bytes], bool] = field(default=verify, repr=False)

    def execute(self, signer: NodeId, instructions: Sequence[ix.Instruction]) -> None:
        """One transaction: all or nothing."""
        purses = {key: own.copy() for key, own in self.purses.items()}
        rolls = {pool: list(roll) for pool, roll in self.rolls.items()}
        contracts = dict(self.contracts)
        released = dict(self.released)
        try:
            for instruction in instructions:
                self._one(signer, instruction)
        except Refused:
            for key in self.purses.keys() - purses.keys():
                del self.purses[key]
            for key, own in purses.items():
                vars(self.purses[key]).update(vars(own))
            self.rolls = defaultdict(list, rolls)
            self.contracts = contracts
            self.released = released
            raise

    def _one(self, signer: NodeId, one: ix.Instruction) -> None:
        match one:
            case ix.Deposit():
                self.purses[signer].balance += one.amount
            case ix.Withdraw():
                need(signer in self.purses and one.amount <= self.purses[signer].balance, "balance")
                self.purses[signer].balance -= one.amount
            case ix.Stake():
                self.stake(signer, one.amount)
            case ix.CheckIn():
                self.check_in(signer, one)
            case ix.Start():
                self.start(signer, one)
            case ix.CancelAwards():
                need(signer in self.purses and one.number > 0, "number")
                self._use(self.purses[signer], one.number)
            case ix.Claim():
                self.claim(signer, one)
            case ix.Seat():
                self.seat(one.job)
            case ix.Judge():
                self.judge(signer, one)
            case ix.Accept():
                self.accept(signer, one)
            case ix.Notice():
                self.notice(signer, one.job)
            case ix.Close():
                self.close(signer, one.job)
            case ix.Release():
                self.release(signer, one.job)

    # escrow accounts and registrations

    def free_stake(self, key: NodeId) -> int:
        """Return the unlocked stake. One lock covers all of a key's registrations, and lasts three days beyond them."""
        purse = self.purses[key]
        is_locked = purse.locked > 0 and purse.locked + self.config.waits.place_kept >= self.now
        return purse.stake - purse.at_risk - self.config.place_stake * is_locked

    def stake(self, signer: NodeId, amount: int) -> None:
        purse = self.purses[signer]
        need(amount <= purse.balance if amount > 0 else -amount <= self.free_stake(signer), "stake")
        purse.balance -= amount
        purse.stake += amount

    def check_in(self, signer: NodeId, one: ix.CheckIn) -> None:
        roll = self.rolls[one.pool]
        purse = self.purses[signer]
        retention_slots = self.config.waits.place_kept
        own = next((at for at, place in enumerate(roll) if place.key == signer), None)
        free = next((at for at, place in enumerate(roll) if place.until + retention_slots < self.now), None)
        at = own if own is not None else free if free is not None else len(roll)
        need(signer != self.config.treasury, "treasury")
        if not one.memory_mb:
            if own is not None and roll[own].until > self.now:
                roll[own] = replace(roll[own], until=self.now)
                purse.locked = self.now
            return
        need(purse.stake - purse.at_risk >= self.config.place_stake, "stake")
        need(at < ROLL_MAX, "places")
        purse.locked = self.now + self.config.waits.check_in
        old = roll[at] if at < len(roll) else None
        in_time = old is not None and old.key == signer and old.until >= self.now and one.memory_mb <= old.memory_mb
        since = old.since if old is not None and in_time else self.now
        roll[at : at + 1] = [Registration(signer, since, self.now + self.config.waits.check_in, one.memory_mb)]

    # contracts ------------------------------------------------------------------------------------------------------

    def start(self, signer: NodeId, one: ix.Start) -> None:
        need(signer in self.purses and one.requester in self.purses, "no purse")
        terms = one.terms
        buyer = self.purses[one.requester]
        need(signer != one.requester and self.config.treasury not in (signer, one.requester), "parties")
        need(self.now <= terms.last_slot and 0 < terms.judging_slots <= SLOTS_MAX, "time")
        need(terms.units > 0 and terms.memory_mb > 0 and terms.number > 0, "terms")
        need(terms.instalment <= terms.units and terms.min_jury <= JURORS_MAX, "terms")
        need(terms.quorum == 0, "terms")
        need(max(terms.price, terms.fee) <= AMOUNT_MAX and terms.price <= buyer.balance, "money")
        message = award_message(self.config.genesis, self.program, one.requester, signer, terms)
        need(self.verify(one.requester, message, one.award), "award")
        self._use(buyer, terms.number)
        buyer.balance -= terms.price
        job = job_id(one.requester, terms.number)
        self.contracts[job] = Contract(
            job=job, requester=one.requester, worker=signer, terms=terms, started_slot=self.now
        )

    def _use(self, buyer: Owned, number: int) -> None:
        age = buyer.newest - number
        need(age < 0 or (age < 64 and not buyer.used >> age & 1), "number")
        if age < 0:
            buyer.newest = number
            buyer.used = (buyer.used << min(-age, 64)) % 2**64
            age = 0
        buyer.used |= 1 << age

    def _open(self, job: JobId) -> Contract:
        need(job in self.contracts and not self.contracts[job].closed, "closed")
        return self.contracts[job]

    def _claimed(self, job: JobId) -> tuple[Contract, OpenClaim]:
        contract = self._open(job)
        if contract.claim is None:
            raise Refused("no claim")
        return contract, contract.claim

    def claim(self, signer: NodeId, one: ix.Claim) -> None:
        contract = self._open(one.job)
        terms = contract.terms
        late = contract.late_claims
        need(signer == contract.worker, "worker")
        need(one.number == contract.claims + 1, "claim number")
        need(1 <= one.units <= terms.instalment and contract.paid_units + one.units <= terms.units, "units")
        need(late == 0 or (late == 1 and contract.claim is not None), "last claim")
        seed = b""
        if contract.claim is not None:
            need(contract.claim.jury, "not seated")
            need((one.units, one.digest) == (contract.claim.units, contract.claim.digest), "another claim")
            seed = contract.claim.seed
        contract = replace(self._forfeit(contract), claims=one.number, late_claims=late + (contract.notice_slot > 0))
        if terms.min_jury == 0:
            contract = replace(self._pay(contract, one.units, ()), result=one.digest, signers=(), paid_slot=self.now)
        else:
            length = len(self.roll(terms.pool).places)
            new_claim = OpenClaim(
                number=one.number, units=one.units, digest=one.digest, slot=self.now, roll_length=length
            )
            contract = replace(contract, claim=replace(new_claim, seed=seed, reserved=self._reserve(contract)))
            need(self.free_stake(signer) >= self.deposit(contract), "stake")
            self.purses[signer].at_risk += self.deposit(contract)
        self.contracts[one.job] = contract

    def _reserve(self, contract: Contract) -> tuple[int, ...]:
        """Return the first seven eligible entries, unless another key could take one over before the seat."""
        indices = [
            index
            for index, entry in enumerate(self.roll(contract.terms.pool).places)
            if entry.since < self.now <= entry.until
            and entry.memory_mb >= contract.terms.memory_mb
            and entry.key not in (contract.requester, contract.worker)
        ]
        return tuple(indices[:JURORS_MAX]) if self.config.waits.place_kept >= SLOT_HASHES else ()

    def seat(self, job: JobId) -> None:
        contract, claim = self._claimed(job)
        need(not claim.jury, "seated")
        need(claim.slot < self.now <= claim.slot + SLOT_HASHES, "no slot hash")
        jurors = jury(slot_hash(claim.slot), contract, self.roll(contract.terms.pool))
        need(jurors, "jurors")
        seated = replace(claim, jury=jurors, seed=claim.seed or slot_hash(claim.slot)[:SEED_BYTES], reserved=())
        self.contracts[job] = replace(contract, claim=seated)

    def judge(self, signer: NodeId, one: ix.Judge) -> None:
        contract, claim = self._claimed(one.job)
        signers = tuple(juror for juror, _ in one.signatures)
        need(signer == contract.worker, "worker")
        need(len(set(signers)) == len(signers) and set(signers) <= set(claim.jury), "jurors")
        need(len(signers) == _approvals(contract.terms, claim), "majority")
        message = approval_message(self.config.genesis, self.program, contract, claim.number, claim.units, claim.digest)
        need(all(self.verify(juror, message, signature) for juror, signature in one.signatures), "signature")
        paid = self._pay(contract, claim.units, signers)
        self.contracts[one.job] = replace(paid, result=claim.digest, signers=signers, paid_slot=self.now)

    def accept(self, signer: NodeId, one: ix.Accept) -> None:
        contract = self._open(one.job)
        claim = contract.claim
        units = one.units - contract.paid_units
        need(signer == contract.worker, "worker")
        need(units >= (claim.units if claim else 1) and one.units <= contract.terms.units, "units")
        message = acceptance_message(self.config.genesis, self.program, contract, one.units)
        need(self.verify(contract.requester, message, one.signature), "signature")
        fees = 0 if claim is None else SIGNERS_MAX
        paid = self._pay(contract, units, (self.config.treasury,) * fees)
        if claim is not None:
            paid = replace(paid, paid_slot=self.now)
            if units == claim.units:
                paid = replace(paid, result=claim.digest, signers=())
        self.contracts[one.job] = paid

    def notice(self, signer: NodeId, job: JobId) -> None:
        contract = self._open(job)
        need(signer == contract.requester and not contract.notice_slot, "notice")
        self.contracts[job] = replace(contract, notice_slot=self.now)

    def close(self, signer: NodeId, job: JobId) -> None:
        contract = self._open(job)
        if signer != contract.worker:
            need(signer == contract.requester and contract.notice_slot, "no notice")
            if contract.claim is not None:
                need(self.now - contract.claim.slot >= contract.terms.judging_slots, "too early")
            else:
                need(self.now - contract.notice_slot >= self.config.waits.notice, "too early")
                need(self.now - contract.paid_slot >= self.config.waits.notice, "too early")
        self.purses[contract.requester].balance += contract.terms.price - contract.spent
        unpaid_claim = contract.claim.digest if contract.claim else b""
        self.contracts[job] = replace(self._forfeit(contract), closed=True, unpaid_claim=unpaid_claim)

    def release(self, signer: NodeId, job: JobId) -> None:
        need(job in self.contracts and self.contracts[job].closed, "not closed")
        need(signer == self.contracts[job].requester, "buyer")
        self.released[job] = self.contracts.pop(job)

    # money ----------------------------------------------------------------------------------------------------------

    def deposit(self, contract: Contract) -> int:
        """Return the stake that the open claim locks, or 0 without one."""
        if contract.claim is None:
            return 0
        return SIGNERS_MAX * contract.terms.fee + _price(contract, contract.claim.units) // self.config.deposit_divisor

    def _forfeit(self, contract: Contract) -> Contract:
        if contract.claim is None:
            return contract
        worker = self.purses[contract.worker]
        lost = self.deposit(contract)
        worker.at_risk -= lost
        worker.stake -= lost
        worker.failed += _price(contract, contract.claim.units)
        self.purses[self.config.treasury].balance += lost
        return replace(contract, claim=None)

    def _pay(self, contract: Contract, units: int, fees_to: Sequence[NodeId]) -> Contract:
        worker = self.purses[contract.worker]
        price = _price(contract, units)
        fee = contract.terms.fee
        worker.at_risk -= self.deposit(contract)
        treasury = max(price // 100, price // 10 - fee * len(fees_to))
        self.purses[self.config.treasury].balance += treasury
        for key in fees_to:
            self.purses[key].balance += fee
        worker_share = price - treasury - fee * len(fees_to)
        worker.balance += max(worker_share, 0)
        worker.stake += min(worker_share, 0)
        worker.done += price
        spent = MicroCyx(contract.spent + price)
        return replace(contract, claim=None, paid_units=contract.paid_units + units, spent=spent)

    # as the port shows them -----------------------------------------------------------------------------------------

    def roll(self, pool: bytes) -> JurorRegistry:
        return JurorRegistry(pool, tuple(self.rolls.get(pool, ())))

    def purse(self, owner: NodeId) -> Purse | None:
        if owner not in self.purses:
            return None
        own = self.purses[owner]
        return Purse(
            owner=owner, balance=MicroCyx(own.balance), stake=MicroCyx(own.stake), at_risk=MicroCyx(own.at_risk),
            free_stake=MicroCyx(self.free_stake(owner)), done=MicroCyx(own.done), failed=MicroCyx(own.failed),
            newest_number=own.newest, lamports=10**9, used=own.used,
        )  # fmt: skip

    def total(self) -> int:
        """Return the balance that the vault must have."""
        purses = sum(own.balance + own.stake for own in self.purses.values())
        return purses + sum(
            contract.terms.price - contract.spent for contract in self.contracts.values() if not contract.closed
        )


def _price(contract: Contract, units: int) -> int:
    """Return the price of the next `units` units."""
    price = contract.terms.price
    paid = contract.paid_units
    whole = contract.terms.units
    return price * (paid + units) // whole - price * paid // whole


def money_is_sound(program: Program, vault: int) -> None:
    """Assert that tokens are conserved, no balance is negative, and the stake at risk equals the open deposits."""
    risk: defaultdict[NodeId, int] = defaultdict(int)
    for contract in program.contracts.values():
        risk[contract.worker] += program.deposit(contract)
    assert program.total() == vault
    for key, own in program.purses.items():
        assert own.balance >= 0
        assert 0 <= own.at_risk == risk[key] <= own.stake
