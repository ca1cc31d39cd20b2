"""The part of a contract's record that only the worker of a script job keeps."""

from __future__ import annotations

import msgspec

from ...protocol.messages.members import Voucher
from ...protocol.scripts import ScriptExit


class StoredScript(msgspec.Struct, frozen=True, kw_only=True):
    """How far a script job has come. Each field is stored before the step that follows from it."""

    voucher: Voucher  # Names the buyer's home, and is checked again at each start.
    starts: int = 0
    seconds: float = 0.0  # The running time of all starts.
    is_running: bool = False  # If a new session finds this set, the node has crashed under the script.
    exit: ScriptExit | None = None  # Once it is set, the script is never started again.
    result: str = ""  # The CID of the `ScriptResult`, once the files are collected.
    earlier_result: str = ""  # The CID of the `ScriptResult` whose files the job starts with.
    keeps_folder: bool = False  # The result lacks files, which `job sync` can still read from the folder.
