"""Lists the tensors of a Hugging Face repository from its safetensors headers, without downloading the weights.

The user's token is sent only for a gated repository, so the buyer sees exactly what a node with access will see.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta

from ...common.hints import extra_command
from ...common.hub_errors import hub_errors_explained
from ...executor.data.tensors import CHECKPOINT_TYPES, CHECKPOINT_TYPES_BY_CODE
from ...executor.limits import WEIGHTS_HEADER_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.envelope.codec import read_json
from ...protocol.errors import LocalError
from ...protocol.hub import PATH_PATTERN, REPOSITORY_PATTERN, HubFile, access_key
from ...protocol.limits.data import HUB_FILES_MAX, HUB_RETRY_DELAYS_S, HUB_TIMEOUT_S, STORED_MAX_BYTES
from ...protocol.order import AnyOrder

try:
    import httpx2
    import huggingface_hub as hf
    from huggingface_hub import errors
except ImportError:
    raise LocalError("needs huggingface_hub", field="hub", fix=extra_command("finetune")) from None

WEIGHTS = "model.safetensors"
PARALLEL_REQUESTS = 8
_INDEX = ".index.json"
_SKIPPED_MAX_BYTES = 64 << 20  # The most that is read and discarded when a server ignores the Range header.
_RANK_MAX = 64  # PyTorch's own limit
_Size = Annotated[int, Meta(ge=0, le=STORED_MAX_BYTES)]


@dataclass(frozen=True, slots=True, eq=False)
class RemoteFile:
    """A safetensors file at one commit, or in a local folder, where it has neither a revision nor a hash."""

    repository: str
    revision: str
    path: str
    sha256: bytes
    size: int
    header: bytes = field(repr=False)  # All bytes before the first tensor.
    gated: bool = False
    local_path: Path | None = None

    def __deepcopy__(self, memo: object) -> RemoteFile:
        return self


@dataclass(frozen=True, slots=True, eq=False)
class RemoteTensor:
    """The location, dtype and shape of a tensor in a `RemoteFile`."""

    file: RemoteFile
    name: str
    dtype: str  # a key of CHECKPOINT_TYPES
    shape: tuple[int, ...]
    offset: int  # from the start of the file

    @property
    def nbytes(self) -> int:
        """The tensor's size in bytes."""
        return math.prod(self.shape) * CHECKPOINT_TYPES[self.dtype].itemsize

    @property
    def parts(self) -> tuple[RemoteTensor, ...]:
        """A tuple of just this tensor, for compatibility with `StackedTensor`."""
        return (self,)

    def read_cached(self) -> bytes:
        """Read the tensor's bytes from the cache of `from_pretrained`, into which its file is downloaded first."""
        with (self.file.local_path or download_file(self.file)).open("rb") as stream:
            stream.seek(self.offset)
            return stream.read(self.nbytes)

    def download(self) -> bytes:
        """Download only this tensor's bytes. Raises LocalError or TransientError."""
        if self.file.local_path:
            return self.read_cached()
        with _errors_explained(self.file.repository):
            return _read_part(self.file, self.offset, self.nbytes)

    def __str__(self) -> str:
        return f"{self.file.repository}:{self.name}"

    def __deepcopy__(self, memo: object) -> RemoteTensor:
        return self


class _Entry(msgspec.Struct):
    dtype: str
    shape: Annotated[tuple[_Size, ...], Meta(max_length=_RANK_MAX)]
    data_offsets: tuple[_Size, _Size]


class ShardIndex(msgspec.Struct):
    weight_map: dict[str, str]


def read_index(repository: str, revision: str = "main", weights: str = WEIGHTS) -> dict[str, RemoteTensor]:
    """Return the tensors by name in the file `weights`, or in the shards that its `.index.json` lists.

    Raises LocalError, or TransientError if the Hub does not respond.
    """
    if not isinstance(repository, str) or not re.match(REPOSITORY_PATTERN, repository):
        raise LocalError(f"{repository!r} is not a repository", field="hub", fix="give OWNER/NAME, as on Hugging Face")
    with _errors_explained(repository):
        try:
            files = _read_files(repository, revision, weights, gated=False)
        except errors.GatedRepoError:
            if hf.get_token() is None:
                raise
            files = _read_files(repository, revision, weights, gated=True)
    return {tensor.name: tensor for file in files for tensor in _tensors_in(file)}


def read_folder_index(folder: Path) -> dict[str, RemoteTensor]:
    """Return the tensors of a local model like `read_index`. Raises LocalError."""
    fix = "download or save the model again, as safetensors"
    try:
        names = [WEIGHTS]
        if not (folder / WEIGHTS).exists():
            index = msgspec.json.decode((folder / (WEIGHTS + _INDEX)).read_text("utf-8-sig"), type=ShardIndex)
            names = sorted(set(index.weight_map.values()))
        tensors = {tensor.name: tensor for name in names for tensor in _tensors_in(_local_file(folder, name))}
    except LocalError as error:
        raise LocalError(error.message, field="model", fix=fix) from None
    except (OSError, ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise LocalError(f"the weights in {folder} cannot be read: {cause_of(error)}", field="model", fix=fix) from None
    if not tensors:
        raise LocalError(f"{folder} has no weights of a supported dtype", field="model", fix=fix)
    return tensors


def _local_file(folder: Path, name: str) -> RemoteFile:
    if Path(name).name != name:
        raise ValueError("its index names a file in another folder")
    path = (folder / name).absolute()
    size = path.stat().st_size
    with path.open("rb") as stream:
        header = stream.read(8)
        header += stream.read(_header_length(str(path), header, size))
    return RemoteFile(str(folder), "", name, b"", size, header, local_path=path)


def _header_length(name: str, first_bytes: bytes, file_size: int) -> int:
    length = int.from_bytes(first_bytes, "little")
    if not 0 < length <= min(WEIGHTS_HEADER_MAX_BYTES, file_size - 8):
        raise _unreadable(name, f"its header would have {length} bytes")
    return length


def download_file(file: RemoteFile | HubFile) -> Path:
    """Download a whole file into the cache shared with `from_pretrained`. Raises LocalError or TransientError."""
    with _errors_explained(file.repository):
        return Path(hf.hf_hub_download(file.repository, file.path, revision=file.revision, token=bool(file.gated)))


def read_config(repository: str, revision: str) -> bytes:
    """Return a repository's `config.json`, read with the user's token. Raises LocalError or TransientError."""
    with _errors_explained(repository):
        return Path(hf.hf_hub_download(repository, "config.json", revision=revision)).read_bytes()


def read_commit(repository: str, revision: str | None) -> tuple[str, bool]:
    """Return the commit that a revision names now, and whether the repository is gated.

    This does not retry, and does not use the local cache. Raises LocalError or TransientError.
    """
    url = hf.hf_hub_url(repository, "config.json", revision=revision)
    with _errors_explained(repository):
        try:
            return hf.get_hf_file_metadata(url, token=False, timeout=HUB_TIMEOUT_S).commit_hash or "", False
        except errors.GatedRepoError:
            return hf.get_hf_file_metadata(url, timeout=HUB_TIMEOUT_S).commit_hash or "", True


def read_access_key(order: AnyOrder) -> bytes:
    """Compute the key that proves to nodes that the user can read the order's gated files.

    Raises LocalError or TransientError.
    """
    samples = [(file, *sample) for file in order.gated_files for sample in file.samples(order.secret)]
    with _errors_explained(order.gated_files[0].repository), ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:
        return access_key(pool.map(lambda sample: _read_part(*sample), samples))


def _read_files(repository: str, revision: str, weights: str, *, gated: bool) -> list[RemoteFile]:
    try:
        return [_read_file(repository, revision, weights, gated)]
    except errors.RemoteEntryNotFoundError:
        return _read_shards(repository, revision, weights, gated)


def _read_shards(repository: str, revision: str, weights: str, gated: bool) -> list[RemoteFile]:
    commit = hf.get_hf_file_metadata(
        hf.hf_hub_url(repository, weights + _INDEX, revision=revision), token=gated, retry_on_errors=True
    ).commit_hash
    index = Path(hf.hf_hub_download(repository, weights + _INDEX, revision=commit, token=gated)).read_bytes()
    try:
        shards = sorted(set(msgspec.json.decode(index, type=ShardIndex).weight_map.values()))
    except msgspec.MsgspecError as error:
        raise _unreadable(f"{repository}/{weights}{_INDEX}", error) from None
    if not 1 <= len(shards) <= HUB_FILES_MAX:
        raise LocalError(f"{repository} has {len(shards)} shards", field="hub", fix=f"from 1 to {HUB_FILES_MAX}")
    folder = weights[: weights.rfind("/") + 1]
    return [_read_file(repository, commit or revision, folder + shard, gated) for shard in shards]


def _read_file(repository: str, revision: str, path: str, gated: bool) -> RemoteFile:
    name = f"{repository}/{path[:200]}"
    if not re.match(PATH_PATTERN, path):
        raise LocalError(f"nodes do not fetch a file named {name}", field="hub", fix="name a .safetensors file")
    metadata = hf.get_hf_file_metadata(
        hf.hf_hub_url(repository, path, revision=revision), token=gated, timeout=HUB_TIMEOUT_S, retry_on_errors=True
    )
    commit = metadata.commit_hash or ""
    digest = metadata.etag or ""
    size = metadata.size or 0
    if not re.fullmatch(r"[0-9a-f]{64}", digest) or not re.fullmatch(r"[0-9a-f]{40}", commit):
        raise LocalError(
            f"the hub names no SHA-256 and commit for {name}", field="hub", fix="store it with Git LFS or Xet"
        )
    if not 8 < size <= STORED_MAX_BYTES:
        raise LocalError(f"{name} has {size} bytes", field="hub", fix=f"shards of {STORED_MAX_BYTES >> 30} GiB at most")
    url = hf.hf_hub_url(repository, path, revision=commit)
    length = _header_length(name, _read_range(url, 0, 8, gated), size)
    header = _read_range(url, 0, 8 + length, gated)
    return RemoteFile(repository, commit, path, bytes.fromhex(digest), size, header, gated)


def _read_part(file: RemoteFile | HubFile, start: int, count: int) -> bytes:
    url = hf.hf_hub_url(file.repository, file.path, revision=file.revision)
    return _read_range(url, start, count, bool(file.gated))


def _read_range(url: str, start: int, count: int, gated: bool) -> bytes:
    """Download a byte range, resuming interrupted responses. `huggingface_hub` only retries until a response starts."""
    data = bytearray()
    retry_delays = iter(HUB_RETRY_DELAYS_S)
    while (received_bytes := len(data)) < count:
        headers = {"Range": f"bytes={start + received_bytes}-{start + count - 1}", "Accept-Encoding": "identity"}
        headers |= hf.utils.build_hf_headers(token=gated)  # httpx drops the token at a redirect to another host
        with hf.utils.http_stream_backoff("GET", url, headers=headers, timeout=HUB_TIMEOUT_S) as response:
            hf.utils.hf_raise_for_status(response)
            offset = start + received_bytes if response.status_code == 206 else 0  # a server may ignore Range
            if start + received_bytes - offset > _SKIPPED_MAX_BYTES:
                fix = "set HF_ENDPOINT to one that does"
                raise LocalError("the hub does not support range requests", field="hub", fix=fix)
            with suppress(httpx2.TransportError):
                for piece in response.iter_bytes():
                    data += piece[max(0, start + len(data) - offset) : start + count - offset]
                    offset += len(piece)
                    if offset > start + count:
                        break
        if len(data) < count:
            retry_delays = iter(HUB_RETRY_DELAYS_S) if len(data) > received_bytes else retry_delays
            if (delay_s := next(retry_delays, None)) is None:
                raise OSError("its responses break off")
            time.sleep(delay_s)
    return bytes(data)


def _tensors_in(file: RemoteFile) -> Iterator[RemoteTensor]:
    """Yield the file's tensors whose dtype nodes support."""
    try:
        table = read_json(file.header[8:].decode())  # The format requires UTF-8 and unique names.
        if isinstance(table, dict):
            table.pop("__metadata__", None)
        entries = msgspec.convert(table, dict[str, _Entry])
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise _unreadable(f"{file.repository}/{file.path}", error) from None
    for name, entry in entries.items():
        if entry.dtype not in CHECKPOINT_TYPES_BY_CODE:
            continue
        first, end = entry.data_offsets
        tensor = RemoteTensor(file, name, CHECKPOINT_TYPES_BY_CODE[entry.dtype], entry.shape, len(file.header) + first)
        if tensor.nbytes != end - first or tensor.offset + tensor.nbytes > file.size:
            raise _unreadable(f"{file.repository}/{file.path}", f"the shape of {name[:80]!a} does not match its bytes")
        yield tensor


def _unreadable(name: str, cause: object) -> LocalError:
    return LocalError(f"{name} cannot be read: {cause_of(cause)}", field="hub", fix="choose another revision")


@contextmanager
def _errors_explained(repository: str) -> Iterator[None]:
    with hub_errors_explained(repository, "hub", reads_private=False):
        try:
            yield
        except errors.RemoteEntryNotFoundError:
            fix = "name its safetensors file as weights=..."
            raise LocalError(f"{repository} has no such safetensors file", field="weights", fix=fix) from None
