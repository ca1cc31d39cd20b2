"""Converts the base model of a fine-tuning while the node trains it, so that the first chat does not wait for that.

Nobody has asked for this work yet. It therefore takes only a core, RAM and disk space that are unused, downloads no
weights, and gives way to jobs and to the models that buyers request.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import structlog
import trio

from .....common.ticks import next_tick
from .....executor.device.cores import default_threads
from .....executor.limits import CONVERSION_MEMORY_MAX_BYTES
from .....executor.program.document import ModelTensor
from .....protocol.envelope.cid import CHUNK_BYTES
from .....protocol.errors import CyxError, TransientError
from .....protocol.job_kinds import traits
from .....protocol.limits import hosting as limits
from .....protocol.limits.data import UNPAID_BYTES_PER_DAY
from .....protocol.limits.shared import MICRO
from .....protocol.messages.hosting import HubModel, LoraAdapter
from .....protocol.order import TrainOrder, decode_order
from .....protocol.slots import main_slot
from .....protocol.units import Buffer, JobId, NodeId
from .....scheduler.node import Node
from .....scheduler.wire.supervision import plain_nursery, supervised
from .....scheduler.worker.awards.allowance import DailyAllowance
from .preparation import Preparation, Resources, check_allowance
from .repository import Repository

_TENSOR_LISTS_MAX_BYTES = 4 * 1024**2
_MERGED_LAYER = ".per_layer_model_projection."  # Its adapter is merged, so no conversion can be made before it exists.
log = structlog.get_logger()


class _TensorLists(msgspec.Struct):
    """Two fields of a `ProgramDocument`. Its graphs are large, and are skipped."""

    tensors: msgspec.Raw
    nf4: msgspec.Raw = msgspec.Raw(b"[]")


def expected_model(order: TrainOrder, program: Buffer) -> HubModel | None:
    """Return the model that a training's buyer would chat with, or None. Its adapter has only a size and a rounding."""
    try:
        lists = msgspec.json.decode(program, type=_TensorLists)
        if len(lists.tensors) + len(lists.nf4) > _TENSOR_LISTS_MAX_BYTES:
            return None
        tensors = msgspec.json.decode(lists.tensors, type=list[ModelTensor])
        nf4_names = msgspec.json.decode(lists.nf4, type=set[str])
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        return None
    matrices = [tensor for tensor in tensors if tensor.kind == "trained"]
    size = sum(4 * math.prod(matrix.shape) for matrix in matrices)
    is_plain_lora = all(".lora_" in matrix.name and _MERGED_LAYER not in matrix.name for matrix in matrices)
    if not is_plain_lora or not 0 < size <= limits.ADAPTER_MAX_BYTES:
        return None
    adapter = LoraAdapter(
        weights=order.first_state,
        size=size,
        alpha_micro=MICRO,
        nf4=order.precision if nf4_names else None,
        nf4_experts=any(len(tensor.shape) == 3 and tensor.name in nf4_names for tensor in tensors) or msgspec.UNSET,
    )
    return HubModel(repository=order.hub_files[0].repository, revision=order.hub_files[0].revision, adapter=adapter)


@dataclass(slots=True)
class _EarlyPreparation(Preparation):
    """Prepares only the base model. `has_disk` says whether it may write a number of bytes."""

    has_disk: Callable[[int], bool] = field(kw_only=True)

    async def convert(self) -> None:
        assert self.model.adapter is not None
        with TemporaryDirectory(prefix="cyxnode-model-") as name:
            folder = Path(name)
            await self._write_metadata(folder)
            async with self.resources.check_lock:
                header_path = await self._make_plan(folder)
            await self._fitted_base(folder, header_path, self.model.adapter.size)

    def _before_write(self, remaining_bytes: int) -> None:
        if not self.has_disk(remaining_bytes):
            raise TransientError("it would take disk space from a job or from the cache")


class EarlyConverter:
    """Watches a node's trainings. `awaited_bases` returns the base models for which buyers are waiting."""

    def __init__(self, node: Node, resources: Resources, awaited_bases: Callable[[], list[Repository]]) -> None:
        self._compute = node.compute
        self._records = node.records
        self._leases = node.leaser.leases
        self._resources = resources
        self._data = resources.data
        self._awaited_bases = awaited_bases
        self._cores = default_threads()
        self._allowance = DailyAllowance(UNPAID_BYTES_PER_DAY)
        self._handled_jobs = set[JobId]()
        self.preparation: Preparation | None = None

    async def run(self) -> None:
        """Convert one base model after another, until cancelled."""
        while True:
            await next_tick(limits.EARLY_CONVERSION_POLL_S)
            self._handled_jobs &= self._leases.by_job.keys()
            for job, lease in list(self._leases.by_job.items()):
                if lease.announce and traits(lease.announce.kind).has_weights and job not in self._handled_jobs:
                    await supervised(job, self.consider, job)

    async def consider(self, job: JobId) -> None:
        """Convert a job's base model if the node can afford that now. A conversion that fails is not repeated."""
        if not self._has_spare_core() or self._awaited_bases() or self._resources.pause_reason():
            return
        if (record := self._records.get(job)) is None or not record.order:
            return
        order = decode_order(record.order)
        if not isinstance(order, TrainOrder) or order.hub_bytes < limits.EARLY_CONVERSION_MIN_BYTES:
            self._handled_jobs.add(job)
            return
        ram_bytes = min(CONVERSION_MEMORY_MAX_BYTES, 2 * order.hub_bytes)
        if (
            self._data.weights.missing_bytes(order.hub_files)
            or MICRO * main_slot(self._compute.slots).ram_mb < ram_bytes
            or not self._has_disk(limits.METADATA_MAX_BYTES)
        ):
            return
        if (program := await self._records.data_for(record).blobs.view(order.program)) is None:
            return
        self._handled_jobs.add(job)
        if (model := expected_model(order, program)) is None:
            return
        try:
            await self._convert(job, NodeId(record.requester), model)
        except (CyxError, OSError) as error:
            log.info("base_not_converted", model=model.repository, cause=str(error))

    async def _convert(self, job: JobId, buyer: NodeId, model: HubModel) -> None:
        check_allowance(self._allowance)
        self._allowance.spend(limits.PREPARATION_COST_BYTES)
        repository = await self._resources.repositories.find(model, lambda: None)
        if self._data.weights.missing_bytes(repository.files):
            raise TransientError("the training does not use all of its files")
        self.preparation = preparation = _EarlyPreparation(
            self._resources, b"early/" + job, buyer, model, repository, self._allowance, has_disk=self._has_disk
        )
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._give_way, job, repository, nursery.cancel_scope)
                await preparation.convert()
                log.info("base_converted", model=repository.name)
                nursery.cancel_scope.cancel()
        finally:
            self.preparation = None
            preparation.discard()

    async def _give_way(self, job: JobId, repository: Repository, scope: trio.CancelScope) -> None:
        """Cancel the conversion when other work needs its core, unless a buyer already waits for its result."""
        while True:
            await trio.sleep(limits.HOSTING_POLL_S)
            awaited_bases = self._awaited_bases()
            if repository not in awaited_bases and (awaited_bases or not self._has_spare_core()):
                self._handled_jobs.discard(job)
                scope.cancel()

    def _has_spare_core(self) -> bool:
        busy_slots = [slot for slot in self._compute.slots if self._leases.on(slot)]
        return sum(slot.threads if slot.kind == "cpu" else 1 for slot in busy_slots) < self._cores

    def _has_disk(self, count: int) -> bool:
        job_bytes = MICRO * sum(lease.disk_mb for lease in self._leases.by_job.values())
        return self._data.store.unused_bytes() >= count + count // 1_000 + job_bytes + 2 * CHUNK_BYTES  # with hashes
