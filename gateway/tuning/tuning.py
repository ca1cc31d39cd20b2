"""What a fine-tuning is, and what is told of it."""

from __future__ import annotations

import secrets
from typing import Any, Literal

import msgspec

from ...protocol.units import Precision

Status = Literal["validating_files", "queued", "running", "succeeded", "failed", "cancelled"]
ENDED = ("succeeded", "failed", "cancelled")
Auto = Literal["auto"]


class Hyperparameters(msgspec.Struct, frozen=True, kw_only=True):
    """'auto' stands for EPOCHS, packed batches and a factor of 1."""

    n_epochs: int | Auto = "auto"
    batch_size: int | Auto = "auto"
    learning_rate_multiplier: float | Auto = "auto"  # of LEARNING_RATE


class Tuning(msgspec.Struct, frozen=True, kw_only=True):
    """As OpenAI's clients know it. `contract` is the job on the market, once there is one."""

    id: str
    model: str
    training_file: str
    validation_file: str | None
    created_at: int
    hyperparameters: Hyperparameters
    seed: int
    budget: str = "0"
    max_cost: str | None = None
    status: Status = "validating_files"
    object: Literal["fine_tuning.job"] = "fine_tuning.job"
    organization_id: str = "cyxnode"
    contract: str | None = None
    result_files: list[str] = []
    fine_tuned_model: str | None = None
    finished_at: int | None = None
    trained_tokens: int | None = None
    error: dict[str, Any] | None = None
    metadata: dict[str, str] | None = None
    suffix: str | None = None
    precision: Precision | None = "float32"  # None until the model and the data have decided it


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened with one."""

    created_at: int
    message: str
    level: Literal["info", "warn", "error"] = "info"
    type: Literal["message", "metrics"] = "message"
    data: dict[str, float] | None = None
    object: Literal["fine_tuning.job.event"] = "fine_tuning.job.event"
    id: str = msgspec.field(default_factory=lambda: f"ftevent-{secrets.token_hex(12)}")
