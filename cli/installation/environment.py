"""Reads what this Python environment holds, and who created it."""

from __future__ import annotations

import sys
import sysconfig
from importlib import metadata
from pathlib import Path

from ...common.installer import (
    ENVIRONMENT_MARKER,
    installed_versions,
    package_name,
    requirements,
    satisfies,
)


def is_uv_tool() -> bool:
    return Path(sys.prefix, "uv-receipt.toml").exists()


def holds_program(program: str | Path) -> bool:
    """Return whether a program is this environment's. Only its folder is resolved, since `python` links outside."""
    folders = (Path(sys.executable).parent, Path(sysconfig.get_path("scripts")))
    return Path(program).is_absolute() and Path(program).parent.resolve() in [folder.resolve() for folder in folders]


def is_made_by_installer() -> bool:
    """Return whether the installer created this environment, and so may change and delete all of it."""
    return Path(sys.prefix, ENVIRONMENT_MARKER).exists()


def installed_extras() -> list[str]:
    """Return the extras whose packages are all installed in supported versions. pip keeps no record of extras."""
    versions = installed_versions()

    def is_met(requirement: str) -> bool:
        version = versions.get(package_name(requirement))
        return version is not None and satisfies(version, requirement)

    extras = []
    for extra in metadata.metadata("cyxnode").get_all("Provides-Extra") or ():
        on_every_platform = [text for text in requirements("cyxnode", extra) if ";" not in text]
        if on_every_platform and all(map(is_met, on_every_platform)):
            extras.append(extra)
    return extras
