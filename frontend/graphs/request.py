"""A training job as plain data (model graph, dataset URI and hyperparameters), for job files and the gateway."""

from __future__ import annotations

from typing import Any

import msgspec


class GraphJobRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to train a model graph.

    `payment_amount` limits the job's total cost, and `budget` limits only the workers' prices. Both are in CYX.
    """

    model_definition: dict[str, Any] | str
    dataset_uri: str
    job_type: str = "training"
    hyperparameters: dict[str, Any] = {}
    payment_amount: str | float | None = None
    budget: str | float | None = None
    required_device: str = "any"
    memory_mb: int = 0
    region: str = ""
    instalment: str | None = None
