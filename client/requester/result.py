"""What a program gets of a job that has ended: the files that it has left in the folder of its identity."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ...common.files import read_or_map
from ...common.text import plain
from ...protocol.errors import DamagedRecord, LocalError
from ...protocol.limits.shared import MICRO
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog
from .pinning import ANSWERS_FIX, pin_result
from .saved_checkpoints import checkpoint_files, read_index
from .worker_figures import worker_figures


@dataclass(frozen=True, slots=True)
class Result:
    """The status and outputs of a finished job. `reason` is empty if the job completed in full."""

    job: str
    status: str
    reason: str
    cost_micro_cyx: int | None  # what the buyer has paid in all; None if the chain no longer tells
    weights: bytes | memoryview | None  # of a training: safetensors; above 512 MiB a memory map of its file
    answers: tuple[Mapping[str, Any], ...]
    """To prompts, in their order: text, prompt_tokens, tokens_generated, stop_reason."""
    receipt: Mapping[str, Any] | None  # what anybody can check with `cyxnode receipt verify`
    outputs: bytes | memoryview | None = None
    """Of predictions: safetensors with one tensor, `outputs`, which has a row for each example."""
    money: Money = Money()  # noqa: RUF009 - frozen
    """What the cost consists of, and what is still locked."""
    files: Mapping[str, str] = field(default_factory=dict)
    """Paths of its weights, outputs, answers, receipt and adapter, as far as it has them."""
    training_metrics: Mapping[str, float] = field(default_factory=dict)  # see `TrainingMetrics.named`
    validation_metrics: Mapping[str, float] = field(
        default_factory=dict
    )  # computed on this machine, or of the best step
    errors: tuple[LocalError, ...] = ()  # why its adapter is not exported, or it is not pinned
    checkpoints: Mapping[int, Path] = field(default_factory=dict)  # with `save_steps`: a weights file by step
    validation_loss: Mapping[int, float] = field(default_factory=dict)  # with `eval_steps`: by step; not verified
    best_step: int | None = None  # with `best`: the step whose checkpoint `weights` is
    training_loss: Mapping[str, float] = field(default_factory=dict)
    """The first step's loss as `before`, and the mean of the last `after_steps` steps as `after`."""
    unsold_reasons: tuple[str, ...] = ()
    """If no node took the job, the codes with which nodes declined it, such as "PRICE" or "GATED"."""

    def __post_init__(self) -> None:
        if self.cost_micro_cyx and self.money == Money():  # made by a program that does not know `money`
            object.__setattr__(self, "money", Money.of_sum(self.cost_micro_cyx))

    @property
    def is_there(self) -> bool:
        """Whether the job produced a result, in full or in part."""
        return self.weights is not None or self.outputs is not None or bool(self.answers)

    @property
    def worker_figures(self) -> dict[str, Any]:
        """compute_time_ms, final_metrics, gpu_utilization and tokens_generated, where the worker has signed them."""
        return worker_figures(self.receipt)

    def pin(self) -> str:
        """Pin the weights or outputs in your own Kubo; returns the `ipfs://` URI, which is the one in the receipt."""
        data = self.weights if self.weights is not None else self.outputs
        if data is None:
            raise LocalError(f"{self.job} has produced no weights or outputs", field="pin", fix=ANSWERS_FIX)
        return pin_result(self.job, data)


def read_result(told: JobLog, files: Mapping[str, str], *, exact: bool = True) -> Result:
    """`files` are paths by what they are. LocalError when one of them cannot be read, or the cost is not `exact`."""
    if exact and (damaged := told.damaged + told.costs.damaged):
        fix = f"restore the journal from a backup; cyxnode job status {told.name} lists the job's files"
        raise DamagedRecord(f"the cost of job {told.name}", f"{damaged} of its records are damaged", fix=fix)
    try:
        blobs = {what: read_or_map(Path(files[what])) for what in ("weights", "outputs") if what in files}
        answers = json.loads(Path(files["answers"]).read_bytes())["answers"] if "answers" in files else ()
        receipt = json.loads(Path(files["receipt"]).read_bytes()) if "receipt" in files else None
    except (OSError, ValueError) as error:
        raise LocalError(f"its files cannot be read: {error}", field="job", fix="restore them") from None
    why = plain(told.shortcoming)  # a worker's words, which programs print
    metrics = {} if told.worked is None else told.worked[1].metrics.named(ended=True)
    result = Result(
        told.name, told.phase.value, why, told.cost, blobs.get("weights"), tuple(answers), receipt,
        blobs.get("outputs"), told.account.money, files, metrics, unsold_reasons=told.unsold_reasons,
    )  # fmt: skip
    if "weights" not in files:
        return result
    index = read_index(folder := Path(files["weights"]).parent, told.name)
    of_best = told.worked[1].metrics.result_micro if told.worked is not None and index.best_step else {}
    return replace(
        result, checkpoints=checkpoint_files(folder, told.name), validation_loss=index.validation_loss,
        best_step=index.best_step, validation_metrics={name: micro / MICRO for name, micro in of_best.items()},
        training_loss={} if told.worked is None else told.worked[1].metrics.training_loss(),
    )  # fmt: skip
