"""From a model's name and its data to a `Job`: a model with a LoRA adapter, and batches of tokens."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from os import PathLike, fspath
from pathlib import Path
from typing import Any

from ...common.files import default_home
from ...common.phases import begin_phase
from ...executor.data.columns import Columns
from ...protocol.causes import cause_of, shortened
from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX
from ...protocol.precision import parse_precision
from ...scheduler.buyer.terms import terms_of
from ..datasets.store import source_of
from ..datasets.token_examples import TokenExamples
from ..jobs.aliases import resolve_aliases
from ..jobs.gpus import check_gpus, gpus_of
from ..jobs.job import Job
from ..jobs.job_file import OTHER_NAMES
from ..jobs.quantization import mark_nf4
from ..jobs.recipe import whole
from ..jobs.settings import JOB_NAMES, job_and_rest
from ..readers.load import load_tokens
from .base_model import BaseModel
from .batches import batched
from .loss import with_chunked_loss
from .objectives import SFT, Objective, ObjectiveChoice
from .precision import GpuPrecision
from .reference import add_reference
from .settings import (
    ALL_LINEAR,
    CLIP,
    EPOCHS,
    LEARNING_RATE,
    QUANTIZATION_KEY,
    RANK,
    TEMPLATE_KEY,
    FinetuneSettings,
)
from .starting_adapter import StartingAdapter, starting_point
from .targets import lora_targets, nf4_layers

_DEFAULTS = {"learning_rate": LEARNING_RATE, "clip": CLIP, "trim_padding": True}
_DECIDED_HERE = ("model", "data", "tokenizer", "target", "inputs")


def lora_job(
    model: str | PathLike[str],
    data: Any,
    settings: FinetuneSettings,
    training: Mapping[str, Any],
    check: Callable[[Job, Mapping[str, Any]], None] | None = None,
    gpu_precision: GpuPrecision | None = None,
) -> tuple[Job, dict[str, Any], dict[str, Any]]:
    """The job, the terms among `training`, and what the adapter's configuration file will hold. Raises LocalError.

    `training` has settings as `train` takes them. They are checked first, then the data: the model may take minutes.
    `check` gets the job with placeholders, and its terms, before weights are downloaded to be uploaded."""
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
    begin_phase("loading the model's configuration and tokenizer")
    name, settings, start = starting_point(fspath(model), settings)
    base = BaseModel(name, settings.revision)
    terms = {**terms, "run_name": terms.get("run_name") or Path(base.name).name}
    if start is not None:
        start.check_revision(base)
    tokenizer = base.tokenizer()
    length = _max_length(settings.max_length, base.context)
    if settings.chat_template is not None:
        tokenizer.chat_template = settings.chat_template
    begin_phase("reading and tokenising the data")
    train = _tokenized(data, tokenizer, length, choice := ObjectiveChoice(settings))
    objective = choice.settle()
    job = _for_objective(job, objective, given)
    _check_form(train, objective)
    if validation is None:
        validation = train.held_out / train.rows
    elif not isinstance(validation, int | float):
        validation = _tokenized(validation, tokenizer, length, choice)
        _check_form(validation, objective)
    job = replace(job, data=train, validation=validation, tokenizer=tokenizer)
    job = batched(job, base.config, device, objective, settings, gpu_precision)
    begin_phase("building the model")
    precision = job.recipe.precision or "float32"
    bare = None if settings.upload_base else base.for_nodes(precision)
    if bare is None:
        if check is not None and not base.is_local:
            check(replace(job, model=_with_adapter(base.shapes(precision), settings, seed, objective, start)), terms)
        begin_phase("loading the model's weights" if base.is_local else "downloading the model's weights")
        bare = base.loaded(precision)
    adapted = _with_adapter(bare, settings, seed, objective, start)
    config = adapted.peft_config["default"].to_dict()
    config |= {"base_model_name_or_path": base.name, "revision": base.revision, "inference_mode": True}
    if settings.chat_template is not None:
        config[TEMPLATE_KEY] = tokenizer.chat_template
    if settings.quantize:
        config[QUANTIZATION_KEY] = {"quantize": settings.quantize, "precision": precision}
    return with_chunked_loss(replace(job, model=adapted)), terms, json.loads(json.dumps(config, default=sorted))


def _for_objective(job: Job, objective: Objective, given: Mapping[str, Any]) -> Job:
    """With its learning rate, unless the user has chosen one."""
    for name in ("loss", "metrics") if objective is not SFT else ():
        if given.get(name):
            raise LocalError(f"cannot be given for {objective.noun}", field=name, fix="leave it out")
    if given.keys() & {"learning_rate", "recipe"}:
        return job
    return replace(job, recipe=replace(job.recipe, learning_rate=objective.learning_rate))


def _check_form(examples: TokenExamples | Columns, objective: Objective) -> None:
    """Data that is tokenized already has not been through the objective's format."""
    if isinstance(examples, TokenExamples):
        return
    if objective.sequences and examples["labels"].shape[1:-1] != (len(objective.sequences),):
        raise examples.refusal(f"has no {objective.noun}", "give records of text, not tokens")


def _max_length(given: int | None, context: int | None) -> int:
    if given is not None and context is not None and given > context:
        raise LocalError(f"{given} exceeds the model's context length", field="max_length", fix=f"at most {context}")
    return given or min(context or CONTEXT_MAX, CONTEXT_MAX)


def _tokenized(source: Any, tokenizer: Any, length: int, choice: ObjectiveChoice) -> TokenExamples | Columns:
    columns = load_tokens(source_of(default_home(), source), tokenizer, length, choice)
    if isinstance(columns, TokenExamples):
        return replace(columns, notes=())
    if not {"input_ids", "labels"} <= columns.keys():
        fix = "give conversations, or tokens as input_ids and labels"
        raise columns.refusal(f"has no conversations, only {shortened(', '.join(columns), 120)}", fix)
    if (width := columns["input_ids"].shape[-1]) > length:
        raise columns.refusal(f"is already tokenized, with {width} tokens per row", f"truncate its rows to {length}")
    return replace(columns, notes=())  # they have been told


def _quantize(model: Any) -> None:
    layers = nf4_layers(model)
    if not layers:
        raise LocalError("the model has no nn.Linear layers to quantize", field="quantize", fix="leave it out")
    for layer in layers:
        mark_nf4(layer.weight)


def _with_adapter(
    model: Any, settings: FinetuneSettings, seed: int, objective: Objective, start: StartingAdapter | None
) -> Any:
    import torch
    from peft import LoraConfig, get_peft_model
    from transformers.pytorch_utils import Conv1D

    if settings.quantize:
        _quantize(model)
    rank = settings.rank or RANK
    if start is None:
        targets = lora_targets(model, settings.target_modules or (ALL_LINEAR,))
        shape: dict[str, Any] = {"r": rank, "lora_alpha": settings.alpha or 2 * rank, "target_modules": targets}
    else:
        shape = start.lora_settings(model, settings)
    inherited = 0.0 if start is None or objective.uses_reference else start.dropout
    config = LoraConfig(
        **shape,
        lora_dropout=inherited if settings.dropout is None else settings.dropout,
        fan_in_fan_out=any(isinstance(one, Conv1D) for one in model.modules()),
        task_type="CAUSAL_LM",
    )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        try:
            adapted = get_peft_model(model, config)
        except ValueError as error:
            reason = cause_of(error)
            if start is not None:
                raise start.misfit(reason) from None
            raise LocalError(reason, field="target_modules", fix="name linear layers") from None
        if start is not None:
            start.load_into(adapted)
            if objective.uses_reference:
                add_reference(adapted)
    return adapted.train()
