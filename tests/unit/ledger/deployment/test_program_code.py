"""Deployed code is recognised as this release's, an earlier release's or unknown."""

import json
import lzma
from hashlib import sha256
from pathlib import Path

import pytest

from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.deployment.loader import ProgramData
from cyxnode.ledger.deployment.program_code import RELEASED_PROGRAMS, CodeStatus, identify_code
from cyxnode.protocol.units import base58

AUTHORITY = bytes(range(32))


def identify(code, authority=AUTHORITY):
    return identify_code(ProgramData(1, authority, code))


def released_code(release):
    return lzma.decompress((Path(__file__).parents[3] / "chain" / f"program-{release}.so.xz").read_bytes())


@pytest.mark.parametrize("padding", [0, 10_240])
def test_the_shipped_program_is_the_last_in_the_table(padding):
    code = identify(program_elf() + bytes(padding))
    assert code.status is CodeStatus.CURRENT, "add the changed program to RELEASED_PROGRAMS"
    assert (code.sha256, code.warning) == (sha256(program_elf()).hexdigest(), "")
    assert base58(AUTHORITY) in code.summary and "operator of a private or local chain" in code.summary
    assert json.loads(json.dumps(code.to_json()))["upgrade_authority"] == base58(AUTHORITY)
    assert all(program.risk for program in RELEASED_PROGRAMS[:-1]), "say what each replaced program allows"


@pytest.mark.parametrize(("release", "risk"), [("0.3.0", "cannot run jobs"), ("0.4.0", "repeat the draw")])
def test_an_earlier_program_is_named_with_its_risk_and_its_upgrade(release, risk):
    code = identify(released_code(release) + bytes(100))
    assert (code.status, code.release) == (CodeStatus.EARLIER, release)
    assert risk in code.warning and "--upgrade" in code.warning and release in code.summary


def test_a_final_program_gets_no_upgrade_command():
    code = identify(released_code("0.4.0"), None)
    assert "no key can replace it" in code.summary and "--upgrade" not in code.warning


def test_changed_shortened_or_extended_code_is_unknown():
    elf = program_elf()
    for changed_code in (b"", b"\0" + elf[1:], elf[:-1], elf + bytes(100) + b"\1"):
        code = identify(changed_code)
        assert (code.status, code.release) == (CodeStatus.UNKNOWN, None)
        assert code.sha256 in code.summary and "every deposit" in code.warning
    assert identify(b"other") == identify(b"other" + bytes(100))
