"""Captured PyTorch models, which run in a sandboxed worker."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256

import trio

from .....executor.data.tokens import encode_prompt
from .....protocol.envelope.cid import cid_of
from .....protocol.errors import ExecutionFailed
from .....protocol.inference import InferTask
from .....protocol.language_model import ModelFiles, ModelManifest
from .....protocol.limits.shared import STATE_MAX_BYTES
from .....protocol.ports.compute import InferenceSession
from ...backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from ...text.engine_names import TORCH_ENGINE
from ...text.writing import encode_prompts
from ..adding import ModelDraft, checked_record
from ..record import RegisteredModel
from ..sources import AvailableModel, ModelHandle, TorchRunner, stat_files


def draft_torch(name: str, program: bytes, weights: bytes, price: int = 0) -> ModelDraft:
    """Build the draft of a captured language model from its graph and its weights as safetensors.

    `price` is in micro-CYX per 1,000 tokens. Raises LocalError if the model is invalid.
    """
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
    """Loads captured models as bytes, which each session hands to a fresh sandboxed worker."""

    def __init__(self, runner: TorchRunner) -> None:
        self._runner = runner

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the graph and the weights exist and are within a worker's size limit."""
        sizes, stamp = stat_files(registered.files, STATE_MAX_BYTES)
        return AvailableModel(self._runner.execution_class, sum(sizes), stamp, engine=TORCH_ENGINE)

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> ModelHandle:
        """Read and verify the files, and keep a worker ready, since starting one takes longer than a response."""
        files = await trio.to_thread.run_sync(read_torch, registered)
        await self._runner.hold()
        return TorchLoaded(self._runner, files)


def read_torch(registered: RegisteredModel) -> ModelFiles:
    """Read a torch model's files. Raises ExecutionFailed if they are missing or do not match the manifest."""
    manifest = registered.record.manifest
    try:
        program = registered.program_path.read_bytes()
        weights = registered.weights_path.read_bytes()
    except OSError as error:
        raise ExecutionFailed(f"the model file cannot be opened: {error.filename}: {error.strerror}") from None
    if sha256(weights).digest() != manifest.digest:
        raise ExecutionFailed(
            f"{registered.weights_path} does not match the model's manifest", fix="add the model again"
        )
    if cid_of(program) != manifest.program_cid:
        raise ExecutionFailed(
            f"{registered.program_path} does not match the model's manifest", fix="add the model again"
        )
    return ModelFiles(manifest, program, weights)


class TorchLoaded:
    """A captured model's files in memory. It holds the runner until it is freed."""

    def __init__(self, runner: TorchRunner, files: ModelFiles) -> None:
        self._runner = runner
        self._files = files

    def prepare(self) -> None:
        """Start a worker process for the upcoming session."""
        self._runner.prepare()

    @asynccontextmanager
    async def session(self, task: InferTask) -> AsyncIterator[InferenceSession]:
        """Open a session in its own worker process."""
        # Reject prompts that are too long before using up a worker.
        encode_prompts(task, encode_prompt, self._files.manifest.context_length)
        async with self._runner.inference_session(self._files, task) as session:
            yield session

    async def free(self) -> None:
        """Release the runner. Open sessions keep their own reference to the files."""
        self._runner.release()
        await trio.lowlevel.checkpoint()
