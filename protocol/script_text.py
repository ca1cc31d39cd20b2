"""The bounded types of a script's arguments and variables, which its order and its secrets share."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from .limits import scripts as limits

ScriptText = Annotated[str, Meta(max_length=limits.VALUE_MAX_CHARS, pattern=r"^[^\x00]*\Z")]
VariableName = Annotated[str, Meta(max_length=128, pattern=r"^[A-Za-z_][A-Za-z0-9_]*\Z")]
Variables = Annotated[tuple[tuple[VariableName, ScriptText], ...], Meta(max_length=limits.VARIABLES_MAX)]
