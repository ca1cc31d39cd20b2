"""`finetune`: from a language model's name and conversations to a PEFT adapter."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from os import PathLike
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ...scheduler.job.wish import News
from ..requester.adapter import AdapterPlan, export_adapter, free_folder
from ..requester.client import Client
from ..training.run import Run
from ..training.train import run_job
from .settings import ALL_LINEAR, RANK, FinetuneSettings, module_names

_PEFT_NAMES = {"r": "rank", "lora_r": "rank", "lora_alpha": "alpha", "lora_dropout": "dropout", "output_dir": "output"}


def finetune(
    model: str | PathLike[str],
    data: Any,
    *,
    output: str | PathLike[str] | None = None,
    rank: int = RANK,
    alpha: float | None = None,
    dropout: float = 0.0,
    target_modules: Sequence[str] | str = ALL_LINEAR,
    max_length: int | None = None,
    revision: str | None = None,
    chat_template: str | None = None,
    upload_base: bool = False,
    quantize: str | None = None,
    watch: Callable[[News], None] | None = None,
    tensorboard: str | PathLike[str] | None = None,
    client: Client | None = None,
    **training: Any,
) -> Run:
    """Train a LoRA adapter on the network and return a `Run`. `run.adapter` is the folder that PEFT loads.

    `model` is OWNER/NAME on Hugging Face, or a folder. `data` holds conversations: a JSONL, JSON, Parquet or CSV file,
    a list, or a `datasets.Dataset`. `output` is the adapter's folder; by default it is created beside the job's result.
    `quantize="nf4"` trains on a 4-bit base model (QLoRA).
    All other settings are those of `train`, such as `epochs` (3), `learning_rate` (0.0002), `validation` (none),
    `budget` and `max_cost`. Conversations are packed into rows of up to 2,048 tokens, unless `batch_size` says how many
    a batch has. Without `precision`, a job for the large GPU pools is bf16, and any other float32.

    Raises LocalError for invalid input, and ExecutionFailed if the job produced no result.
    """
    for name in training.keys() & _PEFT_NAMES:
        raise LocalError("is not a setting of finetune", field=name, fix=f"rename it to {_PEFT_NAMES[name]}")
    for name in training.keys() & {"load_in_4bit", "quantization_config"}:
        raise LocalError("is not a setting of finetune", field=name, fix='use quantize="nf4"')
    settings = FinetuneSettings(
        rank=rank,
        alpha=alpha,
        dropout=dropout,
        target_modules=module_names(target_modules),
        max_length=max_length,
        revision=revision,
        chat_template=chat_template,
        upload_base=upload_base,
        quantize=quantize,
    )
    from .lora import lora_job  # says what to install if peft is missing

    folder = "" if output is None else str(free_folder(Path(output)))
    job, terms, config = lora_job(model, data, settings, training)
    plan = AdapterPlan(config, folder).encode()
    run = run_job(job, terms, watch=watch, tensorboard=tensorboard, client=client, adapter=plan)
    results = (client or Client()).account.folder / "results"
    run.adapter = export_adapter(plan, run.job, results, run.weights)
    return run
