"""The layers of the sandbox that a GPU worker applies to itself. An operator can disable one that stops the driver."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

SandboxLayer = Literal["landlock", "seccomp", "rlimits"]
LAYER_RISKS: Mapping[SandboxLayer, str] = {
    "landlock": "only bubblewrap, if it is in use, keeps an exploit in PyTorch from your files and this node's key",
    "seccomp": (
        "an exploit in PyTorch can start processes, attack the kernel with any system call and, without bubblewrap, "
        "reach the network and your local services"
    ),
    "rlimits": "a job can use up this machine's RAM, disk and threads, whatever limits you have set",
}
"""What the operator risks without each layer."""


def disabling_option(layer: SandboxLayer) -> str:
    """Return the option on a worker's command line that disables a layer."""
    return f"no-{layer}"
