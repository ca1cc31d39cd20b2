"""Identifies the deployed escrow program, by comparing its code with the programs of all releases."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from hashlib import sha256

from ...common.commands import cyxnode_command
from ...protocol.units import base58
from .loader import ProgramData

UPGRADE_OPTIONS = "--rpc URL --payer authority.json --program-key program.json --upgrade"


class CodeStatus(StrEnum):
    """Whether deployed code is the one that this release ships, an earlier release's, or neither."""

    CURRENT = "current"
    EARLIER = "earlier"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class ReleasedProgram:
    """A program file, the first release that shipped it, and the risk of still running it."""

    release: str
    size_bytes: int
    sha256: str
    risk: str = ""
    is_upgradable: bool = True  # False if the current program cannot read its accounts.

    def matches(self, code: bytes) -> bool:
        """Return whether `code` is this file, followed only by the zeros that pad an upgraded account.

        The file itself ends with zeros, so its size decides where the padding starts.
        """
        return sha256(code[: self.size_bytes]).hexdigest() == self.sha256 and not any(code[self.size_bytes :])


_INCOMPATIBLE = "this release cannot run jobs"
_REDRAW = "a worker can repeat the draw of its verified steps until its false steps are missed"
RELEASED_PROGRAMS = (
    ReleasedProgram(
        "0.1.0",
        33_712,
        "680ec8ee5d84825b6861d0e9cc3312b6456c2774a2f8c2cb0b5c2616a873165f",
        _INCOMPATIBLE,
        is_upgradable=False,
    ),
    ReleasedProgram("0.2.0", 35_688, "13a4405e530c03b4932809402d494527c4b6641c1da856b1224a393c72960189", _INCOMPATIBLE),
    ReleasedProgram("0.3.0", 40_896, "a7e121e38c7b2ecdde1ac8fb4f21e898eb81f031ca9fe53ee795221e9fe19c8f", _INCOMPATIBLE),
    ReleasedProgram("0.4.0", 36_328, "6c14ce9eb8d05e7b9709a9a42a0fe49e74b8cfab65fe67326b982d4695b853e4", _REDRAW),
    ReleasedProgram("0.5.0", 37_824, "a0d2a10233e47b9d1737ecdce13c36e88d3a35011abb2ed9571f493697a83376"),
)
"""The programs of all releases, oldest first. The last one is `ledger/program/contracts.so`."""


@dataclass(frozen=True, slots=True)
class ProgramCode:
    """Says which code holds a network's funds, and who can replace it.

    `sha256` is the hash of the released file, or of unknown code without its trailing zeros. `release` is the first
    release that shipped the code, and None for unknown code. `risk` and `fix` are empty for the current code.
    """

    status: CodeStatus
    sha256: str
    release: str | None
    upgrade_authority: bytes | None
    risk: str = ""
    fix: str = ""

    @property
    def summary(self) -> str:
        """One line that names the code and those who can replace it.

        It always mentions the operator of a private chain, since an RPC server cannot prove what kind of chain it is.
        """
        name = {
            CodeStatus.CURRENT: "this release's code",
            CodeStatus.EARLIER: f"the outdated code of release {self.release}",
            CodeStatus.UNKNOWN: f"unknown code (sha256 {self.sha256})",
        }[self.status]
        if self.upgrade_authority is None:
            return f"{name}; no key can replace it, but the operator of a private or local chain can"
        key = base58(self.upgrade_authority)
        return (
            f"{name}; the key {key} can replace it and take all funds, as can the operator of a private or local chain"
        )

    @property
    def warning(self) -> str:
        """One line that says what the code allows and how it is upgraded. It is empty for the current code."""
        return f"{self.risk}; {self.fix}" if self.risk else ""

    def to_json(self) -> dict[str, str | None]:
        return {
            "status": self.status.value,
            "sha256": self.sha256,
            "release": self.release,
            "upgrade_authority": base58(self.upgrade_authority) if self.upgrade_authority else None,
            "summary": self.summary,
            "warning": self.warning,
            "fix": self.fix,
        }


def identify_code(deployment: ProgramData) -> ProgramCode:
    """Compare a deployed program with the released ones."""
    authority = deployment.authority
    program = next((program for program in RELEASED_PROGRAMS if program.matches(deployment.code)), None)
    if program is RELEASED_PROGRAMS[-1]:
        return ProgramCode(CodeStatus.CURRENT, program.sha256, program.release, authority)
    if authority is None or (program is not None and not program.is_upgradable):
        fix = "the program cannot be upgraded, so the network's founder has to create a new network"
    else:
        fix = (
            f"the program's authority upgrades it with `{cyxnode_command('chain deploy')} {UPGRADE_OPTIONS}`, "
            "or by restarting a private or local chain with this release"
        )
    if program is not None:
        risk = f"with the escrow program of release {program.release}, {program.risk}"
        return ProgramCode(CodeStatus.EARLIER, program.sha256, program.release, authority, risk, fix)
    digest = sha256(deployment.code.rstrip(b"\0")).hexdigest()
    risk = "no release up to this one has shipped this escrow program, so it could take every deposit and stake"
    fix = f"if the network runs a newer release, update cyxnode; otherwise {fix}"
    return ProgramCode(CodeStatus.UNKNOWN, digest, None, authority, risk, fix)
