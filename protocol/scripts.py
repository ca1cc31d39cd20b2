"""The files and the outcome of a script job, which runs a member's own program (docs/guides/scripts.md).

The order (`ScriptOrder`) names a `Manifest` of the uploaded folder. The claim's result is a `ScriptResult`, which names
the files that the script has written. Each side treats the other's paths as untrusted.

What release 0.7.0 has stored lacks `UploadDetails`, and the optional fields of a result.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Iterable
from typing import Annotated, Literal, TypeVar

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .causes import cause_of
from .errors import RemoteError
from .limits import scripts as limits
from .messages.fields import Count, Message, Text, UInt53
from .script_text import EnvironmentRecord, FilePath, UnixNanos, path_problem
from .units import Buffer, Bytes32, CidText

T = TypeVar("T", bound=Message)
HOME_FILES = "cyxnode-home"
TMP_FILES = "cyxnode-tmp"
"""The folders of a result that hold what the script has saved in ~ and in /tmp."""
EMPTY_FOLDER_FILE = ".keep"  # A list of files has no folders, so an entry of this name stands for an empty one.
LACKS = "but its result lacks"  # in the `detail` of a job that has written more than it delivers
_CHECKPOINT = re.compile(r"(?:.*?/)??checkpoint-[0-9]+(?=/)")
EndCause = Literal[
    "exited",  # The script has ended by itself, with any exit code.
    "setup",  # Its environment could not be installed, or the sandbox could not start.
    "stopped",  # The buyer, the owner or a rule of the owner has stopped it.
    "interrupted",  # The node has crashed or was switched off.
    "timeout",
    "memory",
    "processes",
    "disk",
    "output",
]


def path_regex(patterns: Iterable[str]) -> str:
    """Return a regular expression for the paths in which a pattern matches a name, or several names in a row."""
    return "|".join(fnmatch.translate(f"*/{pattern.removeprefix('./').strip('/')}/*") for pattern in patterns)


def is_selected(path: str, regex: str) -> bool:
    """Return whether a result of `path_regex` selects a path."""
    return re.match(regex, f"/{path}/") is not None


class FileEntry(Message, frozen=True, kw_only=True):
    """A regular file. Its content is `size` bytes of the blob `cid`, from `offset` on."""

    path: str  # relative to the job's folder, with "/" as the separator
    size: UInt53
    cid: CidText
    offset: UInt53 = 0  # Only uploaded files share a blob.
    is_executable: bool = False
    modified_ns: UnixNanos | UnsetType = UNSET  # An upload states it in `UploadDetails` instead.

    def __post_init__(self) -> None:
        if problem := path_problem(self.path):
            raise ValueError(f"the path {self.path!r:.80} {problem}")

    @property
    def marks_empty_folder(self) -> bool:
        """Whether the entry stands for its folder. Unlike a user's own file of that name, it has the time 0."""
        return self.modified_ns == 0 and not self.size and self.path.endswith(f"/{EMPTY_FOLDER_FILE}")

    @property
    def checkpoint(self) -> str:
        """The path of the intermediate checkpoint to which this file belongs, or an empty string."""
        match = _CHECKPOINT.match(self.path.rpartition("/")[0] if self.marks_empty_folder else self.path)
        return "" if match is None else match[0]


def _check_distinct(files: tuple[FileEntry, ...]) -> None:
    paths = {entry.path for entry in files}
    if len(paths) < len(files):
        raise ValueError("a path is listed twice")
    for path in paths:
        while path := path.rpartition("/")[0]:
            if path in paths:
                raise ValueError(f"{path!r:.80} is both a file and a folder")


class Manifest(Message, frozen=True, kw_only=True):
    """The uploaded folder."""

    files: Annotated[tuple[FileEntry, ...], Meta(max_length=limits.INPUT_FILES_MAX)]

    def __post_init__(self) -> None:
        _check_distinct(self.files)


class Continuation(Message, frozen=True, kw_only=True):
    """An earlier job of the same buyer and worker, whose files a job starts with."""

    job: Bytes32
    submitted_ns: UnixNanos  # An uploaded file that was modified later replaces that job's version.


class UploadDetails(Message, frozen=True, kw_only=True):
    """The one blob of an order that its manifest does not name."""

    modified_ns: Annotated[tuple[UnixNanos, ...], Meta(max_length=limits.INPUT_FILES_MAX)]  # in the manifest's order
    continues: Continuation | None = None


class ScriptExit(Message, frozen=True, kw_only=True):
    """How a script has ended. `code` is as a shell reports it, so 128 plus the number of a fatal signal."""

    cause: EndCause
    code: Annotated[int, Meta(ge=0, le=255)]
    detail: Text = ""  # a sentence with the figures and the fix, unless the script has ended by itself

    @property
    def has_succeeded(self) -> bool:
        return self.cause == "exited" and not self.code

    @property
    def failure(self) -> str:
        """Why the job has not succeeded, or an empty string."""
        return "" if self.has_succeeded else self.detail or f"the script exited with code {self.code}"


class ScriptResult(Message, frozen=True, kw_only=True):
    """All that a script job delivers. Each file is a blob of its own, and so is the log."""

    exit: ScriptExit
    files: Annotated[tuple[FileEntry, ...], Meta(max_length=limits.RESULT_FILES_MAX)]
    log: CidText
    log_bytes: Annotated[int, Meta(ge=0, le=2 * limits.LOG_MAX_BYTES)]
    seconds: Count  # the running time, over all starts
    restarts: Count = 0
    left_out: Annotated[tuple[Text, ...], Meta(max_length=limits.LEFT_OUT_NOTES_MAX)] | UnsetType = UNSET
    """A line for each reason for which something that the script has created is not among `files`."""
    archive: FilePath | UnsetType = UNSET  # the entry of the tar file that holds the files beyond the list's limit
    links: Annotated[dict[FilePath, FilePath], Meta(max_length=limits.RESULT_FILES_MAX)] | UnsetType = UNSET
    """The target of each symbolic link, which only a continuing job gets."""
    environment: EnvironmentRecord | UnsetType = UNSET  # the job's Python and packages, as a requirements file
    log_times: CidText | UnsetType = UNSET  # the blob with the times of the log (`log_times.py`)

    def __post_init__(self) -> None:
        _check_distinct(self.files)

    @property
    def regular_files(self) -> list[FileEntry]:
        return [entry for entry in self.files if not entry.marks_empty_folder]

    @property
    def blobs(self) -> tuple[str, ...]:
        times = () if self.log_times is UNSET else (self.log_times,)
        return tuple(dict.fromkeys((self.log, *times, *(entry.cid for entry in self.files))))


def read_manifest(data: Buffer) -> Manifest:
    """Decode an untrusted manifest. Raises RemoteError."""
    return _decode(data, Manifest)


def read_upload_details(data: Buffer) -> UploadDetails:
    """Decode untrusted details. Raises RemoteError."""
    return _decode(data, UploadDetails)


def read_script_result(data: Buffer) -> ScriptResult:
    """Decode an untrusted result. Raises RemoteError."""
    return _decode(data, ScriptResult)


def _decode(data: Buffer, kind: type[T]) -> T:
    """Decode a list of files, which may be far longer than a list in a message."""
    if len(data) > limits.MANIFEST_MAX_BYTES:
        raise RemoteError(f"a list of files has {len(data)} bytes, at most {limits.MANIFEST_MAX_BYTES} are allowed")
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise RemoteError(f"a list of files cannot be read: {cause_of(error, 200)}") from None
