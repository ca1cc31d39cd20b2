"""The messages on the stream between the buyer and the worker of a conversation.

The buyer opens the stream with an AcceptAnswer for all units that it has signed so far, even if there are none. The
worker answers each Prompt with Pieces and an Answered. If the response costs anything, the buyer signs a new
AcceptAnswer. Closing the stream ends the conversation; if the stream breaks, the buyer may reconnect.

A Prompt with a `batch` gets Pieces and an Answered for each of its tasks, in their order, and one signature for all.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..inference import CallDelta, InferTask, InputTokenCount, StopSequence, TokenLogprobs
from ..limits.compute import CALLS_MAX, CONTEXT_MAX, DIMENSIONS_MAX, PREDICT_MAX, PROMPTS_MAX
from ..limits.conversation import (
    BATCH_TASKS_MAX,
    PART_BYTES,
    PIECE_MAX_CHARS,
    PIECE_TOKENS_MAX,
    PIECES_MAX,
    REPLY_MAX_BYTES,
    REQUEST_MAX_BYTES,
)
from ..units import Bytes32
from .fields import Count, JobMessage, Message, Text, UInt53

Number = Annotated[int, Meta(ge=1, le=2**31 - 1)]
Outcome = Literal["end", "length", "context", "stop_sequence", "stopped", "judged", "refused", "failed"]
"""Why a response ended. The first four are those of `inference.StopReason`. "stopped": the buyer stopped it. "judged":
the prompt carried another node's response for verification. "refused" (the prompt's fault) and "failed" (the worker's
fault) cost nothing."""


class Prompt(JobMessage, frozen=True):
    """The buyer's request for a response.

    If it is sent again with the same number on a new stream, the worker replays the response from its beginning and
    then continues it.
    """

    number: Number  # one more than the number of responses that the buyer has signed for
    task: InferTask  # has one prompt, or several texts to embed
    reply: Annotated[bytes, Meta(max_length=REPLY_MAX_BYTES)]
    """Usually empty. Otherwise it is another node's encoded Reply to this task, which the worker is to verify."""
    batch: Annotated[tuple[InferTask, ...], Meta(max_length=BATCH_TASKS_MAX - 1)] | UnsetType = UNSET
    """The further tasks of a batch, which may be none. A batch's responses are sent only once they are complete."""

    @property
    def tasks(self) -> tuple[InferTask, ...]:
        return self.task, *(self.batch or ())

    def __post_init__(self) -> None:
        if len(self.task.prompts) != 1 and not self.task.dimensions:
            raise ValueError("exactly one prompt is required")
        if self.reply and self.task.dimensions:
            raise ValueError("embeddings cannot be verified in a conversation")
        if self.batch is not UNSET:
            if self.reply or any(len(task.prompts) != 1 or task.dimensions for task in self.tasks):
                raise ValueError("each task of a batch must generate text for exactly one prompt")
            if sum(task.num_predict for task in self.tasks) > PREDICT_MAX:  # The worker risks no more than otherwise.
                raise ValueError(f"a batch may have at most {PREDICT_MAX} output tokens")


class PromptPart(JobMessage, frozen=True):
    """A slice of a large encoded Prompt. The parts are sent in order, and all but the last have PART_BYTES."""

    number: Number
    size: Annotated[int, Meta(ge=1, le=REQUEST_MAX_BYTES)]  # of the whole encoded prompt
    offset: Annotated[int, Meta(ge=0, lt=REQUEST_MAX_BYTES)]
    data: Annotated[bytes, Meta(min_length=1, max_length=PART_BYTES)]

    def __post_init__(self) -> None:
        if len(self.data) != min(PART_BYTES, self.size - self.offset):
            raise ValueError("the part's length does not fit its offset and the prompt's size")

    @property
    def is_last(self) -> bool:
        return self.offset + len(self.data) == self.size


class Replay(JobMessage, frozen=True):
    """Asks for a response again without repeating its large prompt. It fails if the worker no longer has it."""

    number: Number


class Stop(JobMessage, frozen=True):
    """Stops a response early. The buyer pays for what was generated, or in a batch for the complete responses."""

    number: Number


class Piece(JobMessage, frozen=True):
    """One chunk of a response: more reasoning, text or tool calls, or the embedding of the next input."""

    number: Number  # the prompt's number
    sequence: Annotated[int, Meta(ge=0, lt=PIECES_MAX)]
    text: Annotated[str, Meta(max_length=PIECE_MAX_CHARS)]
    tokens: Annotated[bytes, Meta(max_length=4 * PIECE_TOKENS_MAX)]  # little-endian uint32, if the backend has ids
    vector: Annotated[bytes, Meta(max_length=4 * DIMENSIONS_MAX)] = b""  # float32, little-endian
    logprobs: Annotated[
        tuple[TokenLogprobs, ...], Meta(max_length=PIECE_TOKENS_MAX)
    ] = ()  # for each of `tokens`, if that was asked
    reasoning: Annotated[str, Meta(max_length=PIECE_MAX_CHARS)] | UnsetType = UNSET
    calls: Annotated[tuple[CallDelta, ...], Meta(max_length=CALLS_MAX)] | UnsetType = UNSET
    status: Text | UnsetType = UNSET  # what the worker is doing while there is no output, for people to read
    input_counts: tuple[InputTokenCount, InputTokenCount] | UnsetType = UNSET
    """The prompt's tokens, and how many of them came from the prefix cache. They have no effect on the bill."""
    cpu_notice: Text | UnsetType = UNSET  # why the model runs on the CPU, although the node has a GPU


class PromptRefusal(Message, frozen=True):
    """The details of a refused prompt, as a `PromptError` has them."""

    fix: Text
    index: Count | None  # among the task's prompts
    is_too_long: bool
    token_counts: tuple[Count, Count] | None  # of the prompt and of the model's context


class Answered(JobMessage, frozen=True):
    """Ends a response, and states the conversation's total usage."""

    number: Number
    outcome: Outcome
    prompt_tokens: Annotated[int, Meta(ge=0, le=PROMPTS_MAX * CONTEXT_MAX)]
    generated_tokens: Annotated[int, Meta(ge=0, le=PREDICT_MAX)]
    units: Count  # contract units for this response and all earlier ones
    digest: Bytes32  # SHA-256 of the whole output, so this message identifies what was sold
    excess_ppm: UInt53  # the deviation of a verified response; above 10^6 the response is invalid
    reason: Text
    refusal: PromptRefusal | UnsetType = UNSET  # absent unless the outcome is "refused"
    stop_sequence: StopSequence | UnsetType = UNSET  # the one that has ended the response
    index: Count | UnsetType = UNSET  # the task's place in a batch; absent if the whole batch has failed
