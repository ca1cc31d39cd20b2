"""Resolves the aliases among the keywords of `train` and the variables of a job file, which may be Python objects."""

from __future__ import annotations

from collections.abc import Mapping
from inspect import signature
from typing import TYPE_CHECKING, Any, TypedDict

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import TERMS
from ..spec import TrainSpec
from ..spec.aliases import UNSUPPORTED as UNSUPPORTED
from ..spec.aliases import Settings, normal_key, translate
from ..spec.checks import nearest, whole
from .optimization import warmup_steps
from .recipe import Scheduler

if TYPE_CHECKING:
    from torch.optim import Optimizer
    from torch.optim.lr_scheduler import LRScheduler


class TrainerNames(TypedDict, total=False):
    """The aliases from Hugging Face's Trainer, for type checkers and editors."""

    num_train_epochs: float
    per_device_train_batch_size: int
    gradient_accumulation_steps: int
    max_grad_norm: float | None
    warmup_steps: float
    warmup_ratio: float
    lr_scheduler_type: str
    lr_scheduler_kwargs: Mapping[str, Any]
    optim: str
    optimizers: tuple[Optimizer | None, LRScheduler | None]
    adam_beta1: float
    adam_beta2: float
    adam_epsilon: float
    eval_dataset: Any
    processing_class: Any
    data_seed: int
    bf16: bool
    eval_strategy: str
    save_strategy: str
    load_best_model_at_end: bool
    metric_for_best_model: str


SYNONYMS: Mapping[str, str] = {
    **{alias: name for alias, name in TrainSpec.synonyms().items() if name not in (*TERMS, "output")},
    "lr_scheduler": "scheduler",
    "lr_scheduler_type": "schedule",
    "lr_scheduler_kwargs": "scheduler",
    "optimizers": "optimizer",
}
"""Maps each alias to the field of `Job` or `Recipe` that it affects."""


def setting_of(name: str) -> str:
    """Return the setting that a variable of this name would affect."""
    return SYNONYMS.get(normal_key(name), normal_key(name))


def resolve_aliases(options: Mapping[str, Any]) -> Settings:
    """Return the settings under the names that `Job` and `Recipe` use.

    Raises LocalError for conflicting aliases and for settings in UNSUPPORTED.
    """
    settings = translate(options, SYNONYMS)
    if "lr_scheduler_type" in settings:
        if "scheduler" in settings:
            raise LocalError("conflicts with scheduler", field="lr_scheduler_type", fix="give only one of the two")
        settings["scheduler"] = _transformers_scheduler(settings)
    return settings


def _transformers_scheduler(settings: Settings) -> Scheduler:
    """Remove `lr_scheduler_type`, its arguments and the warm-up from `settings`, and return their scheduler."""
    kind = settings.pop("lr_scheduler_type")
    scheduler_kwargs = settings.pop("lr_scheduler_kwargs", None)
    try:
        from transformers import SchedulerType, get_scheduler
    except ImportError:
        fix = 'install it, or give "linear", "cosine" or "constant"'
        raise LocalError(f"{kind!r} needs transformers", field="lr_scheduler_type", fix=fix) from None
    supported_types = [member.value for member in SchedulerType]
    if kind not in supported_types:
        raise LocalError(
            f"{kind!r:.60} is unknown", field="lr_scheduler_type", fix=f"one of {', '.join(supported_types)}"
        )
    _check_arguments(kind, scheduler_kwargs or {})
    warmup = settings.pop("warmup", 0)
    settings.pop("warmup_from_zero", None)

    def scheduler(optimizer: Optimizer, steps: int) -> LRScheduler:
        warmup_count = whole("warmup_steps", warmup_steps(warmup, steps), 0, steps)
        lr_scheduler: LRScheduler = get_scheduler(kind, optimizer, warmup_count, steps, scheduler_kwargs)
        return lr_scheduler

    return scheduler


def _check_arguments(kind: str, arguments: Mapping[str, Any]) -> None:
    """Refuse the arguments that a schedule does not take, since transformers ignores them for some schedules."""
    from transformers import SchedulerType
    from transformers.optimization import TYPE_TO_SCHEDULER_FUNCTION

    function: Any = TYPE_TO_SCHEDULER_FUNCTION[SchedulerType(kind)]
    known_names = signature(function).parameters.keys() - {"optimizer", "num_warmup_steps", "num_training_steps"}
    for name in () if "kwargs" in known_names else arguments:
        if name not in known_names:
            suggestion = nearest(str(name), known_names)
            fix = f"rename it to {suggestion}" if suggestion else "leave it out"
            raise LocalError(f"{name!r:.60} is not an argument of {kind}", field="lr_scheduler_kwargs", fix=fix)
