"""Each precondition by its code: a table of the ways to meet it. What nobody can meet is listed with the reason."""

from __future__ import annotations

import re

import pytest
from solders.instruction import Instruction

from cyxnode.ledger.contracts.errors import ERRORS
from cyxnode.ledger.legacy.former import FormerInstruction
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import Lamports, MicroCyx
from refusals import TABLE
from refusals.accounts import initialisation
from refusals.table import DEPOSIT, Attempt, send
from support.chain.contract_world import POOL, PROGRAM, Rejected, World, refused

UNREACHABLE = {108: "the runtime always has a clock: the system call cannot fail"}
CONVERSION = {237, 238}  # in test_contracts_convert.py
SIGNED_ELSEWHERE = {103, 262, 263, 264}
"""Their tests are in this file below, and in test_contracts_signatures.py: one for each instruction or field."""


@pytest.mark.parametrize(
    ("code", "jurors", "attempt"),
    [(code, jurors, attempt) for code, attempts in sorted(TABLE.items()) for jurors, attempt in attempts],
)
def test_refused(code: int, jurors: int, attempt: Attempt) -> None:
    world = World(founded=False) if jurors < 0 else World(jurors)
    with refused(code):
        attempt(world)


def test_every_code_is_met_or_cannot_be() -> None:
    assert TABLE.keys() | UNREACHABLE.keys() | SIGNED_ELSEWHERE | CONVERSION == ERRORS.keys()
    assert not TABLE.keys() & UNREACHABLE.keys()


def _every_instruction(world: World) -> list[tuple[KeyPair, list[Instruction]]]:
    """One of each kind but `initialise` and `convert`, as the client makes it, whether it could be done now or not."""
    contract = world.seated()
    wishes: list[ix.Instruction] = [
        DEPOSIT, ix.Withdraw(MicroCyx(1), Lamports(1)), ix.Stake(1), ix.CheckIn(POOL, 1), world.award(world.terms()),
        world.claim(contract), ix.Seat(contract.job), world.approval(contract), world.acceptance(contract),
        ix.Notice(contract.job), ix.Close(contract.job), ix.Release(contract.job), ix.CancelAwards(9),
    ]  # fmt: skip
    return [(world.worker, world.encode(world.worker, wish)) for wish in wishes]


def test_wrong_lengths_and_counts_of_every_instruction() -> None:
    world = World(7)
    tried = _every_instruction(world)
    tried.append((KeyPair(world.admin.secret()), [initialisation(world)]))
    assert sorted(bytes(made.data)[0] for _, (*_, made) in tried) == [1, 2, 3, 4, 7, *range(17, 26)]
    for signer, (*before, made) in tried:
        data, accounts = bytes(made.data), made.accounts
        for wrong in (data + b"\0", data[:-1]):
            with refused(101):
                send(world, signer, *before, Instruction(PROGRAM, wrong, accounts))
        for fewer in (accounts[:-1], [*accounts, accounts[-1]]):
            with refused(103):
                send(world, signer, *before, Instruction(PROGRAM, data, fewer))
        with refused(103):
            send(world, signer, *before, Instruction(PROGRAM, data, []))


def test_instructions_of_earlier_releases_are_unknown() -> None:
    world = World()
    for number in FormerInstruction:
        with refused(100):
            send(world, world.buyer, Instruction(PROGRAM, bytes([number]), []))


def test_the_texts_name_a_fix() -> None:
    assert all(re.search(r" \(fix: .+\)$", text) and "\n" not in text for text in ERRORS.values())


def test_refused_is_not_forgiving() -> None:
    """The helper itself: what is accepted, or refused with another code, fails the test."""
    world = World()
    with pytest.raises(AssertionError, match="accepted"), refused(163):
        world.submit(world.buyer, ix.Stake(1))
    with pytest.raises(AssertionError, match="not 164"), refused(164):
        world.submit(world.buyer, ix.Stake(2**60))
    assert issubclass(Rejected, Exception)
