"""Defines all that submitting a fine-tuning needs of its capture, and applies other late settings to it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import msgspec

from ....prepare.datasets.eval_cases import EvalCase
from ....prepare.jobs.aliases import resolve_aliases
from ....prepare.jobs.job_request import CachedJob, OrderFacts
from ....prepare.jobs.optimization import Blobs, with_optimization
from ....prepare.jobs.preview import Preview
from ....prepare.jobs.recipe import Recipe
from ....prepare.spec import FinetuneSpec
from ....prepare.spec.finetune import DPO_LEARNING_RATE
from ....prepare.spec.late_settings import OPTIMIZATION_SETTINGS, shaping_settings
from ....protocol.order import TrainOrder
from ....protocol.units import Precision
from .messages import Message

if TYPE_CHECKING:
    from ....prepare.jobs.job import PreparedJob


class Capture(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A captured fine-tuning as plain data, without its blobs and its model."""

    order: TrainOrder
    facts: OrderFacts
    resolved: dict[str, Any]  # see `Finetuning`
    config: dict[str, Any]
    stops_on_dead_step: bool
    notes: tuple[str, ...]
    preview: Preview | None
    cases: tuple[EvalCase, ...]
    trained_keys: bytes | None
    classes: tuple[str, ...]
    messages: tuple[Message, ...]
    gpu_precision: Precision | None  # the network's answer, if the capture has asked for it


@dataclass(frozen=True, slots=True)
class CapturedFinetuning:
    """A capture with its blobs. `prepared` is None if it comes from the cache."""

    capture: Capture
    blobs: Blobs
    prepared: PreparedJob | None = None

    @property
    def job(self) -> PreparedJob | CachedJob:
        capture = self.capture
        if self.prepared is not None:
            return replace(self.prepared, order=capture.order, blobs=self.blobs, facts=capture.facts)
        return CachedJob(
            capture.order,
            self.blobs,
            capture.facts,
            capture.stops_on_dead_step,
            capture.notes,
            capture.preview,
            capture.cases,
            capture.trained_keys,
            capture.classes,
        )

    def with_late_settings(self, spec: FinetuneSpec) -> CapturedFinetuning:
        """Return what capturing `spec` would give. It must have the same inputs and shaping settings.

        Raises LocalError.
        """
        resolved = _resolved(spec, FinetuneSpec.parse(self.capture.resolved))
        values = {name: getattr(resolved, name) for name in resolved.given().keys() & OPTIMIZATION_SETTINGS}
        recipe = Recipe(optimizer=resolved.value("optimizer"), **resolve_aliases(values))
        facts = self.capture.facts
        order, blobs, table = with_optimization(
            self.capture.order, self.blobs, recipe, [None] * facts.trained_tensors, facts.steps_per_epoch
        )
        table_bytes = 0 if table is None else table.nbytes
        size = replace(facts.size, judged_bytes=facts.size.judged_bytes - facts.table_bytes + table_bytes)
        facts = replace(facts, size=size, table_bytes=table_bytes)
        capture = msgspec.structs.replace(self.capture, order=order, facts=facts, resolved=resolved.given())
        return replace(self, capture=capture, blobs=blobs)


def _resolved(spec: FinetuneSpec, earlier: FinetuneSpec) -> FinetuneSpec:
    """Resolve a spec with the decisions of an earlier capture. The paths are spelled as in `spec`."""
    decided = {name: value for name, value in shaping_settings(earlier).items() if not spec.settings()[name].is_path}
    default_rate = DPO_LEARNING_RATE if earlier.objective == "dpo" else None
    resolved = spec.resolved(**decided, learning_rate=spec.learning_rate or default_rate)
    return resolved.updated({"target_modules": earlier.target_modules})  # An adapter as the model decides them.
