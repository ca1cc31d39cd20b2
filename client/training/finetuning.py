"""Prepares a fine-tuning for the network that will run it, for both the command and Python."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from typing import Any

from ...common.phases import reporting_phases
from ...executor.steps.order import check_order
from ...prepare.finetuning.lora import lora_job
from ...prepare.finetuning.precision import GpuPrecision
from ...prepare.finetuning.resolving import resolved_spec
from ...prepare.jobs.job import Job, PreparedJob, prepare
from ...prepare.jobs.origin import Origin, describe_objects
from ...prepare.request import training_request
from ...prepare.spec import FinetuneSpec
from ...protocol.errors import LocalError, first_error
from ...protocol.units import Precision
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.request import in_mb
from ...scheduler.buyer.terms import terms_of
from ..requester.adapter import AdapterPlan
from ..requester.client import Client, in_session
from ..requester.session import JobSession
from .advice import Candidate, Changes, add_advice
from .training import Training, check_by_shapes


class Finetuning:
    """A captured fine-tuning.

    `terms` are the job's terms by name, and `config` is the adapter's configuration. `resolved` is `spec` with the
    defaults and decisions that applied.
    """

    def __init__(
        self,
        spec: FinetuneSpec,
        client: Client | None = None,
        objects: Mapping[str, Any] | None = None,
        *,
        as_flags: bool = False,
        gpu_precision: GpuPrecision | None = None,
    ) -> None:
        """Read the data and capture the model. Raises LocalError.

        `objects` are the keywords that a spec cannot hold. The default precision of a large job comes from
        `gpu_precision`, or else from the network of `client`.
        """
        self.spec = spec
        self.objects = dict(objects or {})
        spec.check_complete(self.objects)
        self._client = client
        self._as_flags = as_flags
        self._gpu_precision = cache(gpu_precision or self._network_precision)
        job, self.terms, self.config = self._job(spec)
        self.prepared = prepare(job)
        self.resolved = resolved_spec(spec, self.objects, job, self.config)
        # `resolved` has the plain fields of a recipe.
        objects = {name: value for name, value in self.objects.items() if name != "recipe" and value is not None}
        if (recipe := self.objects.get("recipe")) is not None:
            objects |= {"optimizer": recipe.optimizer, "scheduler": recipe.scheduler}
        descriptions = describe_objects(objects)
        records = {name: objects[name] for name in objects.keys() & {"data", "validation"}}
        self.prepared = replace(self.prepared, origin=Origin(spec, self.resolved, descriptions, records))

    def training(self, folder: str = "") -> Training:
        """Return the run, which exports its adapter to `folder`, or by default beside its result."""
        return Training(self.prepared, terms_of(self.terms), AdapterPlan(self.config, folder).encode())

    def advise(self, refusal: NoNodeFits) -> LocalError:
        """Return the refusal with the settings that would fit. This captures the job again, up to several times."""
        if any(isinstance(source, Iterator) for source in self.objects.values()):
            return refusal  # the data cannot be read again

        def candidate(prepared: PreparedJob, terms: Mapping[str, Any], config: Mapping[str, Any]) -> Candidate:
            request = training_request(prepared, terms_of(terms), quiet=True).with_terms(min_jury=refusal.min_jury)
            checked = check_order(prepared.order, prepared.blobs)
            shapes = [tensor.shape for step in checked.program.passes for tensor in step.graph.inputs]
            row_tokens = max(shape[-1] for shape in shapes if shape)
            return Candidate(request, in_mb(checked.frozen.memory_bytes), row_tokens, config["r"])

        def capture(changes: Changes) -> Candidate:
            with reporting_phases(None), warnings.catch_warnings(action="ignore"):
                job, terms, config = self._job(self.spec.updated(changes))
                return candidate(prepare(job), terms, config)

        job = candidate(self.prepared, self.terms, self.config)
        return add_advice(refusal, job, self.spec.given(), capture, as_flags=self._as_flags)

    @contextmanager
    def advising(self) -> Iterator[None]:
        """If the job fits no node, replace the general advice of that refusal with the result of `advise`."""
        try:
            yield
        except Exception as error:
            if isinstance(cause := first_error(error), NoNodeFits):
                raise self.advise(cause) from None
            raise

    def _job(self, spec: FinetuneSpec) -> tuple[Job, dict[str, Any], dict[str, Any]]:
        objects = dict(self.objects)
        data = objects.pop("data", spec.data)
        return lora_job(spec.value("model"), data, spec, objects, check_by_shapes, self._gpu_precision)

    def _network_precision(self) -> Precision:
        return "bf16" if self._client is None else in_session(self._client, JobSession.gpu_precision, self.spec.terms())
