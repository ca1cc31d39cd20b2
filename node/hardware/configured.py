"""Reads the hardware options with which `cyxnode up` would start a node."""

from __future__ import annotations

from pathlib import Path

import msgspec

from ...client.config import UP, load_config
from ...executor.local_slots import SlotPlan
from ...protocol.errors import LocalError

_DEFAULT_IDENTITY = "node"


def configured_plan(home: Path, name: str | None) -> SlotPlan:
    """Return the hardware options of an identity's node. Raises LocalError if a configured value is invalid."""

    config = load_config(home).with_saved(home / (name or _DEFAULT_IDENTITY))
    values = {"device": "auto"} | {
        key: value for key in ("device", "threads", "sandbox") if (value := config.get(UP, key))
    }
    layers = config.get(UP, "disable_gpu_sandbox") or []
    try:
        return msgspec.convert(
            {**values, "disable_gpu_sandbox": [layers] if isinstance(layers, str) else layers}, SlotPlan, strict=False
        )
    except msgspec.ValidationError as error:
        raise LocalError(str(error), field="config", fix="correct this option of `cyxnode up`") from None
