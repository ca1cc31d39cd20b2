"""Finds the settings in which runs differ."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from ...common.text import plain
from ...protocol.causes import shortened

_VALUE_SHOWN_CHARS = 40
_NOT_OF_THE_TRAINING = ("run_name", "output", "tensorboard", "budget", "max_cost")


def differing_settings(specs: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return each run's values of the settings that are not the same in all. An empty spec is an unknown one."""
    known = [spec for spec in specs if spec]
    names = dict.fromkeys(name for spec in known for name in spec if name not in _NOT_OF_THE_TRAINING)
    differing = [name for name in names if any(spec.get(name) != known[0].get(name) for spec in known)]
    return [{name: spec[name] for name in differing if name in spec} for spec in specs]


def setting_text(value: Any) -> str:
    """Return a setting's value as one short cell of a table."""
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return shortened(plain(text), _VALUE_SHOWN_CHARS)
