"""The result of an inference job, and the Merkle tree by which its claim commits to that result.

Leaf 0 is empty, and each reply is the part 'w' of one further leaf. The delivered file contains all replies, so its
receiver can recompute the claim's root without a proof, and knows that these are the replies that were verified.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ..envelope import codec
from ..errors import LocalError, RemoteError
from ..inference import Generated, InferTask, StopReason, ToolCall, max_billable_tokens
from ..limits.compute import (
    ANSWERS_MAX_BYTES,
    CALLS_MAX,
    CONTEXT_MAX,
    GENERATED_TOKEN_UNITS,
    JOB_TOKENS_MAX,
    PREDICT_MAX,
    PROMPT_TOKEN_UNITS,
    PROMPTS_MAX,
)
from ..limits.shared import SPEC_MAX_BYTES
from ..order import AnswerOrder, AnyOrder
from ..tree import Tree, leaf_hash, single

TASK_MAX_BYTES = SPEC_MAX_BYTES - 1_024  # leaves space for the rest of an order


class Reply(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The response to one prompt. All other fields follow from the task and the tokens."""

    text: Annotated[str, Meta(max_length=ANSWERS_MAX_BYTES)]
    tokens: Annotated[bytes, Meta(min_length=4, max_length=4 * PREDICT_MAX)]  # uint32, little-endian
    prompt_tokens: Annotated[int, Meta(ge=1, le=CONTEXT_MAX)]
    stop_reason: StopReason
    reasoning: Annotated[str, Meta(min_length=1, max_length=ANSWERS_MAX_BYTES)] | UnsetType = UNSET
    calls: Annotated[tuple[ToolCall, ...], Meta(min_length=1, max_length=CALLS_MAX)] | UnsetType = UNSET

    def __post_init__(self) -> None:
        if len(self.tokens) % 4:
            raise ValueError("the token ids are truncated")

    @property
    def token_ids(self) -> tuple[int, ...]:
        return struct.unpack(f"<{len(self.tokens) // 4}I", self.tokens)

    @property
    def weighed(self) -> int:
        """The billable tokens, computed from the input and output counts that the reply states."""
        return self.prompt_tokens * PROMPT_TOKEN_UNITS + len(self.tokens) // 4 * GENERATED_TOKEN_UNITS


class Replies(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The delivered file, with one reply for each claimed prompt, in order."""

    replies: Annotated[tuple[Reply, ...], Meta(max_length=PROMPTS_MAX)]


def check_job_size(task: InferTask) -> None:
    """Raise LocalError if a job's input does not fit an order, or its responses might not fit one delivered file."""
    if (size := len(codec.encode(task))) > TASK_MAX_BYTES:
        fix = "split the prompts over several jobs, or use `cyxnode chat` or the gateway's chat routes"
        raise LocalError(f"have {size} bytes, and a job has at most {TASK_MAX_BYTES}", field="task.prompts", fix=fix)
    prompts = len(task.prompts)
    if prompts * task.num_predict > JOB_TOKENS_MAX:
        message = f"allows {prompts * task.num_predict} tokens for all prompts, and a job has at most {JOB_TOKENS_MAX}"
        raise LocalError(message, field="task.num_predict", fix=f"at most {JOB_TOKENS_MAX // prompts}")


def claimed_response(reply: Reply, prompt_index: int) -> Generated:
    """Convert a reply to the form that a juror's model checks."""
    tokens = reply.token_ids
    return Generated(
        prompt_index,
        reply.text,
        tokens,
        reply.prompt_tokens,
        len(tokens),
        reply.stop_reason,
        compute_ms=0,
        trace=b"",
        reasoning=reply.reasoning or "",
        calls=reply.calls or (),
    )


def leaf_bytes(reply: Reply | None) -> bytes:
    """Encode a reply as the WEIGHTS part of its leaf. None stands for the empty leaf 0."""
    return codec.encode(reply) if reply is not None else b""


def tree_of(replies: Sequence[Reply]) -> Tree:
    """Build the Merkle tree whose root the claim contains."""
    return Tree([leaf_hash(single(leaf_bytes(reply))) for reply in (None, *replies)])


def read_reply(data: bytes) -> Reply:
    """Decode a reply from the part 'w' of a leaf. Raises RemoteError."""
    return codec.decode(data, Reply, max_bytes=ANSWERS_MAX_BYTES)


def open_replies(data: bytes) -> tuple[Reply, ...]:
    """Decode a delivered file without checking it against the claim. Raises RemoteError."""
    return codec.decode(data, Replies, max_bytes=ANSWERS_MAX_BYTES).replies


def billable_units(order: AnyOrder, units: int, result: bytes | memoryview) -> int:
    """Convert an order's completed `units` to the units that its contract pays for.

    They differ only for inference, which pays the billable tokens in `result`, up to the order's maximum. Raises
    RemoteError.
    """
    if not isinstance(order, AnswerOrder):
        return units
    return min(sum(reply.weighed for reply in open_replies(bytes(result))), max_billable_tokens(order.task))


def read_replies(data: bytes, root: bytes, units: int) -> tuple[Reply, ...]:
    """Decode a delivered file and check it against the claim's root. Raises RemoteError."""
    replies = open_replies(data)
    if len(replies) != units:
        raise RemoteError(f"{len(replies)} responses were delivered, but {units} were claimed")
    if tree_of(replies).root != root:
        raise RemoteError("the delivered responses do not match the claim")
    return replies
