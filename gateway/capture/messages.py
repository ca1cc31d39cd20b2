"""The messages between the gateway and its capture process, which `common/message_files.py` passes."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ...client.record.entries import RunSettings
from ...prepare.datasets.eval_cases import EvalCase
from ...prepare.spec import JobSpec
from ...protocol.errors import CyxError
from ...protocol.units import Precision
from ...scheduler.buyer.request import JobRequest


@dataclass(frozen=True, slots=True)
class CaptureTask:
    """A job to capture. The gateway has checked that the caller may read the paths in `spec`."""

    spec: JobSpec
    is_owner: bool = False
    gpu_precision: Precision = "bf16"  # the default of a GPU-sized job on this network
    home: Path | None = None  # whose cache of captures is used


@dataclass(frozen=True, slots=True)
class CapturedRun:
    """A captured job. `rounds` is 0 and `first_round` is empty unless the job is divided among nodes."""

    request: JobRequest
    settings: RunSettings
    has_final_metrics: bool  # whether the buyer must run the trained model to compute some metrics
    rounds: int
    first_round: list[JobRequest]
    cases: tuple[EvalCase, ...] = ()  # the held-out prompts of a fine-tuning
    guessing: dict[str, float] = field(default_factory=dict)  # see `guessing_metrics`
    trained_keys: bytes | None = None  # see `TrainedPrompts`
    classes: tuple[str, ...] = ()  # see `TrainedPrompts`


@dataclass(frozen=True, slots=True)
class Reply:
    """The result or the error of a call, with the warnings that it issued for the user."""

    value: Any
    error: CyxError | None
    notes: list[str]
