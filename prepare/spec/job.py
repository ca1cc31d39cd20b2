"""Declares the settings that all training jobs have: hyperparameters, terms and outputs."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, get_args

import msgspec
from msgspec import UNSET, UnsetType

from ...common.options import Heading
from ...protocol.limits.compute import ACCUMULATION_MAX, GPUS_MAX, LEARNING_RATE_NANO_MAX, STEPS_MAX
from ...protocol.order import OptimizerName
from ...protocol.precision import PRECISIONS
from ...protocol.units import Precision
from ...scheduler.buyer.terms import EPOCHS_MAX, JobTerms, terms_of
from .base import Spec
from .setting import Setting
from .terms import TERM_SETTINGS
from .value_types import AnyOf, Arguments, Choice, Integer, Names, Number, Pair, Switch, Text

FRACTION = Number(0, 1, below=True)
METRIC_NAMES = ("accuracy", "mae", "f1", "auc", "r2", "perplexity")
_BETA_MAX = 0.999_999
_ADAM_ONLY: dict[str, Any] = {"follows": ("optimizer",), "default_applies": lambda spec: spec.optimizer != "sgd"}
_SGD_ONLY: dict[str, Any] = {"follows": ("optimizer",), "default_applies": lambda spec: spec.optimizer == "sgd"}
_OUTPUT_FOLDER: dict[str, Any] = {"group": Heading.OUTPUT, "is_path": True, "is_local": True}


class _Interval(AnyOf):
    """The steps between two events. Transformers stores whole numbers of steps as floats, so those are allowed."""

    def __init__(self) -> None:
        description = f'a whole number from 1 to {STEPS_MAX}, a fraction of all steps below 1, or "epoch"'
        fraction = Number(0, 1, above=True, below=True)
        super().__init__(Integer(1, STEPS_MAX), fraction, Choice("epoch"), description=description)

    def canonical(self, value: Any) -> Any:
        return super().canonical(int(value) if isinstance(value, float) and value.is_integer() else value)


if TYPE_CHECKING:
    _TermFields = Spec
else:
    _TermFields = msgspec.defstruct(
        "_TermFields",
        [(name, Annotated[Any, setting], UNSET) for name, setting in TERM_SETTINGS.items()],
        bases=(Spec,),
        kw_only=True,
    )


class JobSpec(_TermFields, frozen=True, kw_only=True):
    """The settings that all kinds of training jobs have. Each name in `TERMS` is a field as well."""

    python_names: ClassVar[tuple[str, ...]] = ("recipe", "scheduler", "lr_scheduler", "optimizers")

    validation: Annotated[
        float | str | UnsetType,
        Setting(
            AnyOf(FRACTION, Text(), description="a fraction from 0 to below 1, or a file"),
            "Validation set: a file, or a fraction of the data such as 0.1.",
            group=Heading.DATA,
            default=0.2,
            aliases=("val_data", "eval_dataset"),
            metavar="FILE|FRACTION",
            is_path=True,
            takes_objects=True,
        ),
    ] = UNSET
    epochs: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, EPOCHS_MAX),
            "Passes over the data.",
            default=1,
            default_applies=lambda spec: not spec.max_steps,
            aliases=("num_epochs", "n_epochs", "max_epochs", "num_train_epochs"),
        ),
    ] = UNSET
    max_steps: Annotated[int | UnsetType, Setting(Integer(1, STEPS_MAX), "Optimizer steps, instead of epochs.")] = UNSET
    batch_size: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, 2**31),
            "Examples per batch, for all GPUs together.",
            default=32,
            aliases=("bs", "train_batch_size", "per_device_train_batch_size"),
        ),
    ] = UNSET
    accumulation: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, ACCUMULATION_MAX),
            "Gradient accumulation: batches per optimizer step.",
            default=1,
            aliases=("accumulation_steps", "accumulate_grad_batches", "gradient_accumulation_steps"),
        ),
    ] = UNSET
    learning_rate: Annotated[
        float | UnsetType,
        Setting(
            Number(1e-12, LEARNING_RATE_NANO_MAX / 1e9),
            "Peak learning rate.",
            default=1e-3,
            aliases=("lr",),
            flag_alias="lr",
            takes_objects=True,
        ),
    ] = UNSET
    schedule: Annotated[
        str | UnsetType,
        Setting(
            Choice("constant", "linear", "cosine"),
            "Learning rate schedule.",
            default="constant",
            default_applies=lambda spec: not spec.lr_scheduler_type,
            takes_objects=True,
        ),
    ] = UNSET
    warmup: Annotated[
        int | float | UnsetType,
        Setting(
            AnyOf(Integer(0, STEPS_MAX), FRACTION),
            "Learning rate warm-up steps, or below 1, their fraction of all steps.",
            default=0,
            aliases=("warmup_steps", "warmup_ratio"),
            metavar="N",
        ),
    ] = UNSET
    warmup_from_zero: Annotated[
        bool | UnsetType, Setting(Switch(), "Start the warm-up at a rate of 0, as transformers does.", default=False)
    ] = UNSET
    lr_scheduler_type: Annotated[
        str | UnsetType,
        Setting(
            Text("the name of a schedule"), "A schedule of transformers, such as cosine_with_min_lr.", metavar="NAME"
        ),
    ] = UNSET
    lr_scheduler_kwargs: Annotated[
        dict[str, Any] | UnsetType,
        Setting(Arguments('{"min_lr": 1e-5}'), "Arguments of that schedule of transformers.", metavar="JSON"),
    ] = UNSET
    scheduler_interval: Annotated[
        str | UnsetType, Setting(Choice("step", "epoch"), "When a scheduler of PyTorch or transformers advances.")
    ] = UNSET
    optimizer: Annotated[
        OptimizerName | UnsetType,
        Setting(
            Choice(*get_args(OptimizerName)),
            "The optimizer, as in torch.optim.",
            default="adamw",
            aliases=("opt", "optim"),
            takes_objects=True,
        ),
    ] = UNSET
    weight_decay: Annotated[float | UnsetType, Setting(Number(0, 1), "Weight decay.", default=0.0)] = UNSET
    betas: Annotated[
        tuple[float, float] | UnsetType,
        Setting(
            Pair(Number(0, _BETA_MAX), Number(1e-6, _BETA_MAX), f"two numbers up to {_BETA_MAX}, such as 0.9, 0.999"),
            "Adam and AdamW: decay rates of the moving averages.",
            default=(0.9, 0.999),
            aliases=("adam_beta1", "adam_beta2"),
            metavar="B1,B2",
            **_ADAM_ONLY,
        ),
    ] = UNSET
    eps: Annotated[
        float | UnsetType,
        Setting(Number(1e-16, 1), "Adam and AdamW: epsilon.", default=1e-8, aliases=("adam_epsilon",), **_ADAM_ONLY),
    ] = UNSET
    momentum: Annotated[
        float | UnsetType, Setting(Number(0, _BETA_MAX), "SGD: momentum.", default=0.0, **_SGD_ONLY)
    ] = UNSET
    dampening: Annotated[
        float | UnsetType, Setting(Number(0, 0.99), "SGD: dampening of the momentum.", default=0.0, **_SGD_ONLY)
    ] = UNSET
    nesterov: Annotated[
        bool | UnsetType, Setting(Switch(), "SGD: use Nesterov momentum.", default=False, **_SGD_ONLY)
    ] = UNSET
    clip: Annotated[
        float | UnsetType,
        Setting(
            AnyOf(Number(1e-6, 1e6), Number(0, 0)),
            "Maximum gradient norm. 0 turns clipping off.",
            default=0,
            aliases=("grad_clip", "gradient_clip_val", "max_grad_norm"),
            metavar="N",
        ),
    ] = UNSET
    stop_on_dead_gradient: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "End the job when fewer than an eighth as many weights get a gradient as at first. Unless it is given, "
            "a job in a group or without a jury only gets a warning.",
            default=True,
            is_default_implicit=True,
        ),
    ] = UNSET
    seed: Annotated[
        int | UnsetType,
        Setting(
            Integer(0, 2**53),
            "Random seed for batch order, dropout, and the initial weights of an adapter or a graph.",
            default=0,
            aliases=("data_seed",),
        ),
    ] = UNSET
    precision: Annotated[
        Precision | UnsetType,
        Setting(
            Choice(*PRECISIONS),
            "Numeric precision. bf16 is faster on GPUs but has a weaker verification guarantee, which --dry-run "
            "prints.",
            aliases=("bf16",),
        ),
    ] = UNSET
    metrics: Annotated[
        tuple[str, ...] | UnsetType,
        Setting(
            Names(f"a list of {', '.join(METRIC_NAMES)}", *METRIC_NAMES),
            "Metrics to report besides the loss.",
            metavar="NAMES",
            takes_objects=True,
        ),
    ] = UNSET
    eval_steps: Annotated[
        int | float | str | UnsetType,
        Setting(
            _Interval(),
            "Evaluate after every N steps and the last. Below 1, N is a fraction of all steps.",
            default_text="epoch",
            aliases=("eval_strategy", "evaluation_strategy"),
            metavar="N|epoch",
        ),
    ] = UNSET
    save_steps: Annotated[
        int | float | str | UnsetType,
        Setting(
            _Interval(), "Also deliver the weights after every N steps.", aliases=("save_strategy",), metavar="N|epoch"
        ),
    ] = UNSET
    best: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "Make the checkpoint with the lowest validation loss the result.",
            default=False,
            default_text="off",
            aliases=("load_best_model_at_end", "metric_for_best_model"),
        ),
    ] = UNSET
    gpus: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, GPUS_MAX),
            "Train on N GPUs of one node, which split each batch.",
            group=Heading.HARDWARE,
            default=1,
            default_text="1",
            metavar="N",
        ),
    ] = UNSET
    output: Annotated[
        str | UnsetType,
        Setting(Text("a folder", Path), "Folder for weights and receipt.", aliases=("output_dir",), **_OUTPUT_FOLDER),
    ] = UNSET
    tensorboard: Annotated[
        str | UnsetType, Setting(Text("a folder", Path), "Folder for TensorBoard logs.", **_OUTPUT_FOLDER)
    ] = UNSET
    pin: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "Pin the result in your own IPFS node (Kubo) under the CID in its receipt. This makes it public on IPFS.",
            group=Heading.OUTPUT,
            default=False,
            is_local=True,
        ),
    ] = UNSET

    def term_values(self) -> dict[str, Any]:
        """Return the terms that are given, in the form that `JobTerms.updated` takes."""
        return {name: value for name in TERM_SETTINGS if (value := getattr(self, name)) is not UNSET}

    def terms(self) -> JobTerms:
        """Return the terms on which the job is offered to the market."""
        return terms_of(self.term_values())

    def keywords(self) -> dict[str, Any]:
        """Return the given settings that belong to a `Job`, its `Recipe` or its terms, as `job_and_rest` takes them."""
        return {name: getattr(self, name) for name in self.given() if self._is_keyword(name)}

    def _is_keyword(self, name: str) -> bool:
        setting = self.settings()[name]
        return name in TERM_SETTINGS or not (setting.is_required or setting.is_local)
