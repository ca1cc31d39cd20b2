"""`/v1/batches` and below, as OpenAI's clients use it."""

from __future__ import annotations

from functools import partial

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import Response

from ..auth.keys import Key
from ..dialects.fields import Body
from ..dialects.reply import written
from ..files.record_store import paged
from .batch import Endpoint, new_batch
from .runner import BatchRunner


class BatchFields(msgspec.Struct, kw_only=True):
    """A request to create a batch."""

    input_file_id: str
    endpoint: Endpoint
    metadata: dict[str, str] | None = None


BATCH = Body(BatchFields, {"completion_window": ("24h",)}, harmless={"output_expires_after"})


async def create_batch(clerk: BatchRunner, request: Request) -> Response:
    """Create a batch from an uploaded file of requests."""
    key: Key = request.scope["key"]
    asked = await BATCH.read(request)
    files = clerk.files(key)
    file = files.records.get(asked.input_file_id)
    batch = await trio.to_thread.run_sync(partial(new_batch, files, file, asked.endpoint, asked.metadata))
    clerk.batches(key).add(batch)
    clerk.begin(key, batch)
    return written(batch)


async def list_batches(clerk: BatchRunner, request: Request) -> Response:
    """List batches, newest first."""
    return paged(clerk.batches(request.scope["key"]).all(), request)


async def show_batch(clerk: BatchRunner, request: Request) -> Response:
    """Get a batch and its progress."""
    return written(clerk.batches(request.scope["key"]).get(request.path_params["name"]))


async def cancel_batch(clerk: BatchRunner, request: Request) -> Response:
    """Cancel a batch. Responses that are already complete are kept."""
    key: Key = request.scope["key"]
    return written(clerk.cancel(key, clerk.batches(key).get(request.path_params["name"])))
