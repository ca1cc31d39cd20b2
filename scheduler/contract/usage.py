"""What a conversation has come to, for both sides: what came of an answer, what it costs, what is signed for. Pure.

Units are weighed tokens, counted through all answers. The buyer signs for the total after each answer, and the worker
takes no prompt while one is unsigned. So neither side is ever ahead by more than one answer: the worker has given one
that may stay unpaid, and the buyer has signed for nothing that did not come.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256

from ...protocol.errors import LocalError, RemoteError
from ...protocol.evidence.replies import Reply
from ...protocol.inference import InferTask, Odds, max_prompt_tokens
from ...protocol.limits.compute import PREDICT_MAX, TOKEN_TEXT_MAX_BYTES
from ...protocol.limits.conversation import SILENT_TOKENS_MAX
from ...protocol.messages.conversation import Answered, Outcome, Piece, Prompt
from ...protocol.order import ConversationOrder

UNITS_SIGNED_MAX = 2**31 - 1  # that an AcceptAnswer can name
FREE: tuple[Outcome, ...] = ("refused", "failed")
Hear = Callable[[str], None]  # called with each piece of text
Weigh = Callable[[Sequence[Odds]], None]  # called with the odds of tokens, before their text is heard


@dataclass(frozen=True, slots=True)
class UsageMeter:
    """`units` are those that the buyer has signed for, with the answer to prompt `number` as the last one. What costs
    nothing is not signed for, and its number is used again."""

    order: ConversationOrder
    units_max: int  # of the contract
    units: int = 0
    number: int = 0

    def most(self, task: InferTask, reply: bytes = b"") -> int:
        """What an answer may cost at most, in units; with a `reply`, to judge that."""
        if reply:
            return self.order.units_of(max_prompt_tokens(task) + task.num_predict, 0)
        return self.order.units_most(task)

    def covers(self, task: InferTask, reply: bytes = b"") -> bool:
        """Whether the contract has units left for the longest answer."""
        return self.units + self.most(task, reply) <= min(self.units_max, UNITS_SIGNED_MAX)

    def signed(self, units: int) -> UsageMeter:
        """After the buyer's signature for one more answer."""
        return replace(self, units=units, number=self.number + 1)

    def total(self, prompt_tokens: int, generated_tokens: int) -> int:
        """All units once one more answer is counted."""
        return self.units + self.order.units_of(prompt_tokens, generated_tokens)


class MeteredResponse:
    """What comes for a task, over as many streams as it takes; each part of it is told once. `tokens` (uint32,
    little-endian) are empty from a model server that only tells text. `vectors` are float32, little-endian."""

    def __init__(self, task: InferTask, hear: Hear = lambda _: None, weigh: Weigh = lambda _: None) -> None:
        self._task = task
        self._hear = hear
        self._weigh = weigh
        self._told = ""
        self._weighed = 0
        self.outcome: Outcome = "failed"  # until it has ended
        self.prompt_tokens = self.generated_tokens = self.units = 0
        self.signed = b""  # the worker's Answered in its envelope, once that has come
        self.again()

    def again(self) -> None:
        """It comes from its beginning."""
        self.text = ""
        self.tokens = b""
        self._pieces = 0
        self._odds = 0
        self.vectors: tuple[bytes, ...] = ()

    def end(self, said: Answered, units: int) -> None:
        """It is whole, and has cost so much."""
        self.prompt_tokens = said.prompt_tokens
        self.generated_tokens = said.generated_tokens
        self.outcome = said.outcome
        self.units = units

    def reply(self) -> Reply:
        """To have another node judge it. Raises LocalError where nobody can: without tokens, or when it was stopped."""
        if not self.tokens or self.outcome not in ("end", "length", "context"):
            fix = "use a complete response from a model that returns token ids"
            raise LocalError("cannot be verified", field="answer", fix=fix)
        return Reply(text=self.text, tokens=self.tokens, prompt_tokens=self.prompt_tokens, stop_reason=self.outcome)

    @property
    def count(self) -> int | None:
        """Of tokens; None when only text came."""
        return len(self.tokens) // 4 if self.tokens or not self.text else None

    def take(self, piece: Piece) -> None:
        """The next piece. RemoteError if it is out of turn, says something else than before, or more than was asked."""
        if piece.sequence != self._pieces:
            raise RemoteError(f"received response chunk {piece.sequence}, expected chunk {self._pieces}")
        if len(piece.tokens) % 4:
            raise RemoteError("received a truncated token id")
        known = self._told[len(self.text) : len(self.text) + len(piece.text)]
        self.text, self.tokens, self._pieces = self.text + piece.text, self.tokens + piece.tokens, self._pieces + 1
        if not piece.text.startswith(known):
            raise RemoteError("the worker started a different response")
        if len(self.text) > TOKEN_TEXT_MAX_BYTES * self._task.num_predict or len(self.tokens) > 4 * PREDICT_MAX:
            raise RemoteError("received more output than was requested")
        if piece.vector:
            if len(piece.vector) != 4 * self._task.dimensions or len(self.vectors) == len(self._task.prompts):
                raise RemoteError("received an embedding that was not requested")
            self.vectors += (piece.vector,)
        if piece.logprobs:
            self._take_odds(piece.logprobs)
        if new := piece.text[len(known) :]:
            self._told = self.text
            self._hear(new)

    def _take_odds(self, odds: tuple[Odds, ...]) -> None:
        most = 0 if self._task.logprobs is None else self._task.logprobs + 1
        places = self.count or PREDICT_MAX  # a model server may tell how likely tokens are, and not which they are
        if self._odds + len(odds) > places or any(len(one) > most for one in odds):
            raise RemoteError("received logprobs that were not requested")
        new = odds[max(0, self._weighed - self._odds) :]
        self._odds += len(odds)
        if new:
            self._weighed = self._odds
            self._weigh(new)


def digest_of(text: str, vectors: Iterable[bytes]) -> bytes:
    """Of an answer, as `Answered` has it."""
    return sha256(text.encode() + b"".join(vectors)).digest()


def overcharged(usage: UsageMeter, prompt: Prompt, heard: MeteredResponse, answered: Answered) -> str:
    """Why the buyer must not sign for an answer, or ''. A model server that has nothing to say counts the end of its
    answer, and tells no token."""
    read = answered.prompt_tokens
    written = answered.generated_tokens
    came = heard.count
    vectors = len(heard.vectors)
    if answered.outcome in FREE:
        return "" if answered.units == usage.units else "the worker charged for a response that was not delivered"
    if (answered.outcome == "judged") != bool(prompt.reply):
        return "the worker charged for a different request"
    if answered.units != usage.total(read, written) or answered.units - usage.units > usage.most(
        prompt.task, prompt.reply
    ):
        charged = answered.units - usage.units
        return f"the worker charged {charged} units for {read} input tokens and {written} output tokens"
    wordless = not (came or heard.text or prompt.reply or prompt.task.dimensions)
    if came is not None and written != came and not wordless:
        return f"the worker charged for {written} tokens but delivered {came}"
    if prompt.task.dimensions and answered.outcome != "stopped" and vectors != len(prompt.task.prompts):
        return f"received {vectors} embeddings for {len(prompt.task.prompts)} texts"
    if written > len(heard.text.encode()) + SILENT_TOKENS_MAX:
        return f"the worker charged for {written} tokens but delivered {len(heard.text.encode())} bytes of text"
    if (answered.job, answered.digest) != (prompt.job, digest_of(heard.text, heard.vectors)):
        return "the worker signed a different response than it delivered"
    return ""
