"""One contract for many prompts: what travels on the stream between its buyer and its worker.

The buyer opens the stream and begins with an AcceptAnswer for all that it has signed for, even if that is nothing. Then
each Prompt is answered by Pieces and an Answered; if that costs anything, it signs another AcceptAnswer for it. A clean
end is a goodbye; after a broken one it may come again.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from ..inference import InferTask, Odds
from ..limits.compute import CONTEXT_MAX, DIMENSIONS_MAX, PREDICT_MAX, PROMPTS_MAX
from ..limits.conversation import PIECE_MAX_CHARS, PIECES_MAX, REPLY_MAX_BYTES
from ..units import Bytes32
from .fields import Count, JobMessage, Text, UInt53

Number = Annotated[int, Meta(ge=1, le=2**31 - 1)]
Outcome = Literal["end", "length", "context", "stopped", "judged", "refused", "failed"]
"""Why an answer ends: as `inference.StopReason`; the buyer has stopped it; somebody else's answer came with the prompt,
and is judged now. The last two cost nothing: the prompt could not be answered, or the worker could not."""


class Prompt(JobMessage, frozen=True):
    """The buyer asks. Sent again with the same number, on another stream, it is the same prompt: its answer comes from
    the beginning, as far as it has grown, and goes on."""

    number: Number  # of answers that were signed for before it, and itself
    task: InferTask  # with one prompt, or with texts that are to become vectors
    reply: Annotated[bytes, Meta(max_length=REPLY_MAX_BYTES)]
    """An encoded Reply of somebody else to this task, to be judged and not answered; empty as a rule."""

    def __post_init__(self) -> None:
        if len(self.task.prompts) != 1 and not self.task.dimensions:
            raise ValueError("exactly one prompt is required")
        if self.reply and self.task.dimensions:
            raise ValueError("embeddings cannot be verified in a conversation")


class Stop(JobMessage, frozen=True):
    """The buyer has read enough. It pays for what came."""

    number: Number


class Piece(JobMessage, frozen=True):
    """An answer grows: by text, or by the vector of the next of several texts."""

    number: Number  # of the prompt
    sequence: Annotated[int, Meta(ge=0, lt=PIECES_MAX)]
    text: Annotated[str, Meta(max_length=PIECE_MAX_CHARS)]
    tokens: Annotated[bytes, Meta(max_length=4 * PREDICT_MAX)]  # uint32, little-endian; none from who tells text
    vector: Annotated[bytes, Meta(max_length=4 * DIMENSIONS_MAX)] = b""  # float32, little-endian
    logprobs: Annotated[tuple[Odds, ...], Meta(max_length=PREDICT_MAX)] = ()  # for each of `tokens`, if that was asked


class Answered(JobMessage, frozen=True):
    """An answer has ended, and what all of them together count for now."""

    number: Number
    outcome: Outcome
    prompt_tokens: Annotated[int, Meta(ge=0, le=PROMPTS_MAX * CONTEXT_MAX)]  # tokens that were read
    generated_tokens: Annotated[int, Meta(ge=0, le=PREDICT_MAX)]
    units: Count  # of the contract, for this answer and all before it
    digest: Bytes32  # sha256 of all text in UTF-8, and all vectors: so this message alone tells what was sold
    excess_ppm: UInt53  # of a judged answer: how far it lies from honest; beyond 10^6 it is false
    reason: Text
