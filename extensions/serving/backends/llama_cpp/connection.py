"""The node's end of the pipe to a model process, shared by all concurrent requests.

There is no background task: one of the waiting requests reads the pipe, and hands each report to its owner. The process
reads untrusted input and may be compromised, so the output of each request is bounded.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from .....executor.limits import MODEL_SILENCE_MAX_S, TOKEN_MAX_BYTES, WORKER_FORK_TIMEOUT_S
from .....executor.sandbox.pipes import WorkerPipe
from .....executor.sandbox.sandbox import Sandbox, worker_command
from .....executor.sandbox.wire import from_failure
from .....protocol.errors import CyxError, ExecutionFailed
from .....protocol.inference import TokensGenerated
from .....protocol.limits.compute import CALLS_MAX
from .drivers import DRIVER_DEVICES, driver_paths, process_environment
from .messages import REPORTS, CancelRequest, ModelRequest, RequestChunk, RequestDone, RunRequest, StartServer
from .options import Placement
from .sequences import AdapterTurns, CachedPrompt, SequencePool

T = TypeVar("T")
Emit = Callable[[TokensGenerated], Awaitable[None]]


class ProcessLost(ExecutionFailed):
    """The model process died or broke the protocol."""

    def __init__(self, cause: str, *, is_suspect: bool) -> None:
        super().__init__(cause)
        self.is_suspect = is_suspect  # whether the request that gets this error is the likeliest cause


async def start_process(sandbox: Sandbox, command: StartServer, reply_type: type[T]) -> tuple[WorkerPipe, T]:
    """Start a model process and wait for its first report. Raises ExecutionFailed."""
    hardware = command.options.hardware
    argv, environment = worker_command(
        sandbox,
        (),
        process_environment(hardware),
        gpu=bool(hardware.gpu),
        module="cyxnode.extensions.serving.backends.llama_cpp.process",
        files=(*command.files, *(driver_paths() if hardware.gpu else ())),
        devices=DRIVER_DEVICES,
    )
    pipe = WorkerPipe.start(argv, environment)
    try:
        await pipe.send(command)
        reply = await pipe.receive(silence_max_s=MODEL_SILENCE_MAX_S, kinds=REPORTS)
        if not isinstance(reply, reply_type):
            raise ExecutionFailed(f"the model process sent an unexpected first message: {type(reply).__name__}")
    except BaseException:
        await pipe.close()
        raise
    return pipe, reply


class _Inbox:
    """The unread reports of one request."""

    def __init__(self, request: ModelRequest) -> None:
        task = request.task
        self.reports = deque[RequestChunk | RequestDone]()
        self.has_output = False
        self.is_done = False
        self._remaining_tokens = len(task.prompts) if task.dimensions else task.num_predict + 1
        self._remaining_chars = TOKEN_MAX_BYTES * self._remaining_tokens
        self._indices = range(len(task.prompts)) if task.dimensions else (request.index,)

    def put(self, report: RequestChunk | RequestDone) -> None:
        """Queue a report. Raises ExecutionFailed if no honest process would send it."""
        if self.is_done or (isinstance(report, RequestChunk) and not self._admits(report.chunk)):
            raise ExecutionFailed("the worker process sent invalid model output")
        self.is_done = isinstance(report, RequestDone)
        if isinstance(report, RequestChunk) and not self.has_output:
            self.reports.clear()  # only the latest progress matters
        self.reports.append(report)

    def _admits(self, chunk: TokensGenerated) -> bool:
        progress = TokensGenerated(chunk.prompt_index, 0, (), "", False, chunk.prompt_tokens)
        if self.has_output or chunk != progress:
            self.has_output = True
            self._remaining_tokens -= max(1, len(chunk.tokens), len(chunk.logprobs))
            self._remaining_chars -= len(chunk.text) + len(chunk.reasoning)
            self._remaining_chars -= sum(len(call.name) + len(call.arguments) for call in chunk.calls)
        is_bounded = min(self._remaining_tokens, self._remaining_chars) >= 0 and len(chunk.calls) <= 2 * CALLS_MAX
        return is_bounded and chunk.prompt_index in self._indices and chunk.last == (chunk.stop_reason is not None)


class ModelConnection:
    """Runs concurrent requests in one model process."""

    def __init__(self, pipe: WorkerPipe, placement: Placement) -> None:
        self.placement = placement
        self._pipe = pipe
        self._sequences = SequencePool(placement.sequences)
        self._adapter_turns = AdapterTurns()
        self._request_ids = itertools.count()
        self._inboxes = dict[int, _Inbox]()
        self._send_lock = trio.Lock()
        self._read_lock = trio.Lock()
        self._read_ended = trio.Event()
        self._failure = ""
        self._suspect: _Inbox | None = None

    @property
    def alive(self) -> bool:
        return not self._failure and self._pipe.alive

    async def run(self, request: ModelRequest, emit: Emit) -> RequestDone:
        """Run a request once a sequence is free. Raises the request's own error, or ProcessLost."""
        prompt = CachedPrompt.of(request.task, request.index)
        async with self._adapter_turns.turn(request.variant.adapter), self._sequences.reserve(prompt) as sequence:
            request_id = next(self._request_ids)
            inbox = self._inboxes[request_id] = _Inbox(request)
            try:
                await self._send(RunRequest(request_id, sequence, request))
                while isinstance(report := await self._next_report(inbox), RequestChunk):
                    await emit(report.chunk)
            finally:
                del self._inboxes[request_id]
                if not inbox.is_done:
                    await self._send(CancelRequest(request_id))
        if report.failure is not None:
            raise from_failure(report.failure)
        return report

    async def _send(self, command: object) -> None:
        """Send a command, or give the process up. This is shielded, as a partial frame would corrupt the next one."""
        with trio.CancelScope(deadline=trio.current_time() + WORKER_FORK_TIMEOUT_S, shield=True) as timeout:
            async with self._send_lock:
                try:
                    if not self._failure:
                        await self._pipe.send(command)
                except ExecutionFailed as error:
                    self._fail(str(error))
        if timeout.cancelled_caught:
            self._fail("timeout: the model process does not read its commands")

    async def _next_report(self, inbox: _Inbox) -> RequestChunk | RequestDone:
        await trio.lowlevel.checkpoint_if_cancelled()
        while not inbox.reports:
            if self._failure:
                raise ProcessLost(self._failure, is_suspect=inbox is self._suspect)
            if self._read_lock.locked():
                await self._read_ended.wait()
            else:
                await self._read_report()
        return inbox.reports.popleft()

    async def _read_report(self) -> None:
        self._read_lock.acquire_nowait()
        try:
            report = await self._pipe.receive(silence_max_s=MODEL_SILENCE_MAX_S, kinds=REPORTS)
            if not isinstance(report, RequestChunk | RequestDone):
                raise ExecutionFailed(f"the model process sent an unexpected {type(report).__name__} message")
            if inbox := self._inboxes.get(report.request_id):
                inbox.put(report)
        except CyxError as error:
            self._fail(str(error))
        finally:
            self._read_lock.release()
            self._read_ended.set()
            self._read_ended = trio.Event()

    def _fail(self, cause: str) -> None:
        """Kill the process, and blame the newest request, preferring one whose input was still being read."""
        if self._failure:
            return
        self._failure = cause
        running = [inbox for inbox in reversed(self._inboxes.values()) if not inbox.is_done]
        self._suspect = min(running, key=lambda inbox: inbox.has_output, default=None)
        self._pipe.kill()

    async def close(self) -> None:
        """End the process and wait until its memory is free. Running requests get ProcessLost."""
        self._fail("the model process has exited")
        with trio.CancelScope(shield=True):
            async with self._send_lock, self._read_lock:
                await self._pipe.close()
