"""Lists the settings that can be applied to a captured training, because they shape neither its graph nor its data.

A setting that is not listed here causes a new capture, so forgetting one costs only time.
"""

from __future__ import annotations

from typing import Any

from .job import JobSpec

OPTIMIZATION_SETTINGS = frozenset([
    "learning_rate", "schedule", "warmup", "warmup_from_zero", "lr_scheduler_type", "lr_scheduler_kwargs",
    "scheduler_interval", "weight_decay", "betas", "eps", "momentum", "dampening", "nesterov", "clip",
])  # fmt: skip
LATE_SETTINGS = OPTIMIZATION_SETTINGS | {
    "budget", "max_cost", "instalment", "value_of_time", "region", "min_jurors", "no_jury", "node", "nodes", "rounds",
    "replace_after", "wait", "run_name", "report_to", "output", "tensorboard", "pin",
}  # fmt: skip
ADAPTER_SETTINGS = frozenset(["rank", "alpha", "dropout", "target_modules"])
"""The settings of a fine-tuning that shape its graph, and not its data."""


def shaping_settings(spec: JobSpec) -> dict[str, Any]:
    """Return the given settings in which two trainings must agree to share a capture."""
    # A job file's `patience` may ask for a validation set, while a fine-tuning has to have one already.
    late_names = LATE_SETTINGS | {"patience"} if spec.kind == "finetune" else LATE_SETTINGS
    return {name: value for name, value in spec.given().items() if name not in late_names}
