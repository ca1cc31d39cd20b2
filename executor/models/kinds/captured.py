"""Captured PyTorch models, which run in a sandboxed worker."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from hashlib import sha256

import trio

from ....protocol.envelope.cid import cid_of
from ....protocol.errors import ExecutionFailed
from ....protocol.inference import InferTask
from ....protocol.limits.shared import STATE_MAX_BYTES
from ....protocol.ports.compute import InferenceSession
from ...data.tokens import encode_prompt
from ...text.model import ModelFiles, ModelManifest
from ...text.writing import encode_prompts
from ..adding import ModelDraft, checked_record
from ..record import RegisteredModel
from ..sources import AvailableModel, ModelHandle, TorchRunner, stat_files


def draft_torch(name: str, program: bytes, weights: bytes, price: int = 0) -> ModelDraft:
    """A captured model of text, and all its tensors as safetensors. `price`: micro-CYX for 1,000 tokens. Raises
    LocalError with field and fix."""
    from ...text.decoder import check_model, check_text_program  # loads torch, which a node must not

    _, context = check_text_program(program)
    manifest = ModelManifest(
        name=name,
        kind="torch",
        digest=sha256(weights).digest(),
        program_cid=cid_of(program),
        weights_cid=cid_of(weights),
        tokenizer="bytes",
        quantisation="float32",
        context_length=context,
    )
    check_model(ModelFiles(manifest, program, weights))
    return ModelDraft(checked_record(manifest, price), program, weights)


class TorchSource:
    """Graphs and weights, kept as bytes; each session hands them to a fresh sandboxed worker."""

    def __init__(self, runner: TorchRunner) -> None:
        self._runner = runner

    async def look(self, registered: RegisteredModel) -> AvailableModel:
        """Both files are there and of a size that a worker takes."""
        sizes, stamp = stat_files(registered.files, STATE_MAX_BYTES)
        return AvailableModel(self._runner.execution_class, sum(sizes), stamp)

    async def load(self, registered: RegisteredModel) -> ModelHandle:
        """Read the files, compare their digests, and have a warm worker: to start one takes longer than to answer."""
        files = await trio.to_thread.run_sync(read_torch, registered)
        await self._runner.hold()
        return TorchLoaded(self._runner, files)


def read_torch(registered: RegisteredModel) -> ModelFiles:
    """The files of a torch model. Raises ExecutionFailed when they are not those of the manifest."""
    manifest = registered.record.manifest
    try:
        program, weights = registered.program_path.read_bytes(), registered.weights_path.read_bytes()
    except OSError as error:
        raise ExecutionFailed(f"the model file cannot be opened: {error.filename}: {error.strerror}") from None
    if sha256(weights).digest() != manifest.digest:
        raise ExecutionFailed(
            f"{registered.weights_path} does not match the model's manifest (fix: add the model again)"
        )
    if cid_of(program) != manifest.program_cid:
        raise ExecutionFailed(
            f"{registered.program_path} does not match the model's manifest (fix: add the model again)"
        )
    return ModelFiles(manifest, program, weights)


class TorchLoaded:
    """Bytes of one model. The runner is held until it is freed."""

    def __init__(self, runner: TorchRunner, files: ModelFiles) -> None:
        self._runner = runner
        self._files = files

    def prepare(self) -> None:
        """Start the worker that will be needed."""
        self._runner.prepare()

    def session(self, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]:
        """A session in a worker of its own."""
        return self._session(task)

    @asynccontextmanager
    async def _session(self, task: InferTask) -> AsyncIterator[InferenceSession]:
        # what does not fit need not cost a worker
        encode_prompts(task, encode_prompt, self._files.manifest.context_length)
        async with self._runner.inference_session(self._files, task) as session:
            yield session

    async def free(self) -> None:
        """Forget the bytes; open sessions have them still."""
        self._runner.release()
        await trio.lowlevel.checkpoint()
