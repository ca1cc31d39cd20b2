"""Adds `cyxnode submit script` to the fix of an error with which capture refuses a Python file."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..common.installer import shell_line
from ..protocol.errors import LocalError, with_fix

_TRAINS_BY_ITSELF = re.compile(rb"\.(train|fit)\(|\bbackward\(|Trainer\b|\bimport unsloth|\bfrom (unsloth|diffusers)\b")
_LIMITS_OF_CAPTURE = ("is not defined", "nodes do not support")


@contextmanager
def offering_script_job(path: Path) -> Iterator[None]:
    """Offer a script job if the file may work as one. A mistake in a job file's settings gets no such offer."""
    try:
        yield
    except LocalError as error:
        if path.suffix.lower() == ".py" and not isinstance(error.__cause__, SyntaxError):
            with suppress(OSError):
                _add_offer(error, path, trains_by_itself=bool(_TRAINS_BY_ITSELF.search(path.read_bytes())))
        raise


def _add_offer(error: LocalError, path: Path, *, trains_by_itself: bool) -> None:
    """Change the error in place, so that it keeps its class and its traceback."""
    if trains_by_itself or any(limit in error.message for limit in _LIMITS_OF_CAPTURE):
        subject = "it as it is" if trains_by_itself else "a script that trains by itself"
        offer = (
            f"run {subject} on a member's node, not verified: {shell_line('cyxnode', 'submit', 'script', str(path))}"
        )
        error.fix = f"{error.fix}; or {offer}" if error.fix else offer
        error.args = (with_fix(f"{error.field}: {error.message}" if error.field else error.message, error.fix),)
