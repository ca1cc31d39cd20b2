"""Pure functions that compare a job with the live nodes, to explain why none can run it and to choose a precision."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from ...protocol.contract import footprint
from ...protocol.contract.pools import ProgramPool
from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import LARGE_POOL_MIN_MFLOP_PER_S, LARGE_UNIT_MFLOP, REFERENCE_MFLOP_PER_S, UPLOAD_MAX_S
from ...protocol.messages.presence import Capability
from ...protocol.messages.trade import Reason
from ...protocol.units import Precision

FEWER_WEIGHTS = "train fewer weights (LoRA, or a lower rank)"


class NoNodeFits(LocalError):
    """A job is too large for all live nodes. The attributes let a caller check a smaller job against the same nodes."""

    nodes: tuple[Capability, ...] = ()
    offered: int = 0  # The largest amount of the scarce resource on any node.
    excess: float = 1.0  # how many times too large the job is
    min_jury: int = 0  # The job's minimum jury, which affects how much the worker uploads.


@dataclass(frozen=True, slots=True)
class Requirement:
    """One resource that a training or prediction job needs. `message` has a `{}` for the largest offer."""

    field: str
    needed: int
    offered: Callable[[Capability], int]
    message: str
    fix: Callable[[int], str]  # Returns the advice, given the largest offer.
    excess: float = 0.0  # see `NoNodeFits`; 0 if it follows from what is needed and offered
    cause_codes: tuple[str, ...] = ()
    needed_with_offloading: int = 0  # If not 0, this suffices on a node that `can_offload`.

    def is_met(self, node: Capability) -> bool:
        is_reduced = self.needed_with_offloading and can_offload(node)
        return self.offered(node) >= (self.needed_with_offloading if is_reduced else self.needed)


def can_offload(node: Capability) -> bool:
    """Return whether a node can train a job that is too large for its GPU, by keeping parts of it in RAM."""
    return node.device == "cuda" and not node.judge_only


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
    offloaded_mb: int = 0,
    frozen_mb: int = 0,
    trained_mb: int = 0,
    requested_mb: int = 0,
    slowdown: int = 1,
) -> Iterator[Requirement]:
    """Yield the requirements that a node's capability must meet for it to bid.

    The last three sizes only select the advice. They are the memory of the frozen and of the trained weights, and the
    minimum that the user requested. A node may be `slowdown` times slower than its pool's jurors.
    """

    def throughput(node: Capability) -> int:
        return node.throughput(pool.precision)

    save_less = "raise save_steps, or " if saved_mb else ""
    smaller_result = save_less + FEWER_WEIGHTS if traits(kind).has_weights else "predict fewer examples in one job"

    def memory_fix(offered_mb: int) -> str:
        if requested_mb > offered_mb:
            return f"lower memory_mb to {offered_mb}, or leave it out"
        if frozen_mb >= offered_mb:
            return f"use a smaller model: its frozen weights alone take {frozen_mb:,} MB"
        if frozen_mb + trained_mb >= offered_mb:
            return FEWER_WEIGHTS
        accumulation = " with more gradient accumulation" if kind == "train" else ""
        return f"use a smaller batch_size{accumulation}, or shorter examples"

    def offered_disk_mb(node: Capability) -> int:
        """A node without any room is still asked for a script, because its decline names the result that fills it."""
        return disk_mb if traits(kind).counts_seconds and not node.disk_mb else node.disk_mb

    def disk_fix(offered_mb: int) -> str:
        if traits(kind).counts_seconds:
            return (
                "send less with --exclude, or free the node's disk: it keeps each earlier result until "
                "you download or discard it, and `cyxnode job list` shows your jobs"
            )
        if data_mb < offered_mb:
            return smaller_result
        return f"use {'a smaller model' if frozen_mb >= offered_mb else 'less data'}, or free a provider's disk"

    if pool.precision != "float32":
        message = f"no live node supports {pool.precision}"
        yield Requirement("precision", 1, throughput, message, lambda _: 'use precision="float32"')
    yield Requirement(
        "memory_mb",
        memory_mb,
        lambda node: node.memory_mb,
        f"the job needs {memory_mb:,} MB of memory, and the largest live node offers {{:,}} MB",
        memory_fix,
        needed_with_offloading=offloaded_mb,
    )
    if pool.large:
        min_speed = LARGE_POOL_MIN_MFLOP_PER_S // slowdown
        yield Requirement(
            "batch_size",
            min_speed,
            throughput,
            f"one step takes a CPU core about {work_mflop // (units * REFERENCE_MFLOP_PER_S):,} s, so the job needs "
            f"nodes of {min_speed:,} MFLOP/s (GPUs), and the fastest live node has {{:,}} MFLOP/s",
            lambda _: "use smaller steps (batch_size, accumulation, sequence length), or wait for GPU nodes",
            excess=work_mflop / (units * LARGE_UNIT_MFLOP),
        )
    disk_mb = footprint.disk_mb(kind, data_mb, state_mb, units, saved_mb)
    yield Requirement(
        "data",
        disk_mb,
        offered_disk_mb,
        f"the job needs {disk_mb:,} MB of disk for data and checkpoints, and the largest live node offers {{:,}} MB",
        disk_fix,
        cause_codes=(Reason.DISK.name,),
    )
    upload_mb = footprint.upload_mb(kind, state_mb, saved_mb=saved_mb, judged=judged)
    receivers = "jurors and buyer" if judged else "the buyer"
    yield Requirement(
        "model",
        upload_mb,
        lambda node: node.uplink_kb_per_s * 1_000 * UPLOAD_MAX_S // MICRO,
        f"the worker must upload {upload_mb:,} MB for {receivers} within {UPLOAD_MAX_S // 60} minutes, and the "
        "fastest uplink of a live node carries {:,} MB",
        lambda _: f"{smaller_result}; a node's operator states its uplink with `cyxnode run --uplink`",
    )


def shortfall(needs: Collection[Requirement], nodes: Collection[Capability]) -> NoNodeFits | None:
    """Filter the nodes by each requirement in turn, and return an error for the first one that leaves none.

    Returns None if some node meets all requirements, or if there are no nodes to compare with.
    """
    remaining = nodes
    for requirement in needs if nodes else ():
        matching = [node for node in remaining if requirement.is_met(node)]
        if not matching:
            offered = max(map(requirement.offered, remaining))
            message = requirement.message.format(offered)
            if requirement.needed_with_offloading and any(map(can_offload, remaining)):
                message += f"; a GPU that keeps parts of it in RAM needs {requirement.needed_with_offloading:,} MB"
            refusal = NoNodeFits(message, field=requirement.field, fix=requirement.fix(offered))
            refusal.nodes = tuple(nodes)
            refusal.offered = offered
            refusal.excess = requirement.excess or requirement.needed / max(1, offered)
            return refusal.caused_by(*requirement.cause_codes)
        remaining = matching
    return None


def misplacement(device: str, region: str, nodes: Collection[Capability]) -> LocalError | None:
    """Return an error if none of the nodes has a job's device and region, or None if one has or there are none."""
    in_region = [node for node in nodes if region in ("", node.region)]
    if nodes and not in_region:
        fix = "leave out --region, or choose one that `cyxnode market nodes` shows"
        return LocalError(f"no provider that is online is in the region {region!r}", field="region", fix=fix)
    if nodes and not any(device in ("", node.device) for node in in_region):
        place = f" in the region {region!r}" if region else ""
        options = "--required-device" + " (for a script, also --vram and --gpus)" * (device == "cuda")
        message = f"no provider that is online{place} sells a {'GPU' if device == 'cuda' else 'CPU'}"
        return LocalError(message, field="required_device", fix=f"start one with `cyxnode up`, or leave out {options}")
    return None


def gpu_precision(nodes: Collection[Capability], min_jury: int) -> Precision:
    """Return the default precision of a GPU-sized job: bf16, unless only float32 has a worker or enough jurors."""

    def support(precision: Precision) -> tuple[bool, bool, bool]:
        pool = ProgramPool(precision, large=True)
        members = [node for node in nodes if pool.admits(node.throughput(precision))]
        has_worker = any(not node.judge_only for node in members)
        return has_worker, len(members) > min_jury, any(node.throughput(precision) for node in nodes)

    return "bf16" if support("bf16") >= support("float32") else "float32"
