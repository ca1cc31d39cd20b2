"""What a job of prompts delivers, and how its claim binds it: each reply is the part 'w' of a leaf of its own.

Leaf 0 stands before the first reply, with nothing in it. The delivered file holds all replies, so whoever has it can
make the claim's root again: no proof is needed, and none of them can be another one than was judged.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from ..envelope import codec
from ..errors import RemoteError
from ..inference import Generated, StopReason, max_billable_tokens
from ..limits.compute import (
    ANSWERS_MAX_BYTES,
    CONTEXT_MAX,
    GENERATED_TOKEN_UNITS,
    PREDICT_MAX,
    PROMPT_TOKEN_UNITS,
    PROMPTS_MAX,
)
from ..order import AnswerOrder, AnyOrder
from ..tree import Tree, leaf_hash, single


class Reply(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The answer to one prompt. Nothing in it depends on when or where it was made."""

    text: Annotated[str, Meta(max_length=ANSWERS_MAX_BYTES)]
    tokens: Annotated[bytes, Meta(min_length=4, max_length=4 * PREDICT_MAX)]  # uint32, little-endian
    prompt_tokens: Annotated[int, Meta(ge=1, le=CONTEXT_MAX)]
    stop_reason: StopReason

    def __post_init__(self) -> None:
        if len(self.tokens) % 4:
            raise ValueError("the token ids are truncated")

    @property
    def weighed(self) -> int:
        """Tokens that it says were read and written, as conversations weigh them."""
        return self.prompt_tokens * PROMPT_TOKEN_UNITS + len(self.tokens) // 4 * GENERATED_TOKEN_UNITS


class Replies(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The delivered file: a reply for each prompt, in order, as far as the claim goes."""

    replies: Annotated[tuple[Reply, ...], Meta(max_length=PROMPTS_MAX)]


def claimed_response(reply: Reply, prompt_index: int) -> Generated:
    """A reply as what a juror's model judges."""
    tokens = struct.unpack(f"<{len(reply.tokens) // 4}I", reply.tokens)
    return Generated(
        prompt_index, reply.text, tokens, reply.prompt_tokens, len(tokens), reply.stop_reason, compute_ms=0, trace=b""
    )


def shown(reply: Reply | None) -> bytes:
    """The part 'w' of a leaf; None for the one before the first reply."""
    return codec.encode(reply) if reply is not None else b""


def tree_of(replies: Sequence[Reply]) -> Tree:
    """What the claim's root stands over."""
    return Tree([leaf_hash(single(shown(reply))) for reply in (None, *replies)])


def read_reply(data: bytes) -> Reply:
    """The part 'w' of a leaf that somebody shows. Raises RemoteError."""
    return codec.decode(data, Reply, max_bytes=ANSWERS_MAX_BYTES)


def open_replies(data: bytes) -> tuple[Reply, ...]:
    """The delivered file, for who knows that it was judged. Raises RemoteError."""
    return codec.decode(data, Replies, max_bytes=ANSWERS_MAX_BYTES).replies


def billable_units(order: AnyOrder, units: int, result: bytes | memoryview) -> int:
    """What `units` of an order and their `result` come to in the contract's own: as many; for answers, their weighed
    tokens, as far as the order has left room for them. Raises RemoteError."""
    if not isinstance(order, AnswerOrder):
        return units
    return min(sum(reply.weighed for reply in open_replies(bytes(result))), max_billable_tokens(order.task))


def read_replies(data: bytes, root: bytes, units: int) -> tuple[Reply, ...]:
    """The delivered file, held against the claim. Raises RemoteError."""
    replies = open_replies(data)
    if len(replies) != units:
        raise RemoteError(f"{len(replies)} responses were delivered, but {units} were claimed")
    if tree_of(replies).root != root:
        raise RemoteError("the delivered responses do not match the claim")
    return replies
