"""The upgradeable loader: its accounts as read, and its instructions (bincode: u32 number, then fields).

A buffer is created, written in chunks and then installed, which consumes it and gives its lamports back. A program is a
small account that points at its program data, where the code and the upgrade authority are.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass

from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey
from solders.system_program import CreateAccountParams, create_account

from ..client.rpc import AccountData
from ..runtime.addresses import CLOCK_SYSVAR, LOADER_PROGRAM, RENT_SYSVAR, SYSTEM_PROGRAM, program_data_address

BUFFER_HEADER_BYTES = 37
PROGRAM_BYTES = 36
PROGRAM_DATA_HEADER_BYTES = 45
_BUFFER_STATE = 1
_PROGRAM_STATE = 2
_DATA_STATE = 3
_INITIALIZE_BUFFER = 0
_WRITE = 1
_DEPLOY = 2
_UPGRADE = 3
_SET_AUTHORITY = 4
_EXTEND = 6
_EXTEND_CHECKED = 9
_CLOSE = 5


@dataclass(frozen=True, slots=True)
class ProgramData:
    """A program's installed code, including its zero padding. The program is immutable if `authority` is None."""

    slot: int
    authority: bytes | None
    code: bytes

    def holds(self, elf: bytes) -> bool:
        """Return whether the code is `elf`, followed by nothing but zeros."""
        return self.code[: len(elf)] == elf and not any(self.code[len(elf) :])


def read_program_data(account: AccountData | None) -> ProgramData | None:
    """Decode a program data account; None when it is something else."""
    if account is None or account.owner != bytes(LOADER_PROGRAM) or len(account.data) < PROGRAM_DATA_HEADER_BYTES:
        return None
    state, slot, has_authority = struct.unpack_from("<IQB", account.data)
    if state != _DATA_STATE:
        return None
    return ProgramData(slot, account.data[13:45] if has_authority else None, account.data[PROGRAM_DATA_HEADER_BYTES:])


def read_buffer(account: AccountData) -> tuple[bytes | None, bytes] | None:
    """Return a buffer's authority and contents, or None if the account is not a buffer."""
    if account.owner != bytes(LOADER_PROGRAM) or len(account.data) < BUFFER_HEADER_BYTES:
        return None
    state, has_authority = struct.unpack_from("<IB", account.data)
    if state != _BUFFER_STATE:
        return None
    return account.data[5:37] if has_authority else None, account.data[BUFFER_HEADER_BYTES:]


def buffer_data(authority: Pubkey, contents: bytes) -> bytes:
    """Return the data of a buffer account to which `contents` have been written."""
    return struct.pack("<IB", _BUFFER_STATE, True) + bytes(authority) + contents


def is_program(account: AccountData) -> bool:
    """Return whether an account is a program of the upgradeable loader."""
    return account.owner == bytes(LOADER_PROGRAM) and account.data[:4] == struct.pack("<I", _PROGRAM_STATE)


def create_buffer(payer: Pubkey, buffer: Pubkey, size: int, rent: int) -> list[Instruction]:
    """Create an empty buffer of `size` bytes with `payer` as its authority. `payer` and `buffer` sign."""
    space = BUFFER_HEADER_BYTES + size
    params = CreateAccountParams(from_pubkey=payer, to_pubkey=buffer, lamports=rent, space=space, owner=LOADER_PROGRAM)
    accounts = [AccountMeta(buffer, False, True), AccountMeta(payer, False, False)]
    return [create_account(params), Instruction(LOADER_PROGRAM, struct.pack("<I", _INITIALIZE_BUFFER), accounts)]


def write(buffer: Pubkey, authority: Pubkey, offset: int, chunk: bytes) -> Instruction:
    """Put `chunk` at `offset` of a buffer."""
    data = struct.pack("<IIQ", _WRITE, offset, len(chunk)) + chunk
    return Instruction(LOADER_PROGRAM, data, [AccountMeta(buffer, False, True), AccountMeta(authority, True, False)])


def install(payer: Pubkey, program: Pubkey, buffer: Pubkey, size: int, rent: int) -> list[Instruction]:
    """Create the program from a buffer, `payer` being its upgrade authority. `payer` and `program` sign."""
    params = CreateAccountParams(
        from_pubkey=payer, to_pubkey=program, lamports=rent, space=PROGRAM_BYTES, owner=LOADER_PROGRAM
    )
    accounts = [
        AccountMeta(payer, True, True),
        AccountMeta(program_data_address(program), False, True),
        AccountMeta(program, False, True),
        AccountMeta(buffer, False, True),
        AccountMeta(RENT_SYSVAR, False, False),
        AccountMeta(CLOCK_SYSVAR, False, False),
        AccountMeta(SYSTEM_PROGRAM, False, False),
        AccountMeta(payer, True, False),
    ]
    return [create_account(params), Instruction(LOADER_PROGRAM, struct.pack("<IQ", _DEPLOY, size), accounts)]


def upgrade(authority: Pubkey, program: Pubkey, buffer: Pubkey) -> Instruction:
    """Replace the program's code with a buffer's. The buffer's lamports go to `authority`."""
    accounts = [
        AccountMeta(program_data_address(program), False, True),
        AccountMeta(program, False, True),
        AccountMeta(buffer, False, True),
        AccountMeta(authority, False, True),
        AccountMeta(RENT_SYSVAR, False, False),
        AccountMeta(CLOCK_SYSVAR, False, False),
        AccountMeta(authority, True, False),
    ]
    return Instruction(LOADER_PROGRAM, struct.pack("<I", _UPGRADE), accounts)


def extend(authority: Pubkey, program: Pubkey, extra_bytes: int, *, checked: bool) -> Instruction:
    """Grow the program data. Newer clusters require the `checked` form, which the authority signs."""
    data_and_program = [AccountMeta(program_data_address(program), False, True), AccountMeta(program, False, True)]
    signer = [AccountMeta(authority, True, False)] if checked else []
    payer = [AccountMeta(SYSTEM_PROGRAM, False, False), AccountMeta(authority, True, True)]
    number = _EXTEND_CHECKED if checked else _EXTEND
    return Instruction(LOADER_PROGRAM, struct.pack("<II", number, extra_bytes), [*data_and_program, *signer, *payer])


def close(account: Pubkey, authority: Pubkey, program: Pubkey | None = None) -> Instruction:
    """Delete a buffer, or the program data of `program`. Its lamports go to `authority`."""
    accounts = [
        AccountMeta(account, False, True),
        AccountMeta(authority, False, True),
        AccountMeta(authority, True, False),
    ]
    if program is not None:
        accounts.append(AccountMeta(program, False, True))
    return Instruction(LOADER_PROGRAM, struct.pack("<I", _CLOSE), accounts)


def give_up_authority(authority: Pubkey, program: Pubkey) -> Instruction:
    """Revoke the upgrade authority, which makes the program permanently immutable."""
    accounts = [AccountMeta(program_data_address(program), False, True), AccountMeta(authority, True, False)]
    return Instruction(LOADER_PROGRAM, struct.pack("<I", _SET_AUTHORITY), accounts)
