"""Lays one source of settings over another, such as flags over a file, whichever aliases the two use."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import UNSET

from .aliases import normal_key

_BETAS = ("adam_beta1", "adam_beta2")
_STRATEGIES = ("eval_strategy", "evaluation_strategy", "save_strategy")
_INDEPENDENT_KEYS = (*_BETAS, "metric_for_best_model", "lr_scheduler_type", "lr_scheduler_kwargs", "optimizers")
_ALSO_REPLACES = {
    "epochs": ("max_steps",),
    "max_steps": ("epochs",),
    "schedule": ("lr_scheduler_type", "lr_scheduler_kwargs", "scheduler", "scheduler_interval"),
    "lr_scheduler_type": ("schedule", "lr_scheduler_kwargs", "scheduler", "scheduler_interval"),
    "betas": _BETAS,
    "warmup_steps": ("warmup_from_zero",),
    "warmup_ratio": ("warmup_from_zero",),
    "model": ("revision",),
}
"""The settings that would contradict a new value of a setting, or that only made sense with its old value."""


def overlay(base: Mapping[str, Any], changes: Mapping[str, Any], synonyms: Mapping[str, str]) -> dict[str, Any]:
    """Return `changes` and the entries of `base` that they do not replace. A change to UNSET only removes.

    Aliases are translated afterwards, because some depend on other settings, as a batch size per device does on `gpus`.
    """
    base = dict(base)
    if changes.keys() & _BETAS and isinstance(pair := base.get("betas"), list | tuple) and len(pair) == 2:
        base.update(zip(_BETAS, base.pop("betas"), strict=True))
    old_texts = {_target(key, value, synonyms): value for key, value in base.items() if isinstance(value, str)}
    replaced = set()
    for key, value in changes.items():
        target = _target(key, value, synonyms)
        replaced.add(target)
        is_removal = target in ("epochs", "max_steps") and value in (None, UNSET, -1)
        is_unchanged = isinstance(value, str) and old_texts.get(target) == value
        is_first_model = target == "model" and target not in old_texts  # A file may leave it to the command.
        if not (is_removal or is_unchanged or is_first_model):
            replaced.update(_ALSO_REPLACES.get(key) or _ALSO_REPLACES.get(target, ()))
    remaining_entries = {key: value for key, value in base.items() if _target(key, value, synonyms) not in replaced}
    return {key: value for key, value in {**remaining_entries, **changes}.items() if value is not UNSET}


def _target(name: str, value: Any, synonyms: Mapping[str, str]) -> str:
    """Return the setting that an entry decides, or the entry's own key if it only completes that setting."""
    key = normal_key(name)
    if key in _INDEPENDENT_KEYS or (key in _STRATEGIES and value == "steps"):
        return key
    return synonyms.get(key, key)
