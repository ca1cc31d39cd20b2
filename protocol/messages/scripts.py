"""The direct messages about a script job. None of them is gossiped, stored or part of a receipt."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ..limits import scripts as limits
from ..script_text import Variables
from ..units import CidText
from .fields import JobMessage, Text, UInt53
from .members import Voucher


class CredentialsRequest(JobMessage, frozen=True):
    """An awarded worker's request to the buyer. The answer is ScriptCredentials."""

    pauses: Text = ""  # when the owner's rules pause the node, as in "on battery power"


class ScriptCredentials(JobMessage, frozen=True):
    """What a worker needs besides the order: the proof that the buyer belongs to its home, and the secrets."""

    voucher: Voucher | None
    secrets: Variables = ()


class OutputRequest(JobMessage, frozen=True):
    """Asks a worker for a script's log from `offset` on. The answer is a ScriptOutput.

    With `waits`, the worker holds the request for up to LOG_WAIT_S while there is nothing new.
    """

    offset: UInt53
    waits: bool = False


class ScriptOutput(JobMessage, frozen=True):
    """A piece of a script's log, as it was written. Its control codes are not made harmless yet."""

    data: Annotated[bytes, Meta(max_length=limits.LOG_PIECE_BYTES)]
    log_bytes: UInt53  # the length of the whole log so far
    result: CidText | None = None  # the `ScriptResult`, once the job has ended and its files are collected


class SnapshotRequest(JobMessage, frozen=True):
    """Asks a worker to collect the files that a running script has written so far. The answer is a Snapshot.

    Collecting can take minutes, so the worker refuses with NotReady until it is done.
    """

    number: UInt53  # A request with a new number collects the files anew.


class Snapshot(JobMessage, frozen=True):
    """The blob with the `Manifest` of those files. Each of them is a blob of its own."""

    manifest: CidText
