"""The owner's settings for the sandbox of scripts."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from ....common.files import default_home

SCRIPTS_FOLDER = "scripts"  # in the node's folder
DEFAULT_HOSTS = (
    "*.huggingface.co",
    "*.hf.co",
    "*.pypi.org",
    "*.pythonhosted.org",
    "*.pytorch.org",
    "*.pypi.nvidia.com",  # PyTorch's index links there for the CUDA libraries.
    "*.github.com",
    "*.githubusercontent.com",
)
"""These are all patterns, because an exact name is the owner's permission for a private address too."""


@dataclass(frozen=True, slots=True)
class SandboxSettings:
    """What the owner allows scripts to reach and to use."""

    hosts: tuple[str, ...] = DEFAULT_HOSTS  # the complete list, in the syntax of `check_host`
    disk_bytes: int | None = None  # for all jobs' folders and caches together; None: the free disk, less a reserve
    checkpoints: Path | None = None  # the folder of captured jobs' checkpoints, which count towards `disk_bytes`
    memory_bytes: int | None = None  # per job; None: the free RAM of its slots
    cyxnode_home: Path = field(default_factory=default_home)  # that of the node, which no lent folder may hold
