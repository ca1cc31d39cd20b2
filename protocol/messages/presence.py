"""Messages of presence: who lives, what it offers, and whom it knows."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated, Literal

from msgspec import Meta

from ..inference import LOCAL_KINDS, ModelKind, ModelName
from ..limits.compute import (
    CONTEXT_MAX,
    DIMENSIONS_MAX,
    GENERATED_TOKEN_UNITS,
    MODELS_OFFERED_MAX,
    PROMPT_TOKEN_UNITS,
)
from ..limits.conversation import TALKS_MAX
from ..limits.presence import DISPLAY_NAME_MAX_CHARS, PEERS_ASKED_MAX, RECORDS_MAX, SLOT_GROUPS_MAX
from ..limits.shared import ID_BYTES
from ..units import Bytes32, Precision
from .fields import Addresses, Amount, Count, Evidence, Message, UInt53, Word


class Heartbeat(Message, frozen=True):
    """A node lives. `sequence` only rises (Unix ms); `membership_digest` names the node itself and those of its cell,
    one of the `shards` of its class, that it hears by gossip."""

    sequence: UInt53
    sent_at_ms: UInt53
    since_ms: UInt53  # when the process began that says it: two at a time under one key are told apart by it
    shards: Annotated[int, Meta(ge=1, le=2**31 - 1)]
    membership_digest: Bytes32


def membership_digest(nodes: Iterable[bytes]) -> bytes:
    """Who is heard in a cell, whatever the order; a heartbeat's author counts itself."""
    return sha256(b"cyx/members" + b"".join(sorted(nodes))).digest()


class ModelOffer(Message, frozen=True):
    """A model that a node serves, and at what price. Two offers are of one kind, so that one can check the other's
    answers, when `model` and `backend` are equal."""

    name: ModelName
    kind: ModelKind
    model: Bytes32  # `model_id` of the manifest
    backend: Bytes32  # the execution class of what computes it
    quantisation: Annotated[str, Meta(max_length=16)]
    context_length: Annotated[int, Meta(ge=2, le=CONTEXT_MAX)]
    price: Amount  # Micro-CYX for 1,000 tokens that are written, or read for a vector
    tokens_per_s_micro: UInt53
    """Tokens that the node writes in a second, as it measured them, scale 10^6; 0: not measured yet. Of a model that
    makes vectors, those that it reads."""
    warm: bool  # loaded, so that an answer begins at once
    dimensions: Annotated[int, Meta(ge=0, le=DIMENSIONS_MAX)] = 0  # of its vectors; 0: it answers in words
    at_once: Annotated[int, Meta(ge=1, le=TALKS_MAX)] = 1  # conversations that the node has with it side by side

    def cost(self, tokens: int) -> int:
        """Micro-CYX for weighed tokens."""
        each = PROMPT_TOKEN_UNITS if self.dimensions else GENERATED_TOKEN_UNITS
        return max(1, -(-tokens * self.price // (1_000 * each)))

    @property
    def judged(self) -> bool:
        """Whether others can judge its answers, which takes logits. Otherwise they are sold in conversations alone."""
        return self.kind in LOCAL_KINDS and not self.dimensions


class SlotGroup(Message, frozen=True):
    """A node's slots with the same kind of device. It is shown to people, and no rule depends on it."""

    kind: Literal["cpu", "cuda"]
    model: Word  # of the GPU
    slots: Count
    memory_mb: Count  # that one of them has for jobs
    busy: Count  # slots that run a job
    paused: Count  # slots that take none


class Capability(Message, frozen=True):
    sequence: UInt53
    sent_at_ms: UInt53
    execution_class: Bytes32
    device: Literal["cpu", "cuda"]
    memory_mb: Count
    sandbox: Word
    rate_micro_per_s: Amount
    mflop_per_s: Count  # its speed, as it turns work into time when it bids
    region: Word
    version: Word
    addresses: Addresses
    models: Annotated[tuple[ModelOffer, ...], Meta(max_length=MODELS_OFFERED_MAX)] = ()
    free_at_ms: UInt53 = 0  # when it should be done with the long work that it is at; 0: it is at none
    bf16_mflop_per_s: Count = 0  # as mflop_per_s, which is for float32; 0: it does not compute in bf16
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

    capability: Evidence  # the asker's own Capability envelope, empty when it offers nothing
    heartbeat: Evidence = b""  # its last Heartbeat envelope, empty while there is none
    execution_class: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # nodes of this class first; empty for any
    wanted: Annotated[tuple[Bytes32, ...], Meta(max_length=PEERS_ASKED_MAX)] = ()  # by name: they come first


class PeersAnswer(Message, frozen=True):
    """Capability records and last heartbeats that the answerer knows, from a random node on; its own come first."""

    records: Annotated[tuple[Evidence, ...], Meta(max_length=RECORDS_MAX)]
    silent_ms: Annotated[tuple[Count, ...], Meta(max_length=RECORDS_MAX)]  # since it heard of each author

    def __post_init__(self) -> None:
        if len(self.silent_ms) != len(self.records):
            raise ValueError("records and silent_ms have different lengths")
