"""Lets one node download a model's adapter, and its local base model, from this process."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from secrets import token_bytes

from ....prepare.finetuning.base_files import changed_error
from ....protocol.messages.hosting import HostStatus, adapter_job
from ....protocol.ports.machine import Store
from ....protocol.units import NodeId
from ....scheduler.buyer.service import BuyerService
from .providers import HostedModel


@asynccontextmanager
async def sharing_uploads(
    service: BuyerService, node: NodeId, model: HostedModel, until_ms: int, probe: Callable[[], Awaitable[HostStatus]]
) -> AsyncIterator[None]:
    """Share a stored model's files with one node. `probe` asks that node for its status, and starts nothing.

    A local base may have many gigabytes. It is copied into the blob store only if the node is willing to serve it and
    lacks it, and the copy is deleted when the context ends.
    """
    data = service.purchases.records.data
    cids = [*model.base_paths, *([model.source.adapter.weights] if model.source.adapter else ())]
    with ExitStack() as stack:
        if model.base_paths:
            pin = token_bytes(16)  # Several requests may share a base at the same time.
            data.store.pin(pin, model.base_paths)
            stack.callback(data.store.room)  # It deletes what has expired.
            stack.callback(data.store.pin, pin, ())
            for cid in model.base_paths:
                stack.callback(data.store.expire, cid, 0)
            status = await probe()
            if status.offer is None and not (status.state == "available" and status.done_bytes == status.total_bytes):
                await _store_base(data.store, model.base_paths)
        for cid in cids:
            job = adapter_job(node, cid)
            data.grant(cid, {node}, job=job, until_ms=until_ms)
            service.adapter_uploads.append(job)
            stack.callback(service.adapter_uploads.remove, job)
        yield


async def _store_base(store: Store, paths: Mapping[str, Path]) -> None:
    """Copy a base model into the blob store, where the caller has pinned it. Raises LocalError."""
    for cid, path in paths.items():
        try:
            is_stored = store.size(cid) is not None or await store.put(path, until_ms=0) == cid
        except OSError:
            is_stored = False
        if not is_stored:
            raise changed_error(path)
