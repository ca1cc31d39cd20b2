"""The messages by which nodes advertise their liveness, their offers and their known peers."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..inference import LOCAL_KINDS, EngineName, ModelKind, ModelName
from ..limits.compute import (
    CONTEXT_MAX,
    DIMENSIONS_MAX,
    GENERATED_TOKEN_UNITS,
    IMAGE_TOKENS_MAX,
    MODELS_OFFERED_MAX,
    PROMPT_TOKEN_UNITS,
)
from ..limits.conversation import CONVERSATIONS_MAX
from ..limits.presence import DISPLAY_NAME_MAX_CHARS, PEERS_ASKED_MAX, RECORDS_MAX, SLOT_GROUPS_MAX
from ..limits.shared import ID_BYTES
from ..pool_ids import inference_pool, model_pool
from ..units import Bytes32, Precision
from .fields import Addresses, Amount, Count, Evidence, Message, UInt53, Word


class Heartbeat(Message, frozen=True):
    """A node's periodic proof of liveness.

    `sequence` is a Unix time in ms that never decreases. `membership_digest` covers the node and the peers that it sees
    in its cell, which is one of the `shards` of its execution class.
    """

    sequence: UInt53
    sent_at_ms: UInt53
    since_ms: UInt53  # the sender's start time, which distinguishes two processes that use the same key
    shards: Annotated[int, Meta(ge=1, le=2**31 - 1)]
    membership_digest: Bytes32


def membership_digest(nodes: Iterable[bytes]) -> bytes:
    """Return an order-independent hash of a cell's live nodes, which include the heartbeat's author."""
    return sha256(b"cyx/members" + b"".join(sorted(nodes))).digest()


class ModelOffer(Message, frozen=True):
    """A model that a node serves, with its price.

    Two nodes can check each other's responses if their `model` and `engine` are equal.
    """

    name: ModelName
    kind: ModelKind
    model: Bytes32  # `model_id` of the manifest
    backend: Bytes32  # the backend's execution class
    quantisation: Annotated[str, Meta(max_length=16)]
    context_length: Annotated[int, Meta(ge=2, le=CONTEXT_MAX)]
    price: Amount  # micro-CYX per 1,000 output tokens, or input tokens for an embedding model
    tokens_per_s_micro: UInt53
    """Measured output tokens per second (input tokens for an embedding model), scaled by 10^6. 0 if not measured."""
    warm: bool  # whether the model is loaded
    dimensions: Annotated[int, Meta(ge=0, le=DIMENSIONS_MAX)] = 0  # embedding size; 0 for a text model
    at_once: Annotated[int, Meta(ge=1, le=CONVERSATIONS_MAX)] = 1  # maximum concurrent conversations
    image_tokens: Annotated[int, Meta(ge=1, le=IMAGE_TOKENS_MAX)] | UnsetType = UNSET
    """The input tokens that an image is expected to take. It is absent if the model cannot read images."""
    thinking: bool | UnsetType = UNSET  # true if the model is known to reason before it responds
    engine: EngineName | UnsetType = UNSET
    """Empty if no juror could repeat the node's sampling. It is absent for model servers."""

    def cost(self, tokens: int) -> int:
        """Return the price of this many billable tokens, in micro-CYX."""
        units_per_token = PROMPT_TOKEN_UNITS if self.dimensions else GENERATED_TOKEN_UNITS
        return max(1, -(-tokens * self.price // (1_000 * units_per_token)))

    @property
    def judged(self) -> bool:
        """Whether jurors can verify the responses, which needs logits. If not, only conversations are sold."""
        return self.kind in LOCAL_KINDS and not self.dimensions and self.engine != ""

    @property
    def job_pool(self) -> bytes | None:
        """The pool in which the node sells and verifies this model's jobs, or None if it sells only conversations."""
        return inference_pool(self.model, self.engine) if self.judged else None

    @property
    def pools(self) -> tuple[bytes, ...]:
        """The pools in which the node sells this model's conversations and jobs."""
        return tuple(dict.fromkeys(pool for pool in (model_pool(self.model), self.job_pool) if pool))


class SlotGroup(Message, frozen=True):
    """A node's slots with the same kind of device. It is shown to people, and no rule depends on it."""

    kind: Literal["cpu", "cuda"]
    model: Word  # the GPU model
    slots: Count
    memory_mb: Count  # memory for jobs, per slot
    busy: Count  # slots that run a job
    paused: Count  # slots that accept no jobs


class Capability(Message, frozen=True):
    """A node's advertisement of its hardware, prices, models and addresses."""

    sequence: UInt53
    sent_at_ms: UInt53
    execution_class: Bytes32
    device: Literal["cpu", "cuda"]
    memory_mb: Count
    sandbox: Word
    rate_micro_per_s: Amount
    mflop_per_s: Count  # the float32 throughput that its bids assume
    region: Word
    version: Word
    addresses: Addresses
    models: Annotated[tuple[ModelOffer, ...], Meta(max_length=MODELS_OFFERED_MAX)] = ()
    free_at_ms: UInt53 = 0  # the expected end of its current long job; 0 if it has none
    bf16_mflop_per_s: Count = 0  # 0 if it does not support bf16
    disk_mb: Count = 0  # free for a job's data and checkpoints
    uplink_kb_per_s: Count = 0
    display_name: Annotated[str, Meta(max_length=DISPLAY_NAME_MAX_CHARS)] = ""  # chosen by its owner, and not unique
    hardware: Annotated[tuple[SlotGroup, ...], Meta(max_length=SLOT_GROUPS_MAX)] = ()
    judge_only: bool = False

    def throughput(self, precision: Precision) -> int:
        """MFLOP/s in a precision; 0 if the node does not support it."""
        return self.bf16_mflop_per_s if precision == "bf16" else self.mflop_per_s


class PeersRequest(Message, frozen=True):
    """Ask a peer for the capability records that it knows; answered by a PeersAnswer."""

    capability: Evidence  # the sender's own Capability envelope; empty if it offers nothing
    heartbeat: Evidence = b""  # its last Heartbeat envelope, empty while there is none
    execution_class: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # nodes of this class first; empty for any
    wanted: Annotated[tuple[Bytes32, ...], Meta(max_length=PEERS_ASKED_MAX)] = ()  # nodes to list first


class PeersAnswer(Message, frozen=True):
    """The capability records and latest heartbeats that a node knows: its own, then others from a random start."""

    records: Annotated[tuple[Evidence, ...], Meta(max_length=RECORDS_MAX)]
    silent_ms: Annotated[tuple[Count, ...], Meta(max_length=RECORDS_MAX)]  # time since each author was last seen

    def __post_init__(self) -> None:
        if len(self.silent_ms) != len(self.records):
            raise ValueError("records and silent_ms have different lengths")
