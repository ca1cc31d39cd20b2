"""What the back ends have in common whose models another program serves."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import msgspec
import trio

from ....protocol.errors import TransientError
from ....protocol.inference import InferTask
from ....protocol.ports.compute import InferenceSession
from ...text.model import Inference, ModelFiles
from ...text.vectors import check_dimensions
from ..record import RegisteredModel

Open = Callable[[str], AbstractAsyncContextManager[Inference]]  # connects to the server at a URL


class ServerLoaded:
    """A model that its server keeps, for as long as that pleases."""

    def __init__(self, registered: RegisteredModel, open_backend: Open, execution_class: bytes | None) -> None:
        """`execution_class` is the one that was offered, if that depends on the server's version."""
        self._registered = registered
        self._open = open_backend
        self._class = execution_class

    def prepare(self) -> None:
        """The server has it."""

    def session(self, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]:
        """A session on a connection of its own."""
        return self._session(task)

    @asynccontextmanager
    async def _session(self, task: InferTask) -> AsyncIterator[InferenceSession]:
        record = self._registered.record
        check_dimensions(task, record.dimensions)
        files = ModelFiles(msgspec.structs.replace(record.manifest, name=record.server_model))
        async with self._open(record.server) as backend:
            if self._class not in (None, backend.execution_class):
                raise TransientError(f"the version of the model server at {record.server} has changed")
            async with backend.inference_session(files, task) as session:
                yield session

    async def free(self) -> None:
        """The server does that by itself: others may use the model."""
        await trio.lowlevel.checkpoint()
