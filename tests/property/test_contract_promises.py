"""An exhaustive search over event orders of a small contract checks the invariants on money and on unit sampling.

The events run on the model, which other tests compare with the real program. Time passes in ticks of one notice period,
and a judging time is three ticks. Money is checked for each event, so it is no part of a state.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, replace

import pytest

from contract_model.chain import CONFIG
from contract_model.program import Program, Refused
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, Terms, Waits
from cyxnode.protocol.contract.statements import job_id

UNITS = 5
INSTALMENT = 2
UNIT_PRICE = 300
FEE = 40
TICK = 10
JUDGING_TICKS = 3
BUYER = b"B" * 32
WORKER = b"W" * 32
JUROR = b"J" * 32
TREASURY = CONFIG.treasury
POOL = b"P" * 32
JOB = job_id(BUYER, 1)


@dataclass(frozen=True)
class State:
    program: Program
    history: tuple[str, ...] = ()
    done: int = 0  # units that the worker has computed
    noticed: int | None = None  # units that were paid at the notice, or at the buyer's last signature after it
    waited: int = 0  # ticks since the notice in which the buyer could not close

    @property
    def contract(self) -> Contract:
        return self.program.contracts[JOB]

    @property
    def key(self) -> tuple[object, ...]:
        """The parts of the state that determine which events can follow."""
        contract = self.contract
        now = self.program.now
        claim = contract.claim and (
            contract.claim.units,
            bool(contract.claim.seed),
            bool(contract.claim.jury),
            min(now - contract.claim.slot, JUDGING_TICKS * TICK),
        )
        rested = bool(contract.notice_slot) and now - max(contract.notice_slot, contract.paid_slot) >= TICK
        return (
            contract.paid_units,
            claim,
            contract.late_claims,
            contract.closed,
            rested,
            self.done,
            self.noticed,
            self.waited,
        )

    def owns(self, key: bytes) -> int:
        return self.program.purses[key].balance + self.program.purses[key].stake

    def after(self, event: str, signer: bytes, *moves: ix.Instruction, **changes: int | None) -> Iterator[State]:
        """The next state, unless the program refuses."""
        purses = defaultdict(None, {key: own.copy() for key, own in self.program.purses.items()})
        program = replace(self.program, purses=purses, contracts=dict(self.program.contracts))
        program.now += event == "seat"  # A seat needs the next slot, which counts as no time here.
        try:
            program.execute(signer, moves)
        except Refused:
            return
        program.now -= event == "seat"
        program.now += TICK * (event == "tick")
        yield replace(self, program=program, history=(*self.history, event), **changes)


def started() -> State:
    config = replace(CONFIG, place_stake=0, waits=Waits(notice=TICK, check_in=10**9))
    program = Program(config, verify=lambda *_: True)
    for key in BUYER, WORKER, JUROR, TREASURY:
        program.execute(key, [ix.Deposit(10**6, 0), ix.Stake(10**5)])
    program.execute(JUROR, [ix.CheckIn(POOL, 1)])
    program.now += 1
    terms = Terms(
        number=1, pool=POOL, spec_hash=bytes(32), price=UNITS * UNIT_PRICE, fee=FEE, units=UNITS, instalment=INSTALMENT,
        memory_mb=1, min_jury=1, judging_slots=JUDGING_TICKS * TICK, last_slot=program.now, work_price=0, work_slots=0,
        judged_mflop=0, fetch_mb=0,
    )  # fmt: skip
    program.execute(WORKER, [ix.Start(BUYER, terms, b"")])
    return State(program)


def events(state: State, worker: str) -> Iterator[State]:
    """An "honest" worker claims only what it has computed, and stops computing at the notice. A "prompt" one also
    claims in time, and its jury approves in time. The buyer is never restricted."""
    contract = state.contract
    prompt = worker == "prompt"
    paid = contract.paid_units
    claimed = contract.claim.units if contract.claim else 0
    if worker != "any" and state.noticed is None and state.done < min(UNITS, paid + claimed + INSTALMENT):
        yield from state.after("work", WORKER, done=state.done + 1)
    most = UNITS - paid if worker == "any" else min(INSTALMENT, state.done - paid)
    sizes = [] if prompt and claimed else range(most if prompt else 1, most + 1)
    moves = [ix.Claim(JOB, contract.claims + 1, size, digest) for size in sizes for digest in (b"a", b"b")]
    claims = [new for move in moves for new in state.after("claim", WORKER, move)]
    yield from claims
    yield from state.after("seat", JUROR, ix.Seat(JOB))
    yield from state.after("judge", WORKER, ix.Judge(JOB, ((JUROR, b""),)))
    for end in range(paid + 1, paid + most + 1):
        noticed = None if state.noticed is None else end
        yield from state.after("accept", WORKER, ix.Accept(JOB, end, b""), noticed=noticed)
    yield from state.after("notice", BUYER, ix.Notice(JOB), noticed=paid)
    closings = list(state.after("close", BUYER, ix.Close(JOB)))
    yield from closings
    if not (prompt and (claims or claimed)):
        yield from state.after("tick", BUYER, waited=state.waited + (state.noticed is not None and not closings))
    if not prompt:
        yield from state.after("close", WORKER, ix.Close(JOB))


def violated_invariants(old: State, new: State, worker: str) -> list[str]:
    """Return the invariants that the transition from `old` to `new` violates."""
    before = old.contract
    after = new.contract
    event = new.history[-1]
    gain = {key: new.owns(key) - old.owns(key) for key in (BUYER, WORKER, JUROR, TREASURY)}
    failed = before.claim is not None and event in ("claim", "close")
    deposit = 4 * FEE + before.claim.units * UNIT_PRICE // 3 if failed else 0
    unpaid = new.done - after.paid_units if after.closed else 0
    newly_paid = after.paid_units - before.paid_units
    first = before.claim
    second = after.claim
    is_same_claim = not (first and second) or (first.units, first.digest) == (second.units, second.digest)
    is_same_draw = not (first and second) or (second.seed == first.seed if first.seed else second.slot == first.slot)
    promises = {
        "an open claim keeps its work and its drawn units": is_same_claim and is_same_draw,
        "a closed contract shows an unpaid claim": bool(after.unpaid_claim) == (failed and after.closed),
        "money is conserved": new.program.total() == old.program.total(),
        "worker: at most two instalments are unpaid": unpaid <= 2 * INSTALMENT,
        "worker: loses one deposit for a failed claim, and nothing else": min(0, gain[WORKER]) == -deposit,
        "worker: a notice takes no finished work": worker != "prompt" or not unpaid,
        "worker: a closed contract locks nothing": not after.closed or not new.program.purses[WORKER].at_risk,
        "buyer: pays only approved or signed units": newly_paid == 0 or event in ("judge", "accept"),
        "buyer: gets the rest back": gain[BUYER] == (UNITS - after.paid_units) * UNIT_PRICE * after.closed,
        "buyer: two instalments after notice": new.noticed is None or after.paid_units - new.noticed <= 2 * INSTALMENT,
        "buyer: can close after three judging times and two notice periods": new.waited <= 3 * JUDGING_TICKS + 2,
        "juror: never loses tokens": gain[JUROR] >= 0,
        "only the treasury receives a lost deposit": not failed or (gain[JUROR], gain[TREASURY]) == (0, deposit),
    }
    return [name for name, holds in promises.items() if not holds]


@pytest.mark.slow
@pytest.mark.parametrize("worker", ["any", "honest", "prompt"])
def test_no_order_of_events_violates_an_invariant(worker: str) -> None:
    queue = deque([started()])
    visited_keys = {queue[0].key}
    longest_wait = 0
    while queue:
        old = queue.popleft()
        for new in events(old, worker):
            assert not violated_invariants(old, new, worker), new.history
            longest_wait = max(longest_wait, new.waited)
            if new.key not in visited_keys and not new.contract.closed:
                visited_keys.add(new.key)
                queue.append(new)
    print(len(visited_keys), "states")
    assert longest_wait == (1 if worker == "prompt" else 3 * JUDGING_TICKS + 2), "the worst case was not reached"
