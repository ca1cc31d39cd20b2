"""The direct messages about a script job. None of them is gossiped, stored or part of a receipt."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from ..limits import scripts as limits
from ..limits.compute import GPUS_MAX
from ..limits.shared import MICRO
from ..script_text import EnvironmentRecord, FilePath, UnixNanos, Variables, path_problem
from ..units import CidText
from .fields import Count, JobMessage, Message, Text, UInt53
from .members import Voucher

_Pattern = Annotated[str, Meta(max_length=limits.PATTERN_MAX_CHARS)]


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
    wants_environment: bool | UnsetType = UNSET
    wants_usage: bool | UnsetType = UNSET
    reads_times: bool | UnsetType = UNSET  # `offset` and the answer's `data` are then of the log's times.
    count: Annotated[int, Meta(ge=0, le=limits.LOG_PIECE_MAX_BYTES)] | UnsetType = UNSET  # or else LOG_PIECE_BYTES


class GpuFigures(Message, frozen=True, kw_only=True):
    """The load of one of a script's GPUs. A figure is None if the driver does not report it."""

    name: Text
    utilization_ppm: Annotated[int, Meta(ge=0, le=MICRO)] | None = None
    vram_bytes: UInt53 | None = None
    vram_total_bytes: UInt53 | None = None


class UsageFigures(Message, frozen=True, kw_only=True):
    """What a running script uses of its worker, and what it may use."""

    millicores: Count
    cores: Count
    ram_bytes: UInt53
    ram_limit_bytes: UInt53
    gpus: Annotated[tuple[GpuFigures, ...], Meta(max_length=GPUS_MAX)] = ()


class ScriptOutput(JobMessage, frozen=True):
    """A piece of a script's log, as it was written. Its control codes are not made harmless yet."""

    data: Annotated[bytes, Meta(max_length=limits.LOG_PIECE_MAX_BYTES)]
    log_bytes: UInt53  # the length of the whole log so far
    result: CidText | None = None  # the `ScriptResult`, once the job has ended and its files are collected
    exit_code: Annotated[int, Meta(ge=0, le=255)] = 0  # set with `result`
    failure: Text = ""  # why that result is no success
    environment: EnvironmentRecord | UnsetType = UNSET  # the record of the job's packages so far, if it was asked for
    usage: UsageFigures | UnsetType = UNSET  # if it was asked for, and the script is running


class SnapshotRequest(JobMessage, frozen=True):
    """Asks a worker to collect the files that a running script has written so far. The answer is a Snapshot.

    Collecting can take minutes, so the worker refuses with NotReady until it is done.
    """

    number: UInt53  # A request with a new number collects the files anew.


class Snapshot(JobMessage, frozen=True):
    """The blob with the `Manifest` of those files. Each of them is a blob of its own."""

    manifest: CidText


class FilesReceived(JobMessage, frozen=True):
    """Tells a worker that the buyer has a job's result, or gives it up. It has no answer."""

    keeps_checkpoints: bool = False  # A script's folders `checkpoint-N` are not downloaded, and must stay.
    keeps_folder: bool = False  # So must what the result lacks.


class ListingRequest(JobMessage, frozen=True):
    """Asks a worker which of a script's new or changed files match a pattern. The answer is a Listing."""

    patterns: Annotated[tuple[_Pattern, ...], Meta(min_length=1, max_length=limits.PATTERNS_MAX)]


class ListedFile(Message, frozen=True):
    """A file that the script may still be writing."""

    path: FilePath
    size: UInt53
    modified_ns: UnixNanos

    def __post_init__(self) -> None:
        if problem := path_problem(self.path):
            raise ValueError(f"the path {self.path!r:.80} {problem}")


class Listing(JobMessage, frozen=True):
    """The matching files. If it `is_final`, the script has ended."""

    files: Annotated[tuple[ListedFile, ...], Meta(max_length=limits.SYNCED_FILES_MAX)]
    is_final: bool
    is_cut_off: bool = False  # More files match, and those that were modified last are listed.
    archive: FilePath | UnsetType = UNSET  # the tar file of the result, whose members are not listed


class FilePieceRequest(JobMessage, frozen=True):
    """Asks a worker for a listed file from `offset` on. The answer is a FilePiece."""

    path: FilePath
    offset: UInt53
    wants_digest: bool = False


class FilePiece(JobMessage, frozen=True):
    """A piece of a file. It is empty at the file's end, and None if the file is gone."""

    data: Annotated[bytes, Meta(max_length=limits.FILE_PIECE_BYTES)] | None
    digest: Annotated[bytes, Meta(max_length=32)] = b""  # the SHA-256 of the bytes before the piece
