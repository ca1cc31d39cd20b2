"""The bounded types of a script's arguments, variables and files, which its order, result and messages share."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from .limits import scripts as limits

ScriptText = Annotated[str, Meta(max_length=limits.VALUE_MAX_CHARS, pattern=r"^[^\x00]*\Z")]
VariableName = Annotated[str, Meta(max_length=128, pattern=r"^[A-Za-z_][A-Za-z0-9_]*\Z")]
Variables = Annotated[tuple[tuple[VariableName, ScriptText], ...], Meta(max_length=limits.VARIABLES_MAX)]
EnvironmentRecord = Annotated[str, Meta(max_length=limits.ENVIRONMENT_MAX_BYTES)]
UnixNanos = Annotated[int, Meta(ge=0, le=2**63 - 1)]
FilePath = Annotated[str, Meta(max_length=limits.PATH_MAX_BYTES)]
_SPECIAL_NAMES = frozenset(("", ".", ".."))


def path_problem(path: str) -> str:
    """Return why a path cannot name a file below a job's folder, or an empty string."""
    if not _SPECIAL_NAMES.isdisjoint(path.split("/")):
        return "is not a plain relative path"
    if not path.isprintable() or "\\" in path:
        return "has a control character or a backslash"
    return f"is longer than {limits.PATH_MAX_BYTES} bytes" if len(path.encode()) > limits.PATH_MAX_BYTES else ""
