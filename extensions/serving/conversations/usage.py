"""Pure accounting of a conversation's responses and their cost, shared by buyer and worker.

Units are billable tokens, accumulated over all responses. The buyer signs the running total after each response, and
the worker accepts no prompt until then. The worker therefore risks at most one unpaid response or batch, and the buyer
never signs for a response that it did not receive.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from io import StringIO

import msgspec

from ....protocol.errors import CyxError, LocalError, RemoteError, TransientError
from ....protocol.evidence.replies import Reply
from ....protocol.evidence.responses import ResponseOutput
from ....protocol.inference import CallDelta, InferTask, TokenLogprobs, ToolCall, max_prompt_tokens
from ....protocol.limits.compute import PREDICT_MAX, TOKEN_TEXT_MAX_BYTES
from ....protocol.limits.conversation import OUTPUT_MAX_CHARS, UNBILLED_TOKENS_MAX
from ....protocol.messages.conversation import Answered, Outcome, Piece, Prompt
from ....protocol.order import ConversationOrder
from .refusals import decode_refusal

UNITS_SIGNED_MAX = 2**31 - 1  # The largest total that an AcceptAnswer can hold.
FREE: tuple[Outcome, ...] = ("refused", "failed")
TextCallback = Callable[[str], None]  # called with each piece of text
LogprobsCallback = Callable[[Sequence[TokenLogprobs]], None]  # called with the tokens' logprobs, before their text
CallCallback = Callable[[CallDelta], None]  # called with each part of a tool call


def billable_tokens(prompt: Prompt, output: ResponseOutput, input_tokens: int, output_tokens: int) -> tuple[int, int]:
    """Limit a response's input and output tokens to what its buyer can account for without a tokenizer."""
    task = prompt.task
    if prompt.reply:  # The verified tokens count as output if they were replayed, and as input if they were prefilled.
        replayed_tokens = min(output_tokens, task.num_predict)
        return min(input_tokens, max_prompt_tokens(task) + task.num_predict - replayed_tokens), replayed_tokens
    max_output_tokens = 0 if task.dimensions else min(task.num_predict, output.max_tokens)
    return min(input_tokens, max_prompt_tokens(task)), min(output_tokens, max_output_tokens)


@dataclass(frozen=True, slots=True)
class UsageMeter:
    """The running total of a conversation.

    `units` is the total that the buyer has signed, up to and including prompt `number`. A free response is not signed,
    and its number is reused.
    """

    order: ConversationOrder
    units_max: int  # The contract's limit.
    units: int = 0
    number: int = 0

    def max_units(self, task: InferTask, reply: bytes = b"") -> int:
        """Return the maximum cost in units of generating a response, or of verifying `reply` if one is given."""
        prefill_units = self.order.units_of(max_prompt_tokens(task) + task.num_predict, 0) if reply else 0
        return max(prefill_units, self.order.max_task_units(task))

    @property
    def units_left(self) -> int:
        return min(self.units_max, UNITS_SIGNED_MAX) - self.units

    def covers(self, task: InferTask) -> bool:
        """Return whether the contract has enough units left for the longest possible response."""
        return self.max_units(task) <= self.units_left

    def covers_prompt(self, prompt: Prompt) -> bool:
        """Return whether the contract has enough units left for a verification, or for all responses of a batch."""
        return sum(self.max_units(task, prompt.reply) for task in prompt.tasks) <= self.units_left

    def signed(self, units: int) -> UsageMeter:
        """Return the meter after the buyer has signed a new total for one more response."""
        return replace(self, units=units, number=self.number + 1)

    def total(self, prompt_tokens: int, generated_tokens: int) -> int:
        """Return the running total after adding a response with these token counts."""
        return self.units + self.order.units_of(prompt_tokens, generated_tokens)


class _ReplayedText:
    """A streamed text that may start over, and must then repeat itself."""

    def __init__(self) -> None:
        self._buffer = StringIO()

    @property
    def text(self) -> str:
        """The text received since the last restart."""
        return self._buffer.getvalue()[: self._buffer.tell()]

    def restart(self) -> None:
        self._buffer.seek(0)

    def add(self, text: str) -> str:
        """Append `text`, and return the part that is new. Raises RemoteError if it contradicts an earlier stream."""
        repeated_text = self._buffer.read(len(text))
        if not text.startswith(repeated_text):
            raise RemoteError("the worker started a different response")
        new_text = text[len(repeated_text) :]
        self._buffer.write(new_text)
        return new_text


class MeteredResponse:
    """Assembles and validates a streamed response on the buyer's side.

    If the stream restarts, the callbacks still receive each part only once. `tokens` holds little-endian uint32 ids,
    and is empty if the model server returns only text. `vectors` holds embeddings as little-endian float32.
    """

    def __init__(
        self,
        task: InferTask,
        on_text: TextCallback = lambda _: None,
        on_logprobs: LogprobsCallback = lambda _: None,
        *,
        on_reasoning: TextCallback = lambda _: None,
        on_call: CallCallback = lambda _: None,
    ) -> None:
        self._task = task
        self._on_text = on_text
        self._on_logprobs = on_logprobs
        self._on_reasoning = on_reasoning
        self._on_call = on_call
        self._text = _ReplayedText()
        self._reasoning = _ReplayedText()
        self._calls = list[tuple[str, _ReplayedText]]()  # the name and arguments of each call
        self._emitted_logprobs = 0
        self.outcome: Outcome = "failed"  # Replaced when the response ends.
        self.error: CyxError | None = None  # Why it was refused or has failed.
        self.stop_sequence = ""  # The one of the task that has ended the response.
        self.prompt_tokens = self.generated_tokens = self.units = 0
        self.signed = b""  # The worker's signed Answered envelope, once it has arrived.
        self.reset()

    def reset(self) -> None:
        """Reset the received data, because the worker is sending the response from its beginning."""
        for text in (self._text, self._reasoning, *(arguments for _, arguments in self._calls)):
            text.restart()
        self._call_count = 0
        self._char_count = 0
        self.tokens = b""
        self._piece_count = 0
        self._logprob_count = 0
        self.vectors: tuple[bytes, ...] = ()

    @property
    def text(self) -> str:
        return self._text.text

    @property
    def reasoning(self) -> str:
        return self._reasoning.text

    @property
    def calls(self) -> tuple[ToolCall, ...]:
        return tuple(ToolCall(name, arguments.text) for name, arguments in self._calls[: self._call_count])

    @property
    def output(self) -> ResponseOutput:
        return ResponseOutput(self.text, self.vectors, self.reasoning, self.calls)

    def end(self, answered: Answered, units: int) -> None:
        """Record the outcome and token counts of the completed response, and its cost in `units`."""
        unbilled_tokens = UNBILLED_TOKENS_MAX * (1 + len(self._task.images))
        self.prompt_tokens = min(answered.prompt_tokens, max_prompt_tokens(self._task) + unbilled_tokens)
        self.generated_tokens = min(answered.generated_tokens, self._task.num_predict)
        self.outcome = answered.outcome
        self.stop_sequence = answered.stop_sequence or ""
        self.units = units
        if answered.outcome == "refused":
            self.error = decode_refusal(answered.reason, answered.refusal)
        elif answered.outcome == "failed":
            self.error = TransientError(f"the worker has failed: {answered.reason}")

    def reply(self) -> Reply:
        """Return the response in the form that another node can verify.

        Raises LocalError if it has no token ids or was stopped early.
        """
        if not self.tokens or self.outcome not in ("end", "length", "context", "stop_sequence"):
            fix = "use a complete response from a model that returns token ids"
            raise LocalError("cannot be verified", field="answer", fix=fix)
        return Reply(
            text=self.text,
            tokens=self.tokens,
            prompt_tokens=self.prompt_tokens,
            stop_reason=self.outcome,
            reasoning=self.reasoning or msgspec.UNSET,
            calls=self.calls or msgspec.UNSET,
        )

    @property
    def count(self) -> int | None:
        """The number of tokens received, or None if only text was received."""
        return len(self.tokens) // 4 if self.tokens or not self._char_count else None

    def take(self, piece: Piece) -> None:
        """Append the next chunk of the response.

        Raises RemoteError if the chunk is out of order, contradicts an earlier stream, or exceeds what was requested.
        """
        if piece.sequence != self._piece_count:
            raise RemoteError(f"received response chunk {piece.sequence}, expected chunk {self._piece_count}")
        if len(piece.tokens) % 4:
            raise RemoteError("received a truncated token id")
        self.tokens += piece.tokens
        self._piece_count += 1
        if len(self.tokens) > 4 * PREDICT_MAX:
            raise RemoteError("received more output than was requested")
        if piece.vector:
            if len(piece.vector) != 4 * self._task.dimensions or len(self.vectors) == len(self._task.prompts):
                raise RemoteError("received an embedding that was not requested")
            self.vectors += (piece.vector,)
        if piece.logprobs:
            self._add_logprobs(piece.logprobs)
        self.add_output(piece.text, piece.calls or (), piece.reasoning or "")

    def add_output(self, text: str, calls: Sequence[CallDelta], reasoning: str = "") -> None:
        """Append output, and pass what is new to the callbacks. Raises RemoteError as `take` does."""
        self._char_count += len(text) + len(reasoning) + sum(len(call.name) + len(call.arguments) for call in calls)
        if self._char_count > min(TOKEN_TEXT_MAX_BYTES * self._task.num_predict, OUTPUT_MAX_CHARS):
            raise RemoteError("received more output than was requested")
        if new_reasoning := self._reasoning.add(reasoning):
            self._on_reasoning(new_reasoning)
        if new_text := self._text.add(text):
            self._on_text(new_text)
        for delta in calls:
            self._add_call(delta)

    def _add_call(self, delta: CallDelta) -> None:
        if not self._task.tools or (self._task.single_call and delta.index):
            raise RemoteError("received a tool call that was not requested")
        if delta.name:
            self._call_count += 1
        if delta.index != self._call_count - 1:
            raise RemoteError("received a tool call out of order")
        is_new = delta.index == len(self._calls)
        if is_new:
            self._calls.append((delta.name, _ReplayedText()))
        name, arguments = self._calls[delta.index]
        if delta.name not in ("", name):
            raise RemoteError("the worker started a different response")
        new_arguments = arguments.add(delta.arguments)
        if is_new or new_arguments:
            self._on_call(CallDelta(delta.index, name if is_new else "", new_arguments))

    def _add_logprobs(self, logprobs: tuple[TokenLogprobs, ...]) -> None:
        max_alternatives = 0 if self._task.logprobs is None else self._task.logprobs + 1
        max_positions = self.count or self._task.num_predict  # A model server may return no token ids.
        if self._logprob_count + len(logprobs) > max_positions or any(
            len(alternatives) > max_alternatives for alternatives in logprobs
        ):
            raise RemoteError("received logprobs that were not requested")
        new_logprobs = logprobs[max(0, self._emitted_logprobs - self._logprob_count) :]
        self._logprob_count += len(logprobs)
        if new_logprobs:
            self._emitted_logprobs = self._logprob_count
            self._on_logprobs(new_logprobs)


def overcharged(usage: UsageMeter, prompt: Prompt, response: MeteredResponse, answered: Answered) -> str:
    """Return the reason why the buyer must not sign for a response, or an empty string if the bill is correct.

    An empty response may still be billed, because a model server counts the end-of-sequence token without returning it.
    """
    input_tokens = answered.prompt_tokens
    output_tokens = answered.generated_tokens
    received_tokens = response.count
    vectors = len(response.vectors)
    if answered.outcome in FREE:
        return "" if answered.units == usage.units else "the worker charged for a response that was not delivered"
    if (answered.outcome == "judged") != bool(prompt.reply):
        return "the worker charged for a different request"
    stop_sequences = (prompt.task.stop or ()) if answered.outcome == "stop_sequence" else (msgspec.UNSET,)
    if answered.outcome != "stopped" and answered.stop_sequence not in stop_sequences:
        return "the worker names a stop sequence that was not requested"
    output = response.output
    is_empty = not (received_tokens or output.size or prompt.task.dimensions)
    if received_tokens is not None and output_tokens != received_tokens and not is_empty:
        return f"the worker charged for {output_tokens} tokens but delivered {received_tokens}"
    charged = answered.units - usage.units
    units_due = usage.order.units_of(*billable_tokens(prompt, output, input_tokens, output_tokens))
    if charged > units_due and output_tokens > output.max_tokens:
        return f"the worker charged for {output_tokens} tokens but delivered {output.size} bytes of text"
    if charged != units_due or charged > usage.max_units(prompt.task, prompt.reply):
        return f"the worker charged {charged} units for {input_tokens} input tokens and {output_tokens} output tokens"
    if prompt.task.dimensions and answered.outcome != "stopped" and vectors != len(prompt.task.prompts):
        return f"received {vectors} embeddings for {len(prompt.task.prompts)} texts"
    if (answered.job, answered.digest) != (prompt.job, output.digest):
        return "the worker signed a different response than it delivered"
    return ""
