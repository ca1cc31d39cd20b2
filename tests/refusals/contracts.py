"""What is refused of contracts: starts, claims, objections, ends."""

from __future__ import annotations

from collections.abc import Callable

from solders.instruction import Instruction
from solders.pubkey import Pubkey

from contract_world import HOUR, PROGRAM, SOL, World
from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import Kind
from cyxnode.protocol.units import JobId, Lamports, MicroCyx
from refusals.table import JOB, Attempt, other, own, refuses, send

# start


@refuses(200)
def _(world: World) -> None:
    world.submit(world.worker, world.award(world.terms(), buyer=world.worker))


def _terms(**changes: object) -> Attempt:
    return lambda world: world.submit(world.worker, world.award(world.terms(**changes)))


refuses(201)(_terms(number=0))
refuses(203)(_terms(units=0))
refuses(204)(_terms(memory_mb=0))
refuses(205)(_terms(slots=0))
refuses(205)(_terms(slots=6_480_001))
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
    needed = world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES) + 60_000
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(SOL // 10 - needed + 1)))
    world.submit(world.worker, world.award(world.terms()))


# contracts


@refuses(220)
def _(world: World) -> None:
    made = own(world, ix.Finish(world.started().job))
    send(world, world.buyer, other(made, 0, Pubkey.new_unique()))


@refuses(221)
def _(world: World) -> None:
    contract = world.claimed()
    world.submit(world.worker, ix.Claim(contract.job, 1, False, bytes(32)))


@refuses(221)
def _(world: World) -> None:
    world.submit(world.worker, ix.Redraw(world.started().job))


@refuses(221, 7)
def _(world: World) -> None:
    contract = world.seated()
    world.submit(world.buyer, ix.Object(contract.job, 1))


@refuses(221, 7)
def _(world: World) -> None:
    contract = world.carried()
    world.submit(world.worker, world.verdict(contract, Kind.RIGHT))


@refuses(221, 14)
def _(world: World) -> None:
    contract = world.objected()
    world.submit(world.worker, world.acceptance(contract))


@refuses(221, 3)
def _(world: World) -> None:
    world.submit(world.worker, ix.Seat(world.started().job))


def _as_buyer(wish: Callable[[World, JobId], ix.Instruction], prepare: str) -> Attempt:
    return lambda world: world.submit(world.buyer, wish(world, getattr(world, prepare)().job))


refuses(222)(_as_buyer(lambda _, job: ix.Claim(job, 1, False, bytes(32)), "started"))
refuses(222)(_as_buyer(lambda world, _: world.acceptance(world.contract()), "started"))
refuses(222, 7)(_as_buyer(lambda _, job: ix.Redraw(job), "seated"))


@refuses(223, 7)
def _(world: World) -> None:
    contract = world.carried()
    made = own(world, ix.Object(contract.job, 1))
    worker = other(made, 0, Pubkey(world.worker.node_id))
    send(world, world.worker, worker)


@refuses(223, 14)
def _(world: World) -> None:
    world.submit(world.worker, ix.Redraw(world.objected().job))


@refuses(224)
def _(world: World) -> None:
    world.submit(world.worker, ix.Claim(world.started().job, 11, False, bytes(32)))


@refuses(224)
def _(world: World) -> None:
    world.submit(world.worker, ix.Claim(world.started().job, 10, True, bytes(32)))


@refuses(224)
def _(world: World) -> None:
    world.submit(world.worker, world.acceptance(world.started(), 11))


@refuses(225)
def _(world: World) -> None:
    made = own(world, ix.Claim(world.started().job, 1, False, bytes(32)), world.worker)
    send(world, world.worker, Instruction(PROGRAM, b"\x06\x02" + bytes(made.data[2:]), made.accounts))


@refuses(226, 7)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Object(world.carried().job, 0))


@refuses(226, 7)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Object(world.carried().job, 11))


@refuses(227)
def _(world: World) -> None:
    contract = world.started()
    world.advance(slots=HOUR + 1_500 - 1)
    world.submit(world.buyer, ix.Finish(contract.job))


@refuses(227, 7)
def _(world: World) -> None:
    contract = world.carried()
    world.advance(slots=108_000 - 1)
    world.submit(world.worker, ix.Finish(contract.job))


@refuses(227, 14)
def _(world: World) -> None:
    contract = world.carried()
    world.submit(world.buyer, ix.Object(contract.job, 1))
    world.advance(slots=216_000 - 1)
    world.submit(world.worker, ix.Finish(contract.job))
