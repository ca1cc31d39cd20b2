"""`Result`, which is read from a finished job's log and files."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ...common.files import read_or_map
from ...common.text import plain
from ...protocol.errors import DamagedRecord, LocalError
from ...protocol.evidence.verification import Verification
from ...protocol.job_kinds import traits
from ...protocol.limits.shared import MICRO
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.contract.start_comparison import StartComparison
from ..record.activity import JobActivity
from ..record.comparison import comparison_of
from ..record.run_view import RunView, step_counts
from ..record.states import JobState
from ..world import SystemClock
from .pinning import ANSWERS_FIX, pin_result
from .saved_checkpoints import checkpoint_files, read_index
from .script_results import missing_checkpoints, read_stored_result
from .worker_figures import worker_figures


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome and outputs of a finished job. `reason` is empty if the job completed in full."""

    job: str
    outcome: Outcome | None
    """How the job has ended, or None while it is open."""
    reason: str
    cost_micro_cyx: int | None
    """The total that the buyer has paid, or None if the chain's history no longer shows it."""
    weights: bytes | memoryview | None
    """The trained weights in safetensors format. Above 512 MiB, this is a memory map of the file."""
    answers: tuple[Mapping[str, Any], ...]
    """The completions of an inference job in prompt order: text, prompt_tokens, tokens_generated and stop_reason."""
    receipt: Mapping[str, Any] | None
    """The job's signed evidence, which anybody can check with `cyxnode receipt verify`."""
    outputs: bytes | memoryview | None = None
    """The result of a prediction job in safetensors format: one tensor, `outputs`, with a row per example."""
    money: Money = Money()  # noqa: RUF009 - frozen
    """The cost breakdown, including funds that are still locked."""
    files: Mapping[str, str] = field(default_factory=dict)
    """The paths of the job's files by kind: weights, outputs, answers, receipt or adapter, and a script's folder,
    log and manifest."""
    training_metrics: Mapping[str, float] = field(default_factory=dict)
    """The last metrics that the worker reported, such as final_loss. They are not verified."""
    validation_metrics: Mapping[str, float] = field(default_factory=dict)
    """The validation metrics that were computed on this machine, or those of the best step."""
    errors: tuple[LocalError, ...] = ()
    """Failures to export the adapter or to pin the result."""
    checkpoints: Mapping[int, Path] = field(default_factory=dict)
    """The weights file of each saved step. It is empty without `save_steps`."""
    validation_loss: Mapping[int, float] = field(default_factory=dict)
    """The unverified validation loss by step, for a job with `eval_steps`."""
    best_step: int | None = None
    """The step that `weights` come from, if the job was submitted with `best`."""
    training_loss: Mapping[str, float] = field(default_factory=dict)
    """The first step's loss as `before`, and the mean of the last `after_steps` steps as `after`."""
    unsold_reasons: tuple[str, ...] = ()
    """If no node took the job, the codes with which nodes declined it, such as "PRICE" or "GATED"."""
    start_comparison: StartComparison | None = None
    """The loss at step 0 and that of `weights`, or None if they cannot be compared."""
    verification: Verification = field(default_factory=Verification)
    """What was verified, over all contracts of the job."""
    activity: JobActivity | None = None
    """What a job was doing when it was detached. It is None once the job has ended."""
    job_state: JobState = JobState.ENDED
    """The job's state, which is the same in every command and route."""
    steps_done: int | None = None
    """The steps that a training has done, of `steps_ordered`. Each is None if it is not recorded."""
    steps_ordered: int | None = None
    fix: str = ""
    """What to do about `reason`, if that names a fix."""
    exit_code: int | None = None
    """A script's exit code as a shell reports it, or None if no script has run. `outcome` says whether it succeeded."""
    remote_checkpoints: Mapping[str, int] = field(default_factory=dict)
    """The size in bytes of each `checkpoint-N` folder of a script that is not downloaded, by its path."""
    name: str = ""
    """A script job's `run_name`, if that was seen to find no other job when the result was fetched."""

    @property
    def view(self) -> RunView:
        return RunView(self.job_state, self.outcome, self.activity or JobActivity(self.job_state))

    @property
    def is_there(self) -> bool:
        """Whether the job produced a result, in full or in part."""
        return self.weights is not None or self.outputs is not None or bool(self.answers) or "folder" in self.files

    @property
    def worse_than_start(self) -> bool | None:
        """Whether training has raised the loss, or None if that is unknown, as it often is without a validation set."""
        return None if self.start_comparison is None else self.start_comparison.is_worse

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


def logged_result(job_log: JobLog, files: Mapping[str, str], *, running: bool = True) -> Result:
    """Return a job's result without the content of its `files`. `running` is whether a process follows the job."""
    view = RunView.of(job_log, SystemClock().unix_ms(), running=running)
    steps_done, steps_ordered = step_counts(job_log)
    script_result = read_stored_result(files.get("manifest"))
    return Result(
        job_log.name,
        view.outcome,
        "its run was deleted" if job_log.is_deleted else plain(job_log.shortcoming),  # A worker may have written it.
        job_log.cost,
        weights=None,
        answers=(),
        receipt=None,
        money=job_log.account.money,
        files=files,
        training_metrics={} if job_log.worked is None else job_log.worked[1].metrics.named(ended=True),
        unsold_reasons=job_log.unsold_reasons,
        start_comparison=comparison_of(job_log) if "weights" in files else None,
        verification=job_log.verification,
        activity=None if job_log.ended else view.activity,
        job_state=view.state,
        steps_done=steps_done,
        steps_ordered=steps_ordered,
        fix="" if job_log.is_deleted else plain(job_log.cause_facts.fix),
        exit_code=None if script_result is None else script_result.exit.code,
        remote_checkpoints=missing_checkpoints(script_result, files.get("folder")),
    )


def check_has_result(job_log: JobLog) -> None:
    """Raise LocalError for an evaluation, whose result only its own command shows."""
    if not traits(job_log.kind).has_contracts:
        fix = "run its `cyxnode eval` command again, which reuses the responses that are paid"
        raise LocalError(f"{job_log.name} is an evaluation, which has no files", field="job_id", fix=fix)


def read_result(job_log: JobLog, files: Mapping[str, str], *, exact: bool = True) -> Result:
    """Build a job's result from its log and its `files`, which are keyed by kind.

    Raises LocalError if a file is unreadable or, with `exact`, if damaged records make the cost uncertain.
    """
    if exact and (damaged_count := job_log.damaged + job_log.costs.damaged):
        fix = f"restore the journal from a backup; cyxnode job status {job_log.name} lists the job's files"
        raise DamagedRecord(f"the cost of job {job_log.name}", f"{damaged_count} of its records are damaged", fix=fix)
    try:
        blobs = {kind: read_or_map(Path(files[kind])) for kind in ("weights", "outputs") if kind in files}
        answers = json.loads(Path(files["answers"]).read_bytes())["answers"] if "answers" in files else ()
        receipt = json.loads(Path(files["receipt"]).read_bytes()) if "receipt" in files else None
    except (OSError, ValueError, KeyError) as error:
        raise LocalError(f"its files cannot be read: {error}", field="job", fix="restore them") from None
    result = replace(logged_result(job_log, files), answers=tuple(answers), receipt=receipt)
    result = replace(result, weights=blobs.get("weights"), outputs=blobs.get("outputs"))
    if "weights" not in files:
        return result
    folder = Path(files["weights"]).parent
    index = read_index(folder, job_log.name)
    best_metrics = job_log.worked[1].metrics.result_micro if job_log.worked is not None and index.best_step else {}
    return replace(
        result,
        checkpoints=checkpoint_files(folder, job_log.name),
        validation_loss=index.validation_loss,
        best_step=index.best_step,
        validation_metrics={name: micro / MICRO for name, micro in best_metrics.items()},
        training_loss={} if job_log.worked is None else job_log.worked[1].metrics.training_loss(),
    )
