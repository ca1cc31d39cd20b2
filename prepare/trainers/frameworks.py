"""Names the ways of training that a job cannot take over, and says what to use instead."""

from __future__ import annotations

from collections.abc import Iterable

JOB_FILE_FIX = (
    "write a job file, which defines model, data, loss and optimizer at its top level and has no loop; "
    "for a language model, use `cyxnode finetune`"
)
_NAMES = {
    "lightning": "Lightning", "pytorch_lightning": "Lightning", "lightning_fabric": "Lightning", "unsloth": "Unsloth",
    "unsloth_zoo": "Unsloth", "keras": "Keras", "fastai": "fastai", "ignite": "Ignite", "skorch": "skorch",
}  # fmt: skip


def framework_among(modules: Iterable[str]) -> str | None:
    """Return the name of the first unsupported training framework to which one of the named modules belongs."""
    return next(filter(None, (_NAMES.get(module.partition(".")[0]) for module in modules)), None)


def framework_fix(framework: str) -> str:
    """Return the advice for a script that trains with an unsupported framework."""
    return f"nodes do not run {framework}: {JOB_FILE_FIX}"
