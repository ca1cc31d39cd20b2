"""Money and states of the second program. Each method is an instruction; its `need` lines are what it asks.

Lamports are left out. A refused instruction raises `Refused` and has changed nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass, field, replace
from hashlib import sha256

from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Config, Contract, Place, Purse, Roll, State, Terms, Vote
from cyxnode.protocol.contract.draw import jury, needed
from cyxnode.protocol.contract.money import BOND_SHARE, FEES_LAID, FINE_FEES, PAYING, laid, payments
from cyxnode.protocol.contract.statements import NO_DIGEST, Kind, award_message, job_id, verdict_message
from cyxnode.protocol.envelope.identity import verify
from cyxnode.protocol.limits.trade import SLOTS_MAX
from cyxnode.protocol.units import JobId, MicroCyx, NodeId

SLOT_HASHES = 512
PLACES_MAX, ROLL_MAX, SIGNERS_MAX = 8, 4_096, 5


class Refused(Exception):
    """The program says no."""


def need(condition: object, why: str) -> None:
    if not condition:
        raise Refused(why)


def slot_hash(slot: int) -> bytes:
    return sha256(b"slot" + slot.to_bytes(8, "little")).digest()


@dataclass
class Owned:
    """A purse, as the program keeps it. `used` has a bit for each of the last 64 numbers, the newest first."""

    balance: int = 0
    stake: int = 0
    at_risk: int = 0
    done: int = 0
    failed: int = 0
    newest: int = 0
    used: int = 1


@dataclass
class Program:
    """One chain. `now` is its slot, which the caller moves."""

    config: Config
    program: bytes = bytes(32)
    now: int = 1_000
    purses: defaultdict[NodeId, Owned] = field(default_factory=lambda: defaultdict(Owned))
    rolls: defaultdict[bytes, list[Place]] = field(default_factory=lambda: defaultdict(list))
    contracts: dict[JobId, Contract] = field(default_factory=dict)
    ended: dict[JobId, Contract] = field(default_factory=dict)  # as they stood when they were finished

    def execute(self, signer: NodeId, wished: Sequence[ix.Instruction]) -> None:
        """One transaction: all or nothing."""
        before = deepcopy((self.purses, self.rolls, self.contracts)) if len(wished) > 1 else None
        try:
            for one in wished:
                self._one(signer, one)
        except Refused:
            if before is not None:
                self.purses, self.rolls, self.contracts = before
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
            case ix.Redraw():
                self.redraw(signer, one.job)
            case ix.Judge():
                self.judge(one)
            case ix.JudgeInconclusive():
                self.judge_inconclusive(signer, one)
            case ix.Accept():
                self.accept(signer, one)
            case ix.Object():
                self.object(signer, one)
            case ix.Finish():
                self.finish(one.job)
            case ix.CastVote():
                self.vote(signer, one)
            case ix.Evict():
                self.evict(one)
            case ix.WithdrawClaim():
                self.withdraw_claim(signer, one.job)

    # purses and places ----------------------------------------------------------------------------------------------

    def places(self, key: NodeId) -> list[Place]:
        """Those that bind stake: until three days after the last check-in ran out."""
        kept = self.config.waits.place_kept
        return [
            place
            for roll in self.rolls.values()
            for place in roll
            if place.key == key and place.until + kept >= self.now
        ]

    def free_stake(self, key: NodeId) -> int:
        purse = self.purses[key]
        return purse.stake - purse.at_risk - self.config.place_stake * len(self.places(key))

    def stake(self, signer: NodeId, amount: int) -> None:
        purse = self.purses[signer]
        need(amount <= purse.balance if amount > 0 else -amount <= self.free_stake(signer), "stake")
        purse.balance -= amount
        purse.stake += amount

    def check_in(self, signer: NodeId, one: ix.CheckIn) -> None:
        roll, held, kept = self.rolls[one.pool], self.places(signer), self.config.waits.place_kept
        own = next((at for at, place in enumerate(roll) if place.key == signer), None)
        free = next((at for at, place in enumerate(roll) if place.until + kept < self.now), None)
        at = own if own is not None else free if free is not None else len(roll)
        renews = own is not None and roll[own] in held
        need(signer != self.config.treasury, "treasury")
        if renews:
            need(self.free_stake(signer) >= 0, "stake")
        else:
            need(
                self.free_stake(signer) >= self.config.place_stake and len(held) < PLACES_MAX and at < ROLL_MAX, "stake"
            )
        old = roll[at] if at < len(roll) else None
        in_time = old is not None and old.key == signer and old.until >= self.now and one.memory_mb <= old.memory_mb
        since = old.since if old is not None and in_time else self.now
        place = Place(signer, since, self.now + (self.config.waits.check_in if one.memory_mb else 0), one.memory_mb)
        roll[at : at + 1] = [place]

    # contracts ------------------------------------------------------------------------------------------------------

    def start(self, signer: NodeId, one: ix.Start) -> None:
        terms, buyer, worker = one.terms, self.purses[one.requester], self.purses[signer]
        message = award_message(self.config.genesis, self.program, one.requester, signer, terms)
        need(verify(one.requester, message, one.award), "award")
        need(self.now <= terms.last_slot and 0 < terms.slots <= SLOTS_MAX, "time")
        need(signer != one.requester and self.config.treasury not in (signer, one.requester), "parties")
        need(terms.units > 0 and terms.memory_mb > 0 and terms.number > 0, "terms")
        both = laid(terms)
        need(buyer.balance >= both and self.free_stake(signer) >= both, "money")
        self._use(buyer, terms.number)
        buyer.balance -= both
        worker.at_risk += both
        job = job_id(one.requester, terms.number)
        self.contracts[job] = Contract(
            job=job, requester=one.requester, worker=signer, terms=terms, state=State.WORKING,
            since=self.now + terms.slots, units=0, fault=False, digest=NO_DIGEST, draw=0, noted_slot=0, roll_length=0,
            seed=NO_DIGEST, step=0, bond=MicroCyx(0), jury=(), right=(), decided=(),
        )  # fmt: skip

    def _use(self, buyer, number):
        age = buyer.newest - number
        need(age < 0 or (age < 64 and not buyer.used >> age & 1), "number")
        if age < 0:
            buyer.newest, buyer.used, age = number, (buyer.used << -age) % 2**64, 0
        buyer.used |= 1 << age

    def _contract(self, job: JobId, *states: State) -> Contract:
        contract = self.contracts.get(job)
        need(contract is not None and contract.state in states, "state")
        assert contract is not None
        return contract

    def _note(self, contract: Contract, draw: int) -> Contract:
        length = len(self.rolls[contract.terms.pool])
        return replace(contract, draw=draw, noted_slot=self.now, roll_length=length, jury=(), votes=(), extended=False)

    def claim(self, signer: NodeId, one: ix.Claim) -> None:
        contract = self._contract(one.job, State.WORKING)
        need(signer == contract.worker and 0 <= one.units <= contract.terms.units - one.fault, "claim")
        state = State.CLAIMED if one.units else State.GIVEN_UP
        claimed = replace(contract, state=state, units=one.units, fault=one.fault, digest=one.digest, since=self.now)
        self.contracts[one.job] = self._note(claimed, 1)

    def seat(self, job: JobId) -> None:
        contract = self._contract(job, State.CLAIMED, State.OBJECTED)
        need(not contract.jury and contract.noted_slot < self.now <= contract.noted_slot + SLOT_HASHES, "too late")
        seed = slot_hash(contract.noted_slot)
        drawn = jury(seed, contract, Roll(contract.terms.pool, tuple(self.rolls[contract.terms.pool])))
        need(drawn, "jurors")
        first = seed if contract.seed == NO_DIGEST else contract.seed
        self.contracts[job] = replace(contract, jury=drawn, seed=first)

    def redraw(self, signer: NodeId, job: JobId) -> None:
        contract = self._contract(job, State.CLAIMED, State.OBJECTED)
        needs = contract.worker if contract.state is State.CLAIMED else contract.requester
        need(self._overdue(contract) and contract.draw % 3, "redraw")
        need(signer == needs or (contract.state is State.CLAIMED and not contract.jury), "redraw")
        if contract.state is State.CLAIMED:
            verdict = self.config.waits.verdict
            need(self.now - contract.since <= verdict - verdict // 4, "too late")
            busy = [vote for vote in contract.votes if vote not in (Vote.NONE, Vote.PRESENT, Vote.INCONCLUSIVE)]
            need(len(busy) < needed(len(contract.jury), contract.draw, right=False), "the jury is there")
        self.contracts[job] = self._note(contract, contract.draw + 1)

    def judge(self, one: ix.Judge) -> None:
        contract = self._contract(one.job, State.CLAIMED, State.OBJECTED)
        need(one.kind in (Kind.RIGHT, Kind.FALSE, Kind.OVERLOOKED), "kind")
        need(contract.state is State.OBJECTED or one.kind is not Kind.OVERLOOKED, "kind")
        signers = tuple(signer for signer, _ in one.signatures)
        need(len(set(signers)) == len(signers) and set(signers) <= set(contract.jury), "jurors")
        enough = {needed(len(contract.jury), contract.draw, right=one.kind is Kind.RIGHT)}
        unopposed = set(contract.votes) <= {Vote.NONE, Vote.PRESENT} and self._overdue(contract)
        if one.kind is Kind.RIGHT and contract.state is State.CLAIMED and unopposed:
            enough.add(len(contract.jury) // 2 + 1)
        need(len(signers) in enough, "number")
        message = verdict_message(self.config.genesis, self.program, contract, one.kind)
        need(all(verify(signer, message, signature) for signer, signature in one.signatures), "signature")
        if one.kind is Kind.RIGHT and contract.state is State.CLAIMED:
            self.contracts[one.job] = replace(contract, state=State.CARRIED, right=signers, since=self.now)
        else:
            ends = {Kind.RIGHT: State.UPHELD, Kind.FALSE: State.FALSE, Kind.OVERLOOKED: State.OVERLOOKED}
            self.contracts[one.job] = replace(contract, state=ends[one.kind], decided=signers)

    def judge_inconclusive(self, signer: NodeId, one: ix.JudgeInconclusive) -> None:
        contract = self._contract(one.job, State.CLAIMED, State.OBJECTED)
        need(signer == contract.worker and one.inconclusive, "inconclusive")
        signers = tuple(juror for juror, _ in (*one.inconclusive, *one.right))
        need(len(set(signers)) == len(signers) and set(signers) <= set(contract.jury), "jurors")
        need(len(signers) == needed(len(contract.jury), contract.draw, right=True), "number")
        for kind, signatures in (Kind.INCONCLUSIVE, one.inconclusive), (Kind.RIGHT, one.right):
            message = verdict_message(self.config.genesis, self.program, contract, kind)
            need(all(verify(juror, message, signature) for juror, signature in signatures), "signature")
        state = State.INCONCLUSIVE if contract.state is State.CLAIMED else State.DISMISSED
        self.contracts[one.job] = replace(contract, state=state, decided=signers)

    def _overdue(self, contract):
        return self.now >= contract.noted_slot + self.config.waits.redraw

    def vote(self, signer, one):
        contract = self._contract(one.job, State.CLAIMED)
        late = self.now >= contract.since + self.config.waits.verdict
        need(signer in contract.jury and one.vote is not Vote.NONE, "vote")
        need(late or one.vote is not Vote.WITHHELD, "too early")
        votes = {juror: contract.vote_of(juror) for juror in contract.jury} | {signer: one.vote}
        extended = contract.extended or (late and one.vote is Vote.JUDGING)
        contract = replace(contract, votes=tuple(votes.values()), extended=extended)
        against = tuple(juror for juror, vote in votes.items() if vote in (Vote.WITHHELD, Vote.INVALID))
        if len(against) == needed(len(contract.jury), contract.draw, right=False):
            state = State.WITHHELD if Vote.WITHHELD in contract.votes else State.FALSE
            contract = replace(contract, state=state, decided=against)
        self.contracts[one.job] = contract

    def evict(self, one):
        contract = self._contract(one.job, State.CLAIMED)
        need(self._overdue(contract) and contract.terms.fee >= 50_000 and one.place < contract.roll_length, "evict")
        roll = self.rolls[contract.terms.pool]
        place = roll[one.place]
        need(place.key in contract.jury and contract.vote_of(place.key) is Vote.NONE, "not absent")
        need(place.memory_mb and place.since <= contract.noted_slot, "evicted, or back")
        roll[one.place] = replace(place, memory_mb=0)

    def withdraw_claim(self, signer, job):
        contract = self._contract(job, State.CLAIMED)
        penalty = contract.terms.price // 2 + FEES_LAID * contract.terms.fee
        need(signer == contract.worker and self.purses[signer].balance >= penalty, "penalty")
        self.purses[signer].balance -= penalty
        voters = tuple(juror for juror in contract.jury if contract.vote_of(juror))[:SIGNERS_MAX]
        self.contracts[job] = replace(contract, state=State.WITHDRAWN, bond=MicroCyx(penalty), decided=voters)

    def accept(self, signer: NodeId, one: ix.Accept) -> None:
        contract = self._contract(one.job, State.WORKING, State.CLAIMED, State.CARRIED)
        message = verdict_message(self.config.genesis, self.program, contract, Kind.RIGHT, units=one.units)
        need(signer == contract.worker and one.units <= contract.terms.units, "units")
        need(verify(contract.requester, message, one.signature), "signature")
        self.contracts[one.job] = replace(contract, state=State.PAID, units=one.units)

    def object(self, signer: NodeId, one: ix.Object) -> None:
        contract = self._contract(one.job, State.CLAIMED if one.signatures else State.CARRIED)
        if one.signatures:
            contract = self._carried_in_part(contract, one)
        bond = contract.terms.price // BOND_SHARE + FEES_LAID * contract.terms.fee
        need(signer == contract.requester and 1 <= one.step <= contract.units + contract.fault, "step")
        need(self.purses[signer].balance >= bond, "bond")
        self.purses[signer].balance -= bond
        objected = replace(contract, state=State.OBJECTED, since=self.now, step=one.step, bond=MicroCyx(bond))
        self.contracts[one.job] = self._note(objected, 4)

    def _carried_in_part(self, contract: Contract, one: ix.Object) -> Contract:
        signers = tuple(signer for signer, _ in one.signatures)
        message = verdict_message(self.config.genesis, self.program, contract, Kind.RIGHT)
        need(len(set(signers)) == len(signers) <= SIGNERS_MAX and set(signers) <= set(contract.jury), "jurors")
        need(all(verify(signer, message, signature) for signer, signature in one.signatures), "signature")
        return replace(contract, right=signers)

    # the end --------------------------------------------------------------------------------------------------------

    def due(self, contract: Contract) -> int:
        """First slot in which anybody may finish it."""
        waits = self.config.waits
        wait = {State.WORKING: waits.work_grace, State.OBJECTED: waits.objection}
        wait[State.CLAIMED] = 8 * waits.verdict if contract.extended else waits.verdict + waits.verdict // 4
        return contract.since + wait.get(contract.state, waits.verdict) if contract.state <= State.OBJECTED else 0

    def finish(self, job: JobId) -> None:
        contract = self._contract(job, *State)
        need(self.now >= self.due(contract), "too early")
        terms, both = contract.terms, laid(contract.terms)
        worker, left = self.purses[contract.worker], both + contract.bond
        worker.at_risk -= both
        paid = payments(contract, self.config.treasury)
        if contract.state in PAYING:
            earned = terms.price * contract.units // terms.units
            worker.done += earned
            worker.failed += 0 if contract.state is State.PAID or contract.fault else terms.price - earned
        else:
            worker.failed += terms.price
            slashed = contract.state in (State.FALSE, State.OVERLOOKED, State.WITHHELD)
            if slashed or contract.state is State.WITHDRAWN:
                taken = self._take(contract, both) if slashed else contract.bond
                left += taken if slashed else 0
                for juror in contract.decided:
                    paid[juror] += terms.fee
                paid[self.config.treasury] += taken - terms.fee * len(contract.decided)
        for key, amount in [*paid.items(), (contract.requester, left - sum(paid.values()))]:
            assert amount >= 0
            self.purses[key].balance += amount
        self.ended[job] = self.contracts.pop(job)

    def _take(self, contract: Contract, both: int) -> int:
        """The worker's stake at risk, and the fines of those who overlooked a false step."""
        worker, taken = self.purses[contract.worker], both
        worker.stake -= both
        for juror in contract.right if contract.state is State.OVERLOOKED else ():
            fined = min(FINE_FEES * contract.terms.fee, self.purses[juror].stake - self.purses[juror].at_risk)
            self.purses[juror].stake -= fined
            taken += fined
        return taken

    def purse(self, owner: NodeId) -> Purse | None:
        """As the port shows it."""
        if owner not in self.purses:
            return None
        own = self.purses[owner]
        return Purse(
            owner=owner, balance=MicroCyx(own.balance), stake=MicroCyx(own.stake), at_risk=MicroCyx(own.at_risk),
            free_stake=MicroCyx(self.free_stake(owner)), done=MicroCyx(own.done), failed=MicroCyx(own.failed),
            newest_number=own.newest, lamports=10**9,
        )  # fmt: skip

    def total(self) -> int:
        """What must lie in the vault."""
        purses = sum(own.balance + own.stake for own in self.purses.values())
        return purses + sum(laid(one.terms) + one.bond for one in self.contracts.values())


def money_is_sound(program: Program, vault: int) -> None:
    """No token lost or made, nothing negative, and as much at risk as open contracts bind."""
    risk: defaultdict[NodeId, int] = defaultdict(int)
    for contract in program.contracts.values():
        risk[contract.worker] += laid(contract.terms)
    assert program.total() == vault
    for key, own in program.purses.items():
        assert own.balance >= 0
        assert 0 <= own.at_risk == risk[key] <= own.stake


__all__ = ["Owned", "Program", "Refused", "Terms", "money_is_sound", "slot_hash"]
