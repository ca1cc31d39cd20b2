"""The C sources and Python agree on error codes, addresses, layouts and limits, and the .so matches the sources."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from dataclasses import fields
from hashlib import sha256
from pathlib import Path

import pytest
from solders.pubkey import Pubkey

from cyxnode.ledger.contracts import errors, instructions, layout
from cyxnode.ledger.legacy import former
from cyxnode.protocol.contract import draw
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.contract.statements import Statement, terms_bytes
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.limits import shared, trade
from support.chain.contract_world import POOL, PROGRAM, World
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import FIELDS, TYPE_BYTES, offset_of

FOLDER = layout.PROGRAM_PATH.parent
OWN = FOLDER / "contracts"


def _constants(name: str) -> dict[str, int]:
    """Values that a header gives by `NAME = 1` in an enum, or by #define."""
    text = (OWN / name).read_text()
    matches = re.findall(r"\b([A-Z][A-Z0-9_]+) = (0x[0-9A-F]+|\d+)\b", text)
    return {key: int(value, 0) for key, value in matches + re.findall(r"#define ([A-Z_]+) (\d+)\b", text)}


def test_c_error_codes_match_the_python_error_texts() -> None:
    codes = _constants("errors.h")
    assert sorted(codes.values()) == sorted(errors.ERRORS)
    assert len(set(codes.values())) == len(codes), "a number is used twice"
    assert codes["E_PLACE_TAKEN"] == errors.PLACE_TAKEN
    assert codes == {f"E_{code.name}": code for code in ErrorCode}


def test_every_error_is_used() -> None:
    sources = [
        FOLDER / "contracts.c",
        FOLDER / "invoke.h",
        *(path for path in OWN.glob("*.h") if path.stem != "errors"),
    ]
    code = "".join(path.read_text() for path in sources)
    assert [name for name in _constants("errors.h") if not re.search(rf"\b{name}\b", code)] == []


def test_address_constants_match_their_base58_comments() -> None:
    text = (FOLDER / "invoke.h").read_text()
    matches = re.findall(r"/\* (\w{32,44}) \*/\s*((?:0x[0-9a-f]{16}[, ]*\n?\s*){4})\}\}", text)
    assert len(matches) == 5
    for name, words in matches:
        raw = b"".join(int(word, 16).to_bytes(8, "little") for word in re.findall(r"0x[0-9a-f]+", words))
        assert raw == bytes(Pubkey.from_string(name)), name


def test_c_constants_match_the_python_ones() -> None:
    c = _constants("layout.h")
    assert [c[f"SAYS_{kind.name}"] for kind in Statement] == list(Statement)
    for module, names in (
        (layout, "CONFIG_TAG PURSE_TAG ROLL_TAG CONTRACT_TAG LAYOUT_VERSION CONTRACT_VERSION LOCKS_MAX"),
        (layout, "FORMER_DIVISOR FORMER_CHECK_INS"),
        (instructions, "INITIALISE DEPOSIT WITHDRAW STAKE CHECK_IN CANCEL_AWARDS CONVERT"),
        (instructions, "START CLAIM SEAT JUDGE ACCEPT NOTICE CLOSE RELEASE"),
        (draw, "JURORS_MAX SIGNERS_MAX"),
        (trade, "SLOTS_MAX"),
        (shared, "SLOT_HASHES_MAX"),
    ):
        for name in names.split():
            assert c[name] == getattr(module, name), name
    for name, value in _constants("convert.h").items():
        assert not name.startswith("WAS_") or former.FormerState[name[4:]] == value
    assert "#define AMOUNT_MAX ((1UL << 63) / 10000)" in (OWN / "layout.h").read_text()
    assert shared.AMOUNT_MAX == (1 << 63) // 10_000


def test_wait_fields_have_the_same_order_in_c_and_python() -> None:
    matches = re.findall(r"u32 (notice[^;]+);", (OWN / "layout.h").read_text().replace("unused[2], ", ""))
    assert matches == [", ".join(field.name for field in fields(Waits))] * 2


def test_offsets_in_comments_are_true() -> None:
    """Each `/* offset */` comment in layout.h must equal the summed sizes of the fields before it."""
    text = (OWN / "layout.h").read_text()
    blocks = re.findall(r"typedef struct \{[^\n]*\n(.*?)\}[^;]* (\w+); /\* (\d+)", text, re.S)
    assert len(blocks) == 16
    constants = _constants("layout.h")
    for block, name, end in blocks:
        at = 0
        for offset, kind, names in re.findall(r"/\*\s+(\d+) \*/ (\w+) ([^;]+);", block):
            assert int(offset) == at, f"{name}: {kind} {names} is at {at}, not {offset}"
            for entry in names.split(","):
                count = re.search(r"\[(\w+)\]", entry)
                times = 1 if count is None else constants[count[1]] if count[1].isupper() else int(count[1])
                at += TYPE_BYTES[kind] * times
        assert at == int(end), name


def test_python_reads_contract_fields_at_their_c_offsets() -> None:
    assert (layout.REQUESTER_AT, layout.WORKER_AT) == (40, 72)
    text = (OWN / "layout.h").read_text()
    assert "/*  40 */ Key requester;" in text and "/*  72 */ Key worker;" in text
    terms = World().terms()
    assert layout.decode_terms(terms_bytes(terms)) == terms


@pytest.mark.parametrize("kind", ["config", "purse", "roll", "contract"])
def test_decoders_refuse_foreign_bytes(kind: str) -> None:
    world = World(7)
    contract = world.seated()
    address, decode = {
        "config": (layout.config_address(PROGRAM), layout.decode_config),
        "purse": (
            layout.purse_address(PROGRAM, world.buyer.node_id),
            lambda data: layout.decode_purse(data, world.config, slot=1, lamports=0),
        ),
        "roll": (layout.registry_address(PROGRAM, POOL), layout.decode_registry),
        "contract": (layout.contract_address(PROGRAM, contract.job), layout.decode_contract),
    }[kind]
    data = world.data(address)
    assert data is not None
    decode(data)
    for wrong in (b"", data[:1], data[:-1], data + b"\0", b"\0" + data[1:], data[:1] + b"\x09" + data[2:]):
        with pytest.raises(RemoteError):
            decode(wrong)
    terms_at = offset_of("Contract.terms")
    corruptions = {  # Each is the offset of one byte, and its new value.
        "roll": [(offset_of("Roll.length"), 6), (offset_of("Roll.length"), 8)],
        "contract": [
            (offset_of("Contract.closed"), 1),  # although a claim is open
            (offset_of("Contract.closed"), 2),
            (offset_of("Contract.jurors"), 8),
            (offset_of("Contract.signer_count"), 5),
            (terms_at + offset_of("Terms.units"), 0),
            (terms_at + offset_of("Terms.instalment"), 11),
            (offset_of("Contract.paid_units"), 7),
            (FIELDS["Contract.spent"].stop - 1, 1),  # its most significant byte
            (offset_of("Contract.claim_units"), 0),
            (offset_of("Contract.claim_units"), 5),
        ],
    }
    for at, value in corruptions.get(kind, []):
        with pytest.raises(RemoteError):
            decode(data[:at] + bytes([value]) + data[at + 1 :])


def test_the_checksum_is_that_of_the_program() -> None:
    checksum, name = (FOLDER / "contracts.so.sha256").read_text().split()
    assert (checksum, name) == (sha256((FOLDER / "contracts.so").read_bytes()).hexdigest(), "contracts.so")


def _build(package: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "cyxnode.ledger.program.build", *arguments]
    environment = os.environ | {"PYTHONPATH": str(package)}
    return subprocess.run(command, capture_output=True, text=True, timeout=300, env=environment, check=False)


@pytest.mark.slow
def test_the_committed_program_matches_a_fresh_build() -> None:
    process = _build(Path(__file__).parents[2] / "src", "--check")
    assert process.returncode == 0, process.stderr


@pytest.mark.slow
def test_check_notices_a_changed_source(tmp_path: Path) -> None:
    for name in ("__init__.py", "common/__init__.py", "ledger/__init__.py"):
        (tmp_path / "cyxnode" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "cyxnode" / name).touch()
    for name in ("common/hints.py", "common/installer.py", "install.py"):
        shutil.copy(FOLDER.parents[1] / name, tmp_path / "cyxnode" / name)
    copy = tmp_path / "cyxnode" / "ledger" / "program"
    shutil.copytree(FOLDER, copy, ignore=shutil.ignore_patterns("__pycache__"))
    assert _build(tmp_path, "--check").returncode == 0, "the bytes do not depend on the folder"
    header = copy / "contracts" / "layout.h"
    header.write_text(header.read_text().replace("ROLL_MAX 4096", "ROLL_MAX 6"))
    process = _build(tmp_path, "--check")
    assert process.returncode == 1
    assert "contracts.so is not what its sources give" in process.stderr
    header.write_text("#error broken\n")
    assert "does not compile" in _build(tmp_path).stderr
