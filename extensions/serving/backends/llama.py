"""The llama.cpp backend (package `xllamacpp`, extra `llama`), which runs each GGUF model in its own process.

The process has the same sandbox as a training worker. It can read its model's files but not the node's, so neither a
bug in native code nor a crafted file exposes the node's key. Sessions of a loaded model run concurrently. If the
process dies, the likeliest culprit fails, and the other responses continue in a new process.

That culprit is the newest request. The others continue after their last token, for up to two crashes.

An adapter gets a separate process if it differs in NF4, chat template, quantisation or context, has a merged layer, or
does not fit beside the others.

llama.cpp's server assumes that its users trust each other. The node therefore assigns the sequences itself, and turns
off the server's RAM cache.
"""

from __future__ import annotations

import os
import platform
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from hashlib import sha256
from importlib.metadata import version
from importlib.util import find_spec

import msgspec
import structlog
import trio

from ....common.hints import extra_command
from ....common.installer import installed_llama_build
from ....executor.device.class_digest import class_digest
from ....executor.limits import KERNEL_CACHES_MAX, MODEL_FILE_MAX_BYTES, MODEL_RESUMES_MAX
from ....executor.sandbox import landlock
from ....executor.sandbox.sandbox import NO_SANDBOX, SandboxChoice, choose_sandbox
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ....protocol.language_model import ModelFiles, check_manifest, check_task
from ....protocol.tool_text import needs_text_tools, task_with_text_tools
from ..text.grammar import check_schema
from .llama_cpp.connection import Emit, ModelConnection, ProcessLost, start_process
from .llama_cpp.messages import (
    DeviceList,
    MemoryQuery,
    MemoryReport,
    ModelLoaded,
    ModelRequest,
    RequestDone,
    StartServer,
)
from .llama_cpp.options import (
    ANY_GPU,
    BASE_VARIANT,
    GpuDevice,
    LoadOptions,
    MemoryNeed,
    Placement,
    Variant,
    files_digest,
)
from .placement import ModelPlacement

log = structlog.get_logger()


class LlamaSession:
    """Runs one task on a loaded model."""

    def __init__(self, model: LlamaModel, request: ModelRequest) -> None:
        self._model = model
        self._request = request

    async def generate(self, emit: Emit) -> tuple[Generated, ...]:
        """Respond to all prompts concurrently. Raises LocalError if one does not suit the model."""
        task = self._request.task
        count = 1 if task.dimensions else len(task.prompts)
        indices = iter(range(count))
        responses = list[Generated]()
        errors = list[Exception]()
        emit_lock = trio.Lock()

        async def emit_in_turn(chunk: TokensGenerated) -> None:
            async with emit_lock:
                await emit(chunk)

        async def respond() -> None:
            try:
                for index in indices:
                    done = await self._run(self._request_for(index), emit_in_turn if count > 1 else emit)
                    responses.extend(done.responses)
            except Exception as error:  # callers expect the error itself, not a group
                errors.append(error)
                nursery.cancel_scope.cancel()

        # Further prompts do not queue, so that another buyer gets the next free sequence.
        async with trio.open_nursery() as nursery:
            for _ in range(min(count, self._model.placement.sequences)):
                nursery.start_soon(respond)
        if errors:
            raise errors[0]
        responses.sort(key=lambda response: response.prompt_index)
        if [response.prompt_index for response in responses] != list(range(len(task.prompts))):
            raise ExecutionFailed("the model process did not return one response for each prompt")
        return tuple(responses)

    async def check(self, generated: Generated) -> InferenceCheck:
        """Verify a claimed response by replaying it."""
        request = replace(self._request_for(generated.prompt_index), claim=generated)
        verdict = (await self._run(request, _discard)).verdict
        if verdict is None:
            raise ExecutionFailed("the model process returned no verdict")
        return verdict

    async def _run(self, request: ModelRequest, emit: Emit) -> RequestDone:
        """Run a request, with its tools as text if the template rejects them or the order of their results."""
        try:
            return await self._model.run(request, emit)
        except LocalError as error:
            if error.field != "task.turns" or not request.task.uses_tools:
                raise
        task = await trio.to_thread.run_sync(task_with_text_tools, self._request.task, check_schema)
        return await self._model.run(replace(request, task=task, task_with_tools=request.task), emit)

    def _request_for(self, index: int) -> ModelRequest:
        """Return the request for one prompt. Only the first carries the other prompts, to check their lengths."""
        task = self._request.task
        if task.dimensions or index == 0:
            return self._request
        prompts = tuple(prompt if number == index else "" for number, prompt in enumerate(task.prompts))
        return replace(self._request, task=msgspec.structs.replace(task, prompts=prompts), index=index)


class LlamaModel:
    """A GGUF model that stays loaded in its process until `free` is called."""

    def __init__(self, start: Callable[[], Awaitable[ModelConnection]], connection: ModelConnection, name: str) -> None:
        """Wrap the process behind `connection`. `start` launches a replacement when one is needed."""
        self._start = start
        self._connection = connection
        self._name = name
        self._restart_lock = trio.Lock()
        self._session_ends = set[trio.Event]()
        self._freed = False

    @property
    def placement(self) -> Placement:
        """Where the model runs."""
        return self._connection.placement

    @property
    def verifiable(self) -> bool:
        """Whether the sampler hook has passed its test."""
        return self.placement.verifiable

    def prepare(self) -> None:
        """Do nothing, because the process is already running."""

    @asynccontextmanager
    async def session(self, task: InferTask, variant: Variant = BASE_VARIANT) -> AsyncIterator[LlamaSession]:
        """Open a session. Entering raises LocalError if the task or its schema is invalid."""
        check_task(task)
        if task.salt and variant.adapter:  # a cached prompt is valid only for the adapter that has read it
            task = msgspec.structs.replace(task, salt=sha256(repr((variant.adapter, task.salt)).encode()).hexdigest())
        request = ModelRequest(task)
        if task.form or task.uses_tools:
            request = await trio.to_thread.run_sync(self._checked_request, task)
        if self._freed:
            raise ExecutionFailed("the model has been unloaded")
        ended = trio.Event()
        self._session_ends.add(ended)
        try:
            yield LlamaSession(self, replace(request, variant=variant))
        finally:
            self._session_ends.remove(ended)
            ended.set()

    def _checked_request(self, task: InferTask) -> ModelRequest:
        """Keep an invalid schema from the shared process, and put tools into text if the template cannot take them."""
        if task.form:
            check_schema(task.form)
        if task.uses_tools and (not self.placement.tools or needs_text_tools(task)):
            return ModelRequest(task_with_text_tools(task, check_schema), task_with_tools=task)
        return ModelRequest(task)

    async def run(self, request: ModelRequest, emit: Emit) -> RequestDone:
        """Run a request. If another one crashes the process, continue after the last emitted token in a new process."""
        sent_tokens = list(request.sent_tokens)
        resumes_left = MODEL_RESUMES_MAX

        async def emit_and_record(chunk: TokensGenerated) -> None:
            nonlocal resumes_left
            sent_tokens.extend(chunk.tokens)
            if chunk.last or (not chunk.tokens and (chunk.text or chunk.reasoning or chunk.calls)):
                resumes_left = 0
            await emit(chunk)

        while True:
            connection = await self._live_connection()
            try:
                return await connection.run(replace(request, sent_tokens=tuple(sent_tokens)), emit_and_record)
            except ProcessLost as error:
                if error.is_suspect or not resumes_left:
                    raise
                resumes_left -= 1

    async def _live_connection(self) -> ModelConnection:
        async with self._restart_lock:
            if not self._connection.alive:
                log.warning("model_process_replaced", model=self._name)
                await self._connection.close()
                self._connection = await self._start()
            return self._connection

    async def free(self) -> None:
        """End the process once the open sessions are over. Calling this again has no effect."""
        self._freed = True
        with trio.CancelScope(shield=True):
            for ended in tuple(self._session_ends):
                await ended.wait()
            await self._connection.close()


class LlamaInference:
    """Opens sessions of GGUF models. Raises LocalError if `xllamacpp` or the required sandbox is unavailable."""

    def __init__(self, sandbox: SandboxChoice = "auto") -> None:
        # Importing the package would start the GPU's driver in the node's own process.
        if find_spec("xllamacpp") is None:
            raise LocalError("needs xllamacpp", field="backend", fix=extra_command("llama"))
        build = installed_llama_build() or "cpu"
        self.supports_gpu = build != "cpu" or bool(os.environ.get("GGML_BACKEND_PATH"))
        self._build_info = {"package": version("xllamacpp"), "build": build, "machine": platform.machine()}
        self._sandbox = choose_sandbox(sandbox)
        self._kernel_caches = BoundedDict[object, bytes](KERNEL_CACHES_MAX)
        if self.description["sandbox"] == "none":
            log.warning("models_without_sandbox", cause=NO_SANDBOX)

    @property
    def execution_class(self) -> bytes:
        """A digest of the build. Batching changes the rounding, so even one build does not repeat its logits."""
        return class_digest(self._build_info)

    @property
    def description(self) -> dict[str, str]:
        """The inputs of the fingerprint, plus `sandbox` in the terms of `ProcessRunner`."""
        sandbox = "landlock" if self._sandbox == "none" and landlock.version() else self._sandbox
        return {**self._build_info, "sandbox": sandbox}

    async def devices(self, hardware: ModelPlacement | None = None) -> tuple[GpuDevice, ...]:
        """Return the GPUs that llama.cpp finds in the sandbox. Raises ExecutionFailed if it does not start."""
        command = self._command("", 0, 0, LoadOptions(hardware or ModelPlacement(gpu=ANY_GPU)))
        pipe, reply = await start_process(self._sandbox, command, DeviceList)
        await pipe.close()
        return reply.devices

    async def measure(
        self, path: str, contexts: tuple[int, ...], options: LoadOptions, *, embeds: bool
    ) -> tuple[MemoryNeed, ...]:
        """Return a model's memory for each context. Its weights are not read. Raises ExecutionFailed."""
        query = MemoryQuery(contexts, embeds, self.supports_gpu)
        command = replace(self._command(path, max(contexts), 0, options), query=query)
        pipe, report = await start_process(self._sandbox, command, MemoryReport)
        await pipe.close()
        if len(report.needs) != len(contexts):
            raise ExecutionFailed("the model process did not measure each context")
        return report.needs

    @asynccontextmanager
    async def inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[LlamaSession]:
        """Open a session that loads the model on entry and frees it on exit."""
        check_task(task)
        loaded = await self.load(model, options=LoadOptions(sequences=1))
        try:
            async with loaded.session(task) as session:
                yield session
        finally:
            await loaded.free()

    async def load(
        self, model: ModelFiles, size: int = MODEL_FILE_MAX_BYTES, options: LoadOptions | None = None
    ) -> LlamaModel:
        """Load a GGUF model that needs about `size` bytes, including the KV cache of all its sequences.

        Raises LocalError for the manifest of another kind of model, and ExecutionFailed if a file is missing, has the
        wrong digest or fails to load.
        """
        manifest = model.manifest
        check_manifest(manifest)
        if manifest.kind != "gguf":
            raise LocalError(f"is {manifest.kind}", field="model.kind", fix="this backend runs gguf models")
        command = self._command(model.path, manifest.context_length, size, options or LoadOptions())
        paths = command.options.model_files(model.path)
        stamp = ""

        async def start() -> ModelConnection:
            nonlocal stamp
            if not command.options.verified:
                stamp = await trio.to_thread.run_sync(_check_digest, paths, manifest.digest, stamp)
            # The key covers all untrusted input that a process reads before it hands over its kernels.
            key = manifest.digest, command.options.template, _stamp_of(command.files), command.options.hardware.gpu
            cache = self._kernel_caches.get(key, b"")
            pipe, loaded = await start_process(self._sandbox, replace(command, kernel_cache=cache), ModelLoaded)
            if command.caches_kernels:
                self._kernel_caches[key] = cache or loaded.kernel_cache
            return ModelConnection(pipe, loaded.placement)

        return LlamaModel(start, await start(), manifest.name)

    def _command(self, path: str, context: int, size: int, options: LoadOptions) -> StartServer:
        if not options.hardware.gpu:  # a model on the CPU keeps all layers of the sandbox
            options = replace(options, hardware=replace(options.hardware, disabled_layers=()))
        return StartServer(
            path, context, size, options, private_tmp=self._sandbox == "bubblewrap", build=self._build_info["build"]
        )


async def _discard(chunk: TokensGenerated) -> None:
    """Ignore a chunk of a replay."""


def _stamp_of(paths: Sequence[str]) -> str:
    """Return a text that changes when one of the files does. Raises ExecutionFailed."""
    with _file_errors():
        return str([(status.st_ino, status.st_size, status.st_ctime_ns) for status in map(os.stat, paths)])


def _check_digest(paths: Sequence[str], digest: bytes, verified_stamp: str) -> str:
    """Raise ExecutionFailed unless the files have this digest. Return a stamp, which spares reading them again."""
    stamp = _stamp_of(paths)
    with _file_errors():
        if sum(map(os.path.getsize, paths)) > MODEL_FILE_MAX_BYTES:
            raise ExecutionFailed(f"{paths[0]} has more than {MODEL_FILE_MAX_BYTES} bytes")
        if stamp != verified_stamp and (actual := files_digest(paths)) != digest:
            raise ExecutionFailed(f"{paths[0]} does not match the model's manifest: its sha256 is {actual.hex()}")
    return stamp


@contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ExecutionFailed(f"the model file cannot be opened: {error.filename}: {error.strerror}") from None
