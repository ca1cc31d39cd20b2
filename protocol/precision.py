"""The precisions that a buyer can order, and what verification guarantees in each."""

from __future__ import annotations

from typing import get_args

from .errors import LocalError
from .units import Precision

PRECISIONS: tuple[Precision, ...] = get_args(Precision)

_GUARANTEES: dict[Precision, str] = {
    "float32": (
        "Jurors recompute randomly selected steps or batches and accept only float32 rounding differences. This "
        "shows that the work was done, but excludes neither one false step nor tiny deliberate changes, which can "
        "plant a backdoor. Evaluate the result."
    ),
    "bf16": (
        "Jurors recompute randomly selected steps or batches and accept a small multiple of the bf16 rounding "
        "error. This shows that the work was done, but does not exclude a small deliberate change at every step, "
        "which can plant a backdoor."
    ),
}


def guarantee(precision: Precision) -> str:
    """Describe what the verification of a job in this precision guarantees to its buyer."""
    return _GUARANTEES[precision]


def parse_precision(value: object, *, field: str = "precision") -> Precision:
    """Validate a precision that a user gave. Raises a LocalError that names `field`."""
    for precision in PRECISIONS:
        if isinstance(value, str) and value == precision:
            return precision
    raise LocalError(f"is {value!r:.40}", field=field, fix='use "float32" or "bf16"')
