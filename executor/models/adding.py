"""From what an operator has (files, or a model of a server) to a record for the registry, and the proof that it works.

What decides about the answers is read from the files and the server and not asked of a person, so that two nodes with
the same model name it alike. Each draft passes the same checks that a registry makes again at every look.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from ...protocol.errors import LocalError
from ...protocol.inference import Generated
from ...protocol.limits.compute import CONTEXT_MAX
from ..limits import (
    MODEL_CONTEXT_DEFAULT,
)
from ..text.model import ModelManifest
from .proof import prove
from .record import ModelRecord, check_record, write_record
from .session import Speed
from .sources import ModelSource


@dataclass(frozen=True, slots=True)
class ModelDraft:
    """A record that is in no registry yet, with the blobs of a torch model."""

    record: ModelRecord
    program: bytes = b""
    weights: bytes = b""


def checked_record(manifest: ModelManifest, price: int, **where: Any) -> ModelRecord:
    """`where` are the fields that locate the model. Raises LocalError."""
    record = ModelRecord(manifest=manifest, price=price, **where)
    check_record(record)
    return record


def known_quantisation(said: str) -> str:
    """What a file or server reports, if a manifest can hold it."""
    return said if re.fullmatch(r"[A-Za-z0-9_]{1,16}", said) else "unknown"


def context_length(wanted: int | None, trained: int) -> int:
    """The operator's choice, or a default, within what the model was `trained` for (0: unknown)."""
    if wanted is None:
        return min(trained or MODEL_CONTEXT_DEFAULT, MODEL_CONTEXT_DEFAULT)
    most = trained or CONTEXT_MAX
    if not 2 <= wanted <= most:
        raise LocalError(
            f"a context length of {wanted} tokens is not supported", field="context", fix=f"from 2 to {most}"
        )
    return wanted


async def try_draft(draft: ModelDraft, source: ModelSource, say: Callable[[str], None]) -> ModelDraft:
    """Load the model as a registry would, and test it. Returns the draft with its measured speed. Pieces of text go
    to `say`. Raises ExecutionFailed when it could not, and what sessions raise."""
    with TemporaryDirectory(prefix="cyxnode-model-") as folder:
        registered = write_record(Path(folder), draft.record, program=draft.program, weights=draft.weights)
        found = await source.look(registered)
        loaded = await source.load(registered)
        try:
            answer = await prove(loaded, draft.record.manifest.kind, found.dimensions, say)
        finally:
            await loaded.free()
    return ModelDraft(_measured(draft.record, answer), draft.program, draft.weights)


def _measured(record: ModelRecord, answer: Generated) -> ModelRecord:
    speed = Speed(record)
    # what a quick answer took is rounded to milliseconds
    speed.add(answer.generated_tokens or answer.prompt_tokens, max(1, answer.compute_ms))
    return msgspec.structs.replace(record, tokens_per_s_micro=speed.tokens_per_s_micro)
