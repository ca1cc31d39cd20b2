"""Translates aliases of training settings: the names used by Hugging Face's Trainer, and common abbreviations.

An alias keeps the meaning that it has in its original library. Omitted settings keep our defaults.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from ...protocol.errors import LocalError
from .checks import flag, number, word

Settings = dict[str, Any]

_TRAINERS_SAVE_STEPS = 500
_OWN_LOSS = "give loss=function, which takes (module, batch)"
UNSUPPORTED: Mapping[str, str] = {
    "fp16": "give bf16=True",
    "amsgrad": "leave it out",
    "label_smoothing": "give loss=nn.CrossEntropyLoss(label_smoothing=…)",
    "label_smoothing_factor": "give loss=nn.CrossEntropyLoss(label_smoothing=…)",
    "ignore_index": "give loss=nn.CrossEntropyLoss(ignore_index=…)",
    "compute_loss_func": _OWN_LOSS,
    "neftune_noise_alpha": "add the noise in the model's forward",
    "compute_metrics": "give metrics=[function], which takes (output, target)",
    "data_collator": "give data=DataLoader(dataset, collate_fn=…)",
    "optim_args": "give optimizer=torch.optim.AdamW(…)",
    "optimizer_cls_and_kwargs": "give optimizer=torch.optim.AdamW(…)",
    "greater_is_better": "leave it out: the best checkpoint has the lowest validation loss",
    "save_total_limit": "leave it out, and raise save_steps: every checkpoint is delivered and paid for",
    "eval_on_start": "leave it out",
    "eval_delay": "leave it out",
    "resume_from_checkpoint": "load its weights into the model",
    "callbacks": "leave it out; cyxnode.train(…, watch=function) receives the metrics",
}
"""Unsupported settings that would change the result, with a suggested fix. They are accepted when disabled."""
_OPTIM = {"adamw_torch": "adamw", "adamw_torch_fused": "adamw", "sgd": "sgd"}


def _enum_value(value: Any) -> Any:
    return getattr(value, "value", value)


def _epochs(value: Any) -> Settings:
    if isinstance(value, float) and not value.is_integer():
        raise LocalError(f"{value!r} is not a whole number", field="num_train_epochs", fix="give max_steps instead")
    return {"epochs": int(value) if isinstance(value, float) else value}


def _warmup_steps(value: Any) -> Settings:
    count = int(value) if isinstance(value, float) and value >= 1 and value.is_integer() else value
    return {"warmup": count, "warmup_from_zero": True} if value else {}


def _warmup_ratio(value: Any) -> Settings:
    return _warmup_steps(value and number("warmup_ratio", value, 0, 0.999_999))


def _clip(value: Any) -> Settings:
    return {"clip": None if type(value) in (int, float) and value == 0 else value}


def _optim(value: Any) -> Settings:
    value = _enum_value(value)
    if not isinstance(value, str):
        return {"optimizer": value}
    if value not in _OPTIM:
        raise LocalError(f"{value!r} is not supported", field="optim", fix=f"one of {', '.join(map(repr, _OPTIM))}")
    return {"optimizer": _OPTIM[value]}


def _optimizers(value: Any) -> Settings:
    if not isinstance(value, tuple | list) or len(value) != 2:
        raise LocalError("is not a pair", field="optimizers", fix="give (optimizer, scheduler)")
    optimizer, scheduler = value
    scheduler_settings = {} if scheduler is None else {"scheduler": scheduler, "scheduler_interval": "step"}
    return scheduler_settings | ({} if optimizer is None else {"optimizer": optimizer})


def _scheduler_arguments(value: Any) -> Settings:
    if isinstance(value, Mapping):
        value = {name: item for name, item in value.items() if item is not None}
    return {"lr_scheduler_kwargs": value} if value else {}


def _strategy(name: str, value: Any) -> Settings:
    return {name: word(name, _enum_value(value), ("no", "steps", "epoch"))}


def _metric_for_best(value: Any) -> Settings:
    if value not in (None, "loss", "eval_loss"):
        raise LocalError(f"{value!r:.60} is not supported", field="metric_for_best_model", fix='give "loss"')
    return {}


TRANSLATED: Mapping[str, Callable[[Any], Settings]] = {
    "num_train_epochs": _epochs,
    "max_grad_norm": lambda value: {"clip": value or None},
    **dict.fromkeys(("clip", "grad_clip", "gradient_clip_val"), _clip),
    "warmup_steps": _warmup_steps,
    "warmup_ratio": _warmup_ratio,
    "optim": _optim,
    "optimizers": _optimizers,
    "bf16": lambda value: {"precision": "bf16"} if flag("bf16", value) else {},
    "max_steps": lambda value: {} if type(value) is int and value == -1 else {"max_steps": value},
    "metric_for_best_model": _metric_for_best,
    # The following are finished by `translate`, once all other settings are known.
    "eval_strategy": partial(_strategy, "eval_strategy"),
    "evaluation_strategy": partial(_strategy, "eval_strategy"),
    "save_strategy": partial(_strategy, "save_strategy"),
    "adam_beta1": lambda value: {"beta1": value},
    "adam_beta2": lambda value: {"beta2": value},
    "lr_scheduler_type": lambda value: {"lr_scheduler_type": _enum_value(value)},
    "lr_scheduler_kwargs": _scheduler_arguments,
}


def normal_key(name: str) -> str:
    """Return the key under which a name is looked up. All-uppercase names are treated as lowercase."""
    return name.lower() if name.isupper() else name


def translate(options: Mapping[str, Any], synonyms: Mapping[str, str]) -> Settings:
    """Return the settings under their canonical names.

    Raises LocalError for conflicting aliases and for settings in UNSUPPORTED.
    """
    result = Settings()
    source_names = dict[str, str]()

    def put(name: str, settings: Settings) -> None:
        for setting, value in settings.items():
            if setting in result and not is_same(result[setting], value):
                raise LocalError(f"conflicts with {source_names[setting]}", field=name, fix="give only one of the two")
            result[setting] = value
            source_names[setting] = name

    gpus = next((value for name, value in options.items() if synonyms.get(name.lower(), name.lower()) == "gpus"), None)
    gpus = getattr(options.get("recipe"), "gpus", 1) if gpus is None else gpus
    for name, value in options.items():
        key = normal_key(name)
        if key == "per_device_train_batch_size" and type(value) is type(gpus) is int and gpus > 1:
            value *= gpus
        if key not in UNSUPPORTED:
            put(name, TRANSLATED[key](value) if key in TRANSLATED else {synonyms.get(key, key): value})
        elif value is not None and (key == "ignore_index" or value):
            raise LocalError("is not supported", field=name, fix=UNSUPPORTED[key])
    if betas := [key for key in ("beta1", "beta2") if key in result]:
        pair = result.get("betas")
        first, second = pair if isinstance(pair, tuple | list) and len(pair) == 2 else (0.9, 0.999)
        put(source_names[betas[0]], {"betas": (result.pop("beta1", first), result.pop("beta2", second))})
    for strategy in ("eval_strategy", "save_strategy"):
        if strategy in result:
            put(source_names[strategy], _trainers_interval(result, strategy))
    if "lr_scheduler_type" in result:
        put(source_names["lr_scheduler_type"], _trainers_schedule(result))
    elif "lr_scheduler_kwargs" in result:
        raise LocalError("is given without lr_scheduler_type", field="lr_scheduler_kwargs", fix="give that too")
    return result


def is_same(first: Any, second: Any) -> bool:
    """Return whether two values of a setting agree. Objects, such as datasets, must be identical."""
    if isinstance(first, tuple | list) and isinstance(second, tuple | list):
        return len(first) == len(second) and all(map(is_same, first, second))
    return first is second or (
        isinstance(first, int | float | str) and isinstance(second, int | float | str) and first == second
    )


def _trainers_interval(settings: Settings, strategy: str) -> Settings:
    """Remove `eval_strategy` or `save_strategy` from `settings`, and return the equivalent settings."""
    kind = settings.pop(strategy)
    name = strategy.replace("strategy", "steps")
    if settings.get(name) is None:
        settings.pop(name, None)
    if kind == "epoch":
        return {name: "epoch"}
    if kind == "no":
        if settings.get("best"):
            raise LocalError('is "no", so there is no best checkpoint', field=strategy, fix='give "steps" or "epoch"')
        return {name: None} | ({"validation": 0} if name == "eval_steps" else {})
    if name == "eval_steps" and name not in settings:  # Trainer would take logging_steps
        raise LocalError('is "steps", but eval_steps is not given', field=strategy, fix="give it too")
    return {name: settings.get(name, _TRAINERS_SAVE_STEPS)}


def _trainers_schedule(settings: Settings) -> Settings:
    """Remove `lr_scheduler_type` and its options from `settings`. Return our equal schedule, or else the two."""
    kind = settings.pop("lr_scheduler_type")
    scheduler_kwargs = settings.pop("lr_scheduler_kwargs", None)
    if kind == "constant" and settings.get("warmup"):
        fix = 'give "constant_with_warmup"'
        raise LocalError('"constant" would ignore the warm-up', field="lr_scheduler_type", fix=fix)
    if not scheduler_kwargs and kind in ("constant", "constant_with_warmup", "linear", "cosine"):
        return {"schedule": kind.removesuffix("_with_warmup")}
    return {"lr_scheduler_type": kind} | ({"lr_scheduler_kwargs": scheduler_kwargs} if scheduler_kwargs else {})
