"""The response objects of the fine-tuning API. Earlier releases stored them, so a new field needs a default."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec

from ...client.record.states import JobState
from ...protocol.evidence.verification import Verification
from ...protocol.units import Precision
from ...scheduler.buyer.log.phases import Outcome

Status = Literal["validating_files", "queued", "running", "succeeded", "failed", "cancelled"]
Auto = Literal["auto"]
Interval = Annotated[float, msgspec.Meta(gt=0)] | Literal["epoch"]  # steps; below 1, their share of all steps


class Hyperparameters(msgspec.Struct, frozen=True, kw_only=True):
    """Training hyperparameters. 'auto' means the default number of epochs, packed batches and a multiplier of 1."""

    n_epochs: int | Auto = "auto"
    batch_size: int | Auto = "auto"
    learning_rate_multiplier: float | Auto = "auto"  # scales the method's default learning rate


class DpoHyperparameters(Hyperparameters, frozen=True, kw_only=True):
    """The hyperparameters of direct preference optimization."""

    beta: float | Auto = "auto"


class Supervised(msgspec.Struct, frozen=True):
    """Supervised fine-tuning."""

    hyperparameters: Hyperparameters = Hyperparameters()


class Dpo(msgspec.Struct, frozen=True):
    """Direct preference optimization."""

    hyperparameters: DpoHyperparameters = DpoHyperparameters()


class Method(msgspec.Struct, frozen=True):
    """The fine-tuning method."""

    type: Literal["supervised", "dpo"] = "supervised"
    supervised: Supervised | None = None
    dpo: Dpo | None = None


class Tuning(msgspec.Struct, frozen=True, kw_only=True):
    """OpenAI's fine-tuning job object. `contract` is the id of the training job, once that has been submitted."""

    id: str
    model: str
    training_file: str
    validation_file: str | None
    created_at: int
    hyperparameters: Hyperparameters
    seed: int
    method: Method = Method()
    budget: str = "0"  # releases up to 0.3.0 stored these two, and no `terms`
    max_cost: str | None = None
    terms: dict[str, Any] = {}
    eval_steps: Interval | None = None
    save_steps: Interval | None = None
    best: bool = False
    best_step: int | None = None
    starting_file: str | None = None  # the adapter's file id, if `model` is itself fine-tuned
    status: Status = "validating_files"
    job_state: JobState = JobState.UNKNOWN
    outcome: Outcome | None = None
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
    settings: dict[str, Any] | None = None  # all settings, once the capture has resolved them
    data_hashes: dict[str, str] = {}
    worse_than_start: bool | None = None
    verification: Verification | None = None
    waiting: str = ""


class TuningCheckpoint(msgspec.Struct, frozen=True, kw_only=True):
    """OpenAI's checkpoint object for the adapter at one step. `result_file` is the id of its ZIP file."""

    id: str
    created_at: int
    fine_tuned_model_checkpoint: str
    fine_tuning_job_id: str
    step_number: int
    metrics: dict[str, float]
    result_file: str
    object: Literal["fine_tuning.job.checkpoint"] = "fine_tuning.job.checkpoint"


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """OpenAI's fine-tuning event object: a log message or a step's metrics."""

    created_at: int
    message: str
    level: Literal["info", "warn", "error"] = "info"
    type: Literal["message", "metrics"] = "message"
    data: dict[str, float] | None = None
    object: Literal["fine_tuning.job.event"] = "fine_tuning.job.event"
    id: str
