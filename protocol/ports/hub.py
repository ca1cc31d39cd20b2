"""A model hub as a node sees it: a place from which the files that an order names can be downloaded."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Protocol

from ..errors import TransientError
from ..hub import HubFile


class HubFailed(TransientError):
    """A file could not be had from a hub. Neither buyer nor node is to blame for that."""


class HubBusy(HubFailed):
    """The hub may serve the file after a pause."""


class WeightHub(Protocol):
    """One hub that the node's operator allows."""

    @property
    def has_token(self) -> bool:
        """Whether the operator lets it download gated files."""

    def download(self, file: HubFile, *, wait: bool = True) -> AsyncGenerator[bytes, None]:
        """Exactly `file.size` bytes, in pieces; the caller verifies their hash. Raises HubFailed. Without `wait`, it
        raises HubBusy instead of pausing before the first byte."""
