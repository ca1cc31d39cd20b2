"""Contracts that the real program of release 0.3.0 has made are settled by today's."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest
from solders.instruction import Instruction
from solders.pubkey import Pubkey
from solders.rent import Rent

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.legacy.former import FORMER_QUORUM, FormerContract, FormerState, convert, decode_former, is_former
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Config, Contract
from cyxnode.protocol.contract.draw import SIGNERS_MAX
from cyxnode.protocol.contract.money import worker_pay
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.units import MicroCyx
from refusals.table import other
from support.chain.contract_world import CLAIM_DEPOSIT, CYX, HOUR, MEMORY_MB, POOL, PROGRAM, refused, signs
from support.chain.former_world import DIGEST, FALSE, OVERLOOKED, RIGHT
from support.chain.former_world import FormerWorld as W
from support.chain.program_errors import ErrorCode

Steps = tuple[Callable[[W], None], ...]
SEATED: Steps = (W.old_claim, W.old_seat)
CARRIED: Steps = (*SEATED, W.old_judge)
OBJECTED: Steps = (*CARRIED, W.old_object, W.old_seat)
PAID: dict[str, Steps] = {
    "CARRIED": CARRIED,
    "CARRIED by five": (*SEATED, W.old_redraw, W.old_seat, partial(W.old_judge, count=5)),
    "OBJECTED": OBJECTED,
    "PAID without a claim": (W.old_accept,),
    "PAID before the verdict": (*SEATED, W.old_accept),
    "PAID after the verdict": (*CARRIED, W.old_accept),
}
DECIDED_AGAIN: dict[str, Steps] = {
    "UPHELD": (*OBJECTED, partial(W.old_judge, kind=RIGHT, count=5)),
    "DISMISSED": (*OBJECTED, partial(W.old_doubt, count=5)),
}
REFUNDED: dict[str, Steps] = {
    "WORKING": (),
    "CLAIMED": SEATED,
    "OBJECTED to two approvals": (*SEATED, partial(W.old_object, early=2)),
    "FALSE": (*SEATED, partial(W.old_judge, kind=FALSE, count=5)),
    "OVERLOOKED": (*OBJECTED, partial(W.old_judge, kind=OVERLOOKED, count=5)),
    "GIVEN_UP": (partial(W.old_claim, units=0),),
    "INCONCLUSIVE": (*SEATED, partial(W.old_doubt, count=3)),
    "WITHHELD": (*SEATED, W.old_withhold),
    "WITHDRAWN": (*SEATED, W.old_withdraw),
}


def as_closed(former: FormerContract, config: Config, slot: int) -> Contract:
    """Return the contract that a conversion in `slot` must leave. The former program stored no start slot."""
    terms = replace(former.terms, judging_slots=config.waits.judging)
    closed = Contract(
        job=job_id(former.requester, terms.number),
        requester=former.requester,
        worker=former.worker,
        terms=terms,
        started_slot=0,
        claims=int(former.claimed),
        closed=True,
    )
    if not former.approved:
        return closed
    price = terms.work_price * former.units // terms.units
    fees = (len(former.approvers) or FORMER_QUORUM * former.seated) * terms.fee
    shortfall = worker_pay(price, 0) - worker_pay(price, fees)  # which the buyer paid then
    return replace(
        closed,
        paid_units=former.units,
        spent=MicroCyx(price + shortfall),
        result=former.digest,
        signers=former.approvers[:SIGNERS_MAX],
        paid_slot=slot,
    )


def world_after(steps: Steps, fee: int = 50_000) -> W:
    world = W(50 * CYX + 13, fee)
    for step in steps:
        step(world)
    return world


def money(world: W) -> list[tuple[int, int, int, int]]:
    purses = map(world.purse, (world.buyer, world.worker, world.treasury, *world.jurors))
    return [(one.balance, one.stake, one.at_risk, one.done) for one in purses]


def converted(name: str, steps: Steps, fee: int = 50_000) -> W:
    """Have a third party convert the contract, check it against `as_closed`, and have its buyer release it."""
    world = world_after(steps, fee)
    former = decode_former(world.raw)
    assert is_former(world.raw) and former.state is FormerState[name.split()[0]]
    world.upgrade()
    world.send([convert(PROGRAM, world.config, world.raw)], [world.admin])
    closed = world.contract()
    assert not is_former(world.raw) and closed == as_closed(former, world.config, world.slot)
    assert (closed.terms.price, closed.terms.work_price) == (50 * CYX + 13 + 5 * fee, 50 * CYX + 13)
    assert closed.spent == 1_000 * CYX - world.purse(world.buyer).balance
    assert closed.result == (DIGEST if former.approved and former.claimed else bytes(32))
    assert world.purse(world.worker).failed == 0
    world.submit(world.buyer, ix.Release(world.job))
    tip = 60_000 * former.approved
    assert (world.purse(world.buyer).lamports, world.purse(world.worker).lamports) == (10**8 - tip, 10**8 + tip)
    return world


def test_a_contract_is_converted_after_a_rise_in_rent_and_keeps_its_lamports() -> None:
    world = world_after(CARRIED)
    world.upgrade()
    world.svm.set_rent(Rent(6_960, 1.5, 50))
    with refused(ErrorCode.RENT):
        world.send([convert(PROGRAM, world.config, world.raw)], [world.admin])
    world.svm.set_rent(Rent(7_000, 1.0, 50))
    lamports = world.purse(world.worker).lamports
    world.send([convert(PROGRAM, world.config, world.raw)], [world.admin])
    assert world.contract().paid_units > 0
    assert world.purse(world.worker).lamports == lamports


@pytest.mark.slow
@pytest.mark.parametrize("fee", [50_000, 2 * CYX])
@pytest.mark.parametrize("name", PAID)
def test_approved_work_is_paid_as_the_former_program_pays_it(name: str, fee: int) -> None:
    reference = world_after((*PAID[name], W.old_finish), fee)
    assert money(converted(name, PAID[name], fee)) == money(reference)


@pytest.mark.parametrize("name", DECIDED_AGAIN)
def test_an_objection_that_failed_costs_nothing(name: str) -> None:
    assert money(converted(name, DECIDED_AGAIN[name])) == money(world_after((*CARRIED, W.old_finish)))


@pytest.mark.parametrize("name", REFUNDED)
def test_unapproved_work_is_refunded_and_nobody_is_slashed(name: str) -> None:
    parties = [(1_000 * CYX, 0, 0, 0), (1_000 * CYX, 2_000 * CYX, 0, 0), (0, 0, 0, 0)]
    assert money(converted(name, REFUNDED[name])) == parties + [(1_000 * CYX, 300 * CYX, 0, 0)] * 12


def test_a_former_contract_can_only_be_converted_and_only_once() -> None:
    world = world_after(CARRIED)
    world.upgrade()
    step = convert(PROGRAM, world.config, world.raw)
    with pytest.raises(RemoteError):
        layout.decode_contract(world.raw)
    notice = world.encode(world.buyer, ix.Notice(world.started(number=2).job))[0]
    with refused(ErrorCode.FORMER):
        world.send([other(notice, 1, world.address)], [signs(world.buyer)])
    first_purse_at = 2
    for at, error in enumerate([ErrorCode.CONTRACT_MISSING, ErrorCode.CONFIG_MISSING, *[ErrorCode.PURSE_MISSING] * 6]):
        with refused(error):
            world.send([other(step, at, Pubkey.new_unique())], [world.admin])
        if at >= first_purse_at:
            other_purse = step.accounts[first_purse_at + 1 if at == first_purse_at else first_purse_at]
            with refused(ErrorCode.PURSE_OWNER):
                world.send([other(step, at, other_purse.pubkey)], [world.admin])
    for error, data, accounts in (
        (ErrorCode.INSTRUCTION_LENGTH, bytes(step.data) + b"\0", step.accounts),
        (ErrorCode.ACCOUNTS_COUNT, bytes(step.data), step.accounts[:-1]),
        (ErrorCode.ACCOUNTS_COUNT, bytes(step.data), []),
        (ErrorCode.NOT_WRITABLE, bytes(step.data), other(step, 0, writable=False).accounts),
    ):
        with refused(error):
            world.send([Instruction(PROGRAM, data, accounts)], [world.admin])
    world.send([step], [world.admin])
    with refused(ErrorCode.CONVERTED):
        world.send([step], [world.admin])
    with refused(ErrorCode.CLOSED):
        world.submit(world.worker, ix.Close(world.job))


def test_a_former_config_has_todays_defaults() -> None:
    world = world_after(())
    world.upgrade()
    config = layout.decode_config(world.data(layout.config_address(PROGRAM)) or b"")
    assert (config, config.former_verdict_slots) == (world.config, 108_000)
    world.submit(world.jurors[0], ix.CheckIn(POOL, MEMORY_MB))
    assert world.roll().places[0].until == world.slot + HOUR
    world.advance()
    world.config = replace(config, waits=replace(config.waits, check_in=24 * HOUR))  # The client asks for a day.
    world.submit(world.jurors[0], ix.CheckIn(POOL, MEMORY_MB))
    assert world.roll().places[0].until == world.slot + HOUR
    before = world.purse(world.worker).at_risk
    contract = world.seated(world.started(number=2))
    assert world.purse(world.worker).at_risk == before + CLAIM_DEPOSIT
    world.submit(world.worker, world.approval(contract))
    assert world.again(contract).paid_units == 4
