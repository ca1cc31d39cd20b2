"""What a program gets of a job that has ended: the files that it has left in the folder of its identity."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...protocol.errors import DamagedRecord, LocalError
from ...scheduler.chronicle.chronicle import Chronicle
from ..files import read_or_map
from ..text import plain


@dataclass(frozen=True, slots=True)
class Result:
    """How a job ended, and what it brought. `reason` is empty when that is all that was ordered."""

    job: str
    status: str
    reason: str
    cost_micro_cyx: int  # what the buyer has paid in all
    weights: bytes | memoryview | None  # of a training: safetensors; above 512 MiB a memory map of its file
    answers: tuple[Mapping[str, Any], ...]
    """To prompts, in their order: text, prompt_tokens, tokens_generated, stop_reason."""
    receipt: Mapping[str, Any] | None  # what anybody can check with `cyxnode receipt verify`
    outputs: bytes | memoryview | None = None
    """Of predictions: safetensors with one tensor, `outputs`, which has a row for each example."""

    @property
    def is_there(self) -> bool:
        """Whether the job has brought what it was for, or a part of it."""
        return self.weights is not None or self.outputs is not None or bool(self.answers)


def read_result(told: Chronicle, files: Mapping[str, str]) -> Result:
    """`files` are paths by what they are. LocalError when one of them cannot be read."""
    if (cost := told.cost) is None:
        fix = f"restore the journal from a backup; cyxnode job status {told.name} lists the job's files"
        raise DamagedRecord(f"the cost of job {told.name}", f"{told.damaged} of its records are damaged", fix=fix)
    try:
        blobs = {what: read_or_map(Path(files[what])) for what in ("weights", "outputs") if what in files}
        answers = json.loads(Path(files["answers"]).read_bytes())["answers"] if "answers" in files else ()
        receipt = json.loads(Path(files["receipt"]).read_bytes()) if "receipt" in files else None
    except (OSError, ValueError) as error:
        raise LocalError(f"its files cannot be read: {error}", field="job", fix="restore them") from None
    why = plain(told.shortcoming)  # a worker's words, which programs print
    return Result(
        told.name, told.phase.value, why, cost, blobs.get("weights"), tuple(answers), receipt, blobs.get("outputs")
    )
