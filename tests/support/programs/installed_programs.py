"""Third-party programs for the suites. `make setup-programs` installs those of `conda_packages.txt` with micromamba."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

FOLDER = Path(sys.prefix) / "programs" / "bin"


def installed_program(name: str) -> str:
    """The path of a program, from the environment or else from PATH. Skips the calling test where there is none."""
    found = shutil.which(name, path=FOLDER) or shutil.which(name)
    if found is None:
        pytest.skip(f"NO {name} HERE: install micromamba, then run make setup-programs")
    return found
