"""Whether a reasoning model is to think before it answers, in the many spellings of clients.

The switch is carried through. How long the model thinks is a hint that no backend takes.
"""

from __future__ import annotations

from typing import Any

from msgspec import UNSET, UnsetType

from ...protocol.errors import LocalError

Switch = bool | str | dict[str, Any] | None
_TEMPLATE_SWITCHES = ("enable_thinking", "thinking", "reasoning_effort")
_TEMPLATE_HINTS = ("thinking_budget", "clear_thinking", "preserve_thinking")


def thinking_of(*switches: object, template_arguments: dict[str, Any] | None = None) -> bool | UnsetType:
    """The first switch that is set; UNSET leaves it to the model. Raises LocalError for other template arguments."""
    arguments = {name: value for name, value in (template_arguments or {}).items() if value is not None}
    for name in arguments:
        if name not in _TEMPLATE_SWITCHES + _TEMPLATE_HINTS:
            fix = "leave it out: only the thinking switch reaches the template"
            raise LocalError("is not passed on", field=f"chat_template_kwargs.{name[:64]}", fix=fix)
    for switch in (*map(arguments.get, _TEMPLATE_SWITCHES), *switches):
        match switch:
            case False | "none" | {"type": "disabled"} | {"enabled": False} | {"effort": "none"}:
                return False
            case True | {"type": "enabled"} | {"enabled": True}:
                return True
    return UNSET
