"""From a model's name and conversations to a `Job`: a model with a new LoRA adapter, and batches of tokens."""

from __future__ import annotations

import json
import warnings
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from os import PathLike, fspath
from typing import Any

from ...executor.capture.placeholders import NeedsWeights
from ...executor.data.columns import Columns
from ...executor.steps.order import check_order
from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX
from ...protocol.precision import parse_precision
from ..jobs.aliases import resolve_aliases
from ..jobs.gpus import check_gpus, gpus_of
from ..jobs.job import Job, load_named, prepare
from ..jobs.job_file import terms_of
from ..jobs.quantization import mark_nf4
from ..jobs.recipe import whole
from ..jobs.settings import JOB_NAMES, job_and_rest
from ..training.train import OTHER_NAMES
from .base_model import BaseModel
from .batches import batched
from .settings import CLIP, EPOCHS, LEARNING_RATE, FinetuneSettings
from .targets import lora_targets

_DEFAULTS = {"learning_rate": LEARNING_RATE, "clip": CLIP, "trim_padding": True}
_DECIDED_HERE = ("model", "data", "tokenizer", "target", "inputs")


def lora_job(
    model: str | PathLike[str], data: Any, settings: FinetuneSettings, training: Mapping[str, Any]
) -> tuple[Job, dict[str, Any], dict[str, Any]]:
    """The job, the terms among `training`, and what the adapter's configuration file will hold. Raises LocalError.

    `training` has settings as `train` takes them. They are checked first, then the data: the model may take minutes."""
    given = resolve_aliases(training)
    if given.get("batch_size", 0) is None:
        del given["batch_size"]
    for name in given.keys() & _DECIDED_HERE:
        raise LocalError("is not a setting of finetune", field=name, fix="leave it out, or use cyxnode.train")
    defaults = _DEFAULTS | ({} if given.get("max_steps") else {"epochs": EPOCHS})
    if "recipe" in given:  # it brings its own
        defaults = {name: value for name, value in defaults.items() if name in JOB_NAMES}
    job, terms = job_and_rest({**defaults, "validation": None, **given, "model": None, "data": None}, OTHER_NAMES)
    device = terms_of(terms).device
    if job.gives_batch_size:
        whole("batch_size", job.batch_size, 1, 2**31)
    check_gpus(job if job.gives_batch_size else replace(job, batch_size=gpus_of(job.recipe)))
    parse_precision(job.recipe.precision or "float32")
    seed = whole("seed", job.recipe.seed, 0, 2**53)
    validation = job.validation
    if not isinstance(model, str | PathLike) or not fspath(model):
        fix = "give a Hugging Face model name or a folder; for a loaded model, use cyxnode.train"
        raise LocalError(f"is {type(model).__name__}" if model else "is empty", field="model", fix=fix)
    base = BaseModel(fspath(model), settings.revision)
    tokenizer, length = base.tokenizer(), _max_length(settings.max_length, base.context)
    if settings.chat_template is not None:
        tokenizer.chat_template = settings.chat_template
    train = _tokenized(data, tokenizer, length)
    if validation is None:
        validation = train.held_out / train.rows
    elif not isinstance(validation, int | float):
        validation = _tokenized(validation, tokenizer, length)
    job = batched(replace(job, data=train, validation=validation), base.config, device)
    precision = job.recipe.precision or "float32"
    bare = None if settings.upload_base else base.for_nodes(precision)
    if bare is None:
        if not base.is_local:
            _check_by_shapes(replace(job, model=_with_adapter(base.shapes(precision), settings, seed)))
        bare = base.loaded(precision)
    adapted = _with_adapter(bare, settings, seed)
    config = adapted.peft_config["default"].to_dict()
    config |= {"base_model_name_or_path": base.name, "revision": base.revision, "inference_mode": True}
    return replace(job, model=adapted), terms, json.loads(json.dumps(config, default=sorted))


def _check_by_shapes(job: Job) -> None:
    """Refuse before a download whatever would be refused after it. Some code runs only with real weights."""
    with warnings.catch_warnings(action="ignore"), suppress(NeedsWeights):
        prepared = prepare(job)
        check_order(prepared.order, prepared.blobs)


def _max_length(given: int | None, context: int | None) -> int:
    if given is not None and context is not None and given > context:
        raise LocalError(f"{given} exceeds the model's context length", field="max_length", fix=f"at most {context}")
    return given or min(context or CONTEXT_MAX, CONTEXT_MAX)


def _tokenized(source: Any, tokenizer: Any, length: int) -> Columns:
    columns = load_named(source, tokenizer=tokenizer, length=length, pad_to_length=False)
    if not {"input_ids", "labels"} <= columns.keys():
        fix = "give conversations, or tokens as input_ids and labels"
        raise columns.refusal(f"has no conversations, only {', '.join(columns)[:120]}", fix)
    if (width := columns["input_ids"].shape[-1]) > length:
        raise columns.refusal(f"is already tokenized, with {width} tokens per row", f"truncate its rows to {length}")
    return replace(columns, notes=())  # they have been told


def _quantize(model: Any) -> None:
    """The layers that transformers gives to bitsandbytes, so that the adapter meets the same weights there."""
    from torch.nn import Linear
    from transformers.quantizers.base import HfQuantizer
    from transformers.quantizers.quantizers_utils import should_convert_module

    kept = HfQuantizer.get_modules_to_not_convert(model, keep_in_fp32_modules=model._keep_in_fp32_modules)
    layers = [one for name, one in model.named_modules() if type(one) is Linear and should_convert_module(name, kept)]
    if not layers:
        raise LocalError("the model has no nn.Linear layers to quantize", field="quantize", fix="leave it out")
    for layer in layers:
        mark_nf4(layer.weight)


def _with_adapter(model: Any, settings: FinetuneSettings, seed: int) -> Any:
    import torch
    from peft import LoraConfig, get_peft_model
    from transformers.pytorch_utils import Conv1D

    if settings.quantize:
        _quantize(model)
    config = LoraConfig(
        r=settings.rank,
        lora_alpha=2 * settings.rank if settings.alpha is None else settings.alpha,
        lora_dropout=settings.dropout,
        target_modules=lora_targets(model, settings.target_modules),
        fan_in_fan_out=any(isinstance(one, Conv1D) for one in model.modules()),
        task_type="CAUSAL_LM",
    )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        try:
            return get_peft_model(model, config).train()
        except ValueError as error:
            reason = " ".join(str(error).split())[:160]
            raise LocalError(reason, field="target_modules", fix="name linear layers") from None
