"""Runs a batch's forward and backward pass as one CUDA graph, which is bitwise equal to thousands of launches.

There is a graph for each batch shape and capacity of its loss, so accumulation and ranks can combine them freely.
Adding gradients up, clipping, the optimizer and hashing take a few launches each, and stay outside.

The graphs share one memory pool. A new shape has its eager run in that pool too, so the graphs stay. They are released
before an evaluation and before the largest batch so far, and captured again when they are next needed.

A worker launches the kernels individually, and logs why, if:

- the first replay's result differs from that of an ordinary run;
- an operator such as `cumprod` waits for the host;
- memory is short, or the job evaluates every few batches;
- a batch takes over a second, because the owner's pause cannot interrupt a replay.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any

import torch
from torch import Tensor

from ...common.gpu_memory import lacks_gpu_memory
from ...protocol.causes import headline_of
from ..device.notices import Notice, Notify, ignore_notice
from ..device.transfers import transfers_for
from ..kernels.device import DeviceKernels
from ..program.draws import RandomStream
from ..program.interruption import INTERRUPTION, Interrupted
from ..program.labelled_tokens import UploadedBatch
from .model import TORCH_ERRORS, Model, State
from .packing import copies, copy_into, packed_copies

Result = tuple[dict[str, Tensor], dict[str, Tensor]]
"""The return value of `Model.attempt`: the outputs, then the gradients and buffers."""
REPLAY_MISMATCH = "a replay gave other bits than the eager run"
STEPS_MIN = 4  # capturing does not pay off for fewer steps
BATCH_MAX_MS = 1_000.0
"""Slower batches run eagerly: their launch overhead is negligible, and a pause cannot interrupt a replay."""
QUEUED_MS = 250.0  # the host waits for replays that it launched this much device time ago
SHAPES_MAX = 32
CAPTURES_PER_SHAPE = 8  # always allowed
REPLAYS_PER_CAPTURE = 4  # replays required for each further capture
GRADIENT_COPIES = 3  # outside the pool: the graphs' output, the accumulated sum, and its clipped or flat copy
SEGMENTS_BYTES = 32 * 1024**2  # a pool has partly used segments of its own
DRIVER_BYTES = 256 * 1024**2  # left free for the driver, which keeps the graphs in the GPU's memory


class _EagerFallback(Exception):
    """Raised, with the reason, when the job must fall back to eager execution."""


@dataclass(frozen=True, slots=True)
class _Shape:
    """A batch shape with its fixed input tensors, and the time of an eager run."""

    inputs: dict[str, Tensor]
    share: float | None
    eager_ms: float
    loss_tokens: int

    @property
    def size(self) -> tuple[int, int]:
        """A sort key that orders shapes by their memory use."""
        return sum(map(torch.numel, self.inputs.values())), self.loss_tokens


@dataclass(frozen=True, slots=True)
class _EagerRun:
    """The outcome of a shape's first batch, which its graph must reproduce."""

    digest: bytes
    rng_position: int
    duration_ms: float


@dataclass(frozen=True, slots=True)
class _Graph:
    """A captured graph. Its `outputs` and `buffers` are in the shared pool, where any replay may overwrite them."""

    graph: torch.cuda.CUDAGraph
    outputs: dict[str, Tensor]
    buffers: dict[str, Tensor]
    random_words: int


class BatchGraphs:
    """Runs `Model.attempt` through CUDA graphs, within `memory_bytes` or the eager peak, whichever is larger.

    Each shape first runs eagerly, and its graph is used only if a replay of that batch is bitwise equal. If any shape
    fails this check, cannot be captured, or takes too much time or memory, all further batches run eagerly.
    """

    def __init__(self, model: Model, kernels: DeviceKernels, memory_bytes: int, notify: Notify = ignore_notice) -> None:
        self._notify = notify
        self._model = model
        self._kernels = kernels
        self._device = kernels.device
        self._memory_bytes = max(memory_bytes, torch.cuda.max_memory_reserved(self._device)) + SEGMENTS_BYTES
        self.fallback_reason = ""
        self.has_mismatch = False  # whether a replay has differed from the eager run
        self.captures = self.replays = 0
        self._weights = [f"w.{name}" for name in model.names]
        self._addresses: list[int] = []
        self._state: State = {}  # the state whose weights are at `_addresses`
        self._shapes: dict[object, _Shape] = {}
        self._slow: set[object] = set()
        self._graphs: dict[object, _Graph] = {}
        self._buffers: dict[str, Tensor] = {}
        self._gradients: dict[str, Tensor] = {}
        self._origin = torch.empty(3, dtype=torch.int64, device=self._device)  # see `RandomStream.origin`
        self._failed_pool: Any = None
        self._queued_ms = 0.0
        self._last_event = None

    def attempt(self, state: State, batch: Mapping[str, Tensor], rng: RandomStream, share: float | None) -> Result:
        """Compute a batch like `Model.attempt`. The next call may overwrite the returned gradients."""
        if not self.fallback_reason:
            key = share, self._model.loss_capacities(batch), *(column.shape for column in batch.values())
            rng_position = rng.position
            if (addresses := [state[name].data_ptr() for name in self._weights]) != self._addresses:
                self.release()
                self._addresses = addresses
                self._state = state
            try:
                if key not in self._shapes:
                    return self._first_attempt(key, state, batch, rng, share)
                return self._replay(key, state, batch, rng)
            except (_EagerFallback, RuntimeError) as reason:
                if not (isinstance(reason, _EagerFallback) or lacks_gpu_memory(reason)):
                    raise
                self._fall_back(str(reason))
            self.close()  # not in the handler: its traceback holds tensors of the pool
            rng.seek(rng_position)
        return self._model.attempt(state, batch, rng, share)

    def _fall_back(self, reason: str) -> None:
        self.fallback_reason = reason
        self._notify(Notice("CUDA graphs are off", reason, is_warning=self.has_mismatch))

    def release(self) -> None:
        """Destroy the captured graphs and free their memory pool."""
        if self._graphs:
            torch.cuda.synchronize(self._device)
            self._graphs.clear()
            _empty_cache()

    def finish(self) -> None:
        """Close the graphs, and run one eager batch to reserve its memory again.

        Jurors may ask for replays much later, by which time another program could have taken that memory.
        """
        shape = self._shapes[self._largest_shape_key()] if self._shapes else None
        state = self._state
        self.close()
        if shape is not None and not INTERRUPTION.requested:
            try:
                self._model.attempt(state, shape.inputs, RandomStream("step"), shape.share)
            except RuntimeError as error:
                if not lacks_gpu_memory(error):
                    raise

    def _largest_shape_key(self) -> object:
        return max(self._shapes, key=lambda key: self._shapes[key].size)

    def close(self) -> None:
        """Free the graphs and their static tensors."""
        had_graphs = bool(self._shapes)
        self.release()
        self._shapes = {}
        self._buffers = {}
        self._gradients = {}
        self._state = {}
        if had_graphs:
            _empty_cache()
        pool = self._failed_pool
        self._failed_pool = None
        # PyTorch 2.13 keeps the pool of a failed capture
        if pool is not None and torch.cuda.memory_snapshot(pool):  # type: ignore[no-untyped-call]
            torch._C._cuda_releasePool(self._device.index, pool)
            _empty_cache()

    def _first_attempt(
        self, key: object, state: State, batch: Mapping[str, Tensor], rng: RandomStream, share: float | None
    ) -> Result:
        """Run a new shape eagerly, then capture and check its graph.

        The eager run also creates the library handles, plans and cached tensors that cannot be created during a
        capture.
        """
        if (eager_run := self._run_in_pool(state, batch, rng.fork(), share)) is not None:
            return self._add_shape(key, state, batch, rng, share, eager_run)
        self.release()
        _empty_cache()
        replay_rng = rng.fork()
        allocated = torch.cuda.memory_allocated(self._device)
        start_event = _recorded_event()
        result = self._model.attempt(state, batch, rng, share)
        end_event = _recorded_event()
        end_event.synchronize()
        eager_ms = start_event.elapsed_time(end_event)
        if eager_ms > BATCH_MAX_MS and key not in self._slow:
            self._slow.add(key)  # loading kernels may have taken the time
            return result
        if reason := self._reason_not_to_capture(eager_ms, allocated, state):
            self._fall_back(reason)
            self.close()
            return result
        eager_run = _EagerRun(self._digest(result), rng.position, eager_ms)
        del result
        return self._add_shape(key, state, batch, replay_rng, share, eager_run)

    def _run_in_pool(
        self, state: State, batch: Mapping[str, Tensor], rng: RandomStream, share: float | None
    ) -> _EagerRun | None:
        """Run a batch eagerly in the free blocks of the graphs' pool. After None, the graphs must be released."""
        if not self._graphs or len(self._shapes) == SHAPES_MAX:
            return None
        if sum(map(torch.numel, batch.values())) > self._shapes[self._largest_shape_key()].size[0]:
            return None  # It would not fit into the pool's blocks.
        pool = next(iter(self._graphs.values())).graph.pool()
        _empty_cache()
        addresses = _allocated_addresses(pool)
        try:
            with _allocating_from(pool, self._device):
                start_event = _recorded_event()
                result = self._model.attempt(state, batch, rng, share)
                end_event = _recorded_event()
        except RuntimeError as error:
            if not lacks_gpu_memory(error):
                raise
            return None
        eager_run = _EagerRun(self._digest(result), rng.position, start_event.elapsed_time(end_event))
        del result
        _empty_cache()
        if not _allocated_addresses(pool) <= addresses:
            return None  # The run has cached a tensor in memory that a replay may overwrite.
        fits = torch.cuda.memory_reserved(self._device) + SEGMENTS_BYTES <= self._memory_bytes
        return eager_run if fits and eager_run.duration_ms <= BATCH_MAX_MS else None

    def _add_shape(
        self,
        key: object,
        state: State,
        batch: Mapping[str, Tensor],
        rng: RandomStream,
        share: float | None,
        eager_run: _EagerRun,
    ) -> Result:
        """Capture a shape's graph, and return the result of a replay if it equals that of the eager run."""
        _empty_cache()  # or the tensors below would keep large cached segments alive
        inputs = dict(zip(batch, copies(list(batch.values())), strict=True))
        if isinstance(batch, UploadedBatch):  # all batches of this key have the capacities of the first
            inputs = UploadedBatch(inputs, batch.host_columns)
        self._shapes[key] = _Shape(inputs, share, eager_run.duration_ms, sum(self._model.loss_capacities(batch)))
        if not self._gradients:
            self._gradients = {f"g{name[1:]}": torch.empty_like(state[name]) for name in self._weights}
            self._buffers = {f"b.{name}": torch.empty_like(state[f"b.{name}"]) for name in self._model.buffers}
        result = self._replay(key, state, batch, rng)
        if self._digest(result) != eager_run.digest or rng.position != eager_run.rng_position:
            self.has_mismatch = True
            raise _EagerFallback(REPLAY_MISMATCH)
        return result

    def _reason_not_to_capture(self, eager_ms: float, allocated_before: int, state: State) -> str:
        """Return the reason not to capture the batch that has just run, or an empty string."""
        if eager_ms > BATCH_MAX_MS:
            return f"a batch takes over {BATCH_MAX_MS / 1000:g} s"
        if len(self._shapes) == SHAPES_MAX:
            return f"the job has over {SHAPES_MAX} batch shapes"
        reserved = torch.cuda.memory_reserved(self._device)
        free = torch.cuda.mem_get_info(self._device)[0]
        self._memory_bytes = max(self._memory_bytes, reserved + SEGMENTS_BYTES)
        gradients = GRADIENT_COPIES * sum(state[name].nbytes for name in self._weights)
        # In the worst case, the eager run used gaps in allocator segments that cannot be freed.
        gaps = min(
            torch.cuda.memory_stats(self._device)["inactive_split_bytes.all.current"], reserved - allocated_before
        )
        if reserved + gradients > self._memory_bytes or gaps + gradients + DRIVER_BYTES > free:
            return "a graph would need too much memory"
        return ""

    def _digest(self, result: Result) -> bytes:
        tensors = [table[name] for table in result for name in sorted(table)]
        return self._kernels.blake3([tensor.detach() for tensor in tensors]).cpu().numpy().tobytes()

    def _replay(self, key: object, state: State, batch: Mapping[str, Tensor], rng: RandomStream) -> Result:
        if not self._graphs:  # smaller shapes fit into the blocks of the largest, but not the other way round
            self._capture(self._largest_shape_key(), state)
        if key not in self._graphs:
            self._capture(key, state)
        shape = self._shapes[key]
        graph = self._graphs[key]
        self._limit_queue(shape.eager_ms)
        if INTERRUPTION.due:
            raise Interrupted
        sources = [*(batch[name] for name in shape.inputs), *(state[name] for name in self._buffers)]
        copy_into([*shape.inputs.values(), *self._buffers.values()], sources)
        if graph.random_words:
            origin = transfers_for(self._device).host_empty((3,), torch.int64)
            origin.numpy().view("u8")[:] = rng.origin
            self._origin.copy_(origin, non_blocking=True)
            rng.seek(rng.position + graph.random_words)
        graph.graph.replay()
        self.replays += 1
        outputs = dict(zip(graph.outputs, copies(list(graph.outputs.values())), strict=True))
        buffers = dict(zip(graph.buffers, packed_copies(list(graph.buffers.values())), strict=True))
        return outputs, self._gradients | buffers

    def _limit_queue(self, next_ms: float) -> None:
        """Bound the queued device time. The launch queue can hold a thousand graphs, which would delay a pause."""
        if self._queued_ms >= QUEUED_MS:
            previous_event = self._last_event
            self._last_event = _recorded_event()
            self._queued_ms = 0.0
            if previous_event is not None and not previous_event.query():
                previous_event.synchronize()
        self._queued_ms += next_ms

    def _capture(self, key: object, state: State) -> None:
        if self.captures >= CAPTURES_PER_SHAPE * len(self._shapes) + self.replays // REPLAYS_PER_CAPTURE:
            raise _EagerFallback("evaluations come so often that capturing again after each costs more than it saves")
        self.captures += 1
        shape = self._shapes[key]
        rng = RandomStream.from_device(self._origin)
        graph = torch.cuda.CUDAGraph()
        pool = next(iter(self._graphs.values())).graph.pool() if self._graphs else torch.cuda.graph_pool_handle()
        _empty_cache()
        stream = _capture_stream(self._device)
        try:
            with torch.cuda.stream(stream):
                graph.capture_begin(pool, capture_error_mode="thread_local")  # other threads prefetch and download
                try:
                    outputs, tensors = self._model.attempt({**state, **self._buffers}, shape.inputs, rng, shape.share)
                    copy_into(list(self._gradients.values()), [tensors.pop(name) for name in self._gradients])
                finally:
                    self._failed_pool = pool
                    graph.capture_end()
                    self._failed_pool = None
        except TORCH_ERRORS as error:
            raise _EagerFallback(f"a batch cannot be captured: {headline_of(error.__context__ or error)}") from None
        finally:
            torch.cuda.current_stream(self._device).wait_stream(stream)
        outputs = {name: output.detach() for name, output in outputs.items()}
        self._graphs[key] = _Graph(graph, outputs, tensors, rng.position)
        if torch.cuda.memory_reserved(self._device) > self._memory_bytes:
            raise _EagerFallback("the graphs need too much memory")


@cache
def _capture_stream(device: torch.device) -> torch.cuda.Stream:
    return torch.cuda.Stream(device)  # type: ignore[no-untyped-call]


@contextmanager
def _allocating_from(pool: Any, device: torch.device) -> Iterator[None]:
    """Compute in a pool's memory within this block. Its blocks belong to the stream of the captures."""
    stream = _capture_stream(device)
    with torch.cuda.stream(stream):
        torch._C._cuda_beginAllocateCurrentStreamToPool(device.index, pool)
        try:
            yield
        finally:
            torch._C._cuda_endAllocateToPool(device.index, pool)
            torch._C._cuda_releasePool(device.index, pool)
            stream.synchronize()


def _allocated_addresses(pool: Any) -> set[int]:
    segments = torch.cuda.memory_snapshot(pool)  # type: ignore[no-untyped-call]
    return {block["address"] for segment in segments for block in segment["blocks"] if block["state"] != "inactive"}


def _recorded_event() -> Any:
    event = torch.cuda.Event(enable_timing=True, blocking=True)  # type: ignore[no-untyped-call]
    event.record()
    return event


def _empty_cache() -> None:
    """Free the allocator's cache and cuBLAS's per-stream workspaces.

    A workspace that was allocated during a capture would keep that capture's pool alive.
    """
    torch.cuda.synchronize()
    torch._C._cuda_clearCublasWorkspaces()
    torch.cuda.empty_cache()
