"""Instructions that were read from the transaction history."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.units import NodeId


@dataclass(frozen=True, slots=True)
class PastInstruction:
    """One instruction, its accounts resolved to addresses."""

    program: bytes
    accounts: tuple[bytes, ...]
    data: bytes

    def account(self, index: int) -> bytes:
        """Return the address of account `index`, or empty bytes if a failed transaction omitted it."""
        return self.accounts[index] if index < len(self.accounts) else b""


@dataclass(frozen=True, slots=True)
class ProgramCall:
    """One instruction of the program. `signers` are the keys whose signatures the precompile checked for it."""

    transaction: str
    index: int
    slot: int
    instruction: PastInstruction
    signers: tuple[NodeId, ...]

    @property
    def tag(self) -> int:
        return self.instruction.data[0]
