"""The events and the outcome that a `Trainer` reports."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.early_stopping import Plateau


@dataclass(frozen=True, slots=True)
class StepProgress:
    """The training metrics of the latest step, in millionths."""

    step: int
    epoch: int
    metrics_micro: tuple[int, ...]
    epoch_micro: tuple[int, ...] = ()  # means over this process's steps of the current epoch
    losses: bytes = b""  # the float32 losses of the steps since the last event
    warning: str = ""  # for the buyer, if the model has stopped learning


@dataclass(frozen=True, slots=True)
class StepsStarted:
    """The state is loaded, and this process's first step comes next."""


@dataclass(frozen=True, slots=True)
class EvaluationStarted:
    """A pass over the validation set comes next."""


@dataclass(frozen=True, slots=True)
class StartEvaluated:
    """The validation metrics of the untrained weights, in millionths."""

    metrics_micro: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class EpochDone:
    """Validation metrics in millionths, after an epoch or `eval_steps` steps. Empty without a validation set."""

    epoch: int
    metrics_micro: tuple[int, ...]
    plateau: Plateau | None = None  # if the order has `patience`


@dataclass(frozen=True, slots=True)
class Leaves:
    """New Merkle leaves from index `first` on, with the float32 losses of their steps."""

    first: int
    hashes: tuple[bytes, ...]
    losses: bytes


@dataclass(frozen=True, slots=True)
class TrainingOutcome:
    """The result of one call of `Trainer.train`."""

    units: int  # steps completed in this run, each with one Merkle leaf
    step: int  # steps completed in the whole job
    root: bytes  # Merkle root of leaves 0 to `units`
    weights: bytes  # the model at the last leaf, as safetensors
    metrics_micro: tuple[int, ...] | None  # validation metrics in millionths; None if no evaluation was due
    reason: str = ""  # why training ended early, if it did
    fault: bool = False  # the order is at fault: its next step fails on any machine, or is dead
    reference_entries: int = 0  # see `protocol/dead_steps.py`


Event = StepsStarted | EvaluationStarted | StartEvaluated | StepProgress | EpochDone | Leaves
