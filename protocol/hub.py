"""Frozen weights that an order names instead of uploading them: files on a model hub, identified by their SHA-256.

An order names a repository, a commit and a path, and never a host: each operator decides which hubs a node contacts.

A node fetches a gated file with its operator's token, and whoever trains on a weight can read it. So the buyer must
prove that it can read the file itself: its announcement has a hash of samples of the file and of the job's id.
"""

from __future__ import annotations

from base64 import b32encode
from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .limits.data import ACCESS_SAMPLE_BYTES, ACCESS_SAMPLES, HUB_FILES_MAX, STORED_MAX_BYTES
from .units import Bytes32

_SEGMENT = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}"  # never ".", "..", or anything that a URL would interpret
REPOSITORY_PATTERN = rf"^{_SEGMENT}(/{_SEGMENT})?\Z"
PATH_PATTERN = rf"^({_SEGMENT}/){{0,4}}{_SEGMENT}\.safetensors\Z"
GGUF_PATH_PATTERN = rf"^({_SEGMENT}/){{0,4}}{_SEGMENT}\.gguf\Z"
GGUF_TAG_PATTERN = rf"^({_SEGMENT}/){{0,4}}{_SEGMENT}\Z"
StoredType = Literal["float32", "bfloat16", "float16"]
_RAW_CID = b"\x01\x55\x12\x20"  # version 1, raw bytes, a SHA-256 of 32 bytes
GATED = "bgated"  # the prefix of a gated file's name; no real CID begins with it


class HubTensor(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The location of one frozen tensor in a file. Its shape is in the captured graph."""

    index: Annotated[int, Meta(ge=0, lt=2**31)]  # position among the graph's tensors
    dtype: StoredType  # the type in the file; the tensor is cast if the graph uses another one
    offset: Annotated[int, Meta(ge=0, lt=STORED_MAX_BYTES)]  # in bytes, from the start of the file


class HubFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One safetensors file, and the tensors that an order takes from it."""

    repository: Annotated[str, Meta(pattern=REPOSITORY_PATTERN)]
    revision: Annotated[str, Meta(pattern=r"^[0-9a-f]{40}\Z")]  # a commit: branches and tags move
    path: Annotated[str, Meta(pattern=PATH_PATTERN)]
    sha256: Bytes32
    size: Annotated[int, Meta(ge=1, le=STORED_MAX_BYTES)]
    tensors: tuple[HubTensor, ...]  # without quantized weights, whose locations are in the blob `fixed`
    gated: Literal[True] | UnsetType = UNSET  # the hub gives it only to accounts that were granted access
    parts: tuple[Annotated[int, Meta(ge=0, lt=2**31)], ...] | UnsetType = UNSET
    """The part number of each of `tensors`, absent if all are 0. A tensor may be stored in equal parts, such as one per
    expert, which are numbered from 0 across all files."""

    def __post_init__(self) -> None:
        if self.parts is not UNSET and len(self.parts) != len(self.tensors):
            raise ValueError(f"has {len(self.tensors)} tensors and {len(self.parts)} numbers of parts")

    @property
    def cid(self) -> str:
        """The name under which nodes store and exchange the file.

        Gated files have a prefix, so an order cannot obtain one by declaring it public.
        """
        return (GATED if self.gated else "") + digest_cid(self.sha256)

    def samples(self, secret: bytes) -> list[tuple[int, int]]:
        """Return the offsets and lengths of the samples that prove access for the order with this `secret`."""
        count = min(ACCESS_SAMPLE_BYTES, self.size)
        draws = (
            sha256(b"cyx/hub/sample" + secret + self.sha256 + bytes([index])).digest()
            for index in range(ACCESS_SAMPLES)
        )
        return [(int.from_bytes(draw, "big") % (self.size - count + 1), count) for draw in draws]

    def __str__(self) -> str:
        return f"{self.repository}/{self.path}"


HubFiles = Annotated[tuple[HubFile, ...], Meta(min_length=1, max_length=HUB_FILES_MAX)]


def access_key(samples: Iterable[bytes]) -> bytes:
    """Hash the samples of all gated files of an order, in order. The key never leaves the buyer's machine."""
    return sha256(b"".join(samples)).digest()


def access_proof(key: bytes, job: bytes) -> bytes:
    """Return the proof of access for an announcement. It is bound to the job id, so no other buyer can reuse it."""
    return sha256(b"cyx/hub/access" + key + job).digest()


def digest_cid(digest: bytes) -> str:
    """Return the CID of a file as one raw block. Unlike a chunked CID, it follows from the hub's metadata."""
    return "b" + b32encode(_RAW_CID + digest).decode().lower().rstrip("=")
