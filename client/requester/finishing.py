"""Post-processes a paid result on the buyer's machine: adapter export, final metrics and pinning."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

import trio

from ...common.screen import print_notes
from ...protocol.errors import LocalError
from ...protocol.ports.machine import Blob
from ...scheduler.buyer.recorder import JobRecorder
from ...scheduler.buyer.request import Stage
from .adapter import export_adapter, export_checkpoint, plan_of_job
from .attaching import stored_preprocessing
from .pinning import ANSWERS_FIX, pin_result
from .result import Result
from .saved_checkpoints import write_checkpoint

SAVED = "saved"  # the stage that announces a new entry in `JobSession.checkpoints`
MeasureWeights = Callable[[bytes | memoryview], Mapping[str, float]]


def finish(
    result: Result,
    *,
    adapter: str = "",
    folder: Path | None = None,
    measure: MeasureWeights | None = None,
    pin: bool = False,
    encoded_answers: bytes | memoryview | None = None,
) -> Result:
    """Export the adapter, compute final metrics and pin the result, as requested.

    Failures are added to `Result.errors`, so that they never lose the result. `adapter` is an encoded `AdapterPlan`,
    and `folder` is its default location. `measure` runs the user's model, so pass it only from the user's own thread.
    Pinning an inference result needs `encoded_answers`, because the saved JSON file does not have the receipt's CID.
    """
    files = dict(result.files)
    errors = list(result.errors)
    metrics = dict(result.validation_metrics)
    if adapter and result.weights is not None and "adapter" not in files:
        assert folder is not None
        try:
            files["adapter"] = str(export_adapter(adapter, result.job, folder, result.weights))
        except LocalError as error:
            errors.append(error)
    if measure is not None and result.weights is not None:
        metrics |= measure(result.weights)
    if pin and result.is_there:
        try:
            blob = next((data for data in (result.weights, result.outputs, encoded_answers) if data is not None), None)
            if blob is None:
                message = f"{files['answers']} does not match the content that the receipt names"
                raise LocalError(message, field="pin", fix=ANSWERS_FIX)
            files["pinned"] = pin_result(result.job, blob)
        except LocalError as error:
            errors.append(error)
    return replace(result, files=files, errors=tuple(errors), validation_metrics=metrics)


async def keep_checkpoint(
    recorder: JobRecorder, identity: Path, results: Path, step: int, program: Blob, checkpoint: Blob
) -> None:
    """Write a checkpoint of a running job, and also its adapter if the job is a fine-tuning.

    A failure is only logged, because all checkpoints are written again when the job ends.
    """
    job = recorder.job_log.name
    plan = plan_of_job(recorder.job_log, identity)

    def write() -> None:
        weights = write_checkpoint(
            program, checkpoint, step, results, job, stored_preprocessing(recorder.job_log, identity)
        )
        if plan:
            export_checkpoint(plan, job, results, step, weights)

    try:
        await trio.to_thread.run_sync(write)
    except (OSError, LocalError) as error:
        recorder.warn(f"the checkpoint of step {step} is not written yet: {error}")
    else:
        recorder.observe(Stage(SAVED, recorder.clock.unix_ms(), f"the checkpoint of step {step}"))


def warn_of_errors(result: Result) -> Result:
    """Issue a warning for each of the result's errors, and return the result without them."""
    for error in result.errors:
        warnings.warn_explicit(_user_warning(str(error), error.fix), UserWarning, "cyxnode", 0)
    return replace(result, errors=())


def warn_if_worse(result: Result) -> Result:
    """Issue a warning if the result is worse than the weights from which its training started, and return it."""
    if result.start_comparison is not None and result.start_comparison.is_worse:
        warn_of(result.start_comparison.warning, result.start_comparison.fix)
    return result


def warn_of(message: str, fix: str = "") -> None:
    """Issue a warning without raising it, so that a program that turns warnings into errors keeps its job or result."""
    try:
        warnings.warn_explicit(_user_warning(message, fix), UserWarning, "cyxnode", 0)
    except UserWarning:
        print_notes([message])


def _user_warning(text: str, fix: str) -> UserWarning:
    """Return a warning with the attribute `fix`. A subclass would change the name that Python prints."""
    warning = UserWarning(text)
    vars(warning)["fix"] = fix
    return warning
