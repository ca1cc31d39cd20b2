"""Parses the many ways in which clients turn a reasoning model's thinking on or off.

The switch and the level of effort reach the model. No backend supports a budget of thinking tokens.
"""

from __future__ import annotations

from typing import Any, get_args

from msgspec import UNSET, UnsetType

from ...protocol.errors import LocalError
from ...protocol.inference import Effort

Switch = bool | str | dict[str, Any] | None
EFFORTS: tuple[Effort, ...] = get_args(Effort)
_TEMPLATE_SWITCHES = ("enable_thinking", "thinking", "reasoning_effort")
_TEMPLATE_HINTS = ("thinking_budget", "clear_thinking", "preserve_thinking")


def thinking_of(*switches: object, template_arguments: dict[str, Any] | None = None) -> bool | UnsetType:
    """Return the value of the first switch that is set, or UNSET for the model's default.

    Raises LocalError for chat template arguments that are not about thinking.
    """
    arguments = {name: value for name, value in (template_arguments or {}).items() if value is not None}
    for name in arguments:
        if name not in _TEMPLATE_SWITCHES + _TEMPLATE_HINTS:
            fix = "leave it out: only the thinking switch and the effort reach the template"
            raise LocalError("is not a supported template argument", field=f"chat_template_kwargs.{name[:64]}", fix=fix)
    for switch in (*map(arguments.get, _TEMPLATE_SWITCHES), *switches):
        match switch:
            case False | "none" | {"type": "disabled"} | {"enabled": False} | {"effort": "none"}:
                return False
            case True | {"type": "enabled" | "adaptive"} | {"enabled": True}:
                return True
            case str(level) | {"effort": str(level)} if level in EFFORTS:
                return True
    return UNSET


def effort_of(*switches: object, template_arguments: dict[str, Any] | None = None) -> Effort | UnsetType:
    """Return the first level of effort among the switches, unless they turn thinking off."""
    if thinking_of(*switches, template_arguments=template_arguments) is False:
        return UNSET
    switches = *map((template_arguments or {}).get, _TEMPLATE_SWITCHES), *switches
    levels = [switch.get("effort") if isinstance(switch, dict) else switch for switch in switches]
    return next((effort for level in levels for effort in EFFORTS if level == effort), UNSET)
