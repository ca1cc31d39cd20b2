"""The pools in which jobs are sold and judged.

Each precision has a standard pool, which every node that supports the precision joins, and a large pool for jobs whose
steps would take a CPU juror too long. Only fast nodes join a large pool. The pool of a job follows from its order, so
a buyer cannot choose jurors who are unable to judge it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ..limits.trade import LARGE_POOL_MIN_MFLOP_PER_S, LARGE_UNIT_MFLOP
from ..pool_ids import SCRIPT_POOL, pool_id
from ..units import Precision


@dataclass(frozen=True, slots=True)
class ProgramPool:
    """A pool for captured programs. For language models, see `pool_ids.inference_pool`."""

    precision: Precision
    large: bool = False

    @property
    def name(self) -> str:
        return f"{self.precision}-large" if self.large else self.precision

    @property
    def id(self) -> bytes:
        """The pool's identifier in announcements, contracts and the juror registry."""
        return pool_id(self.name)

    def admits(self, mflop_per_s: int) -> bool:
        """Return whether a node with this throughput may join the pool. It is 0 for an unsupported precision."""
        return mflop_per_s >= (LARGE_POOL_MIN_MFLOP_PER_S if self.large else 1)


PROGRAM_POOLS: Mapping[bytes, ProgramPool] = {
    pool.id: pool
    for pool in (
        ProgramPool("float32"),
        ProgramPool("bf16", large=True),
        ProgramPool("float32", large=True),
        ProgramPool("bf16"),
    )
}


def pool_for(precision: Precision, work_mflop: int, units: int) -> ProgramPool:
    """Return the pool of a job whose `units` steps or batches are `work_mflop` together."""
    return ProgramPool(precision, large=work_mflop > units * LARGE_UNIT_MFLOP)


def precision_of(pool: bytes) -> Precision | None:
    """Return the precision of a pool's jobs; None for the pool of a language model."""
    program_pool = PROGRAM_POOLS.get(pool)
    return None if program_pool is None else program_pool.precision


def runs_on_slots(pool: bytes) -> bool:
    """Return whether a pool's jobs can take any slot. Those of a language model run where that is loaded."""
    return pool in PROGRAM_POOLS or pool == SCRIPT_POOL


def is_large(pool: bytes) -> bool:
    """Return whether only fast nodes work and judge in a pool."""
    return pool in PROGRAM_POOLS and PROGRAM_POOLS[pool].large


def pools_for(mflop_per_s: Mapping[Precision, int]) -> tuple[bytes, ...]:
    """Return the pools that a node qualifies for, by its throughput in each precision that it supports."""
    return tuple(key for key, pool in PROGRAM_POOLS.items() if pool.admits(mflop_per_s.get(pool.precision, 0)))
