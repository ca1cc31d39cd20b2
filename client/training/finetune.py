"""The `finetune` function, which trains a PEFT adapter for a language model on the network."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...common.phases import begin_phase
from ...common.screen import elapsed_s, log_line, showing_phases
from ...prepare.datasets.homes import datasets_in
from ...prepare.spec import FinetuneSpec
from ...prepare.spec.finetune import ALL_LINEAR, RANK
from ...prepare.spec.setting import default
from ...protocol.errors import LocalError
from ...scheduler.buyer.request import JobUpdate
from ...scheduler.buyer.terms import terms_of
from ..requester.adapter import prepare_adapter_folder
from ..requester.client import Client, check_reachable, home_of, identity_of
from ..requester.progress import loss_lines
from ..requester.stored_limits import spec_with_stored_limits
from .early_download import hinting_download
from .preflight import check_finetuning, with_run_adapters
from .reporters import check_reporters

if TYPE_CHECKING:
    from .run import Run


def finetune(
    model: str | PathLike[str],
    data: Any,
    *,
    output: str | PathLike[str] | None = None,
    rank: int = default(RANK),
    alpha: float | None = None,
    dropout: float = default(0.0),
    target_modules: Sequence[str] | str = default(ALL_LINEAR),
    max_length: int | None = None,
    revision: str | None = None,
    chat_template: str | None = None,
    upload_base: bool = False,
    quantize: str | None = None,
    adapter: str | PathLike[str] | None = None,
    beta: float | None = None,
    watch: Callable[[JobUpdate], None] | None = None,
    tensorboard: str | PathLike[str] | None = None,
    client: Client | None = None,
    **training: Any,
) -> Run:
    """Train a LoRA adapter on the network and return a `Run`. `run.adapter` is the folder that PEFT loads.

    `model` is OWNER/NAME on Hugging Face, or a folder. `data` is a JSONL, JSON, Parquet or CSV file, a list, or a
    `datasets.Dataset`. Conversations and texts are trained by SFT, and preference pairs by DPO with `beta` (default
    0.1). `output` is the adapter's folder; by default it is created beside the job's result.

    `rank`, `alpha`, `dropout` and `target_modules` configure LoRA. The default is rank 8 on all linear layers, with an
    alpha of twice the rank. To continue training an existing adapter, pass its PEFT folder or its run's name as
    `adapter` or as `model`. `quantize="nf4"` trains on a 4-bit base model (QLoRA).

    `revision` selects a branch or commit on Hugging Face. Nodes download the base weights from there, unless
    `upload_base` sends them from this machine. `chat_template` replaces the model's Jinja template, and `max_length`
    truncates examples. Examples are packed into rows of up to 2,048 tokens, unless you set `batch_size`.

    All other settings, such as `budget` and `max_cost`, are those of `train`. Some defaults differ: 3 `epochs`, a
    `learning_rate` of 0.0002 (0.00001 for DPO), and no `validation` set. Without `precision`, a job for the large GPU
    pools uses bf16 if the network's GPUs support it, and any other job uses float32.

    Raises LocalError for invalid input, and ExecutionFailed if the job produced no result.
    """
    if not isinstance(model, str | PathLike):
        fix = "give a Hugging Face model name or a folder; for a loaded model, use cyxnode.train"
        raise LocalError(f"is {type(model).__name__}", field="model", fix=fix)
    keywords = dict(
        model=model,
        data=data,
        output=None if output is None else Path(output),
        rank=rank,
        alpha=alpha,
        dropout=dropout,
        target_modules=target_modules,
        max_length=max_length,
        revision=revision,
        chat_template=chat_template,
        upload_base=upload_base or None,
        quantize=quantize,
        adapter=adapter,
        beta=beta,
        tensorboard=tensorboard,
        **training,
    )
    spec, objects = FinetuneSpec.from_keywords(keywords | with_run_adapters(keywords, identity_of(client)))
    with datasets_in(home_of(client)):
        check_finetuning(spec)
    folder = str(prepare_adapter_folder(Path(spec.output))) if spec.output else ""
    with showing_phases(), datasets_in(home_of(client)):
        network = client or Client()
        spec = spec_with_stored_limits(home_of(network), spec)
        check_reporters(spec.terms().report_to, tensorboard)
        check_reachable(network)
        begin_phase("loading PyTorch and transformers")
        with hinting_download(network.account, spec) if isinstance(network, Client) else nullcontext():
            from .captures.reuse import Captures
            from .finetuning import Finetuning
            from .train import run_training
            from .training import checked_terms

            checked_terms(spec.given())
            finetuning = Finetuning(spec, network, objects, captures=Captures(home_of(network), needs_model=True))
        terms = terms_of(finetuning.terms)
        captured = finetuning.training(folder)
        with finetuning.advising():
            run = run_training(captured, terms, watch, tensorboard, client, pin=bool(spec.pin), output=folder)
        for label, text in loss_lines(run.training_loss):
            log_line(elapsed_s(), label, text)
    return run
