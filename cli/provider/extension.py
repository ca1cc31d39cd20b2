"""The interface through which an extension takes part in `cyxnode up`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .options import UpConfig


class UpSteps(ABC):
    """The steps that an extension adds to `up`. Their `folder` is that of the node's identity."""

    @abstractmethod
    def reset(self, folder: Path) -> None:
        """Forget the owner's earlier answers, for --reset."""

    @abstractmethod
    def report_start(self, folder: Path, options: UpConfig) -> None:
        """Print notes and warnings for a node that is about to start."""

    @abstractmethod
    def change_running_node(
        self, folder: Path, pid: int, options: UpConfig, values: Mapping[str, Any], changed: list[str]
    ) -> list[str]:
        """Apply the `values` that this command gives to a running node, as far as it can take them.

        `changed` names the options that would need a restart. Return those that still do.
        """
