"""Decides for each fine-tuning whether an earlier capture, or at least its prepared data, can be used again."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import date
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from ....common.phases import begin_phase
from ....prepare.readers.sources import forget_hashes
from ....prepare.spec import FinetuneSpec
from ....prepare.spec.late_settings import ADAPTER_SETTINGS, OPTIMIZATION_SETTINGS, shaping_settings
from ....protocol.errors import LocalError
from ....protocol.units import Precision
from .capture import Capture, CapturedFinetuning
from .inputs import Inputs, environment, inputs_of
from .messages import Message, recording_messages, show_messages
from .store import CaptureStore, key_of

if TYPE_CHECKING:
    from ....prepare.finetuning.lora import LoraData

_OPTIMIZATION_OBJECTS = OPTIMIZATION_SETTINGS | {"recipe", "optimizer", "scheduler"}


@dataclass(frozen=True, slots=True)
class _PreparedData:
    """Prepared data, and what a capture that uses it has to record."""

    data: LoraData
    inputs: Inputs | None  # as they were before the data was read
    day: date
    messages: list[Message]
    gpu_precision: Precision | None


class Captures:
    """The captures of the fine-tunings of one command or call, which all have the same Python objects.

    With a `home`, captures are also stored in its cache. They are read from there unless the caller `needs_model`.
    `before_capture` is called once, before PyTorch is imported.
    """

    def __init__(
        self, home: Path | None = None, *, needs_model: bool = False, before_capture: Callable[[], None] = lambda: None
    ) -> None:
        forget_hashes()  # A hit must rest on the content that the files have now.
        self._store = None if home is None else CaptureStore(home)
        self._needs_model = needs_model
        self._before_capture = cache(before_capture)
        self._environment = None if home is None else environment()  # Importing the libraries sets variables.
        self._captures: list[tuple[dict[str, Any], CapturedFinetuning]] = []
        self._data: list[tuple[dict[str, Any], _PreparedData]] = []
        self._blobs: dict[str, bytes | memoryview] = {}

    def get(
        self, spec: FinetuneSpec, objects: Mapping[str, Any], gpu_precision: Callable[[], Precision]
    ) -> CapturedFinetuning:
        """Return the capture of a fine-tuning. Raises LocalError."""
        if objects.keys() & _OPTIMIZATION_OBJECTS:  # No spec says what they do, so nothing can be applied afterwards.
            return self._capture(spec, objects, self._prepare_data(spec, objects, None, gpu_precision))

        def fits(captured: CapturedFinetuning) -> bool:
            lacks_model = captured.prepared is None and (self._needs_model or spec.terms().nodes)
            return not lacks_model and _has_precision(captured.capture.gpu_precision, gpu_precision)

        settings = shaping_settings(spec)
        for earlier_settings, captured in self._captures:
            if earlier_settings == settings and fits(captured):
                return captured.with_late_settings(spec)
        inputs = None if self._environment is None or objects else inputs_of(spec)
        cached = None if inputs is None or self._store is None else self._store.get(self._key(spec, inputs))
        if cached is not None and fits(cached):
            begin_phase("using the graph and data of an earlier run")
            show_messages(cached.capture.messages)
            captured = replace(cached, blobs=self._shared(cached.blobs))
        else:
            data = self._shared_data(spec, objects, inputs, gpu_precision)
            captured = self._capture(spec, objects, data).with_late_settings(spec)
            if data.inputs is not None:
                self._put(spec, captured, data.inputs, data.day)
        self._captures.append((settings, captured))
        return captured.with_late_settings(spec) if captured.prepared is None else captured

    def _shared_data(
        self,
        spec: FinetuneSpec,
        objects: Mapping[str, Any],
        inputs: Inputs | None,
        gpu_precision: Callable[[], Precision],
    ) -> _PreparedData:
        settings = {name: value for name, value in shaping_settings(spec).items() if name not in ADAPTER_SETTINGS}
        for earlier_settings, data in self._data:
            if earlier_settings == settings and _has_precision(data.gpu_precision, gpu_precision):
                return data
        data = self._prepare_data(spec, objects, inputs, gpu_precision)
        self._data.append((settings, data))
        return data

    def _prepare_data(
        self,
        spec: FinetuneSpec,
        objects: Mapping[str, Any],
        inputs: Inputs | None,
        gpu_precision: Callable[[], Precision],
    ) -> _PreparedData:
        if self._blobs:
            check_can_be_read_again(objects)
        self._before_capture()
        from ....prepare.finetuning.lora import lora_data

        answers: list[Precision] = []

        def ask() -> Precision:
            answers.append(gpu_precision())
            return answers[-1]

        day = date.today()
        keywords = dict(objects)
        with recording_messages() as messages:
            data = lora_data(spec.value("model"), keywords.pop("data", spec.data), spec, keywords, ask)
        return _PreparedData(data, inputs, day, messages, answers[0] if answers else None)

    def _capture(self, spec: FinetuneSpec, objects: Mapping[str, Any], data: _PreparedData) -> CapturedFinetuning:
        from ....prepare.finetuning.lora import with_lora_model
        from ....prepare.finetuning.resolving import resolved_spec
        from ....prepare.jobs.job import prepare
        from ....prepare.jobs.order import facts_of
        from ..training import check_by_shapes

        with recording_messages() as messages:
            job, config = with_lora_model(data.data, spec, check_by_shapes)
            prepared = prepare(job)
        prepared = replace(prepared, blobs=self._shared(prepared.blobs))
        capture = Capture(
            order=prepared.order,
            facts=facts_of(prepared.order, prepared.blobs, spec.terms()),
            resolved=resolved_spec(spec, objects, job, config).given(),
            config=config,
            stops_on_dead_step=prepared.stops_on_dead_step,
            notes=prepared.notes,
            preview=prepared.preview,
            cases=prepared.cases,
            trained_keys=prepared.trained_keys,
            classes=prepared.classes,
            messages=(*data.messages, *messages),
            gpu_precision=data.gpu_precision,
        )
        return CapturedFinetuning(capture, prepared.blobs, prepared)

    def _put(self, spec: FinetuneSpec, captured: CapturedFinetuning, inputs: Inputs, day: date) -> None:
        """Store a capture for the same command, and for its rerun, in which all defaults are written out."""
        capture = captured.capture
        assert self._store is not None and captured.prepared is not None
        if captured.prepared.dataset_metrics:  # The buyer computes them with the model.
            return
        if not _has_used(capture, inputs, uploads_base=bool(spec.upload_base)) or inputs_of(spec) != inputs:
            return
        rerun_key = self._key(FinetuneSpec.parse(capture.resolved), inputs)
        captures = {rerun_key: msgspec.structs.replace(capture, gpu_precision=None), self._key(spec, inputs): capture}
        self._store.put(captures, captured.blobs, day)

    def _key(self, spec: FinetuneSpec, inputs: Inputs) -> str:
        settings = shaping_settings(spec)
        # `inputs` has the paths in a form that does not depend on the working directory.
        settings |= {
            name: "" for name, value in settings.items() if spec.settings()[name].is_path and type(value) is str
        }
        return key_of(settings, inputs, self._environment)

    def _shared(self, blobs: Mapping[str, bytes | memoryview]) -> dict[str, bytes | memoryview]:
        """Return the blobs with only one copy in memory of those that several captures have."""
        return {cid: self._blobs.setdefault(cid, blob) for cid, blob in blobs.items()}


def check_can_be_read_again(objects: Mapping[str, Any]) -> None:
    """Raise LocalError for data that an earlier capture has used up."""
    for name, value in objects.items():
        if isinstance(value, Iterator):
            raise LocalError(
                "can be read only once, and these runs prepare it differently", field=name, fix="give a list"
            )


def _has_precision(answer: Precision | None, gpu_precision: Callable[[], Precision]) -> bool:
    return answer is None or answer == gpu_precision()


def _has_used(capture: Capture, inputs: Inputs, *, uploads_base: bool) -> bool:
    """Return whether a capture has used the very model that `inputs` describes.

    Weights that are uploaded against the user's wish do not count, since an outage of the hub may be the cause.
    """
    if (capture.config["base_model_name_or_path"], capture.config["revision"]) != (inputs.base_model, inputs.commit):
        return False
    sources = {(file.repository, file.revision, bool(file.gated)) for file in capture.order.hub_files}
    return inputs.commit is None or uploads_base or sources == {(inputs.base_model, inputs.commit, inputs.is_gated)}
