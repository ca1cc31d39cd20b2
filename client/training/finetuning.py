"""Prepares a fine-tuning for the network that will run it, for both the command and Python."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import fields, replace
from os import PathLike
from typing import Any

from ...common.phases import reporting_phases
from ...executor.steps.order import check_order
from ...frontend.finetuning.lora import lora_job
from ...frontend.finetuning.settings import FinetuneSettings
from ...frontend.jobs.aliases import resolve_aliases
from ...frontend.jobs.job import PreparedJob, prepare
from ...frontend.request import training_request
from ...protocol.errors import LocalError, first_error
from ...protocol.units import Precision
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.request import in_mb
from ...scheduler.buyer.terms import terms_of
from ..requester.client import Client, in_session
from ..requester.session import JobSession
from .advice import Candidate, Changes, add_advice
from .preflight import check_settings
from .training import check_by_shapes

_ADAPTER_SETTINGS = frozenset(field.name for field in fields(FinetuneSettings))


class Finetuning:
    """A captured fine-tuning. `terms` are the job's terms by name, and `config` is the adapter's configuration."""

    def __init__(
        self,
        model: str | PathLike[str],
        data: Any,
        settings: FinetuneSettings,
        training: Mapping[str, Any],
        client: Client | None,
        *,
        as_flags: bool = False,
    ) -> None:
        """Read the data and capture the model. Without a `client`, no network is asked. Raises LocalError."""
        self._model = model
        self._data = data
        self._settings = settings
        self._training = resolve_aliases(training)
        check_settings(self._training)  # again, for values that were given under an alias
        self._client = client
        self._as_flags = as_flags
        self._precision: Precision | None = None
        self.prepared, self.terms, self.config = self._prepare({})

    def advise(self, refusal: NoNodeFits) -> LocalError:
        """Return the refusal with the settings that would fit. This captures the job again, up to several times."""
        if any(isinstance(source, Iterator) for source in (self._data, self._training.get("validation"))):
            return refusal  # the data cannot be read again

        def candidate(prepared: PreparedJob, terms: Mapping[str, Any], config: Mapping[str, Any]) -> Candidate:
            request = training_request(prepared, terms_of(terms), quiet=True).with_terms(min_jury=refusal.min_jury)
            checked = check_order(prepared.order, prepared.blobs)
            shapes = [tensor.shape for step in checked.program.passes for tensor in step.graph.inputs]
            row_tokens = max(shape[-1] for shape in shapes if shape)
            return Candidate(request, in_mb(checked.frozen.memory_bytes), row_tokens, config["r"])

        def capture(changes: Changes) -> Candidate:
            with reporting_phases(None), warnings.catch_warnings(action="ignore"):
                return candidate(*self._prepare(changes))

        user_settings = self._training | {name: getattr(self._settings, name) for name in _ADAPTER_SETTINGS}
        job = candidate(self.prepared, self.terms, self.config)
        return add_advice(refusal, job, user_settings, capture, as_flags=self._as_flags)

    @contextmanager
    def advising(self) -> Iterator[None]:
        """If the job fits no node, replace the general advice of that refusal with the result of `advise`."""
        try:
            yield
        except Exception as error:
            if isinstance(cause := first_error(error), NoNodeFits):
                raise self.advise(cause) from None
            raise

    def _prepare(self, changes: Changes) -> tuple[PreparedJob, dict[str, Any], dict[str, Any]]:
        settings = replace(self._settings, **{name: changes[name] for name in changes.keys() & _ADAPTER_SETTINGS})
        training = {name: value for name, value in self._training.items() if name not in changes}
        training |= {name: changes[name] for name in changes.keys() - _ADAPTER_SETTINGS if changes[name] is not None}
        job, terms, config = lora_job(self._model, self._data, settings, training, check_by_shapes, self._gpu_precision)
        return prepare(job), terms, config

    def _gpu_precision(self) -> Precision:
        if self._precision is None and self._client is not None:
            self._precision = in_session(self._client, JobSession.gpu_precision, terms_of(self._training))
        return self._precision or "bf16"
