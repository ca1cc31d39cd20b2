"""Builds a fine-tuning `Job` from a model name and data: attaches a LoRA adapter and batches the tokens."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import asdict, dataclass, replace
from os import PathLike, fspath
from pathlib import Path
from typing import Any

from ...common.extensions import parts
from ...common.phases import begin_phase
from ...common.screen import print_notes
from ...executor.data.columns import Columns
from ...protocol.causes import cause_of, shortened
from ...protocol.errors import LocalError
from ...protocol.limits.compute import SEQUENCE_MAX
from ...protocol.precision import parse_precision
from ...scheduler.buyer.terms import terms_of
from ..datasets.answer_keys import merged_keys
from ..datasets.eval_cases import CASES_DEFAULT, EvalCase
from ..datasets.notes import check_one_split, warn
from ..datasets.store import resolve_source
from ..datasets.token_examples import TokenExamples
from ..jobs.aliases import resolve_aliases
from ..jobs.data import TokenData
from ..jobs.end_token import check_tokenized_answers
from ..jobs.gpus import check_gpus, gpus_of
from ..jobs.job import Job
from ..jobs.job_file import OTHER_NAMES
from ..jobs.quantization import mark_nf4, nf4_experts, nf4_layers, nf4_record
from ..jobs.recipe import whole
from ..jobs.settings import JOB_NAMES, job_and_rest
from ..readers.default_system import set_default_system
from ..readers.load import load_tokens
from ..readers.model_columns import model_columns
from ..spec import UNSET, FinetuneSpec
from ..spec.finetune import ALL_LINEAR, CLIP, EPOCHS, HOLD_OUT_PROMPTS_MIN, LEARNING_RATE, RANK
from ..spec.late_settings import ADAPTER_SETTINGS
from .adapter_files import DOCUMENTS_KEY, SOURCE_KEY, TRAINED_KEY
from .base_model import BaseModel
from .batches import plan_batches
from .extension import AdapterChecks
from .holding_out import PromptIndex, Split, hold_out, keep_apart, split_fraction, without_learnt
from .inference_files import inference_files, inference_notes
from .lineage import LearntPrompts, learnt_prompts
from .loss import with_chunked_loss
from .objectives import SFT, Objective, ObjectiveChoice
from .precision import GpuPrecision
from .reference import add_reference
from .settings import LIMITATIONS_FILE, QUANTIZATION_KEY, Limitations, default_run_name
from .starting_adapter import StartingAdapter, starting_point
from .targets import lora_targets
from .text_aliases import text_name

_DEFAULTS = {"learning_rate": LEARNING_RATE, "clip": CLIP, "trim_padding": True}


@dataclass(frozen=True, slots=True)
class LoraData:
    """A fine-tuning whose data is tokenized and batched, and whose `job` has no model yet."""

    job: Job
    terms: dict[str, Any]
    settings: FinetuneSpec  # completed from the starting adapter
    base: BaseModel
    objective: Objective
    starting_adapter: StartingAdapter | None
    file_entries: dict[str, Any]  # see `inference_files`


def lora_job(
    model: str | PathLike[str],
    data: Any,
    settings: FinetuneSpec,
    training: Mapping[str, Any],
    check: Callable[[Job, Mapping[str, Any]], None] | None = None,
    gpu_precision: GpuPrecision | None = None,
) -> tuple[Job, dict[str, Any], dict[str, Any]]:
    """Return the job, its terms by name, and the adapter's configuration. Raises LocalError.

    The settings are validated first and the data next, because loading the model may take minutes.
    """
    prepared_data = lora_data(model, data, settings, training, gpu_precision)
    job, config = with_lora_model(prepared_data, prepared_data.settings, check)
    return job, prepared_data.terms, config


def lora_data(
    model: str | PathLike[str],
    data: Any,
    settings: FinetuneSpec,
    training: Mapping[str, Any],
    gpu_precision: GpuPrecision | None = None,
) -> LoraData:
    """Prepare the data. `training` holds further keywords of `finetune`, such as Python objects. Raises LocalError."""
    settings, objects = FinetuneSpec.from_keywords({**settings.given(), **training})
    options = resolve_aliases(settings.keywords() | objects)
    defaults = _DEFAULTS | ({} if options.get("max_steps") else {"epochs": EPOCHS})
    if "recipe" in options:  # A recipe has its own defaults.
        defaults = {name: value for name, value in defaults.items() if name in JOB_NAMES}
    job, terms = job_and_rest({**defaults, "validation": None, **options, "model": None, "data": None}, OTHER_NAMES)
    device = terms_of(terms).device
    check_gpus(job if job.gives_batch_size else replace(job, batch_size=gpus_of(job.recipe)))
    parse_precision(job.recipe.precision or "float32")
    whole("seed", job.recipe.seed, 0, 2**53)
    begin_phase("loading the model's configuration and tokenizer")
    name, settings, starting_adapter = starting_point(fspath(model), settings)
    base = BaseModel(name, settings.revision or None, starting_adapter.weights if starting_adapter else ())
    if settings.quantize and base.quantization and base.quantization.method != "MXFP4":  # MXFP4 covers only experts.
        print_notes(
            [f"quantize is not applied: the model is stored in {base.quantization.method}, and is used as it is"]
        )
        settings = settings.updated({"quantize": None})
    terms = {**terms, "run_name": terms.get("run_name") or default_run_name(base.name)}
    if starting_adapter is not None:
        starting_adapter.check_revision(base)
    start = None if starting_adapter is None else starting_adapter.saved
    tokenizer = base.tokenizer() if start is None else start.load_tokenizer(base)
    length = length_limit(settings.max_length or None, base.context)
    set_template(tokenizer, settings)
    begin_phase("reading and tokenising the data")
    choice = ObjectiveChoice(settings)
    index = PromptIndex(choice.rules) if settings.hold_out else None
    train = tokenize_source(data, tokenizer, length, choice, index)
    objective = choice.settle()
    job = _for_objective(job, objective, options)
    _check_form(train, objective)
    file_entries = inference_files(base, tokenizer, choice.prompting, start)
    notes = inference_notes(base, tokenizer, choice.prompting, bool(start or settings.chat_template or settings.system))
    if isinstance(train, Columns):
        notes += check_tokenized_answers(train, base.generation_settings().get("eos_token_id"), tokenizer)
    learnt = learnt_prompts(None if start is None else start.folder)
    job, cases = _with_validation(replace(job, data=train, tokenizer=tokenizer), length, choice, index, learnt, notes)
    job = plan_batches(job, base.config, device, objective, settings, gpu_precision)
    keys = job.data.trained_keys if isinstance(job.data, TokenData) else None
    classes = train.classes if isinstance(train, TokenExamples) else ()
    learnt = LearntPrompts(merged_keys(learnt.keys, keys or b""), learnt.is_complete and keys is not None, classes)
    file_entries[TRAINED_KEY] = str(learnt.store())
    if isinstance(job.data, TokenData):
        job = replace(
            job, data=replace(job.data, cases=tuple(cases), trained_keys=keys and learnt.keys, classes=classes)
        )
    if isinstance(job.data, TokenData) or choice.prompting is not None:  # Otherwise `prepare` makes the same check.
        job = _with_notes(job, notes)
    return LoraData(job, terms, settings, base, objective, starting_adapter, file_entries)


def with_lora_model(
    data: LoraData, adapter_settings: FinetuneSpec, check: Callable[[Job, Mapping[str, Any]], None] | None = None
) -> tuple[Job, dict[str, Any]]:
    """Return the job with its model, and the adapter's configuration. Raises LocalError.

    Of `adapter_settings`, only ADAPTER_SETTINGS count. If the weights must be downloaded and then uploaded, `check` is
    first called with a shapes-only job and its terms.
    """
    settings = data.settings.updated({name: getattr(adapter_settings, name) for name in ADAPTER_SETTINGS})
    job, base, objective, starting_adapter = data.job, data.base, data.objective, data.starting_adapter
    if starting_adapter is not None:
        starting_adapter.check_size(settings)
    seed = job.recipe.seed
    file_entries = deepcopy(data.file_entries)
    begin_phase("building the model")
    precision = job.recipe.precision or "float32"
    base_module = None if settings.upload_base else base.with_hub_weights(precision)
    if base_module is None:
        if check is not None and not base.is_local and base.quantization is None:
            check(
                replace(job, model=_with_adapter(base.shapes(precision), settings, seed, objective, starting_adapter)),
                data.terms,
            )
        begin_phase("loading the model's weights" if base.is_local else "downloading the model's weights")
        base_module = base.loaded(precision)
    peft_model = _with_adapter(base_module, settings, seed, objective, starting_adapter)
    limitation_notes = []
    for checks in parts(AdapterChecks):
        limitations = checks.limitations(base, job.tokenizer, Path(file_entries[SOURCE_KEY]), peft_model)
        if limitations != Limitations():
            file_entries[DOCUMENTS_KEY][LIMITATIONS_FILE] = asdict(limitations)
        limitation_notes += checks.notes(limitations)
    if settings.quantize:
        file_entries[QUANTIZATION_KEY] = nf4_record(peft_model, precision)
    job = _with_notes(replace(job, model=peft_model), limitation_notes)
    return with_chunked_loss(job), _adapter_config(peft_model, base, file_entries)


def _with_validation(
    job: Job, length: int, choice: ObjectiveChoice, index: PromptIndex | None, learnt: LearntPrompts, notes: list[str]
) -> tuple[Job, list[EvalCase]]:
    """Read or choose the validation set. With an `index` of the data, also return held-out prompts."""
    train = job.data
    validation = job.validation
    split = None
    validation_index = index and PromptIndex(choice.rules)
    if validation is not None and not isinstance(validation, int | float):
        validation = tokenize_source(validation, job.tokenizer, length, choice, validation_index)
        _check_form(validation, choice.objective)
        check_one_split(validation.source, validation.held_out)
    if index and (isinstance(train, Columns) or isinstance(validation, Columns)):
        # Tokens have no prompts to compare, but the split keeps equal examples on one side.
        if validation is None and not train.held_out and train.rows >= HOLD_OUT_PROMPTS_MIN:
            validation = min(0.1, CASES_DEFAULT / train.rows)
        notes.append("hold_out compares only whole examples, since the data is already tokenized")
    elif index and validation_index and validation != 0:
        if isinstance(validation, TokenExamples):
            split = keep_apart(train, index, validation, validation_index)
        else:
            split = hold_out(train, index, validation, learnt.keys)
    if validation is None:
        validation = train.held_out / train.rows
    has_prompts = isinstance(train, TokenExamples) and not isinstance(validation, Columns)
    if split is None and validation and has_prompts and learnt.keys:
        is_given = isinstance(validation, TokenExamples)
        split = Split(train, validation, [], "") if is_given else split_fraction(train, validation, learnt.keys)
    if split is not None:
        split = without_learnt(split, learnt.keys, is_required=bool(job.validation))
        notes += filter(None, [split.note])
        train = split.train
        validation = split.validation or 0
    if validation and (not learnt.is_complete or (learnt.keys and not has_prompts)):
        notes.append("it is not known whether the starting adapter has learnt the validation set")
    return replace(job, data=train, validation=validation), [] if split is None else split.cases


def _adapter_config(peft_model: Any, base: BaseModel, file_entries: dict[str, Any]) -> dict[str, Any]:
    config = peft_model.peft_config["default"].to_dict()
    config |= {"base_model_name_or_path": base.name, "revision": base.revision, "inference_mode": True}
    if base.has_text_class and not isinstance(config["target_modules"], str):
        config["target_modules"] = {*config["target_modules"], *map(text_name, peft_model.targeted_module_names)}
    return dict(json.loads(json.dumps(config | file_entries, default=sorted)))


def _with_notes(job: Job, notes: list[str]) -> Job:
    """Add notes to the job's quote, or print them if its data has no place for them."""
    if isinstance(job.data, TokenData):
        return replace(job, data=replace(job.data, notes=(*job.data.notes, *notes)))
    print_notes(notes)
    return job


def _for_objective(job: Job, objective: Objective, options: Mapping[str, Any]) -> Job:
    """Reject settings that the objective cannot use, and apply its learning rate unless the user gave one."""
    for name in ("loss", "metrics") if objective is not SFT else ():
        if options.get(name):
            raise LocalError(f"cannot be given for {objective.noun}", field=name, fix="leave it out")
    if options.keys() & {"learning_rate", "recipe"}:
        return job
    return replace(job, recipe=replace(job.recipe, learning_rate=objective.learning_rate))


def _check_form(examples: TokenExamples | Columns, objective: Objective) -> None:
    """Check that pre-tokenized data, which bypasses the record format, has the shape that the objective needs."""
    if isinstance(examples, TokenExamples):
        return
    if objective.sequences and examples["labels"].shape[1:-1] != (len(objective.sequences),):
        raise examples.refusal(f"has no {objective.noun}", "give records of text, not tokens")


def set_template(tokenizer: Any, settings: FinetuneSpec) -> None:
    """Apply the settings `chat_template` and `system` to a tokenizer. Raises LocalError."""
    if settings.chat_template:
        tokenizer.chat_template = settings.chat_template
    if settings.system:
        set_default_system(tokenizer, settings.system)


def length_limit(max_length: int | None, context: int | None) -> int:
    """Return the most tokens of one example. Raises LocalError if `max_length` exceeds the model's context."""
    if max_length is not None and context is not None and max_length > context:
        raise LocalError(
            f"{max_length} exceeds the model's context length", field="max_length", fix=f"at most {context}"
        )
    return max_length or min(context or SEQUENCE_MAX, SEQUENCE_MAX)


def tokenize_source(
    source: Any, tokenizer: Any, length: int, choice: ObjectiveChoice, index: PromptIndex | None = None
) -> TokenExamples | Columns:
    """Read a whole source of records or of tokens. Raises LocalError."""
    source, notes = model_columns(resolve_source(source), "input_ids", ("input_ids", "labels"), tokenizer)
    warn("data", notes)
    columns = load_tokens(source, tokenizer, length, choice, choice.rules, index.add if index else None)
    if isinstance(columns, TokenExamples):
        return replace(columns, notes=())
    if not {"input_ids", "labels"} <= columns.keys():
        fix = "give conversations, or tokens as input_ids and labels"
        raise columns.refusal(f"has no conversations, only {shortened(', '.join(columns), 120)}", fix)
    if (width := columns["input_ids"].shape[-1]) > length:
        raise columns.refusal(f"is already tokenized, with {width} tokens per row", f"truncate its rows to {length}")
    return replace(columns, notes=())  # The notes have already been shown.


def _quantize(model: Any, starting_adapter: StartingAdapter | None) -> None:
    layers = nf4_layers(model)
    if not layers:
        raise LocalError("the model has no nn.Linear layers to quantize", field="quantize", fix="leave it out")
    for layer in layers:
        mark_nf4(layer.weight)
    earlier_quantization = starting_adapter.saved.quantization if starting_adapter else None
    if earlier_quantization is None or earlier_quantization.experts:  # An adapter keeps the base of its training.
        for module, name in nf4_experts(model):
            mark_nf4(module.get_parameter(name))


def _with_adapter(
    model: Any, settings: FinetuneSpec, seed: int, objective: Objective, starting_adapter: StartingAdapter | None
) -> Any:
    import torch
    from peft import LoraConfig, get_peft_model
    from transformers.pytorch_utils import Conv1D

    if settings.quantize:
        _quantize(model, starting_adapter)
    rank = settings.rank or RANK
    if starting_adapter is None:
        targets = lora_targets(model, settings.target_modules or (ALL_LINEAR,))
        lora_options: dict[str, Any] = {"r": rank, "lora_alpha": settings.alpha or 2 * rank, "target_modules": targets}
    else:
        lora_options = starting_adapter.lora_settings(model, settings)
    default_dropout = 0.0 if starting_adapter is None or objective.uses_reference else starting_adapter.dropout
    config = LoraConfig(
        **lora_options,
        lora_dropout=default_dropout if settings.dropout is UNSET else settings.dropout,
        fan_in_fan_out=any(isinstance(module, Conv1D) for module in model.modules()),
        task_type="CAUSAL_LM",
    )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        try:
            peft_model = get_peft_model(model, config)
        except ValueError as error:
            reason = cause_of(error)
            if starting_adapter is not None:
                raise starting_adapter.mismatch_error(reason) from None
            raise LocalError(reason, field="target_modules", fix="name linear layers") from None
        if starting_adapter is not None:
            starting_adapter.load_into(peft_model)
            if objective.uses_reference:
                add_reference(peft_model)
    return peft_model.train()
