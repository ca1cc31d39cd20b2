"""The names of this node's inference engines. Nodes verify each other's responses only if these are equal.

Raise an engine's revision with any change to the prompt, the grammar, the sampling or the parsing of a task. Otherwise
the jurors of one release would reject the honest workers of another.
"""

from __future__ import annotations

from functools import cache
from importlib.metadata import version

from ....protocol.pool_ids import REPLAY_ENGINE_PREFIX

TORCH_ENGINE = "torch/1"
_LLAMA_REVISION = 1


@cache
def llama_engine() -> str:
    """Return the name of the installed llama.cpp, which is the same for its CPU and GPU builds."""
    return f"{REPLAY_ENGINE_PREFIX}{version('xllamacpp').partition('+')[0]}/{_LLAMA_REVISION}"
