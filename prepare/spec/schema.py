"""Describes a spec as JSON Schema, from which a form can be built."""

from __future__ import annotations

import json

from .base import Spec
from .setting import Setting
from .value_types import Schema

_TITLES = {  # Any other setting is labelled by its name.
    "accumulation": "Gradient accumulation",
    "best": "Keep the best checkpoint",
    "clip": "Gradient clipping",
    "eps": "Epsilon",
    "gpus": "GPUs",
    "lr_scheduler_kwargs": "LR scheduler arguments",
    "lr_scheduler_type": "LR scheduler type",
    "memory_mb": "Memory (MB)",
    "system": "System message",
}
_MULTILINE_TYPES = {"chat_template": "text/x-jinja", "system": "text/plain"}  # A form gives these several lines.


def json_schema(kind: type[Spec], *, remote: bool = False) -> Schema:
    """Return the schema (draft 2020-12) of the flat documents that `Spec.given` writes.

    `remote` leaves out the settings that act on the buyer's machine.
    """
    settings = {name: setting for name, setting in kind.settings().items() if not (remote and setting.is_local)}
    defaults = kind().resolved().given()
    schema = {
        "title": kind.__name__,
        "description": kind.__doc__,
        "type": "object",
        "properties": {name: _property(name, setting, defaults) for name, setting in settings.items()},
        "required": [name for name, setting in settings.items() if setting.is_required],
        "additionalProperties": False,
    }
    return dict(json.loads(json.dumps(schema)))  # This copy shares nothing with the declarations.


def _property(name: str, setting: Setting, defaults: Schema) -> Schema:
    title = _TITLES.get(name, name.replace("_", " ").capitalize())
    schema = {**setting.type.schema, "title": title, "description": setting.help, "x-group": setting.group.value}
    # Forms submit each `default`, so one that depends on other settings is only a placeholder.
    if name in defaults and setting.default_applies is None:
        schema["default"] = defaults[name]
    elif setting.is_default_implicit:
        schema["default"] = setting.default
    elif placeholder := default_text(setting):
        schema["x-placeholder"] = placeholder
    if name in _MULTILINE_TYPES:
        schema["contentMediaType"] = _MULTILINE_TYPES[name]
    if setting.aliases:
        schema["x-aliases"] = setting.aliases
    return schema


def default_text(setting: Setting) -> str:
    """Return a setting's default as it is shown to users, or "" if it has none."""
    if setting.default_text or setting.default is None:
        return setting.default_text
    if isinstance(setting.default, bool):
        return "on" if setting.default else "off"
    return ",".join(map(str, setting.default)) if isinstance(setting.default, tuple) else str(setting.default)
