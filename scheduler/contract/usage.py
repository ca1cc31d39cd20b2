"""Pure accounting of a conversation's responses and their cost, shared by buyer and worker.

Units are billable tokens, accumulated over all responses. The buyer signs the running total after each response, and
the worker accepts no prompt until then. The worker therefore risks at most one unpaid response, and the buyer never
signs for a response that it did not receive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256

from ...protocol.errors import LocalError, RemoteError
from ...protocol.evidence.replies import Reply
from ...protocol.inference import InferTask, TokenLogprobs, max_prompt_tokens
from ...protocol.limits.compute import PREDICT_MAX, TOKEN_TEXT_MAX_BYTES
from ...protocol.limits.conversation import SILENT_TOKENS_MAX
from ...protocol.messages.conversation import Answered, Outcome, Piece, Prompt
from ...protocol.order import ConversationOrder

UNITS_SIGNED_MAX = 2**31 - 1  # The largest total that an AcceptAnswer can hold.
FREE: tuple[Outcome, ...] = ("refused", "failed")
TextCallback = Callable[[str], None]  # called with each piece of text
LogprobsCallback = Callable[[Sequence[TokenLogprobs]], None]  # called with the tokens' logprobs, before their text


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
        if reply:
            return self.order.units_of(max_prompt_tokens(task) + task.num_predict, 0)
        return self.order.max_task_units(task)

    def covers(self, task: InferTask, reply: bytes = b"") -> bool:
        """Return whether the contract has enough units left for the longest possible response."""
        return self.units + self.max_units(task, reply) <= min(self.units_max, UNITS_SIGNED_MAX)

    def signed(self, units: int) -> UsageMeter:
        """Return the meter after the buyer has signed a new total for one more response."""
        return replace(self, units=units, number=self.number + 1)

    def total(self, prompt_tokens: int, generated_tokens: int) -> int:
        """Return the running total after adding a response with these token counts."""
        return self.units + self.order.units_of(prompt_tokens, generated_tokens)


class MeteredResponse:
    """Assembles and validates a streamed response on the buyer's side.

    If the stream restarts, the callbacks still receive each part only once. `tokens` holds little-endian uint32 ids,
    and is empty if the model server returns only text. `vectors` holds embeddings as little-endian float32.
    """

    def __init__(
        self, task: InferTask, on_text: TextCallback = lambda _: None, on_logprobs: LogprobsCallback = lambda _: None
    ) -> None:
        self._task = task
        self._on_text = on_text
        self._on_logprobs = on_logprobs
        self._emitted_text = ""
        self._emitted_logprobs = 0
        self.outcome: Outcome = "failed"  # Replaced when the response ends.
        self.prompt_tokens = self.generated_tokens = self.units = 0
        self.signed = b""  # The worker's signed Answered envelope, once it has arrived.
        self.reset()

    def reset(self) -> None:
        """Reset the received data, because the worker is sending the response from its beginning."""
        self.text = ""
        self.tokens = b""
        self._piece_count = 0
        self._logprob_count = 0
        self.vectors: tuple[bytes, ...] = ()

    def end(self, answered: Answered, units: int) -> None:
        """Record the outcome and token counts of the completed response, and its cost in `units`."""
        self.prompt_tokens = answered.prompt_tokens
        self.generated_tokens = answered.generated_tokens
        self.outcome = answered.outcome
        self.units = units

    def reply(self) -> Reply:
        """Return the response in the form that another node can verify.

        Raises LocalError if it has no token ids or was stopped early.
        """
        if not self.tokens or self.outcome not in ("end", "length", "context"):
            fix = "use a complete response from a model that returns token ids"
            raise LocalError("cannot be verified", field="answer", fix=fix)
        return Reply(text=self.text, tokens=self.tokens, prompt_tokens=self.prompt_tokens, stop_reason=self.outcome)

    @property
    def count(self) -> int | None:
        """The number of tokens received, or None if only text was received."""
        return len(self.tokens) // 4 if self.tokens or not self.text else None

    def take(self, piece: Piece) -> None:
        """Append the next chunk of the response.

        Raises RemoteError if the chunk is out of order, contradicts an earlier stream, or exceeds what was requested.
        """
        if piece.sequence != self._piece_count:
            raise RemoteError(f"received response chunk {piece.sequence}, expected chunk {self._piece_count}")
        if len(piece.tokens) % 4:
            raise RemoteError("received a truncated token id")
        repeated_text = self._emitted_text[len(self.text) : len(self.text) + len(piece.text)]
        self.text += piece.text
        self.tokens += piece.tokens
        self._piece_count += 1
        if not piece.text.startswith(repeated_text):
            raise RemoteError("the worker started a different response")
        if len(self.text) > TOKEN_TEXT_MAX_BYTES * self._task.num_predict or len(self.tokens) > 4 * PREDICT_MAX:
            raise RemoteError("received more output than was requested")
        if piece.vector:
            if len(piece.vector) != 4 * self._task.dimensions or len(self.vectors) == len(self._task.prompts):
                raise RemoteError("received an embedding that was not requested")
            self.vectors += (piece.vector,)
        if piece.logprobs:
            self._add_logprobs(piece.logprobs)
        if new_text := piece.text[len(repeated_text) :]:
            self._emitted_text = self.text
            self._on_text(new_text)

    def _add_logprobs(self, logprobs: tuple[TokenLogprobs, ...]) -> None:
        max_alternatives = 0 if self._task.logprobs is None else self._task.logprobs + 1
        max_positions = self.count or PREDICT_MAX  # A model server may return logprobs without token ids.
        if self._logprob_count + len(logprobs) > max_positions or any(
            len(alternatives) > max_alternatives for alternatives in logprobs
        ):
            raise RemoteError("received logprobs that were not requested")
        new_logprobs = logprobs[max(0, self._emitted_logprobs - self._logprob_count) :]
        self._logprob_count += len(logprobs)
        if new_logprobs:
            self._emitted_logprobs = self._logprob_count
            self._on_logprobs(new_logprobs)


def digest_of(text: str, vectors: Iterable[bytes]) -> bytes:
    """Return the digest of a response's text and embeddings, as used in `Answered`."""
    return sha256(text.encode() + b"".join(vectors)).digest()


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
    if answered.units != usage.total(input_tokens, output_tokens) or answered.units - usage.units > usage.max_units(
        prompt.task, prompt.reply
    ):
        charged = answered.units - usage.units
        return f"the worker charged {charged} units for {input_tokens} input tokens and {output_tokens} output tokens"
    is_empty = not (received_tokens or response.text or prompt.reply or prompt.task.dimensions)
    if received_tokens is not None and output_tokens != received_tokens and not is_empty:
        return f"the worker charged for {output_tokens} tokens but delivered {received_tokens}"
    if prompt.task.dimensions and answered.outcome != "stopped" and vectors != len(prompt.task.prompts):
        return f"received {vectors} embeddings for {len(prompt.task.prompts)} texts"
    if output_tokens > len(response.text.encode()) + SILENT_TOKENS_MAX:
        return (
            f"the worker charged for {output_tokens} tokens but delivered {len(response.text.encode())} bytes of text"
        )
    if (answered.job, answered.digest) != (prompt.job, digest_of(response.text, response.vectors)):
        return "the worker signed a different response than it delivered"
    return ""
