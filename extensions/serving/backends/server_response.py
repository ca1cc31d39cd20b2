"""Assembles a model server's streamed response, and passes its text, reasoning and tool calls on as they arrive."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import trio

from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import (
    CallDelta,
    Generated,
    InferTask,
    StopReason,
    TokenLogprobs,
    TokensGenerated,
    merge_calls,
)
from ....protocol.limits.compute import CALLS_MAX, TOOL_NAME_MAX_CHARS
from ....protocol.stop_sequences import StopFilter
from ....protocol.tool_text import ToolTextParser, needs_text_tools
from .openai_api import ServerCall, ServerChoice, chunk_logprobs
from .repeated_text import Emit, with_text_tools


class _CallReader:
    """Converts a server's parts of tool calls to the protocol's.

    Servers differ in how they number calls and whether they repeat a name, and some ignore `parallel_tool_calls`.
    """

    def __init__(self, task: InferTask) -> None:
        self._calls_max = 0 if not task.tools else 1 if task.single_call else CALLS_MAX
        self._count = 0
        self._first_part: ServerCall | None = None
        self._has_arguments = True

    def read(self, parts: Sequence[ServerCall]) -> list[CallDelta]:
        deltas = list[CallDelta]()
        for part in parts:
            name = ""
            if self._starts_call(part):
                if not part.function.name:
                    raise ExecutionFailed("the model server sent a tool call that does not begin with its name")
                deltas += self.end_call()
                name = part.function.name[:TOOL_NAME_MAX_CHARS]
                self._first_part = part
                self._has_arguments = False
                self._count += 1
            deltas += self._delta(name, part.function.arguments_text)
        return deltas

    def end_call(self) -> list[CallDelta]:
        """Return an empty object as the arguments of a call that has ended without any."""
        return [] if self._has_arguments else self._delta("", "{}")

    def _starts_call(self, part: ServerCall) -> bool:
        first_part = self._first_part
        if first_part is None or part.index not in (None, first_part.index):
            return True
        return bool(part.function.name) and (part.id != first_part.id if part.id else part.index is None)

    def _delta(self, name: str, arguments: str) -> list[CallDelta]:
        self._has_arguments |= bool(arguments)
        if self._count > self._calls_max or not (name or arguments):
            return []
        return [CallDelta(self._count - 1, name, arguments)]


class ServerResponse:
    """The response to one prompt. `prompt_tokens` is the latest count that the server has reported."""

    def __init__(self, task: InferTask, index: int, emit: Emit | None, server: str, *, text_tools: bool) -> None:
        """`server` names the server in errors. With `text_tools`, calls are parsed from the text."""
        self._task = task
        self.index = index
        self._emit = emit
        self._server = server
        self._parser = ToolTextParser(task) if text_tools else None
        self._call_reader = _CallReader(task)
        self._stop_filter = StopFilter(task)
        self._started_s = trio.current_time()
        self._chunks = list[TokensGenerated]()
        self._tokens = list[int]()
        self._emitted_tokens = 0
        self._logprobs = tuple[TokenLogprobs, ...]()
        self._lacks_logprobs = task.logprobs is not None
        self.output_chunks = 0
        self.prompt_tokens = 0
        self.cached_tokens = 0

    @property
    def is_complete(self) -> bool:
        """Whether the generation should be stopped: at a stop sequence, or since it goes on after its calls."""
        return bool(self._stop_filter.match) or (self._parser is not None and self._parser.overrun)

    async def report_progress(self, prompt_tokens: int) -> None:
        """Pass on how many input tokens the server has read."""
        self.prompt_tokens = prompt_tokens
        await self._send("", "", ())

    async def add(self, choice: ServerChoice, token_ids: Sequence[int] = ()) -> None:
        """Add a chunk. Raises LocalError if the task asks for log probabilities and the server returns none."""
        text = choice.delta.content or choice.text or ""
        reasoning = choice.delta.reasoning_content or choice.delta.reasoning or ""
        # The log probabilities of a token inside a character or tag may arrive before its text.
        self._logprobs += chunk_logprobs(choice, self._task.logprobs)
        self._tokens += token_ids
        self._lacks_logprobs &= not self._logprobs
        if text and self._lacks_logprobs:
            fix = "remove it, or use another model"
            raise LocalError(f"is not supported by {self._server}", field="task.logprobs", fix=fix)
        self.output_chunks += bool(text or reasoning or choice.delta.tool_calls)
        if choice.delta.tool_calls and self._parser is not None and not any(chunk.calls for chunk in self._chunks):
            # Some servers parse the tags of a call even if the request has no tools.
            self._parser = None
        if self._parser is not None:
            text, calls = self._parser.feed(text)
        else:
            calls = tuple(self._call_reader.read(choice.delta.tool_calls or ()))
        text = self._stop_filter.feed(text)
        calls = () if self._stop_filter.match else calls
        if text or reasoning or calls:
            await self._send(text, reasoning, calls)

    async def finish(self, output_tokens: int, *, is_cut_off: bool) -> Generated:
        """Send the last chunk and return the whole response. `output_tokens` is 0 if the server reports no count."""
        # A server that reports no counts usually sends one token per chunk.
        count = len(self._tokens) or output_tokens or self.output_chunks
        stop: StopReason = "end"
        if is_cut_off and not self.is_complete:
            stop = "length" if count >= self._task.num_predict else "context"
        text, calls = self._parser.feed("", last=True) if self._parser is not None else ("", ())
        text = self._stop_filter.feed(text, last=True)
        if self._stop_filter.match:
            stop = "stop_sequence"
            calls = ()
        if stop == "end":
            calls += tuple(self._call_reader.end_call())
        if not text:
            self._logprobs = ()
        await self._send(text, "", calls, stop)
        return Generated(
            self.index,
            "".join(chunk.text for chunk in self._chunks),
            tuple(self._tokens),
            self.prompt_tokens,
            count,
            stop,
            compute_ms=round(1000 * (trio.current_time() - self._started_s)),
            trace=b"",
            reasoning="".join(chunk.reasoning for chunk in self._chunks),
            calls=merge_calls(delta for chunk in self._chunks for delta in chunk.calls),
        )

    async def _send(
        self, text: str, reasoning: str, calls: tuple[CallDelta, ...], stop: StopReason | None = None
    ) -> None:
        chunk = TokensGenerated(
            self.index,
            self._emitted_tokens if self._tokens else len(self._chunks),
            tuple(self._tokens[self._emitted_tokens :]),
            text,
            last=stop is not None,
            prompt_tokens=self.prompt_tokens,
            stop_reason=stop,
            reasoning=reasoning,
            calls=calls,
            cached_tokens=self.cached_tokens,
            stop_sequence=self._stop_filter.match if stop else "",
        )
        self._chunks.append(chunk)
        self._emitted_tokens = len(self._tokens)
        if self._emit is not None:
            await self._emit(replace(chunk, logprobs=self._logprobs))
        self._logprobs = ()


async def complete(
    read: Callable[[InferTask, ServerResponse], Awaitable[Generated]],
    task: InferTask,
    index: int,
    emit: Emit | None,
    *,
    server: str,
    takes_tools: bool,
) -> Generated:
    """Generate a response with `read`, which sends a task. Tools become text if the server lacks or refuses them.

    vLLM refuses tools unless it was started with a parser for them, and other servers refuse some schemas.
    """
    if not task.uses_tools or (takes_tools and not needs_text_tools(task)):
        response = ServerResponse(task, index, emit, server, text_tools=False)
        try:
            return await read(task, response)
        except LocalError as error:
            if not task.uses_tools or error.field == "task.logprobs":
                raise
            if response.output_chunks:
                # The server could not parse a call. A refusal would make all the output before it free.
                return await response.finish(0, is_cut_off=True)
    return await read(await with_text_tools(task), ServerResponse(task, index, emit, server, text_tools=True))
