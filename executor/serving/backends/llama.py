"""The llama.cpp backend (package `xllamacpp`, extra `llama`), which runs each GGUF model in its own process.

The process has the same sandbox as a training worker. It can read its model file but not the node's files, so neither a
bug in native code nor a crafted file exposes the node's key. If it dies, the pending request fails and the next session
starts a new process. Sessions of a loaded model run one at a time. A session opened directly on the backend loads the
model and frees it afterwards.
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

from ....common.hints import extra_command
from ....protocol.errors import CyxError, ExecutionFailed, LocalError
from ....protocol.inference import InferTask
from ...device.class_digest import class_digest
from ...device.determinism import ENVIRONMENT
from ...limits import (
    MODEL_FILE_MAX_BYTES,
    MODEL_SILENCE_MAX_S,
    WORKER_EXIT_TIMEOUT_S,
    WORKER_FORK_TIMEOUT_S,
    WORKER_MEMORY_MAX_BYTES,
    WORKER_TIME_MAX_S,
)
from ...text.model import ModelFiles, ModelManifest, check_manifest, check_task
from ...worker import landlock
from ...worker.conversation import WorkerExchange
from ...worker.inference import ProcessInferenceSession
from ...worker.pipes import WorkerPipe
from ...worker.pool import first_frame
from ...worker.sandbox import NO_SANDBOX, SandboxChoice, choose_sandbox, worker_command
from ...worker.wire import LoadModel, Ready, StopTraining
from .llama_cpp.options import LoadOptions
from .llama_library import THREADS

log = structlog.get_logger()
_READ_BYTES = 1 << 20


class LlamaModel:
    """A GGUF model that stays loaded in its process until `free` is called."""

    def __init__(self, start: Callable[[], Awaitable[WorkerPipe]], pipe: WorkerPipe, manifest: ModelManifest) -> None:
        """Wrap the process behind `pipe`. `start` launches a replacement when one is needed."""
        self._start = start
        self._pipe = pipe
        self._manifest = manifest
        self._lock = trio.Lock()
        self._freed = False
        self._is_idle = True
        """Whether the process has finished with the last task."""

    def prepare(self) -> None:
        """Do nothing, because the process is already running."""

    def session(self, task: InferTask) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """Open a session once all earlier ones have ended. Entering raises LocalError if the task does not fit."""
        return self._session(task)

    @asynccontextmanager
    async def _session(self, task: InferTask) -> AsyncIterator[ProcessInferenceSession]:
        check_task(task)
        async with self._lock:
            if self._freed:
                raise ExecutionFailed("the model has been unloaded")
            pipe = await self._ready_pipe()
            load = LoadModel(self._manifest, b"", b"", task)
            exchange = WorkerExchange(pipe, load, silence_max_s=MODEL_SILENCE_MAX_S, time_max_s=WORKER_TIME_MAX_S)
            self._is_idle = False
            try:
                # A partly sent command would corrupt the next one.
                with trio.CancelScope(shield=True):
                    await exchange.load()
                yield ProcessInferenceSession(exchange, task)
            finally:
                # Do not wait for the process to acknowledge the stop; the next session does that.
                deadline = trio.current_time() + WORKER_EXIT_TIMEOUT_S
                with trio.CancelScope(shield=True, deadline=deadline), suppress(ExecutionFailed):
                    await pipe.send(StopTraining())

    async def _ready_pipe(self) -> WorkerPipe:
        """Wait until the process is ready for a task and return its pipe. Replace it if it is dead or unresponsive."""
        with trio.move_on_after(WORKER_FORK_TIMEOUT_S), suppress(CyxError):
            while not self._is_idle and self._pipe.alive:
                self._is_idle = isinstance(await self._pipe.receive(silence_max_s=WORKER_FORK_TIMEOUT_S), Ready)
        if not self._is_idle or not self._pipe.alive:
            log.warning("model_process_replaced", model=self._manifest.name)
            await self._pipe.close()
            self._pipe = await self._start()
            self._is_idle = True
        return self._pipe

    async def free(self) -> None:
        """End the process once the running session is over. Calling this again has no effect."""
        with trio.CancelScope(shield=True):
            async with self._lock:
                self._freed = True
                await self._pipe.close()


class LlamaInference:
    """Opens sessions of GGUF models. Raises LocalError if `xllamacpp` or the required sandbox is unavailable."""

    def __init__(self, sandbox: SandboxChoice = "auto") -> None:
        package = _import_xllamacpp()
        self._build_info = {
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
        """The hardware fingerprint: a digest of the build, the CPU instruction sets and the thread count."""
        return class_digest(self._build_info)

    @property
    def description(self) -> dict[str, str]:
        """The inputs of the fingerprint, plus `device` and `sandbox` in the terms of `ProcessRunner`."""
        sandbox = "landlock" if self._sandbox == "none" and landlock.version() else self._sandbox
        return {**self._build_info, "device": "cpu", "sandbox": sandbox}

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[ProcessInferenceSession]:
        """Open a session that loads the model on entry and frees it on exit."""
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

    async def load(
        self, model: ModelFiles, size: int = MODEL_FILE_MAX_BYTES, options: LoadOptions | None = None
    ) -> LlamaModel:
        """Load a GGUF model that needs at most `size` bytes, including its KV cache.

        Raises LocalError for the manifest of another kind of model, and ExecutionFailed if the file is missing, has the
        wrong digest or fails to load.
        """
        check_manifest(model.manifest)
        if model.manifest.kind != "gguf":
            raise LocalError(f"is {model.manifest.kind}", field="model.kind", fix="this backend runs gguf models")
        start = partial(self._start, model, size)
        return LlamaModel(start, await start(), model.manifest)

    async def _start(self, model: ModelFiles, size: int) -> WorkerPipe:
        path = model.path
        manifest = model.manifest
        await trio.to_thread.run_sync(check_digest, Path(path), manifest.digest)
        # llama.cpp may keep a repacked copy of the weights in addition to the file.
        arguments = [path, str(manifest.context_length), str(2 * size + WORKER_MEMORY_MAX_BYTES)]
        module = "cyxnode.executor.serving.backends.llama_process"
        command = worker_command(self._sandbox, arguments, ENVIRONMENT, gpu=False, module=module, file=path)
        pipe = WorkerPipe.start(*command)
        await first_frame(pipe, within_s=MODEL_SILENCE_MAX_S)
        pipe.send_files(())
        return pipe


def check_digest(path: Path, digest: bytes) -> None:
    """Raise ExecutionFailed unless the file exists and has this SHA-256."""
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


def _import_xllamacpp() -> Any:
    try:
        import xllamacpp
    except ImportError:
        raise LocalError("needs xllamacpp", field="backend", fix=extra_command("llama")) from None
    return cast(Any, xllamacpp)
