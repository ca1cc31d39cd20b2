"""The settings of a fine-tuning, and its defaults. Importing them does not import torch."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any, Literal

from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX

EPOCHS = 3
LEARNING_RATE = 2e-4
CLIP = 1.0
BATCH_SIZE = 4  # conversations of mean length, whose tokens a step has at least if no batch size is given
RANK = 8
BETA, DPO_LEARNING_RATE = 0.1, 1e-5  # TRL's beta, and ten times its rate, which is meant for all weights
CONFIG = "adapter_config.json"
WEIGHTS = "adapter_model.safetensors"
TEMPLATE = "chat_template.jinja"
ALL_LINEAR = "all-linear"
QUANTIZATIONS = ("nf4",)
_RANK_MAX = 4_096
_ALPHA_MAX = 1e6
_BETA_MAX = 100

TEMPLATE_KEY = "chat_template"  # the key of an adapter's configuration that carries the template to its folder
QUANTIZATION_KEY, QUANTIZATION_FILE = "base_quantization", "base_quantization.json"  # the same for BaseQuantization


@dataclass(frozen=True, slots=True)
class BaseQuantization:
    """How the base model of an adapter was quantized in training. PEFT's configuration has no place for it."""

    quantize: Literal["nf4"]
    precision: Literal["float32", "bf16"]


def _objective_option(help: str) -> Any:
    """A number that an objective reads. Its flag and its keyword of `finetune` follow from the field."""
    return field(default=None, metadata={"help": help})


@dataclass(frozen=True, slots=True, kw_only=True)
class FinetuneSettings:
    """What a fine-tuning has beyond any other training. Raises LocalError for values that cannot work.

    What is None comes from `adapter`, if there is one, and else has its default."""

    rank: int | None = None
    alpha: float | None = None  # twice the rank unless given
    dropout: float | None = None
    target_modules: tuple[str, ...] | None = None
    max_length: int | None = None  # the model's context unless given
    revision: str | None = None  # of a model on the hub
    chat_template: str | None = None  # Jinja text that replaces the tokenizer's
    upload_base: bool = False  # whether to upload base weights that nodes could fetch from the hub
    quantize: str | None = None  # one of QUANTIZATIONS
    adapter: str | None = None  # the folder of a PEFT adapter that training continues from
    beta: float | None = _objective_option(
        f"DPO: a higher value keeps the model closer to its reference.  [default: {BETA}]"
    )
    objective: str | None = None  # the key in OBJECTIVES that the data must choose, where the user has named one

    def __post_init__(self) -> None:
        if self.rank is not None and (type(self.rank) is not int or not 1 <= self.rank <= _RANK_MAX):
            raise _refused("rank", self.rank, f"a whole number from 1 to {_RANK_MAX}")
        if self.alpha is not None and not (isinstance(self.alpha, int | float) and 0 < self.alpha <= _ALPHA_MAX):
            raise _refused("alpha", self.alpha, "a number above 0, such as twice the rank")
        if self.dropout is not None and not (isinstance(self.dropout, int | float) and 0 <= self.dropout < 1):
            raise _refused("dropout", self.dropout, "a number from 0 to below 1")
        if self.quantize not in (None, *QUANTIZATIONS):
            raise _refused("quantize", self.quantize, f"{' or '.join(QUANTIZATIONS)}, or leave it out")
        if self.beta is not None and not (
            type(self.beta) is not bool and isinstance(self.beta, int | float) and 0 < self.beta <= _BETA_MAX
        ):
            raise _refused("beta", self.beta, f"a number above 0 and up to {_BETA_MAX}, such as {BETA}")
        if self.adapter is not None and not (isinstance(self.adapter, str) and self.adapter):
            raise _refused("adapter", self.adapter, "the folder of a PEFT adapter")
        names = (ALL_LINEAR,) if self.target_modules is None else self.target_modules
        if not names or not all(isinstance(name, str) and name for name in names) or ALL_LINEAR in names[1:]:
            raise _refused("target_modules", names, f"{ALL_LINEAR}, or names such as q_proj,v_proj")
        if self.max_length is not None and (
            type(self.max_length) is not int or not 2 <= self.max_length <= CONTEXT_MAX
        ):
            raise _refused("max_length", self.max_length, f"a whole number from 2 to {CONTEXT_MAX}")


OBJECTIVE_OPTIONS: dict[str, str] = {one.name: one.metadata["help"] for one in fields(FinetuneSettings) if one.metadata}


class _AdapterDefault:
    """Marks a default in a signature, which a starting adapter overrides, unlike the same value given by the user."""


DEFAULT_RANK, DEFAULT_DROPOUT, DEFAULT_TARGETS = (
    type("Default", (_AdapterDefault, type(value)), {})(value) for value in (RANK, 0.0, ALL_LINEAR)
)


def if_given(value: Any) -> Any:
    """None for one of those defaults."""
    return None if isinstance(value, _AdapterDefault) else value


def module_names(given: object) -> tuple[str, ...] | None:
    """Target modules as users write them: a list, or one text with commas."""
    if given is None:
        return None
    if isinstance(given, str):
        return tuple(name.strip() for name in given.split(","))
    if not isinstance(given, list | tuple | set):
        raise _refused("target_modules", given, f"{ALL_LINEAR}, or a list of names")
    return tuple(given)


def _refused(field: str, value: object, fix: str) -> LocalError:
    return LocalError(f"{value!r} is not allowed", field=field, fix=fix)
