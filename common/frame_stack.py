"""Keeps CPython from mapping and unmapping memory for its stack of frames thousands of times a second.

CPython stores frames in chunks of 16 KiB, and returns a chunk to the system as soon as it is empty. A loop that calls a
function just at the end of a chunk therefore makes two system calls and a page fault in every round. Imports and
PyTorch's tracing do that often, because their stacks are deep and keep changing.

A frame that does not fit gets a chunk whose size is the next power of two, and the frames above it use the rest.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])

RESERVE_WORDS = 2**15  # enough for about a thousand frames


def reserves_frames(function: F) -> F:
    """Enlarge a function's frame, so that all calls within it share one chunk. This is meant for entry points."""
    function.__code__ = function.__code__.replace(co_stacksize=RESERVE_WORDS)
    return function
