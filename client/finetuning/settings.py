"""The settings of a fine-tuning, and its defaults. Importing them does not import torch."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX

EPOCHS, LEARNING_RATE, CLIP = 3, 2e-4, 1.0
BATCH_SIZE = 4  # conversations of mean length, whose tokens a step has at least if no batch size is given
RANK = 8
ALL_LINEAR = "all-linear"
QUANTIZATIONS = ("nf4",)
_RANK_MAX = 4_096
_ALPHA_MAX = 1e6


@dataclass(frozen=True, slots=True, kw_only=True)
class FinetuneSettings:
    """What a fine-tuning has beyond any other training. Raises LocalError for values that cannot work."""

    rank: int = RANK
    alpha: float | None = None  # twice the rank unless given
    dropout: float = 0.0
    target_modules: tuple[str, ...] = (ALL_LINEAR,)
    max_length: int | None = None  # the model's context unless given
    revision: str | None = None  # of a model on the hub
    chat_template: str | None = None  # Jinja text that replaces the tokenizer's
    upload_base: bool = False  # whether to upload base weights that nodes could fetch from the hub
    quantize: str | None = None  # one of QUANTIZATIONS

    def __post_init__(self) -> None:
        if type(self.rank) is not int or not 1 <= self.rank <= _RANK_MAX:
            raise _refused("rank", self.rank, f"a whole number from 1 to {_RANK_MAX}")
        if self.alpha is not None and not (isinstance(self.alpha, int | float) and 0 < self.alpha <= _ALPHA_MAX):
            raise _refused("alpha", self.alpha, "a number above 0, such as twice the rank")
        if not (isinstance(self.dropout, int | float) and 0 <= self.dropout < 1):
            raise _refused("dropout", self.dropout, "a number from 0 to below 1")
        if self.quantize not in (None, *QUANTIZATIONS):
            raise _refused("quantize", self.quantize, f"{' or '.join(QUANTIZATIONS)}, or leave it out")
        names = self.target_modules
        if not names or not all(isinstance(name, str) and name for name in names) or ALL_LINEAR in names[1:]:
            raise _refused("target_modules", names, f"{ALL_LINEAR}, or names such as q_proj,v_proj")
        if self.max_length is not None and (
            type(self.max_length) is not int or not 2 <= self.max_length <= CONTEXT_MAX
        ):
            raise _refused("max_length", self.max_length, f"a whole number from 2 to {CONTEXT_MAX}")


def module_names(given: object) -> tuple[str, ...]:
    """Target modules as users write them: a list, or one text with commas."""
    if isinstance(given, str):
        return tuple(name.strip() for name in given.split(","))
    if not isinstance(given, list | tuple | set):
        raise _refused("target_modules", given, f"{ALL_LINEAR}, or a list of names")
    return tuple(given)


def _refused(field: str, value: object, fix: str) -> LocalError:
    return LocalError(f"{value!r} is not allowed", field=field, fix=fix)
