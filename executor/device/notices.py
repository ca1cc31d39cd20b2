"""What a session tells its node besides progress. A sandboxed process cannot write to the node's log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Notice:
    """A line for the node's log."""

    event: Literal[
        "CUDA graphs are off",
        "an evaluation was skipped",
        "the plain mode was not compared",
        "parts of the job stay in RAM",
    ]
    cause: str
    is_warning: bool = True


@dataclass(frozen=True, slots=True)
class MemoryNeed:
    """The least device memory in which the order runs. It is sent before anything large is allocated."""

    device_bytes: int


Notify = Callable[[Notice | MemoryNeed], None]


def ignore_notice(notice: Notice | MemoryNeed) -> None:
    """Drop a notice, where there is no node to tell."""
