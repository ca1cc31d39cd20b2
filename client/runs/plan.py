"""`RunPlan` describes a captured run to the driver. The steps that need the model are functions in it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from ...scheduler.buyer.request import JobRequest
from ..record.entries import RunSettings
from ..requester.finishing import MeasureWeights
from ..requester.result import Result


class Rounds(Protocol):
    """Divides a training into one job per node and round, and combines the weights that those jobs deliver."""

    rounds: int
    jobs: int
    first_round: list[JobRequest]

    def combine(self, round_index: int, results: Sequence[Result], is_last: bool) -> Mapping[str, float]:
        """Combine a round's results, of which at least one has weights, and return the validation metrics."""

    def initial_metrics(self) -> Mapping[str, float]:
        """Return the validation metrics of the untrained weights. Call it only if `combine` has returned some."""

    def next_round(self, round_index: int) -> list[JobRequest]:
        """Return the requests of the round with this index, which continue from the combined weights."""

    def weights(self) -> bytes:
        """Return the latest combined weights as a safetensors file."""


@dataclass(frozen=True, slots=True)
class RunPlan:
    """A captured run. `request` describes all of it, even if `rounds` divides it into several jobs."""

    request: JobRequest
    notes: Sequence[str] = ()
    measure: MeasureWeights | None = None
    """Computes the validation metrics that only the buyer can compute."""
    rounds: Rounds | None = None
    with_upload: Callable[[JobRequest], JobRequest] | None = None
    """Downloads the weights of a gated model, and returns the request with those weights attached."""
    describe: Callable[[], RunSettings] | None = None
    """Returns the settings and data hashes for the run's record. Without it, those of the order are recorded."""
    shown_notes: Sequence[str] = ()
    """Notes that the user saw during the capture. They are recorded like `notes`, but not emitted."""
    trained_keys: bytes | None = None
    """The hashes of a fine-tuning's prompts, which an evaluation leaves out."""
    classes: tuple[str, ...] = ()
    """Its answers, if they are a few classes. An evaluation tells them to the base model."""
