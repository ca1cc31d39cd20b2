"""Defines the interface of a fine-tuning objective."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...readers.chat_examples import RecordFormat
from ...spec import FinetuneSpec
from ..loss import ModelLoss


@dataclass(frozen=True, slots=True, kw_only=True)
class Objective:
    """A record format and the loss that is trained on it."""

    title: str
    noun: str  # The plural noun for the examples in messages, such as "preference pairs".
    columns: frozenset[str]  # A record with any of these columns belongs to this objective.
    examples: RecordFormat
    loss: Callable[[FinetuneSpec], ModelLoss]
    learning_rate: float  # The default learning rate.
    sequences: tuple[str, ...] = ()  # The names of an example's sequences, if it has several.
    settings: tuple[str, ...] = ()  # The fields of FinetuneSpec that are specific to this objective.
    uses_reference: bool = False  # Whether the loss needs a reference model (see reference.py).
