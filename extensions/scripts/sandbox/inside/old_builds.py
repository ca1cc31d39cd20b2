"""Gives an old setuptools to a package whose `setup.py` imports `pkg_resources`, which later releases lack.

pip and uv build each package in an environment of its own, which the job's requirements do not reach.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

_OLD_SETUPTOOLS = "setuptools<81"
OLD_BUILD_NOTICE = f"A package's build imports pkg_resources, so it is tried again with {_OLD_SETUPTOOLS}."
# pip before 25.3 has only the last one, which also limits the job's own setuptools.
_VARIABLES = ("UV_BUILD_CONSTRAINT", "PIP_BUILD_CONSTRAINT", "PIP_CONSTRAINT")


def needs_old_setuptools(output: str, variables: dict[str, str]) -> bool:
    """Return whether an installer has failed for lack of `pkg_resources`, and not yet with `old_build_variables`."""
    return "No module named 'pkg_resources'" in output and _VARIABLES[0] not in variables


@contextmanager
def old_build_variables() -> Iterator[dict[str, str]]:
    """Yield the variables that limit the setuptools of builds. The job's own constraints still apply."""
    with tempfile.NamedTemporaryFile("w", suffix=".txt", dir="/tmp") as constraints:  # A path must have no space.
        print(_OLD_SETUPTOOLS, file=constraints, flush=True)
        yield {name: f"{os.environ.get(name, '')} {constraints.name}".strip() for name in _VARIABLES}
