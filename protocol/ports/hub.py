"""The interface to a model hub, from which nodes download the files that an order names."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection
from collections.abc import Set as AbstractSet
from contextlib import AbstractContextManager
from typing import Protocol

from ..errors import TransientError
from ..hub import HubFile


class HubFailed(TransientError):
    """A file could not be downloaded from a hub. Neither the buyer nor the node is at fault."""


class HubUnavailable(HubFailed):
    """The hub is down or unreachable, so a later attempt may succeed."""


class HubBusy(HubUnavailable):
    """The hub may serve the file after a pause."""


class WeightHub(Protocol):
    """One hub that the node's operator allows."""

    @property
    def has_token(self) -> bool:
        """Whether the operator has allowed downloads of gated files."""

    def download(self, file: HubFile, *, start: int = 0, wait: bool = True) -> AsyncGenerator[bytes, None]:
        """Yield the bytes from `start` to `file.size` in pieces. The caller must verify the hash.

        Raises HubFailed. Without `wait`, raises HubBusy instead of pausing before the first byte.
        """


class PartialFile(Protocol):
    """An unfinished hub file, whose chunks survive a crash. Disk errors are raised as LocalError(field='disk')."""

    @property
    def missing(self) -> AbstractSet[int]:
        """The indices of the missing chunks, as a set that shrinks with each `write`."""

    def write(self, index: int, chunk: bytes) -> None:
        """Store a missing chunk."""

    async def check_chunks(self) -> None:
        """Read the chunks of earlier attempts, and mark the damaged ones as missing."""

    async def finish(self) -> bool:
        """Turn the checked chunks into a blob if they have the file's hash. Otherwise delete them and return False."""


class HubFileCache(Protocol):
    """The hub files in a node's store."""

    def stored_bytes(self, file: HubFile) -> int:
        """Return how many bytes of a file have arrived."""

    def pin(self, files: Collection[HubFile]) -> int:
        """Reserve the space of exactly these files, and protect them from eviction.

        Returns the bytes that remain available for other blobs, which is negative if the files do not fit.
        """

    def exceeds_quota(self, files: Collection[HubFile]) -> bool:
        """Return whether these files are too large even for an empty store."""

    def resume(self, file: HubFile) -> AbstractContextManager[PartialFile]:
        """Start or continue a file's download. Only one task at a time may do so."""
