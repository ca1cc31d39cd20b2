"""Explains to a buyer why no live node can hold its job: what it needs, against the most that is on offer. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from ...protocol.contract import footprint
from ...protocol.contract.pools import ProgramPool
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import LARGE_POOL_MIN_MFLOP_PER_S, REFERENCE_MFLOP_PER_S, UPLOAD_MAX_S
from ...protocol.messages.presence import Capability

FEWER_WEIGHTS = "train fewer weights (LoRA)"


@dataclass(frozen=True, slots=True)
class Requirement:
    """One resource that a training or predictions need. `message` has a `{}` for the most that is on offer."""

    field: str
    needed: int
    offered: Callable[[Capability], int]
    message: str
    fix: str

    def is_met(self, node: Capability) -> bool:
        return self.offered(node) >= self.needed


def requirements(
    kind: str,
    pool: ProgramPool,
    *,
    units: int,
    work_mflop: int,
    memory_mb: int,
    data_mb: int,
    state_mb: int,
    saved_mb: int = 0,
    judged: bool = True,
) -> Iterator[Requirement]:
    """What a node must announce, so that it would bid."""

    def throughput(node: Capability) -> int:
        return node.throughput(pool.precision)

    if pool.precision != "float32":
        message = f"no live node supports {pool.precision}"
        yield Requirement("precision", 1, throughput, message, 'use precision="float32"')
    yield Requirement(
        "memory_mb", memory_mb, lambda node: node.memory_mb,
        f"the job needs {memory_mb:,} MB of memory, and the largest live node offers {{:,}} MB",
        f"use a smaller batch_size with more gradient accumulation, {FEWER_WEIGHTS}, or lower a given memory_mb",
    )  # fmt: skip
    if pool.large:
        yield Requirement(
            "batch_size", LARGE_POOL_MIN_MFLOP_PER_S, throughput,
            f"one step takes a CPU core about {work_mflop // (units * REFERENCE_MFLOP_PER_S):,} s, so the job needs "
            f"nodes of {LARGE_POOL_MIN_MFLOP_PER_S:,} MFLOP/s (GPUs), and the fastest live node has {{:,}} MFLOP/s",
            "use smaller steps (batch_size, accumulation, sequence length), or wait for GPU nodes",
        )  # fmt: skip
    save_less = "raise save_steps, or " if saved_mb else ""
    disk_mb = footprint.disk_mb(kind, data_mb, state_mb, units, saved_mb)
    yield Requirement(
        "data", disk_mb, lambda node: node.disk_mb,
        f"the job needs {disk_mb:,} MB of disk for data and checkpoints, and the largest live node offers {{:,}} MB",
        f"{save_less}use less data, or {FEWER_WEIGHTS}",
    )  # fmt: skip
    upload_mb = footprint.upload_mb(kind, state_mb, saved_mb=saved_mb, judged=judged)
    receivers = "jurors and buyer" if judged else "the buyer"
    yield Requirement(
        "model", upload_mb, lambda node: node.uplink_kb_per_s * 1_000 * UPLOAD_MAX_S // MICRO,
        f"the worker must upload {upload_mb:,} MB for {receivers} within {UPLOAD_MAX_S // 60} minutes, and the "
        "fastest uplink of a live node carries {:,} MB",
        f"{save_less}{FEWER_WEIGHTS}; a node's operator states its uplink with `cyxnode run --uplink`",
    )  # fmt: skip


def shortfall(needs: Collection[Requirement], nodes: Collection[Capability]) -> LocalError | None:
    """The first requirement that none of the nodes meets which meet those before it. None when a node meets all, or
    when there is no node to compare with."""
    for need in needs if nodes else ():
        able = [node for node in nodes if need.is_met(node)]
        if not able:
            return LocalError(need.message.format(max(map(need.offered, nodes))), field=need.field, fix=need.fix)
        nodes = able
    return None
