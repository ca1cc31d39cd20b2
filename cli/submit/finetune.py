"""`cyxnode finetune`: trains a LoRA adapter for a language model on the network."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

import click

from ...client.training.preflight import check_finetuning, check_validation
from ...common.garbage import collecting_rarely
from ...prepare.spec import FinetuneSpec
from ...scheduler.buyer.terms import terms_of
from ..options.spec import spec_options
from .startup import import_transformers, importing, let_idle_threads_sleep, show_phases, without_unused_libraries
from .sweep import Grid, submit_sweep
from .train import TrainOptions, submit_training, training_options

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob

DETAILS = """
When you continue from an adapter, the base's commit, the tokenizer and NF4 come from its folder too, and the optimizer
is new. The result is one adapter for the original base. To move an adapter from a bitsandbytes copy to the unquantized
model, give that model and --adapter; only the shapes are checked. DoRA, PiSSA and `modules_to_save` are refused.
"""


@click.command(epilog=DETAILS)
@spec_options(FinetuneSpec)
@training_options
def finetune(spec: FinetuneSpec, grid: Grid, options: TrainOptions) -> int:
    """Fine-tune a language model with LoRA, and get a PEFT adapter. MODEL is OWNER/NAME on Hugging Face, a model's
    folder, or an adapter's. DATA is a file, a saved dataset or a hub dataset of conversations or texts (SFT), or of
    preference pairs (DPO); the worker and the jurors can read them.

    Several values for a training or LoRA setting, as in --lr 1e-4,3e-4, start a sweep with a run for each combination.
    """
    if len(grid) > 1:
        return submit_sweep(spec, grid, options, spec.terms().name)
    return submit_finetuning(spec, options)


def submit_finetuning(
    spec: FinetuneSpec, options: TrainOptions, on_captured: Callable[[PreparedJob], PreparedJob] | None = None
) -> int:
    """Capture a fine-tuning, pass it to `submit_training`, and return the exit code."""
    options = options.for_spec(spec)
    check_finetuning(spec)
    check_validation(spec)
    show_phases()
    if not (spec.upload_base or os.path.exists(os.path.expanduser(spec.model or ""))):  # The weights stay on the hub.
        let_idle_threads_sleep()
    with collecting_rarely(), without_unused_libraries(), ExitStack() as stack:
        from ...client.requester.adapter import AdapterPlan, prepare_adapter_folder

        folder = "" if options.output is None or options.is_offline else str(prepare_adapter_folder(options.output))
        options = options.check()
        with importing("PyTorch and transformers"):
            if not (options.is_offline or options.estimate):
                from ...client.training.early_download import hinting_download

                stack.enter_context(hinting_download(options.account, spec))
            import_transformers()
            from ...client.training.finetuning import Finetuning
        finetuning = Finetuning(spec, None if options.is_offline else options.client(), as_flags=True)
    plan = AdapterPlan(finetuning.config, folder).encode()
    terms = terms_of(finetuning.terms)
    prepared = finetuning.prepared if on_captured is None else on_captured(finetuning.prepared)
    with finetuning.advising():
        return submit_training(options, spec.value("model"), prepared, terms, plan, finetuning.advise)
