"""Triggers each error code of the program from a table of attempts. Unreachable codes are listed with a reason."""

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
from refusals.table import DEPOSIT, UNINITIALISED, Attempt, send
from support.chain.contract_world import POOL, PROGRAM, Rejected, World, refused
from support.chain.program_errors import ErrorCode

UNREACHABLE = {ErrorCode.CLOCK: "the runtime always has a clock: the system call cannot fail"}
CONVERSION = {ErrorCode.FORMER, ErrorCode.CONVERTED}  # in test_contracts_convert.py
SIGNED_ELSEWHERE = {
    ErrorCode.ACCOUNTS_COUNT,
    ErrorCode.PRECOMPILE_LENGTH,
    ErrorCode.PRECOMPILE_FOREIGN,
    ErrorCode.MESSAGE,
}
"""Their tests are in this file below, and in test_contracts_signatures.py: one for each instruction or field."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "jurors", "attempt"),
    [(code, jurors, attempt) for code, attempts in sorted(TABLE.items()) for jurors, attempt in attempts],
)
def test_each_attempt_is_refused_with_its_code(code: int, jurors: int, attempt: Attempt) -> None:
    world = World(founded=False) if jurors == UNINITIALISED else World(jurors)
    with refused(code):
        attempt(world)


def test_every_error_code_is_tested_or_unreachable() -> None:
    assert TABLE.keys() | UNREACHABLE.keys() | SIGNED_ELSEWHERE | CONVERSION == ERRORS.keys()
    assert not TABLE.keys() & UNREACHABLE.keys()


def _every_instruction(world: World) -> list[tuple[KeyPair, list[Instruction]]]:
    """Encode one instruction of each kind except `initialise` and `convert`, whether or not it would succeed now."""
    contract = world.seated()
    instructions: list[ix.Instruction] = [
        DEPOSIT, ix.Withdraw(MicroCyx(1), Lamports(1)), ix.Stake(1), ix.CheckIn(POOL, 1), world.award(world.terms()),
        world.claim(contract), ix.Seat(contract.job), world.approval(contract), world.acceptance(contract),
        ix.Notice(contract.job), ix.Close(contract.job), ix.Release(contract.job), ix.CancelAwards(9),
    ]  # fmt: skip
    return [(world.worker, world.encode(world.worker, instruction)) for instruction in instructions]


def test_every_instruction_refuses_wrong_data_lengths_and_account_counts() -> None:
    world = World(7)
    transactions = _every_instruction(world)
    transactions.append((KeyPair(world.admin.secret()), [initialisation(world)]))
    tags = sorted(bytes(instruction.data)[0] for _, (*_, instruction) in transactions)
    assert tags == [1, 2, 3, 4, 7, *range(17, 26)]
    for signer, (*before, instruction) in transactions:
        data = bytes(instruction.data)
        accounts = instruction.accounts
        for wrong in (data + b"\0", data[:-1]):
            with refused(ErrorCode.INSTRUCTION_LENGTH):
                send(world, signer, *before, Instruction(PROGRAM, wrong, accounts))
        for fewer in (accounts[:-1], [*accounts, accounts[-1]]):
            with refused(ErrorCode.ACCOUNTS_COUNT):
                send(world, signer, *before, Instruction(PROGRAM, data, fewer))
        with refused(ErrorCode.ACCOUNTS_COUNT):
            send(world, signer, *before, Instruction(PROGRAM, data, []))


def test_instructions_of_earlier_releases_are_unknown() -> None:
    world = World()
    for number in FormerInstruction:
        with refused(ErrorCode.INSTRUCTION_UNKNOWN):
            send(world, world.buyer, Instruction(PROGRAM, bytes([number]), []))


def test_every_error_text_names_a_fix() -> None:
    assert all(re.search(r" \(fix: .+\)$", text) and "\n" not in text for text in ERRORS.values())


def test_the_refused_helper_fails_on_success_or_another_code() -> None:
    world = World()
    with pytest.raises(AssertionError, match="accepted"), refused(ErrorCode.BALANCE):
        world.submit(world.buyer, ix.Stake(1))
    with pytest.raises(AssertionError, match=f"not {ErrorCode.RENT_STAYS:d}"), refused(ErrorCode.RENT_STAYS):
        world.submit(world.buyer, ix.Stake(2**60))
    assert issubclass(Rejected, Exception)
