"""The record in which a node's process publishes its phase. It counts only while that process holds its lock."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Literal

import msgspec

from ...client.programs import RUN_FOLDER
from ...common.records import CACHE_FIX, read_json, reporting_damage
from ...ledger.locks import FileLock

LOCK_FILE = f"{RUN_FOLDER}/node.lock"  # in the identity's folder
RECORD_FILE = f"{RUN_FOLDER}/node.json"
Phase = Literal["starting", "ready", "stopping"]


class ProcessRecord(msgspec.Struct, frozen=True):
    """The status of a node process.

    `facts` holds the fields that it prints with --json when it is ready. Before that, they may say what it waits for.
    `settings` holds the options with which it was started, by their keys in `config.toml`.
    """

    pid: int = 0
    phase: Phase = "starting"
    facts: dict[str, Any] = {}
    settings: dict[str, Any] = {}

    @property
    def chain_outage(self) -> str:
        """Why the node's start waits for its chain, or an empty string."""
        return str(self.facts.get("waiting", "")) if self.phase == "starting" else ""


def read_record(identity: Path) -> ProcessRecord:
    with reporting_damage():
        return read_json(identity / RECORD_FILE, ProcessRecord, CACHE_FIX) or ProcessRecord()
    return ProcessRecord()


def find_process(identity: Path) -> ProcessRecord | None:
    """Return the record of the identity's node, or None if no process holds its lock."""
    return read_record(identity) if FileLock(identity / LOCK_FILE).held_by_another() else None
