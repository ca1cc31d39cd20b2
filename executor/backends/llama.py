"""llama.cpp through the `xllamacpp` package (extra `llama`): models as GGUF files, each in a process of its own.

The process stands behind the same walls as those that train, and can read its file, but not the node's: neither a hole
in native code nor a crafted file reaches the node's key. Where it dies, whoever waits for an answer is told so, and the
next session has another one. Sessions of a loaded model take turns; a session of the backend itself loads, and frees at
its end.
"""

from __future__ import annotations

import platform
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, cast

import structlog
import trio

from ...common.hints import extra_command
from ...protocol.errors import CyxError, ExecutionFailed, LocalError
from ...protocol.inference import InferTask
from ..device.class_digest import class_digest
from ..device.determinism import ENVIRONMENT
from ..limits import (
    MODEL_FILE_MAX_BYTES,
    MODEL_SILENCE_MAX_S,
    WORKER_EXIT_MAX_S,
    WORKER_FORK_MAX_S,
    WORKER_MEMORY_MAX_BYTES,
    WORKER_TIME_MAX_S,
)
from ..text.model import ModelFiles, ModelManifest, check_manifest, check_task
from ..worker import landlock
from ..worker.conversation import WorkerExchange
from ..worker.inference import ProcessInferenceSession
from ..worker.pipes import WorkerPipe
from ..worker.pool import first_frame
from ..worker.sandbox import NO_SANDBOX, SandboxChoice, choose_sandbox, worker_command
from ..worker.wire import LoadModel, Ready, StopTraining
from .llama_library import THREADS

log = structlog.get_logger()
_READ_BYTES = 1 << 20


class LlamaModel:
    """A loaded file, until `free`."""

    def __init__(self, start: Callable[[], Awaitable[WorkerPipe]], pipe: WorkerPipe, manifest: ModelManifest) -> None:
        """`start` makes another process like that of `pipe`."""
        self._start = start
        self._pipe = pipe
        self._manifest = manifest
        self._turn = trio.Lock()
        self._freed = False
        self._left = True
        """Whether the process has let go of the last task."""

    def prepare(self) -> None:
        """It is ready."""

    def session(self, task: InferTask) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """A session, once those before it have ended. Entering raises LocalError for a task that does not fit."""
        return self._session(task)

    @asynccontextmanager
    async def _session(self, task: InferTask) -> AsyncIterator[ProcessInferenceSession]:
        check_task(task)
        async with self._turn:
            if self._freed:
                raise ExecutionFailed("the model has been unloaded")
            pipe = await self._waiting()
            load = LoadModel(self._manifest, b"", b"", task)
            talk = WorkerExchange(pipe, load, silence_max_s=MODEL_SILENCE_MAX_S, time_max_s=WORKER_TIME_MAX_S)
            self._left = False
            try:
                # half a command would make nonsense of the next one
                with trio.CancelScope(shield=True):
                    await talk.load()
                yield ProcessInferenceSession(talk, task)
            finally:
                # who has gone does not wait until the process notices; the next one does
                deadline = trio.current_time() + WORKER_EXIT_MAX_S
                with trio.CancelScope(shield=True, deadline=deadline), suppress(ExecutionFailed):
                    await pipe.send(StopTraining())

    async def _waiting(self) -> WorkerPipe:
        """The process, once it waits for a task; another one where it is dead, or deaf."""
        with trio.move_on_after(WORKER_FORK_MAX_S), suppress(CyxError):
            while not self._left and self._pipe.alive:
                self._left = isinstance(await self._pipe.receive(silence_max_s=WORKER_FORK_MAX_S), Ready)
        if not self._left or not self._pipe.alive:
            log.warning("model_process_replaced", model=self._manifest.name)
            await self._pipe.close()
            self._pipe = await self._start()
            self._left = True
        return self._pipe

    async def free(self) -> None:
        """Give its memory back, once the session that runs has ended. Idempotent."""
        with trio.CancelScope(shield=True):
            async with self._turn:
                self._freed = True
                await self._pipe.close()


class LlamaInference:
    """Makes sessions. Raises LocalError when the package is not installed, or there is no sandbox as demanded."""

    def __init__(self, sandbox: SandboxChoice = "auto") -> None:
        package = _package()
        self._described = {
            "llama": str(package.BUILD_INFO),
            "package": str(package.__version__),
            "machine": platform.machine(),
            "system": str(package.get_system_info()),
            "threads": str(THREADS),
        }
        self._sandbox = choose_sandbox(sandbox)
        if self.description["sandbox"] == "none":
            log.warning("models_without_sandbox", cause=NO_SANDBOX)

    @property
    def execution_class(self) -> bytes:
        """Digest of build, instruction sets and threads."""
        return class_digest(self._described)

    @property
    def description(self) -> dict[str, str]:
        """What the class covers, `device`, and `sandbox` as a ProcessRunner says it."""
        kept = "landlock" if self._sandbox == "none" and landlock.version() else self._sandbox
        return {**self._described, "device": "cpu", "sandbox": kept}

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """A session; the file is loaded when it is entered."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[ProcessInferenceSession]:
        check_task(task)
        loaded = await self.load(model)
        try:
            async with loaded.session(task) as session:
                yield session
        finally:
            await loaded.free()

    async def load(self, model: ModelFiles, size: int = MODEL_FILE_MAX_BYTES) -> LlamaModel:
        """Load a file, which takes `size` bytes at most with the cache of its context. Raises LocalError for a manifest
        that is not of one, ExecutionFailed when it is not here, is another one, or does not load."""
        check_manifest(model.manifest)
        if model.manifest.kind != "gguf":
            raise LocalError(f"is {model.manifest.kind}", field="model.kind", fix="this backend runs gguf models")
        start = partial(self._start, model, size)
        return LlamaModel(start, await start(), model.manifest)

    async def _start(self, model: ModelFiles, size: int) -> WorkerPipe:
        path = model.path
        manifest = model.manifest
        await trio.to_thread.run_sync(digest_matches, Path(path), manifest.digest)
        # beside the file, llama.cpp may hold its weights in another order
        arguments = [path, str(manifest.context_length), str(2 * size + WORKER_MEMORY_MAX_BYTES)]
        module = "cyxnode.executor.backends.llama_process"
        command = worker_command(self._sandbox, arguments, ENVIRONMENT, gpu=False, module=module, file=path)
        pipe = WorkerPipe.start(*command)
        await first_frame(pipe, within_s=MODEL_SILENCE_MAX_S)
        pipe.give(())
        return pipe


def digest_matches(path: Path, digest: bytes) -> None:
    """Raises ExecutionFailed unless the file is there and has this sha256."""
    try:
        if path.stat().st_size > MODEL_FILE_MAX_BYTES:
            raise ExecutionFailed(f"{path} has more than {MODEL_FILE_MAX_BYTES} bytes")
        hasher = sha256()
        with path.open("rb") as file:
            while part := file.read(_READ_BYTES):
                hasher.update(part)
    except OSError as error:
        raise ExecutionFailed(f"the model file cannot be opened: {path}: {error.strerror}") from None
    if hasher.digest() != digest:
        raise ExecutionFailed(f"{path} does not match the model's manifest: its sha256 is {hasher.hexdigest()}")


def _package() -> Any:
    try:
        import xllamacpp
    except ImportError:
        raise LocalError("needs xllamacpp", field="backend", fix=extra_command("llama")) from None
    return cast(Any, xllamacpp)
