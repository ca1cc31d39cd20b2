"""Completes a job that came from a Trainer of transformers: loads the weights, and continues the Trainer's script."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import msgspec
import torch

from ...common.files import write_atomically
from ...common.screen import print_notes
from ...executor.data.tensors import read_tensors
from ...prepare.capture.step import LOSS_PREFIXES
from ...prepare.finetuning.settings import QUANTIZATION_FILE
from ...prepare.jobs.job import PreparedJob
from ...prepare.jobs.quantization import nf4_record
from ...prepare.trainers.results import save_model, update_state
from ...protocol.errors import LocalError
from ..requester.result import Result
from .run import Run


def load_into_trainer(prepared: PreparedJob, run: Run) -> Any:
    """Load a run into the Trainer's model, loss modules and state, and return what `trainer.train()` would return."""
    assert prepared.trainer is not None and prepared.plan is not None
    if any(name.startswith(LOSS_PREFIXES) for name in read_tensors(run.weights)):
        run.load_into(torch.nn.ModuleList(prepared.captured.loss_modules))
    run.load_into(prepared.model)
    return update_state(prepared.trainer, run.metrics, prepared.plan.batches_per_epoch // prepared.order.accumulation)


def continue_script(prepared: PreparedJob, result: Result, rows: Sequence[Mapping[str, float]]) -> None:
    """Save the trained model and run the lines after `trainer.train()`, if the job is a script's and is complete.

    Raises LocalError if saving or those lines fail.
    """
    if prepared.trainer is None or (script := prepared.trainer.script) is None:
        return
    if result.weights is None or result.outcome is None or not result.outcome.is_success:
        print_notes([f"the job is not complete, so {script.path} does not continue after trainer.train()"])
        return
    captured = prepared.captured
    run = Run(prepared.model, result, rows, parameters=captured.parameters, loss_modules=captured.loss_modules)
    output = load_into_trainer(prepared, run)
    with redirect_stdout(sys.stderr):  # Standard output has the command's result, which may be JSON.
        try:
            folder = save_model(prepared.trainer.trainer)
            if quantization := nf4_record(prepared.model, prepared.order.precision):  # Export and chat read this file.
                write_atomically(Path(folder, QUANTIZATION_FILE), msgspec.json.encode(quantization))
        except OSError as error:
            fix = "load the job's weights with model.load_state_dict(..., strict=False)"
            raise LocalError(f"cannot be written: {error}", field="output_dir", fix=fix) from error
        print_notes([f"the model is saved in {folder}, and {script.path} continues after trainer.train()"])
        script.resume(output)
