"""The command line and the commit of a script job, as its buyer's views show them."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from ....protocol import stored
from ....protocol.errors import DamagedRecord, RemoteError
from ....protocol.job_kinds import traits
from ....protocol.order import ScriptOrder, decode_order
from ....scheduler.buyer.log.commands import StoredCommand, read_command
from ....scheduler.buyer.log.job_log import JobLog
from ....scheduler.buyer.plan import NUMBER_BYTES
from ....scheduler.buyer.plan import PREFIX as PLAN_PREFIX
from ....scheduler.contract.record_keys import CONTRACTS_PREFIX

COMMIT_VARIABLE = "CYXNODE_COMMIT"
_ESCAPES = {"\\": r"\\", "'": r"\'", "\n": r"\n", "\t": r"\t"}


class _WithOrder(msgspec.Struct, frozen=True):
    order: bytes = b""  # the field of a job's plan, and of a contract's record


@dataclass(frozen=True, slots=True)
class ScriptCommand:
    """What a script job runs. `commit` ends in `-dirty` if files had changed, and is empty outside a repository."""

    words: tuple[str, ...]
    variables: dict[str, str]
    commit: str

    @property
    def line(self) -> str:
        """The command, quoted for a shell."""
        return " ".join(map(shell_word, self.words))

    @property
    def assignments(self) -> str:
        """The variables, quoted for a shell."""
        return " ".join(f"{name}={shell_word(value)}" for name, value in self.variables.items())


def script_command(job_log: JobLog) -> ScriptCommand | None:
    """Return a script job's command, or None for another kind of job and if the journal no longer has it."""
    if not traits(job_log.kind).counts_seconds or job_log.is_deleted:
        return None
    source: StoredCommand | ScriptOrder | None = read_command(job_log.journal, job_log.number)
    if (source := source or next(_stored_orders(job_log), None)) is None:
        return None
    variables = dict(source.variables)
    commit = variables.pop(COMMIT_VARIABLE, "")
    return ScriptCommand(source.command, variables, commit)


def command_json(command: ScriptCommand | None) -> dict[str, Any]:
    """Return the keys that a script job adds to the JSON of `job status` and `job list`. None means unknown."""
    if command is None:
        return dict.fromkeys(("command", "command_line", "variables", "commit"))
    return {
        "command": list(command.words),
        "command_line": command.line,
        "variables": command.variables,
        "commit": command.commit or None,
    }


def shell_word(word: str) -> str:
    """Quote a word for bash or zsh. Control characters become escapes, so the result is one harmless line."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(_ESCAPES.get(char) or (char if char.isprintable() else _escaped(char)) for char in word) + "'"


def _escaped(char: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in char.encode())


def _stored_orders(job_log: JobLog) -> Iterator[ScriptOrder]:
    """Yield the order of a job of release 0.7.0. Its plan has it until the end, and a contract until that expires."""
    plan_key = PLAN_PREFIX + job_log.number.to_bytes(NUMBER_BYTES, "big")
    for key in (plan_key, *(CONTRACTS_PREFIX + named.job for named in job_log.jobs)):
        if value := job_log.journal.get(key):
            with suppress(DamagedRecord, RemoteError):
                order = decode_order(stored.decode(value, _WithOrder, "a job's order").order)
                if isinstance(order, ScriptOrder):
                    yield order
