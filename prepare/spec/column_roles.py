"""The setting that gives the columns of a table their roles in a fine-tuning."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from .value_types import Names

ROLES = ("prompt", "answer", "system", "rejected", "text", "messages")
_ENTRY = re.compile(rf"(.*?=\s*(?:{'|'.join(ROLES)})\s*(?=,)|.+),?", re.DOTALL)


class ColumnRoles(Names):
    """A list of `COLUMN=ROLE`. A mapping from columns to roles is accepted too."""

    def __init__(self) -> None:
        super().__init__(f"COLUMN=ROLE for each column that is used; the roles are {', '.join(ROLES)}")
        self.schema["anyOf"].append({"type": "object", "additionalProperties": {"type": "string", "enum": [*ROLES]}})

    def from_text(self, text: str) -> Any:
        """Split a flag only at commas that follow a role, since a column's name may contain commas too."""
        if text.startswith("[") and text.rstrip().endswith("]"):
            return super().from_text(text)
        return [entry.strip() for entry in _ENTRY.findall(text)]

    def canonical(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            value = [f"{column}={role}" for column, role in value.items()]
        if not (pairs := super().canonical(self.from_text(value) if isinstance(value, str) else value)):
            return None
        roles = roles_of(pairs)
        return pairs if len(roles) == len(pairs) and "" not in roles and set(roles.values()) <= set(ROLES) else None


def roles_of(pairs: Iterable[str]) -> dict[str, str]:
    """Map each column of the setting to its role."""
    return {column: role.strip() for column, _, role in (pair.rpartition("=") for pair in pairs)}
