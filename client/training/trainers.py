"""Completes a job that came from a Trainer of transformers: loads the weights, and continues the Trainer's script.

Every submission imports this module, so it imports torch only for such a job.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from ...common.files import read_or_map
from ...common.screen import print_notes
from ...executor.data.tensors import read_saved_tensors
from ...prepare.finetuning.settings import QUANTIZATION_FILE
from ...prepare.jobs.job_request import CachedJob
from ...protocol.errors import LocalError
from ..requester.adapter import WEIGHTS
from ..requester.delivery import deliver, has_content
from ..requester.result import Result

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob
    from .run import Run


def load_into_trainer(prepared: PreparedJob, run: Run) -> Any:
    """Load a run into the Trainer's model, loss modules and state, and return what `trainer.train()` would return."""
    import torch

    from ...prepare.capture.step import LOSS_PREFIXES
    from ...prepare.trainers.results import update_state

    assert prepared.trainer is not None and prepared.plan is not None
    if any(name.startswith(LOSS_PREFIXES) for name in read_saved_tensors(run.weights)[0]):
        run.load_into(torch.nn.ModuleList(prepared.captured.loss_modules))
    run.load_into(prepared.model)
    return update_state(prepared.trainer, run.metrics, prepared.plan.batches_per_epoch // prepared.order.accumulation)


def continue_script(prepared: PreparedJob | CachedJob, result: Result, rows: Sequence[Mapping[str, float]]) -> None:
    """Save the trained model and run the lines after `trainer.train()`, if the job is a script's and is complete.

    Raises LocalError if saving or those lines fail.
    """
    if isinstance(prepared, CachedJob) or prepared.trainer is None or (script := prepared.trainer.script) is None:
        return
    if result.weights is None or result.outcome is None or not result.outcome.is_success:
        print_notes([f"the job is not complete, so {script.path} does not continue after trainer.train()"])
        return
    from ...prepare.trainers.results import save_model
    from .run import Run

    captured = prepared.captured
    run = Run(prepared.model, result, rows, parameters=captured.parameters, loss_modules=captured.loss_modules)
    output = load_into_trainer(prepared, run)
    trainer = prepared.trainer.trainer
    with redirect_stdout(sys.stderr):  # Standard output has the command's result, which may be JSON.
        with _output_errors():
            folder = save_model(trainer, result.job)
            _record_quantization(prepared, folder)
        print_notes([f"the model is saved in {folder}, and {script.path} continues after trainer.train()"])
        script.resume(output)
        with _output_errors():
            output_dir = Path(trainer.args.output_dir)
            if (folder / WEIGHTS).is_file() and has_content(output_dir / WEIGHTS, read_or_map(folder / WEIGHTS)):
                _record_quantization(prepared, output_dir)  # The script has saved the adapter there itself.


def _record_quantization(prepared: PreparedJob, folder: Path) -> None:
    """Write the file by which export and chat know that an adapter was trained on NF4 weights, if it was."""
    from ...prepare.jobs.quantization import nf4_record

    if quantization := nf4_record(prepared.model, prepared.order.precision):
        deliver(folder / QUANTIZATION_FILE, msgspec.json.encode(quantization))


@contextmanager
def _output_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        fix = "load the job's weights with model.load_state_dict(..., strict=False)"
        raise LocalError(f"cannot be written: {error}", field="output_dir", fix=fix) from error
