"""Build the program: `python -m cyxnode.ledger.program.build [--check]`.

The compiler is pinned (ziglang from PyPI, which carries clang), so that the same sources give the same bytes
anywhere. `--check` rebuilds into a temporary folder and fails when the committed program differs.

The linker is ours: a program of sBPF version 3 is an ELF without sections, with read-only data at address 0 and code at
2^32. A system call is `call` with source 0 and the hash of its name; calls within the code stay as clang writes them.
The reasons for C and for this linker are in docs/adr/0094.
"""

from __future__ import annotations

import argparse
import importlib.metadata
import io
import os
import struct
import subprocess
import sys
import tempfile
from hashlib import sha256
from pathlib import Path
from typing import Any

from elftools.elf.elffile import ELFFile

from ...common.hints import pip_command

FOLDER = Path(__file__).parent
PROGRAM = FOLDER / "contracts.so"
CHECKSUM = FOLDER / "contracts.so.sha256"
COMPILER = "0.17.1"
COMPILE_TIMEOUT_S = 300
FLAGS = [
    *("-target", "bpfel-freestanding-none", "-mcpu=v2", "-O2", "-std=c11", "-ffreestanding", "-fno-builtin"),
    *("-fno-strict-aliasing", "-fno-jump-tables", "-fno-sanitize=all", "-fno-asynchronous-unwind-tables"),
    *("-Wall", "-Wextra", "-Werror", "-Wno-unused-function", "-Wno-address-of-packed-member"),
]
"""The compiler's flags. -mcpu=v2 is needed because sBPF sign-extends 32-bit results, which BPF v3 would not expect.

Builtins are off because there is no memcpy. Unaligned accesses are allowed.
"""
SYSCALLS = {
    "sol_sha256": 0x11F49D86,
    "sol_get_clock_sysvar": 0xD56B5FE9,
    "sol_get_rent_sysvar": 0xBF7188F6,
    "sol_try_find_program_address": 0x48504A38,
    "sol_invoke_signed_c": 0xA22B9C85,
}
"""The system calls in `sol.h`. Solana identifies each by the MurmurHash3 (x86, 32 bits, seed 0) of its name."""
CODE_ADDRESS = 1 << 32
HEADER_BYTES = 64
SEGMENT_BYTES = 56


def compile_object(source: Path) -> bytes:
    """Compile one C file with the pinned compiler. Raises SystemExit with the compiler's output if it fails."""
    try:
        version = importlib.metadata.version("ziglang")
    except importlib.metadata.PackageNotFoundError:
        version = "none"
    if version != COMPILER:
        fix = pip_command(f"ziglang=={COMPILER}")
        raise SystemExit(f"ziglang: {version} is installed, not {COMPILER} (fix: {fix})")
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "program.o"
        caches = {"ZIG_GLOBAL_CACHE_DIR": f"{folder}/global", "ZIG_LOCAL_CACHE_DIR": f"{folder}/local"}
        process = subprocess.run(
            [sys.executable, "-m", "ziglang", "cc", *FLAGS, "-c", source.name, "-o", str(out)],
            cwd=source.parent,
            env=os.environ | caches,
            capture_output=True,
            text=True,
            timeout=COMPILE_TIMEOUT_S,
        )
        if process.returncode:
            raise SystemExit(f"{source.name} does not compile (fix: see below)\n{process.stderr}")
        return out.read_bytes()


def link(relocatable: bytes) -> bytes:
    """Link one object file into the program's ELF.

    Raises SystemExit for writable global variables and undefined symbols, which Solana does not support.
    """
    elf = ELFFile(io.BytesIO(relocatable))
    code = bytearray()
    data = bytearray()
    addresses = dict[int, int]()
    for index, section in enumerate(elf.iter_sections()):
        if section.name == ".text":
            code += section.data()
        elif section.name.startswith(".rodata"):
            data += bytes(-len(data) % section["sh_addralign"])
            addresses[index] = len(data)
            data += section.data()
        elif section["sh_size"] and section.name.startswith((".data", ".bss")):
            raise SystemExit(f"section {section.name}: a Solana program has no variables (fix: make them const)")
    data += bytes(-len(data) % 8)
    symbols: Any = elf.get_section_by_name(".symtab")
    relocations: Any = elf.get_section_by_name(".rel.text")
    for entry in relocations.iter_relocations() if relocations else ():
        symbol = symbols.get_symbol(entry["r_info_sym"])
        position = entry["r_offset"]
        if symbol["st_shndx"] in addresses:  # a wide load: the address is in the low halves of two instructions
            (offset,) = struct.unpack_from("<I", code, position + 4)
            struct.pack_into("<I", code, position + 4, addresses[symbol["st_shndx"]] + symbol["st_value"] + offset)
        elif symbol.name in SYSCALLS:
            struct.pack_into("<BBhI", code, position, 0x85, 0, 0, SYSCALLS[symbol.name])
        else:
            raise SystemExit(f"{symbol.name!r} is neither defined nor a known system call")
    (start,) = symbols.get_symbol_by_name("entrypoint")
    segments = [(1, CODE_ADDRESS, code)]
    if data:
        segments.insert(0, (4, 0, data))
    position = HEADER_BYTES + SEGMENT_BYTES * len(segments)
    headers = struct.pack(
        "<4sBBBBB7xHHIQQQIHHHHHH",
        b"\x7fELF",
        2,
        1,
        1,
        0,
        0,
        3,
        247,
        1,
        CODE_ADDRESS + start["st_value"],
        HEADER_BYTES,
        0,
        3,
        HEADER_BYTES,
        SEGMENT_BYTES,
        len(segments),
        64,
        0,
        0,
    )
    for flags, address, content in segments:
        headers += struct.pack("<IIQQQQQQ", 1, flags, position, address, address, len(content), len(content), 8)
        position += len(content)
    return headers + b"".join(content for _, _, content in segments)


def main() -> None:
    """Build the program, or with --check verify that the committed binary and checksum match the sources."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--check", action="store_true", help="rebuild elsewhere and compare byte for byte")
    only_check = parser.parse_args().check
    binary = link(compile_object(FOLDER / "contracts.c"))
    for path, content in (PROGRAM, binary), (CHECKSUM, f"{sha256(binary).hexdigest()}  {PROGRAM.name}\n".encode()):
        if not only_check:
            path.write_bytes(content)
        elif not path.exists() or path.read_bytes() != content:
            raise SystemExit(f"{path.name} is not what its sources give (fix: python -m cyxnode.ledger.program.build)")


if __name__ == "__main__":
    main()
