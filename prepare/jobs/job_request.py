"""Builds the request of an order whose size is known. This module imports no torch."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ...protocol.errors import LocalError
from ...protocol.order import AnyOrder, TrainOrder
from ...scheduler.buyer.request import JobRequest, OrderSize
from ...scheduler.buyer.terms import JobTerms

if TYPE_CHECKING:
    from ..datasets.eval_cases import EvalCase
    from .origin import Origin
    from .preview import Preview


@dataclass(frozen=True, slots=True)
class OrderFacts:
    """What checking a training order has found out. Of the job's terms, only `memory_mb` affects it."""

    size: OrderSize
    metrics: tuple[str, ...]
    steps_per_epoch: int
    trained_tensors: int
    table_bytes: int  # the optimizer table's part of `size.judged_bytes`


@dataclass(frozen=True, slots=True)
class CachedJob:
    """Takes the place of a `PreparedJob` wherever the model is not needed."""

    order: TrainOrder
    blobs: Mapping[str, bytes | memoryview]
    facts: OrderFacts
    stops_on_dead_step: bool
    notes: tuple[str, ...]
    preview: Preview | None
    cases: tuple[EvalCase, ...]
    trained_keys: bytes | None
    classes: tuple[str, ...]
    origin: Origin | None = None


def checked_request(
    order: TrainOrder, blobs: Mapping[str, bytes | memoryview], facts: OrderFacts, terms: JobTerms
) -> JobRequest:
    """Return the request to put on the market. Raises LocalError or TransientError."""
    if terms.patience is not None and order.validation is None:
        raise LocalError(
            "needs a validation set, because it counts evaluations",
            field="patience",
            fix="give validation = 0.2, or no patience",
        )
    return JobRequest(order, facts.size, terms, blobs=blobs, metrics=facts.metrics, access_key=access_key_of(order))


def access_key_of(order: AnyOrder) -> bytes:
    """Return the access key for an order's gated files, or b"" if it has none. Raises LocalError or TransientError."""
    if not order.gated_files:
        return b""
    from .hub_index import read_access_key

    return read_access_key(order)
