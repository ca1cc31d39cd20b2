"""Parses the many ways in which clients turn a reasoning model's thinking on or off.

Only the on/off switch reaches the model. No backend supports a thinking budget, so it is ignored as a hint.
"""

from __future__ import annotations

from typing import Any

from msgspec import UNSET, UnsetType

from ...protocol.errors import LocalError

Switch = bool | str | dict[str, Any] | None
_TEMPLATE_SWITCHES = ("enable_thinking", "thinking", "reasoning_effort")
_TEMPLATE_HINTS = ("thinking_budget", "clear_thinking", "preserve_thinking")


def thinking_of(*switches: object, template_arguments: dict[str, Any] | None = None) -> bool | UnsetType:
    """Return the value of the first switch that is set, or UNSET for the model's default.

    Raises LocalError for chat template arguments that are not about thinking.
    """
    arguments = {name: value for name, value in (template_arguments or {}).items() if value is not None}
    for name in arguments:
        if name not in _TEMPLATE_SWITCHES + _TEMPLATE_HINTS:
            fix = "leave it out: only the thinking switch reaches the template"
            raise LocalError("is not a supported template argument", field=f"chat_template_kwargs.{name[:64]}", fix=fix)
    for switch in (*map(arguments.get, _TEMPLATE_SWITCHES), *switches):
        match switch:
            case False | "none" | {"type": "disabled"} | {"enabled": False} | {"effort": "none"}:
                return False
            case True | {"type": "enabled"} | {"enabled": True}:
                return True
    return UNSET
