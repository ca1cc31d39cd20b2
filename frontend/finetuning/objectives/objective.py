"""What a fine-tuning objective consists of."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...readers.chat_examples import RecordFormat
from ..loss import ModelLoss
from ..settings import FinetuneSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class Objective:
    """A record format and the loss that is trained on it."""

    title: str
    noun: str  # what messages call its examples
    columns: frozenset[str]  # any of which marks a record as its own
    examples: RecordFormat
    loss: Callable[[FinetuneSettings], ModelLoss]
    learning_rate: float  # unless the user gives one
    sequences: tuple[str, ...] = ()  # the names of those of one example, if it has several
    settings: tuple[str, ...] = ()  # the fields of FinetuneSettings that not every objective has
    uses_reference: bool = False  # see reference.py
