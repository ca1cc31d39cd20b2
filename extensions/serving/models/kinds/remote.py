"""The model handle shared by the back ends whose models run in an external server."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import msgspec
import trio

from .....protocol.errors import TransientError
from .....protocol.inference import InferTask
from .....protocol.language_model import Inference, ModelFiles
from .....protocol.ports.compute import InferenceSession
from ...text.vectors import check_dimensions
from ..record import RegisteredModel

OpenBackend = Callable[[str], AbstractAsyncContextManager[Inference]]  # connects to the server at a URL


class ServerLoaded:
    """A handle for a model that an external server loads and unloads as it sees fit."""

    def __init__(self, registered: RegisteredModel, open_backend: OpenBackend, execution_class: bytes | None) -> None:
        """`execution_class` is the advertised fingerprint, which the server must still have, or None to skip that
        check.
        """
        self._registered = registered
        self._open = open_backend
        self._execution_class = execution_class

    def prepare(self) -> None:
        """Do nothing, because the server manages the model."""

    @asynccontextmanager
    async def session(self, task: InferTask) -> AsyncIterator[InferenceSession]:
        """Open a session with its own connection to the server."""
        record = self._registered.record
        check_dimensions(task, record.dimensions)
        files = ModelFiles(msgspec.structs.replace(record.manifest, name=record.server_model))
        async with self._open(record.server) as backend:
            if self._execution_class not in (None, backend.execution_class):
                raise TransientError(f"the version of the model server at {record.server} has changed")
            async with backend.inference_session(files, task) as session:
                yield session

    async def free(self) -> None:
        """Leave unloading to the server, whose other clients may be using the model."""
        await trio.lowlevel.checkpoint()
