"""Prepares a fine-tuning for the network that will run it, for both the command and Python.

It imports torch only when there is something to capture.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any

from ...common.phases import reporting_phases
from ...prepare.finetuning.settings import default_run_name
from ...prepare.jobs.origin import Origin, describe_objects
from ...prepare.request import training_request
from ...prepare.spec import FinetuneSpec
from ...protocol.errors import LocalError, first_error
from ...protocol.units import Precision
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.request import in_mb
from ...scheduler.buyer.terms import JobTerms, terms_of
from ..requester.adapter import AdapterPlan
from ..requester.client import Client, in_session
from ..requester.session import JobSession
from .advice import Candidate, Changes, add_advice
from .captures.reuse import Captures
from .training import Training, with_model

if TYPE_CHECKING:
    from ...prepare.finetuning.precision import GpuPrecision
    from ...prepare.jobs.job import PreparedJob


class Finetuning:
    """A captured fine-tuning.

    `terms` are the job's terms by name, and `config` is the adapter's configuration. `resolved` is `spec` with the
    defaults and decisions that applied. `job` has no model if it comes from the cache.
    """

    def __init__(
        self,
        spec: FinetuneSpec,
        client: Client | None = None,
        objects: Mapping[str, Any] | None = None,
        *,
        as_flags: bool = False,
        gpu_precision: GpuPrecision | None = None,
        captures: Captures | None = None,
    ) -> None:
        """Read the data and capture the model, unless `captures` has done that before. Raises LocalError.

        `objects` are the keywords that a spec cannot hold. The default precision of a large job comes from
        `gpu_precision`, or else from the network of `client`.
        """
        self.spec = spec
        self.objects = dict(objects or {})
        spec.check_complete(self.objects)
        self._as_flags = as_flags
        self._gpu_precision = cache(gpu_precision or (lambda: network_precision(client, spec.terms())))
        captured = (captures or Captures()).get(spec, self.objects, self._gpu_precision)
        self.config = captured.capture.config
        self.resolved = FinetuneSpec.parse(captured.capture.resolved)
        name = spec.terms().name or default_run_name(self.config["base_model_name_or_path"])
        self.terms = spec.term_values() | {"run_name": name}
        # `resolved` has the plain fields of a recipe.
        objects = {name: value for name, value in self.objects.items() if name != "recipe" and value is not None}
        if (recipe := self.objects.get("recipe")) is not None:
            objects |= {"optimizer": recipe.optimizer, "scheduler": recipe.scheduler}
        descriptions = describe_objects(objects)
        records = {name: objects[name] for name in objects.keys() & {"data", "validation"}}
        self.job = replace(captured.job, origin=Origin(spec, self.resolved, descriptions, records))

    @property
    def prepared(self) -> PreparedJob:
        return with_model(self.job)

    def training(self, folder: str = "") -> Training:
        """Return the run, which exports its adapter to `folder`, or by default beside its result."""
        return Training(self.job, terms_of(self.terms), AdapterPlan(self.config, folder).encode(), advise=self.advise)

    def advise(self, refusal: NoNodeFits) -> LocalError:
        """Return the refusal with the settings that would fit. This captures the job again, up to several times."""
        from ...executor.steps.order import check_order

        if any(isinstance(source, Iterator) for source in self.objects.values()):
            return refusal  # the data cannot be read again

        def candidate(finetuning: Finetuning) -> Candidate:
            job = finetuning.job
            request = training_request(job, terms_of(finetuning.terms), quiet=True)
            checked = check_order(job.order, job.blobs)
            shapes = [tensor.shape for step in checked.program.passes for tensor in step.graph.inputs]
            row_tokens = max(shape[-1] for shape in shapes if shape)
            frozen_mb = in_mb(checked.frozen.memory_bytes)
            return Candidate(
                request.with_terms(min_jury=refusal.min_jury), frozen_mb, row_tokens, finetuning.config["r"]
            )

        def capture(changes: Changes) -> Candidate:
            with reporting_phases(None), warnings.catch_warnings(action="ignore"):
                spec = self.spec.updated(changes)
                return candidate(Finetuning(spec, objects=self.objects, gpu_precision=self._gpu_precision))

        return add_advice(refusal, candidate(self), self.spec.given(), capture, as_flags=self._as_flags)

    @contextmanager
    def advising(self) -> Iterator[None]:
        """If the job fits no node, replace the general advice of that refusal with the result of `advise`."""
        try:
            yield
        except Exception as error:
            if isinstance(cause := first_error(error), NoNodeFits):
                raise self.advise(cause) from None
            raise


def network_precision(client: Client | None, terms: JobTerms) -> Precision:
    """Return the default precision of a GPU-sized job with these terms."""
    return "bf16" if client is None else in_session(client, JobSession.gpu_precision, terms)
