"""The interface to a model hub, from which nodes download the files that an order names."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Protocol

from ..errors import TransientError
from ..hub import HubFile


class HubFailed(TransientError):
    """A file could not be downloaded from a hub. Neither the buyer nor the node is at fault."""


class HubBusy(HubFailed):
    """The hub may serve the file after a pause."""


class WeightHub(Protocol):
    """One hub that the node's operator allows."""

    @property
    def has_token(self) -> bool:
        """Whether the operator has allowed downloads of gated files."""

    def download(self, file: HubFile, *, wait: bool = True) -> AsyncGenerator[bytes, None]:
        """Yield exactly `file.size` bytes in pieces, whose hash the caller must verify.

        Raises HubFailed. Without `wait`, raises HubBusy instead of pausing before the first byte.
        """
