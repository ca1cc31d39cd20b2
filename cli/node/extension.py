"""The interface through which an extension acts on the options of `cyxnode run` and `cyxnode up`."""

from __future__ import annotations

from abc import ABC, abstractmethod

import click

from .config import NodeConfig


class RunOptions(ABC):
    """Applies the options whose effect outlasts the command, such as a consent."""

    @abstractmethod
    def apply(self, ctx: click.Context, options: NodeConfig) -> None:
        """Store the owner's answers that the options give, before the node starts. Raises LocalError."""
