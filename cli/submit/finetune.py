"""`cyxnode finetune`: trains a LoRA adapter for a language model on the network."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from ...client.training.preflight import check_finetuning, check_validation, with_run_adapters
from ...prepare.spec import FinetuneSpec
from ...scheduler.buyer.terms import terms_of
from ..options.spec import spec_options
from .startup import preparing_finetunings, show_phases
from .sweep import Grid, submit_sweep
from .train import submit_training
from .train_options import TrainOptions, training_options

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob
    from ...prepare.jobs.job_request import CachedJob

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
    folder, or an adapter's folder or run name. DATA is a file, a saved dataset or a hub dataset of conversations or
    texts (SFT), or of preference pairs (DPO); the worker and the jurors can read them.

    Several values for a training or LoRA setting, as in --lr 1e-4,3e-4, start a sweep with a run for each combination.
    """
    spec = spec.updated(with_run_adapters(spec.given(), options.account.folder))
    if len(grid) > 1:
        return submit_sweep(spec, grid, options, spec.terms().name)
    return submit_finetuning(spec, options)


def submit_finetuning(
    spec: FinetuneSpec,
    options: TrainOptions,
    on_captured: Callable[[PreparedJob | CachedJob], PreparedJob | CachedJob] = lambda job: job,
) -> int:
    """Capture a fine-tuning, pass it to `submit_training`, and return the exit code."""
    options = options.for_spec(spec)
    check_finetuning(spec)
    check_validation(spec)
    show_phases()
    from ...client.requester.adapter import AdapterPlan, prepare_adapter_folder

    folder = "" if options.output is None or options.is_offline else str(prepare_adapter_folder(options.output))
    options = options.check()
    with preparing_finetunings(spec, options.account, submits=options.submits) as captures:
        from ...client.training.finetuning import Finetuning

        client = None if options.is_offline else options.client()
        finetuning = Finetuning(spec, client, as_flags=True, captures=captures)
    plan = AdapterPlan(finetuning.config, folder).encode()
    terms = terms_of(finetuning.terms)
    job = on_captured(finetuning.job)
    with finetuning.advising():
        return submit_training(options, spec.value("model"), job, terms, plan, finetuning.advise)
