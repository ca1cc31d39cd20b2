"""Declares the properties of each kind of job, so that buyers, workers and views need not compare its name."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, cast

from .pool_ids import SCRIPT_POOL
from .units import JobKind


@dataclass(frozen=True, slots=True, kw_only=True)
class KindTraits:
    """The properties of one kind of job."""

    unit: tuple[str, str] = ("unit", "units")
    """The singular and plural of what its contract counts."""
    result: str = ""
    """The key of its result among its buyer's files."""
    pool: bytes = b""
    """The pool in which it alone is sold, if it has one. That hides it from the nodes of releases that lack it."""
    is_interactive: bool = False
    """Its buyer stays, and signs for each response. So it has no jury, no plan, and no other process can resume it."""
    has_instalments: bool = False
    """It is claimed and paid in parts. So another worker can resume it."""
    has_contracts: bool = True
    """It is bought under ids of its own. Otherwise it buys conversations, and only its own command continues it."""
    is_queued: bool = False
    """It can wait in a member's queue."""
    needs_queue: bool = False
    """Only a queue admits it, so no bid for it travels by gossip."""
    runs_buyers_code: bool = False
    """It runs an uploaded folder as a program. So it needs a member list, and the consent of a node's owner."""
    is_movable: bool = True
    """Its buyer gives notice to a silent or late worker, and sells what that has left to another."""
    is_tried_first: bool = True
    """Its worker computes one unit as a trial, before it commits to the job."""
    is_verifiable: bool = True
    """Jurors can repeat its work."""
    has_steady_steps: bool = False
    """Its units take about equally long, so a worker can tell when it has stalled or overruns its bid."""
    counts_seconds: bool = False
    """Its units are seconds of running time, up to a limit. So its progress and its end are unknown."""
    has_weights: bool = False
    """Its checkpoints and its result are trained weights."""
    counts_tokens: bool = False
    """Its units are billable tokens, up to a limit."""

    @property
    def has_single_claim(self) -> bool:
        return not (self.is_interactive or self.has_instalments)

    @property
    def may_end_early(self) -> bool:
        """Whether its contract's units are a limit, so that it can be complete with fewer."""
        return self.counts_tokens or self.counts_seconds


KINDS: dict[JobKind, KindTraits] = {
    "train": KindTraits(
        unit=("step", "steps"),
        result="weights",
        has_instalments=True,
        is_queued=True,
        has_steady_steps=True,
        has_weights=True,
    ),
    "predict": KindTraits(
        unit=("batch", "batches"), result="outputs", has_instalments=True, is_queued=True, has_steady_steps=True
    ),
    "infer": KindTraits(result="answers", counts_tokens=True),
    "converse": KindTraits(
        result="answers", is_interactive=True, is_tried_first=False, is_verifiable=False, counts_tokens=True
    ),
    "script": KindTraits(
        unit=("second", "seconds"),
        result="manifest",
        pool=SCRIPT_POOL,
        is_queued=True,
        needs_queue=True,
        runs_buyers_code=True,
        is_movable=False,
        is_tried_first=False,
        is_verifiable=False,
        counts_seconds=True,
    ),
}
INTERACTIVE_KINDS = tuple(name for name, declared in KINDS.items() if declared.is_interactive)
EVALUATION: Final = "eval"
_UNKNOWN = KindTraits()
_EVALUATION = KindTraits(has_contracts=False, is_verifiable=False)


def traits(kind: str) -> KindTraits:
    """Return a kind's properties. A job whose submission cannot be read has the kind "", and none of them."""
    if kind == EVALUATION:
        return _EVALUATION
    return KINDS.get(cast(JobKind, kind), _UNKNOWN)


def kind_of_pool(pool: bytes) -> JobKind | None:
    """Return the kind that has a pool to itself. A contract on the chain names its pool, but not its kind."""
    return next((name for name, declared in KINDS.items() if pool and declared.pool == pool), None)


def pool_traits(pool: bytes) -> KindTraits:
    """Return the properties of the kind that has a pool to itself, and the defaults for any other pool."""
    return traits(kind_of_pool(pool) or "")


def unit_word(kind: str, *, plural: bool = True) -> str:
    """Return the word for what a contract for this kind of job counts, such as "steps"."""
    return traits(kind).unit[plural]
