"""Declares the properties of each kind of job, so that buyers, workers and views need not compare its name."""

from __future__ import annotations

from dataclasses import dataclass

from .units import JobKind


@dataclass(frozen=True, slots=True, kw_only=True)
class KindTraits:
    """The properties of one kind of job."""

    unit: tuple[str, str] = ("unit", "units")
    """The singular and plural of what its contract counts."""
    is_interactive: bool = False
    """Its buyer stays, and signs for each response. So it has no jury, no plan, and no other process can resume it."""
    has_instalments: bool = False
    """It is claimed and paid in parts. So it can wait in a queue, and another worker can resume it."""
    has_weights: bool = False
    """Its checkpoints and its result are trained weights."""
    counts_tokens: bool = False
    """Its contract's units are the most that it may use, so it can be complete with fewer."""

    @property
    def has_single_claim(self) -> bool:
        return not (self.is_interactive or self.has_instalments)


KINDS: dict[JobKind, KindTraits] = {
    "train": KindTraits(unit=("step", "steps"), has_instalments=True, has_weights=True),
    "predict": KindTraits(unit=("batch", "batches"), has_instalments=True),
    "infer": KindTraits(counts_tokens=True),
    "converse": KindTraits(is_interactive=True, counts_tokens=True),
}
_UNKNOWN = KindTraits()


def traits(kind: str) -> KindTraits:
    """Return a kind's properties. A job whose submission cannot be read has the kind "", and none of them."""
    return next((declared for name, declared in KINDS.items() if name == kind), _UNKNOWN)


def unit_word(kind: str, *, plural: bool = True) -> str:
    """Return the word for what a contract for this kind of job counts, such as "steps"."""
    return traits(kind).unit[plural]
