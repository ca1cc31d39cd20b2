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

# start


@refuses(200)
def _(world: World) -> None:
    world.submit(world.worker, world.award(world.terms(), buyer=world.worker))


def _terms(**changes: object) -> Attempt:
    return lambda world: world.submit(world.worker, world.award(world.terms(**changes)))


refuses(201)(_terms(number=0))
refuses(203)(_terms(units=0))
refuses(204)(_terms(memory_mb=0))
refuses(210)(_terms(judging_slots=0))
refuses(210)(_terms(judging_slots=6_480_001))
refuses(211)(_terms(instalment=11))
refuses(212)(_terms(min_jury=8))
refuses(213)(_terms(min_jury=2, quorum=1))
refuses(207)(_terms(price=2**63 // 10_000 + 1))
refuses(207)(_terms(fee=2**63 // 10_000 + 1))


@refuses(202)
def _(world: World) -> None:
    world.started(number=65)
    world.started(number=2)
    world.submit(world.worker, world.award(world.terms(number=1)))


@refuses(202)
def _(world: World) -> None:
    world.started(number=5)
    world.started(number=6)
    world.submit(world.worker, world.award(world.terms(number=5, units=7)))


@refuses(206)
def _(world: World) -> None:
    award = world.award(world.terms())
    world.advance(slots=151)
    world.submit(world.worker, award)


@refuses(208)
def _(world: World) -> None:
    signed, start = world.encode(world.worker, world.award(world.terms()))
    send(world, world.worker, signed, other(start, 1, layout.contract_address(PROGRAM, JOB)))


@refuses(209)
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
    refuses(222)(_by("buyer", "started", _move))
refuses(222, 3)(_by("buyer", "seated", World.approval))
refuses(223)(_by("worker", "started", _plain(ix.Notice)))
refuses(223)(_by("worker", "closed", _plain(ix.Release)))
for _move in (_claim(0), _claim(5), _accept(11)):
    refuses(224)(_by("worker", "started", _move))
for _move in (_claim(1), _accept(1), _plain(ix.Close)):
    refuses(228)(_by("worker", "closed", _move))
refuses(228)(_by("buyer", "closed", _plain(ix.Notice)))
refuses(229)(_by("worker", "started", _plain(ix.Seat)))
refuses(229, 3)(_by("worker", "paid", lambda _, contract: ix.Judge(contract.job, ())))
refuses(230)(_by("worker", "claimed", _claim(1, number=1)))
refuses(230)(_by("worker", "claimed", _claim(1, number=3)))
refuses(233)(_by("buyer", "started", _plain(ix.Close)))
refuses(235)(_by("buyer", "started", _plain(ix.Release)))
refuses(236)(_by("treasury", "started", _plain(ix.Close)))
refuses(239)(_by("worker", "started", _accept(0)))
refuses(239)(_by("worker", "claimed", _accept(3)))
refuses(239, 3)(_by("worker", "paid", _accept(4)))


@refuses(220)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, ix.Notice(world.started().job)), 1, Pubkey.new_unique()))


@refuses(224)
def _(world: World) -> None:
    """A conversation has no claims."""
    world.claimed(world.started(instalment=0), 1)


@refuses(224)
def _(world: World) -> None:
    """The claim fits an instalment, but exceeds the remaining units."""
    contract = world.started()
    world.submit(world.worker, world.acceptance(contract, 7))
    world.claimed(contract, 4)


def _noticed(world: World, contract: Contract) -> Contract:
    world.submit(world.buyer, ix.Notice(contract.job))
    return contract


@refuses(231, 3)
def _(world: World) -> None:
    world.claimed(world.paid(_noticed(world, world.started())))


@refuses(231, 3)
def _(world: World) -> None:
    world.claimed(world.seated(world.seated(_noticed(world, world.started()))))


@refuses(232)
def _(world: World) -> None:
    _noticed(world, _noticed(world, world.started()))


@refuses(234)
def _(world: World) -> None:
    contract = _noticed(world, world.started())
    world.advance(slots=1_500 - 1)
    world.submit(world.buyer, ix.Close(contract.job))


@refuses(234)
def _(world: World) -> None:
    contract = _noticed(world, world.claimed())
    world.advance(slots=HOUR // 2 - 1)
    world.submit(world.buyer, ix.Close(contract.job))
