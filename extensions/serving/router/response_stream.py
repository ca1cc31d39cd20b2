"""A response, and the stream that assembles it from the output of workers."""

from __future__ import annotations

import math
import re
import secrets
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from itertools import accumulate, takewhile
from operator import eq
from typing import Any, Literal

import msgspec
import trio

from ....protocol.errors import CyxError
from ....protocol.inference import CallDelta, InferTask, TokenLogprobs, merge_calls
from ....protocol.messages.conversation import Outcome
from ....protocol.tool_text import call_text
from ....protocol.units import JobId, MicroCyx, NodeId
from ..conversations.buyer import Conversation
from .hosts import OnProgress
from .providers import ModelProviders
from .think_tags import ThinkTagParser

CALL_ID_PATTERN = re.compile(r"call_[0-9a-f]{24}")  # matches the id of a `ResponseToolCall`


@dataclass(slots=True)
class ResponseDetails:
    """What is known about a response from its first token on."""

    fingerprint: str | None = None  # identifies the model's file and the engine that runs it
    prompt_tokens: int = 0  # 0 if the worker counts them only at the end
    cached_tokens: int = 0
    cpu_notice: str = ""  # why the worker uses its CPU although it has a GPU
    budget_max_tokens: int = 0  # the output limit, if a budget has lowered it
    is_effort_ignored: bool = False  # the model or its node does not take the reasoning effort


@dataclass(frozen=True, slots=True)
class ResponseToolCall:
    """A model's call of one of the client's functions."""

    name: str
    arguments: dict[str, Any]
    id: str = field(default_factory=lambda: f"call_{secrets.token_hex(12)}")


@dataclass(frozen=True, slots=True)
class CompletedResponse:
    """A finished response. The token counts are the billed ones."""

    text: str
    prompt_tokens: int
    generated_tokens: int
    ended: Literal["end", "length", "stop"]  # at the end token, the token limit or `stop_sequence`
    stop_sequence: str
    cost: MicroCyx
    job: JobId  # the contract under which it ended
    worker: NodeId
    calls: tuple[ResponseToolCall, ...] = ()  # the tool calls that follow the text
    vectors: tuple[bytes, ...] = ()
    """One little-endian float32 embedding per input text. `ended` is 'length' if a text was truncated."""
    usd_per_cyx: float = 0.0  # the configured exchange rate, or 0
    logprobs: tuple[TokenLogprobs, ...] = ()  # includes tokens that were removed from the text
    receipt: str = ""  # the receipt's id
    quantisation: str = ""  # of the model that answered
    signed: bytes = b""  # the worker's Answered, in its envelope
    first_text_ns: int = 0  # time.monotonic_ns() when the first text reached a `ReplyApp`, or 0
    outcome: Outcome = "end"  # the worker's own reason, which tells a full context from a limit or a stop
    reasoning: str = ""
    reasoning_tokens: int = 0  # part of `generated_tokens`; an estimate if the worker reports no token ids
    details: ResponseDetails = field(default_factory=ResponseDetails)


def receipt_id() -> str:
    """Return a new random receipt id."""
    return f"ans_{secrets.token_hex(12)}"


@dataclass(slots=True)
class ResponseStream:
    """A response in progress, which passes each piece of the answer to `on_text` once.

    Tool calls are kept until the end, so that a client never gets half a call from a worker that fails. Any task may
    set `stop_requested` to end the response with the output so far.
    """

    on_text: Callable[[str], None]
    stop_requested: trio.Event = field(default_factory=trio.Event)
    receipt: str = field(default_factory=receipt_id)  # chosen early, because a stream's headers include it
    emitted_text: str = ""
    tokens: int = 0  # tokens received, or pieces of text if the worker reports no tokens
    logprobs: list[TokenLogprobs] = field(default_factory=list)  # a token's entry is added before its text is emitted
    reserve: Callable[[int], AbstractAsyncContextManager[None]] = lambda most: nullcontext()
    """Reserves a maximum cost in micro-CYX before anything is bought. Entering it may wait or raise Refused."""
    charge: Callable[[MicroCyx], None] = lambda cost: None  # called with the cost of each contributing worker
    remaining_budget: Callable[[], float] = lambda: math.inf  # of the request's key, in micro-CYX
    details: ResponseDetails = field(default_factory=ResponseDetails)
    on_reasoning: Callable[[str], None] = lambda text: None
    on_call_progress: Callable[[], None] = lambda: None
    on_load_progress: OnProgress = lambda progress: None  # called while a node prepares a hosted model
    on_connect: Callable[[ModelProviders, Conversation], None] = lambda providers, conversation: None
    """Called before each attempt, with the contract that it uses."""
    on_status: Callable[[str], None] = lambda status: None  # called with what the worker does without output
    on_failure: Callable[[CyxError], None] = lambda error: None  # called when a worker is given up
    reasoning: str = ""
    reasoning_tokens: int = 0
    calls: tuple[ResponseToolCall, ...] = ()  # set by `finish`
    _call_deltas: list[CallDelta] = field(default_factory=list)
    _tool_names: frozenset[str] = frozenset()
    _single_call: bool = False
    _think_tags: ThinkTagParser = field(default_factory=ThinkTagParser)
    _expected_reasoning: str = ""  # emitted already, but not yet repeated by the worker that took over

    def start_attempt(self, task: InferTask) -> InferTask:
        """Prepare for the output of the first or a further worker, and return the task to send to it.

        A further worker continues an answer. It starts reasoning and calls again, since a prefill cannot hold them.
        """
        if self.emitted_text:
            task = msgspec.structs.replace(
                task,
                begun=task.begun + self.emitted_text,
                num_predict=max(1, task.num_predict - self.tokens),
                thinking=False if self.reasoning else task.thinking,
                effort=msgspec.UNSET if self.reasoning else task.effort,
            )
        else:
            self.tokens = 0
            self.logprobs.clear()
        self._call_deltas.clear()
        self._tool_names = frozenset(tool.name for tool in task.tools or ())
        self._single_call = bool(task.single_call)
        self._think_tags = ThinkTagParser("answer" if task.plain else "start")
        self._expected_reasoning = self.reasoning
        return task

    def take(self, text: str, *, last: bool = False) -> None:
        """Add the next piece of generated text."""
        reasoning, answer = self._think_tags.feed(text, last=last)
        self.take_reasoning(reasoning)
        if answer and not self.emitted_text:
            self._drop_logprobs_before(answer.encode())
        self._emit(answer)

    def take_reasoning(self, text: str) -> None:
        """Emit the next piece of reasoning, unless it repeats what a failed worker wrote."""
        if not text:
            return
        self.reasoning_tokens = self.tokens
        repeated_chars = sum(takewhile(bool, map(eq, self._expected_reasoning, text)))
        self._expected_reasoning = self._expected_reasoning[repeated_chars:]
        if text := text[repeated_chars:]:
            if self._expected_reasoning:
                text = f"\n\n{text}"
                self._expected_reasoning = ""
            self.reasoning += text
            self.on_reasoning(text)

    def take_call(self, delta: CallDelta) -> None:
        """Add the next part of a tool call."""
        self._call_deltas.append(delta)
        self.on_call_progress()

    def finish(self, *, truncated: bool = False) -> None:
        """Emit the text that was held back, and set `calls`.

        A call that the client could not run, because it is cut off or names no tool of the request, becomes text.
        """
        self.take("", last=True)
        for call in merge_calls(self._call_deltas)[: 1 if self._single_call else None]:
            arguments = _parse_arguments(call.arguments if truncated else call.arguments or "{}")
            if arguments is not None and call.name in self._tool_names:
                self.calls += (ResponseToolCall(call.name, arguments),)
            else:
                self._emit(call_text(call))

    def _drop_logprobs_before(self, answer_start: bytes) -> None:
        """Remove the log-probabilities of the reasoning and its tags, so that the rest lines up with the answer."""
        token_texts = [position[0][0] for position in self.logprobs]
        output = b"".join(token_texts)
        if self.reasoning or not output.startswith(answer_start):
            offset = output.rfind(answer_start)
            del self.logprobs[: sum(end <= offset for end in accumulate(map(len, token_texts)))]

    def _emit(self, text: str) -> None:
        if text:
            self.emitted_text += text
            self.on_text(text)


def _parse_arguments(text: str) -> dict[str, Any] | None:
    try:
        return msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.MsgspecError, RecursionError):
        return None
