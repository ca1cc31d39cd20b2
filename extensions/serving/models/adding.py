"""Turns an operator's model files or server model into a tested record for the registry.

Everything that affects the responses is read from the files or the server rather than entered by hand, so two nodes
with the same model give it the same id. A draft passes the same checks that the registry repeats at every refresh.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from ....executor.limits import MODEL_CONTEXT_DEFAULT
from ....protocol.errors import LocalError
from ....protocol.inference import Generated
from ....protocol.language_model import ModelManifest
from ....protocol.limits.compute import CONTEXT_MAX
from ..backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from .proof import run_self_test
from .record import ModelRecord, check_record, write_record
from .session import Speed
from .sources import ModelSource


@dataclass(frozen=True, slots=True)
class ModelDraft:
    """A record that is not registered yet, with the graph and weights if it is a torch model."""

    record: ModelRecord
    program: bytes = b""
    weights: bytes = b""


def checked_record(manifest: ModelManifest, price: int, **location: Any) -> ModelRecord:
    """Build and validate a record. `location` holds the fields that locate the model. Raises LocalError."""
    record = ModelRecord(manifest=manifest, price=price, **location)
    check_record(record)
    return record


def known_quantisation(name: str) -> str:
    """Return the quantisation that a file or server reports, or "unknown" if it is not valid in a manifest."""
    return name if re.fullmatch(r"[A-Za-z0-9_]{1,16}", name) else "unknown"


def context_length(requested: int | None, trained: int) -> int:
    """Return the requested or default context length, within the model's `trained` length (0 if unknown)."""
    if requested is None:
        return min(trained or MODEL_CONTEXT_DEFAULT, MODEL_CONTEXT_DEFAULT)
    limit = trained or CONTEXT_MAX
    if not 2 <= requested <= limit:
        raise LocalError(
            f"a context length of {requested} tokens is not supported", field="context", fix=f"from 2 to {limit}"
        )
    return requested


async def try_draft(
    draft: ModelDraft,
    source: ModelSource,
    on_text: Callable[[str], None],
    placement: ModelPlacement = DEFAULT_PLACEMENT,
) -> ModelDraft:
    """Load and test a model as a registry would, and return the draft with its measured throughput.

    The generated text is passed to `on_text`. Raises ExecutionFailed if the test fails, or any error of the session.
    """
    with TemporaryDirectory(prefix="cyxnode-model-") as folder:
        registered = write_record(Path(folder), draft.record, program=draft.program, weights=draft.weights)
        availability = await source.probe(registered)
        loaded = await source.load(registered, placement)
        try:
            if placement.gpu:  # the first response includes compiling the GPU's kernels, which would raise the price
                await run_self_test(loaded, draft.record.manifest.kind, availability.dimensions)
            answer = await run_self_test(loaded, draft.record.manifest.kind, availability.dimensions, on_text)
        finally:
            await loaded.free()
    return ModelDraft(_with_throughput(draft.record, answer), draft.program, draft.weights)


def _with_throughput(record: ModelRecord, answer: Generated) -> ModelRecord:
    speed = Speed(record)
    speed.measure(answer)
    return msgspec.structs.replace(record, tokens_per_s_micro=speed.tokens_per_s_micro)
