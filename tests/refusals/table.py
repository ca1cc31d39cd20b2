"""The table of attempts by error code, and helpers that build attempts."""

from __future__ import annotations

from collections.abc import Callable

from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey

from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import JobId, Lamports, MicroCyx
from support.chain.contract_world import CYX, World, signs

Attempt = Callable[[World], object]
UNINITIALISED = -1  # In place of a number of jurors: the program has no Config yet.
TABLE: dict[int, list[tuple[int, Attempt]]] = {}
"""Code -> (jurors in the world, what is refused with it). The last thing that an attempt does must be refused."""


def refuses(code: int, jurors: int = 0) -> Callable[[Attempt], Attempt]:
    def add(attempt: Attempt) -> Attempt:
        TABLE.setdefault(code, []).append((jurors, attempt))
        return attempt

    return add


def other(
    instruction: Instruction,
    at: int,
    key: Pubkey | None = None,
    *,
    signer: bool | None = None,
    writable: bool | None = None,
) -> Instruction:
    """Return the instruction with another key, or other signer and writable flags, for the account at index `at`."""
    accounts = list(instruction.accounts)
    old = accounts[at]
    signs_too = old.is_signer if signer is None else signer
    written = old.is_writable if writable is None else writable
    accounts[at] = AccountMeta(key or old.pubkey, signs_too, written)
    return Instruction(instruction.program_id, bytes(instruction.data), accounts)


def send(world: World, signer: KeyPair, *instructions: Instruction) -> None:
    world.send(instructions, [signs(signer)])


def own(world: World, instruction: ix.Instruction, signer: KeyPair | None = None) -> Instruction:
    """Encode an instruction without the helper instructions that precede it."""
    return world.encode(signer or world.buyer, instruction)[-1]


DEPOSIT = ix.Deposit(MicroCyx(CYX), Lamports(5))
JOB = JobId(b"j" * 32)
