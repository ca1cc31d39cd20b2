"""The messages between a node and a model process. Requests run concurrently, so each message carries a request id."""

from __future__ import annotations

from dataclasses import dataclass

from .....executor.sandbox.wire import WorkerFailure
from .....protocol.inference import Generated, InferenceCheck, InferTask, Tokens, TokensGenerated
from .options import BASE_VARIANT, GpuDevice, LoadOptions, MemoryNeed, Placement, Variant


@dataclass(frozen=True, slots=True)
class MemoryQuery:
    """Asks for the memory that a model needs with each of `contexts`."""

    contexts: tuple[int, ...]
    embeds: bool
    for_gpu: bool


@dataclass(frozen=True, slots=True)
class MemoryReport:
    needs: tuple[MemoryNeed, ...]


@dataclass(frozen=True, slots=True)
class StartServer:
    """The first command. It gets `ModelLoaded`, a `MemoryReport` for a `query`, or a `DeviceList` for no `path`."""

    path: str
    context: int
    size: int  # the estimated bytes of weights, buffers and all sequences
    options: LoadOptions
    private_tmp: bool
    build: str = "cpu"
    query: MemoryQuery | None = None
    kernel_cache: bytes = b""  # from an earlier `ModelLoaded`

    @property
    def caches_kernels(self) -> bool:
        """Whether the process has a GPU, and a private folder for its driver's cache."""
        return bool(self.options.hardware.gpu) and self.private_tmp

    @property
    def files(self) -> tuple[str, ...]:
        """The files that the process may read."""
        return (*self.options.model_files(self.path), *self.options.adapters)


@dataclass(frozen=True, slots=True)
class ModelLoaded:
    placement: Placement
    kernel_cache: bytes = b""  # see `kernel_cache.py`; empty if there is no new one


@dataclass(frozen=True, slots=True)
class DeviceList:
    devices: tuple[GpuDevice, ...]


@dataclass(frozen=True, slots=True)
class ModelRequest:
    """Asks for the response to one prompt, for the embeddings of all prompts, or for the verdict on `claim`."""

    task: InferTask
    index: int = 0
    claim: Generated | None = None
    sent_tokens: Tokens = ()  # the start of the response, which a crashed process has already streamed
    task_with_tools: InferTask | None = None  # the original task, if `task` describes its tools in text
    variant: Variant = BASE_VARIANT


@dataclass(frozen=True, slots=True)
class RunRequest:
    request_id: int
    sequence: int
    request: ModelRequest


@dataclass(frozen=True, slots=True)
class CancelRequest:
    request_id: int


@dataclass(frozen=True, slots=True)
class RequestChunk:
    request_id: int
    chunk: TokensGenerated


@dataclass(frozen=True, slots=True)
class RequestDone:
    request_id: int
    responses: tuple[Generated, ...] = ()
    verdict: InferenceCheck | None = None
    failure: WorkerFailure | None = None


COMMANDS = {kind.__name__: kind for kind in (StartServer, RunRequest, CancelRequest)}
REPORTS = {
    kind.__name__: kind for kind in (ModelLoaded, DeviceList, MemoryReport, RequestChunk, RequestDone, WorkerFailure)
}
