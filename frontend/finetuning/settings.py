"""The settings and defaults of a fine-tuning job. This module does not import torch."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import Any, Literal

from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX

EPOCHS = 3
LEARNING_RATE = 2e-4
CLIP = 1.0
BATCH_SIZE = 4  # The default batch has about the tokens of this many average conversations.
RANK = 8
BETA = 0.1  # TRL's default.
DPO_LEARNING_RATE = 1e-5  # Ten times TRL's default, which is meant for full fine-tuning.
CONFIG = "adapter_config.json"
WEIGHTS = "adapter_model.safetensors"
TEMPLATE = "chat_template.jinja"
ALL_LINEAR = "all-linear"
QUANTIZATIONS = ("nf4",)
_RANK_MAX = 4_096
_ALPHA_MAX = 1e6
_BETA_MAX = 100

# These extra keys of an adapter's configuration carry the chat template and the `BaseQuantization` to its folder.
TEMPLATE_KEY = "chat_template"
QUANTIZATION_KEY = "base_quantization"
QUANTIZATION_FILE = "base_quantization.json"


@dataclass(frozen=True, slots=True)
class BaseQuantization:
    """Records how an adapter's base model was quantized in training. PEFT's configuration has no such field."""

    quantize: Literal["nf4"]
    precision: Literal["float32", "bf16"]


def _objective_option(help: str) -> Any:
    """Declare a numeric option of an objective. Its flag and its `finetune` keyword are derived from the field."""
    return field(default=None, metadata={"help": help})


@dataclass(frozen=True, slots=True, kw_only=True)
class FinetuneSettings:
    """The settings that are specific to fine-tuning.

    Invalid values raise LocalError. A field that is None is taken from `adapter` if there is one, and otherwise gets
    its default.
    """

    rank: int | None = None
    alpha: float | None = None  # Defaults to twice the rank.
    dropout: float | None = None
    target_modules: tuple[str, ...] | None = None
    max_length: int | None = None  # Defaults to the model's context length.
    revision: str | None = None  # The branch, tag or commit of a model on the Hub.
    chat_template: str | None = None  # Jinja text that replaces the tokenizer's
    upload_base: bool = False  # whether to upload base weights that nodes could fetch from the hub
    quantize: str | None = None  # one of QUANTIZATIONS
    adapter: str | None = None  # the folder of a PEFT adapter that training continues from
    beta: float | None = _objective_option(
        f"DPO: a higher value keeps the model closer to its reference.  [default: {BETA}]"
    )
    objective: str | None = None  # A key of OBJECTIVES. If it is set, the data must match that objective.

    def __post_init__(self) -> None:
        if self.rank is not None and (type(self.rank) is not int or not 1 <= self.rank <= _RANK_MAX):
            raise _invalid_value("rank", self.rank, f"a whole number from 1 to {_RANK_MAX}")
        if self.alpha is not None and not (isinstance(self.alpha, int | float) and 0 < self.alpha <= _ALPHA_MAX):
            raise _invalid_value("alpha", self.alpha, "a number above 0, such as twice the rank")
        if self.dropout is not None and not (isinstance(self.dropout, int | float) and 0 <= self.dropout < 1):
            raise _invalid_value("dropout", self.dropout, "a number from 0 to below 1")
        if self.quantize not in (None, *QUANTIZATIONS):
            raise _invalid_value("quantize", self.quantize, f"{' or '.join(QUANTIZATIONS)}, or leave it out")
        if self.beta is not None and not (
            type(self.beta) is not bool and isinstance(self.beta, int | float) and 0 < self.beta <= _BETA_MAX
        ):
            raise _invalid_value("beta", self.beta, f"a number above 0 and up to {_BETA_MAX}, such as {BETA}")
        if self.adapter is not None and not (isinstance(self.adapter, str) and self.adapter):
            raise _invalid_value("adapter", self.adapter, "the folder of a PEFT adapter")
        names = (ALL_LINEAR,) if self.target_modules is None else self.target_modules
        if not names or not all(isinstance(name, str) and name for name in names) or ALL_LINEAR in names[1:]:
            raise _invalid_value("target_modules", names, f"{ALL_LINEAR}, or names such as q_proj,v_proj")
        if self.max_length is not None and (
            type(self.max_length) is not int or not 2 <= self.max_length <= CONTEXT_MAX
        ):
            raise _invalid_value("max_length", self.max_length, f"a whole number from 2 to {CONTEXT_MAX}")


OBJECTIVE_OPTIONS: dict[str, str] = {
    option.name: option.metadata["help"] for option in fields(FinetuneSettings) if option.metadata
}


class _AdapterDefault:
    """Distinguishes a default in a function signature from the same value passed explicitly.

    A starting adapter overrides the default, but not an explicit value.
    """


def _mark_default(value: object) -> Any:
    """Return an equal value that is also an instance of `_AdapterDefault`."""
    marked_type = type("Default", (_AdapterDefault, type(value)), {})
    return marked_type(value)


DEFAULT_RANK = _mark_default(RANK)
DEFAULT_DROPOUT = _mark_default(0.0)
DEFAULT_TARGETS = _mark_default(ALL_LINEAR)


def if_given(value: Any) -> Any:
    """Return `value` if the user passed it, or None if it is one of the `DEFAULT_*` markers."""
    return None if isinstance(value, _AdapterDefault) else value


def module_names(value: object) -> tuple[str, ...] | None:
    """Parse target modules from a list or a comma-separated string."""
    if value is None:
        return None
    if isinstance(value, str):
        return tuple(name.strip() for name in value.split(","))
    if not isinstance(value, list | tuple | set):
        raise _invalid_value("target_modules", value, f"{ALL_LINEAR}, or a list of names")
    return tuple(value)


def _invalid_value(field: str, value: object, fix: str) -> LocalError:
    return LocalError(f"{value!r} is not allowed", field=field, fix=fix)
