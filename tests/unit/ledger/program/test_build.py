"""The build: names of system calls, the shape of the ELF, and every instruction that Solana reads differently."""

from __future__ import annotations

import struct

import pytest

from cyxnode.ledger.contracts.layout import PROGRAM_PATH
from cyxnode.ledger.program.build import SYSCALLS, link

WIDE_LOAD = 0x18
CALL = 0x85
EXIT_CODE = 0x95
ALU64 = {op | source for op in range(0x07, 0xD0, 0x10) for source in (0, 8)} - {0x8F}
JUMPS = {op | source for op in (*range(0x15, 0x80, 0x10), 0xA5, 0xB5, 0xC5, 0xD5) for source in (0, 8)} | {0x05}
LOADS = {0x61, 0x69, 0x71, 0x79, WIDE_LOAD}
STORES = {0x62, 0x6A, 0x72, 0x7A, 0x63, 0x6B, 0x73, 0x7B}
SWAPS = {0xD4, 0xDC}
FRAME_REGISTER = 10


def _instruction(opcode: int, registers: int = 0, offset: int = 0, immediate: int = 0) -> bytes:
    return struct.pack("<BBhi", opcode, registers, offset, immediate)


EXIT = _instruction(EXIT_CODE)


def _object(code: bytes, *, writable: bool = False, undefined: str = "") -> bytes:
    """A relocatable ELF with `entrypoint` at the start of its code, and maybe a relocated call at its start."""
    names = b"\0.text\0.symtab\0.strtab\0.rel.text\0.data\0"
    strings = b"\0entrypoint\0" + undefined.encode() + b"\0"
    symbols = bytes(24) + struct.pack("<IBBHQQ", 1, 0x12, 0, 1, 0, 0) + struct.pack("<IBBHQQ", 12, 0x10, 0, 0, 0, 0)
    relocation = struct.pack("<QQ", 0, (2 << 32) | 10) if undefined else b""
    body = b""
    sections = [bytes(64)]
    parts = [
        (1, 1, 6, code, 0, 0, 0), (7, 2, 0, symbols, 3, 1, 24), (15, 3, 0, strings, 0, 0, 0),
        (23, 9, 0, relocation, 2, 1, 16), (33, 1, 3, bytes(8 * writable), 0, 0, 0), (0, 3, 0, names, 0, 0, 0),
    ]  # fmt: skip
    for name, kind, section_flags, data, related, info, entry in parts:
        place = 64 + len(body)
        sections.append(
            struct.pack("<IIQQQQIIQQ", name, kind, section_flags, 0, place, len(data), related, info, 8, entry)
        )
        body += data
    header = struct.pack(
        "<4sBBBBB7xHHIQQQIHHHHHH", b"\x7fELF", 2, 1, 1, 0, 0, 1, 247, 1, 0, 0, 64 + len(body), 0, 64, 0, 0, 64,
        len(sections), len(sections) - 1,
    )  # fmt: skip
    return header + body + b"".join(sections)


def test_a_program_is_two_headers_and_code() -> None:
    elf = link(_object(EXIT))
    assert elf[:4] == b"\x7fELF"
    entry, phoff, shoff, version = struct.unpack_from("<QQQI", elf, 24)
    assert (entry, phoff, shoff, version) == (1 << 32, 64, 0, 3)
    kind, flags, offset, address, _, size, memory, _ = struct.unpack_from("<IIQQQQQQ", elf, 64)
    assert (kind, flags, offset, address, size, memory) == (1, 1, 120, 1 << 32, 8, 8)
    assert elf[120:] == EXIT


def test_a_system_call_becomes_its_hash() -> None:
    elf = link(_object(_instruction(0x85, 0x10, 0, -1) + EXIT, undefined="sol_sha256"))
    assert elf[120:128] == struct.pack("<BBhI", 0x85, 0, 0, SYSCALLS["sol_sha256"])


def test_the_committed_program_has_no_instruction_that_solana_lacks_or_reads_differently() -> None:
    """The loader does not check what an opcode means to another BPF: 32-bit arithmetic sign-extends there."""
    elf = PROGRAM_PATH.read_bytes()
    *_, data_size, _, _ = struct.unpack_from("<IIQQQQQQ", elf, 64)
    code = elf[64 + 2 * 56 + data_size :]
    at = 0
    while at < len(code):
        opcode, registers, offset, immediate = struct.unpack_from("<BBhI", code, at)
        assert opcode in ALU64 | JUMPS | LOADS | STORES | SWAPS | {CALL, EXIT_CODE}, f"{opcode:#04x}"
        assert opcode != CALL or registers >> 4 or immediate in SYSCALLS.values(), "an unknown system call"
        assert opcode not in ALU64 or not offset, "signed division or sign-extending move"
        assert opcode not in ALU64 | SWAPS | LOADS or registers & 15 != FRAME_REGISTER
        at += 16 if opcode == WIDE_LOAD else 8


@pytest.mark.parametrize(
    ("relocatable", "words"),
    [
        (_object(EXIT, writable=True), "no variables"),
        (_object(_instruction(CALL, 0x10, 0, -1), undefined="printf"), "'printf' is neither defined"),
    ],
)
def test_linking_refuses_writable_data_and_undefined_symbols(relocatable: bytes, words: str) -> None:
    with pytest.raises(SystemExit, match=words):
        link(relocatable)
