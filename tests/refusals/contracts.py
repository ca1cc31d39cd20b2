"""Attempts that trigger the errors of starting, claiming, accepting, giving notice and closing."""

from __future__ import annotations

from collections.abc import Callable

from solders.pubkey import Pubkey

from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.units import Lamports, MicroCyx
from refusals.table import JOB, Attempt, other, own, refuses, send
from support.chain.contract_world import HOUR, PROGRAM, SOL, World
from support.chain.program_errors import ErrorCode

# start


@refuses(ErrorCode.PARTIES)
def _(world: World) -> None:
    world.submit(world.worker, world.award(world.terms(), buyer=world.worker))


def _terms(**changes: object) -> Attempt:
    return lambda world: world.submit(world.worker, world.award(world.terms(**changes)))


refuses(ErrorCode.NUMBER_ZERO)(_terms(number=0))
refuses(ErrorCode.UNITS_ZERO)(_terms(units=0))
refuses(ErrorCode.MEMORY_ZERO)(_terms(memory_mb=0))
refuses(ErrorCode.JUDGING_SLOTS)(_terms(judging_slots=0))
refuses(ErrorCode.JUDGING_SLOTS)(_terms(judging_slots=6_480_001))
refuses(ErrorCode.INSTALMENT)(_terms(instalment=11))
refuses(ErrorCode.MIN_JURY)(_terms(min_jury=8))
refuses(ErrorCode.QUORUM)(_terms(min_jury=2, quorum=1))
refuses(ErrorCode.AMOUNT)(_terms(price=2**63 // 10_000 + 1))
refuses(ErrorCode.AMOUNT)(_terms(fee=2**63 // 10_000 + 1))


@refuses(ErrorCode.NUMBER_USED)
def _(world: World) -> None:
    world.started(number=65)
    world.started(number=2)
    world.submit(world.worker, world.award(world.terms(number=1)))


@refuses(ErrorCode.NUMBER_USED)
def _(world: World) -> None:
    world.started(number=5)
    world.started(number=6)
    world.submit(world.worker, world.award(world.terms(number=5, units=7)))


@refuses(ErrorCode.LAST_SLOT)
def _(world: World) -> None:
    award = world.award(world.terms())
    world.advance(slots=151)
    world.submit(world.worker, award)


@refuses(ErrorCode.CONTRACT_ADDRESS)
def _(world: World) -> None:
    signed, start = world.encode(world.worker, world.award(world.terms()))
    send(world, world.worker, signed, other(start, 1, layout.contract_address(PROGRAM, JOB)))


@refuses(ErrorCode.PURSE_LAMPORTS)
def _(world: World) -> None:
    needed = world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES)
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(SOL // 10 - needed + 1)))
    world.submit(world.worker, world.award(world.terms()))


# contracts


Move = Callable[[World, Contract], ix.Instruction]


def _by(who: str, prepare: str, move: Move) -> Attempt:
    return lambda world: world.submit(getattr(world, who), move(world, getattr(world, prepare)()))


def _claim(units: int, number: int = 1) -> Move:
    return lambda _, contract: ix.Claim(contract.job, number, units, bytes(32))


def _plain(kind: type[ix.Seat | ix.Notice | ix.Close | ix.Release]) -> Move:
    return lambda _, contract: kind(contract.job)


def _accept(units: int) -> Move:
    return lambda world, contract: world.acceptance(contract, units)


for _move in (_claim(1), _accept(1)):
    refuses(ErrorCode.WORKER)(_by("buyer", "started", _move))
refuses(ErrorCode.WORKER, jurors=3)(_by("buyer", "seated", World.approval))
refuses(ErrorCode.REQUESTER)(_by("worker", "started", _plain(ix.Notice)))
refuses(ErrorCode.REQUESTER)(_by("worker", "closed", _plain(ix.Release)))
for _move in (_claim(0), _claim(5), _accept(11)):
    refuses(ErrorCode.UNITS)(_by("worker", "started", _move))
for _move in (_claim(1), _accept(1), _plain(ix.Close)):
    refuses(ErrorCode.CLOSED)(_by("worker", "closed", _move))
refuses(ErrorCode.CLOSED)(_by("buyer", "closed", _plain(ix.Notice)))
refuses(ErrorCode.NO_CLAIM)(_by("worker", "started", _plain(ix.Seat)))
refuses(ErrorCode.NO_CLAIM, jurors=3)(_by("worker", "paid", lambda _, contract: ix.Judge(contract.job, ())))
refuses(ErrorCode.CLAIM_NUMBER)(_by("worker", "claimed", _claim(1, number=1)))
refuses(ErrorCode.CLAIM_NUMBER)(_by("worker", "claimed", _claim(1, number=3)))
refuses(ErrorCode.NOTICE_MISSING)(_by("buyer", "started", _plain(ix.Close)))
refuses(ErrorCode.NOT_CLOSED)(_by("buyer", "started", _plain(ix.Release)))
refuses(ErrorCode.STRANGER)(_by("treasury", "started", _plain(ix.Close)))
refuses(ErrorCode.UNITS_PAID)(_by("worker", "started", _accept(0)))
refuses(ErrorCode.UNITS_PAID)(_by("worker", "claimed", _accept(3)))
refuses(ErrorCode.UNITS_PAID, jurors=3)(_by("worker", "paid", _accept(4)))


@refuses(ErrorCode.CONTRACT_MISSING)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, ix.Notice(world.started().job)), 1, Pubkey.new_unique()))


@refuses(ErrorCode.UNITS)
def _(world: World) -> None:
    """A conversation has no claims."""
    world.claimed(world.started(instalment=0), 1)


@refuses(ErrorCode.UNITS)
def _(world: World) -> None:
    """The claim fits an instalment, but exceeds the remaining units."""
    contract = world.started()
    world.submit(world.worker, world.acceptance(contract, 7))
    world.claimed(contract, 4)


def _noticed(world: World, contract: Contract) -> Contract:
    world.submit(world.buyer, ix.Notice(contract.job))
    return contract


@refuses(ErrorCode.LAST_CLAIM, jurors=3)
def _(world: World) -> None:
    world.claimed(world.paid(_noticed(world, world.started())))


@refuses(ErrorCode.LAST_CLAIM, jurors=3)
def _(world: World) -> None:
    world.claimed(world.seated(world.seated(_noticed(world, world.started()))))


@refuses(ErrorCode.NOTICE_GIVEN)
def _(world: World) -> None:
    _noticed(world, _noticed(world, world.started()))


@refuses(ErrorCode.CLOSE_EARLY)
def _(world: World) -> None:
    contract = _noticed(world, world.started())
    world.advance(slots=1_500 - 1)
    world.submit(world.buyer, ix.Close(contract.job))


@refuses(ErrorCode.CLOSE_EARLY)
def _(world: World) -> None:
    contract = _noticed(world, world.claimed())
    world.advance(slots=HOUR // 2 - 1)
    world.submit(world.buyer, ix.Close(contract.job))
