"""Frozen weights that an order names instead of uploading them: files on a model hub, identified by their SHA-256.

An order names a repository, a commit and a path, and never a host: each operator decides which hubs a node contacts.
"""

from __future__ import annotations

from base64 import b32encode
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from .limits.data import HUB_FILES_MAX, STORED_MAX_BYTES
from .units import Bytes32

_SEGMENT = r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}"  # never ".", "..", or anything that a URL would interpret
REPOSITORY_PATTERN = rf"^{_SEGMENT}(/{_SEGMENT})?\Z"
PATH_PATTERN = rf"^({_SEGMENT}/){{0,4}}{_SEGMENT}\.safetensors\Z"
StoredType = Literal["float32", "bfloat16", "float16"]
_RAW_CID = b"\x01\x55\x12\x20"  # version 1, raw bytes, a SHA-256 of 32 bytes


class HubTensor(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Where one frozen tensor of the captured graph lies in a file. The graph has its shape."""

    index: Annotated[int, Meta(ge=0, lt=2**31)]  # among the graph's tensors
    dtype: StoredType  # in the file; the tensor is cast if the graph uses another one
    offset: Annotated[int, Meta(ge=0, lt=STORED_MAX_BYTES)]  # in bytes, from the start of the file


class HubFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One safetensors file, and the tensors that an order takes from it."""

    repository: Annotated[str, Meta(pattern=REPOSITORY_PATTERN)]
    revision: Annotated[str, Meta(pattern=r"^[0-9a-f]{40}\Z")]  # a commit: branches and tags move
    path: Annotated[str, Meta(pattern=PATH_PATTERN)]
    sha256: Bytes32
    size: Annotated[int, Meta(ge=1, le=STORED_MAX_BYTES)]
    tensors: Annotated[tuple[HubTensor, ...], Meta(min_length=1)]

    @property
    def cid(self) -> str:
        """The name under which nodes store and exchange it."""
        return digest_cid(self.sha256)

    def __str__(self) -> str:
        return f"{self.repository}/{self.path}"


HubFiles = Annotated[tuple[HubFile, ...], Meta(min_length=1, max_length=HUB_FILES_MAX)]


def digest_cid(sha256: bytes) -> str:
    """The CID of a file taken as one raw block. Unlike that of its chunks, it follows from the hub's metadata."""
    return "b" + b32encode(_RAW_CID + sha256).decode().lower().rstrip("=")
