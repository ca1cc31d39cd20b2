"""The topics, format and validation rules of gossip messages.

A message is a bundle: the records of one author, published within one short window. It is a MessagePack array of 1 to
GOSSIP_RECORDS_MAX envelopes as `bin`, each in its shortest form, all different, and no longer than
GOSSIP_MESSAGE_MAX_BYTES. IGNORE drops a message that may be honest, such as a late one. REJECT also penalises the
forwarder, because no honest node forwards it. Topics are named after the protocol version, so that nodes of different
versions never receive, and never reject, each other's gossip.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from typing import Annotated

import msgspec
from msgspec import Meta

from ..errors import RemoteError
from ..limits.shared import CLOCK_SKEW_MS, GOSSIP_MESSAGE_MAX_BYTES, GOSSIP_RECORDS_MAX
from ..messages.deal import PublicProgress
from ..messages.fields import Message
from ..messages.presence import Capability, Heartbeat
from ..messages.trade import Announce, Award, Bid, NoBid
from ..ports.transport import GossipVerdict
from ..units import NodeId
from .envelope import PROTOCOL_VERSION, Envelope, Opener, Signed, open_any

PRESENCE_KINDS: tuple[type[Message], ...] = (Heartbeat, Capability)
TRADE_KINDS: tuple[type[Message], ...] = (Announce, NoBid, Bid, Award)
STATUS_KINDS: tuple[type[Message], ...] = (PublicProgress,)
TIMED_KINDS = Heartbeat, Capability, Announce, PublicProgress

_FRAME_BYTES = 5  # upper bound of the encoding overhead of one record, and of the array itself
_RECORDS = msgspec.msgpack.Decoder(Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=GOSSIP_RECORDS_MAX)])
_ENVELOPE = msgspec.msgpack.Decoder(Envelope)


def presence_topic(execution_class: bytes, shards: int = 1, shard: int = 0) -> str:
    """Return the topic for the heartbeats and capability records of an execution class, or of one shard of it."""
    part = f"/{shards}-{shard}" if shards > 1 else ""
    return f"cyx/{PROTOCOL_VERSION}/presence/{execution_class[:8].hex()}{part}"


def trade_topic(pool: bytes) -> str:
    """Return the topic for a pool's announcements, bids and awards."""
    return f"cyx/{PROTOCOL_VERSION}/trade/{pool[:8].hex()}"


def job_topic(job: bytes) -> str:
    """Return the topic for a job's public progress."""
    return f"cyx/{PROTOCOL_VERSION}/jobs/{job[:16].hex()}"


def pack(records: Sequence[bytes]) -> bytes:
    """Return the canonical encoding of a bundle."""
    return msgspec.msgpack.encode(records)


def bundles(records: Iterable[bytes]) -> list[bytes]:
    """Pack records in order into as few bundles as the limits allow.

    An oversized record gets a bundle of its own, which receivers reject.
    """
    groups: list[list[bytes]] = []
    size = 0
    for record in dict.fromkeys(records):
        size += len(record) + _FRAME_BYTES
        if not groups or len(groups[-1]) >= GOSSIP_RECORDS_MAX or size + _FRAME_BYTES > GOSSIP_MESSAGE_MAX_BYTES:
            groups.append([])
            size = len(record) + _FRAME_BYTES
        groups[-1].append(record)
    return [pack(group) for group in groups]


def unpack(data: bytes) -> tuple[bytes, ...]:
    """Return the records of a bundle. Raises RemoteError if the bundle is invalid."""
    if len(data) > GOSSIP_MESSAGE_MAX_BYTES:
        raise RemoteError("too large")
    try:
        records: tuple[bytes, ...] = _RECORDS.decode(data)
    except msgspec.MsgspecError as error:
        raise RemoteError(f"not a bundle: {error}") from None
    if len(set(records)) != len(records):
        raise RemoteError("a bundle contains a duplicate record")
    if pack(records) != data:
        raise RemoteError("a bundle not in canonical encoding")
    return records


def claimed_sender(data: bytes) -> NodeId | None:
    """Return the key that a bundle's first record names, or None if it is malformed.

    Nothing is verified here. `check_gossip` accepts the bundle only if that key has signed all of its records.
    """
    try:
        return NodeId(_ENVELOPE.decode(_RECORDS.decode(data)[0]).sender)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        return None


class Bundle(msgspec.Struct, frozen=True):
    """The verified records of one gossip message.

    `digests` has the SHA-256 of each record, and `timestamps_ms` the sending times of those that state one.
    """

    author: NodeId
    records: tuple[Signed[msgspec.Struct], ...]
    digests: tuple[bytes, ...]
    timestamps_ms: tuple[int, ...]

    def ignore_reason(self, now_ms: int) -> str:
        """Return why the message must be ignored at this time, or ""."""
        for sent_at_ms in self.timestamps_ms:
            # [IGNORE] any record sent by a clock more than CLOCK_SKEW_MS away, or held back that long
            if abs(sent_at_ms - now_ms) > CLOCK_SKEW_MS:
                return f"its clock differs from this node's by {(sent_at_ms - now_ms) / 1000:+.0f} s"
        return ""


BundleOpener = Callable[[bytes, bytes, tuple[type[Message], ...]], Bundle]  # opens a message as `open_bundle` does


def open_bundle(data: bytes, genesis: bytes, kinds: tuple[type[Message], ...], opener: Opener = open_any) -> Bundle:
    """Apply all rules that do not depend on the time to a message on a topic that carries `kinds`.

    Raises RemoteError if it must be rejected.
    """
    # [REJECT] any invalid record: one author wrote them all, and the forwarder could have checked them
    records = tuple(_check_kind(opener(record, genesis), kinds) for record in unpack(data))
    # [REJECT] records of several authors, which would evade the rate limit per author
    if len({signed.sender for signed in records}) > 1:
        raise RemoteError("its records have different authors")
    timestamps_ms = tuple(signed.message.sent_at_ms for signed in records if isinstance(signed.message, TIMED_KINDS))
    digests = tuple(sha256(signed.raw).digest() for signed in records)
    return Bundle(records[0].sender, records, digests, timestamps_ms)


def _check_kind(signed: Signed[msgspec.Struct], kinds: tuple[type[Message], ...]) -> Signed[msgspec.Struct]:
    """Return a record, or raise RemoteError if it must be rejected."""
    message = signed.message
    # [REJECT] a kind that does not belong on this topic
    if not isinstance(message, kinds):
        raise RemoteError(f"{type(message).__name__} does not belong on this topic")
    # [REJECT] an announcement without an address from which to fetch the order
    if isinstance(message, Announce) and not message.addresses:
        raise RemoteError("the job announcement has no address to fetch the order from")
    return signed


def check_gossip(
    data: bytes,
    genesis: bytes,
    kinds: tuple[type[Message], ...],
    now_ms: int,
    opener: BundleOpener = open_bundle,
) -> tuple[GossipVerdict, tuple[Signed[msgspec.Struct], ...], str]:
    """Validate a message on a topic that carries `kinds`.

    Returns the verdict, the opened envelopes if it is ACCEPT, and the reason if it is not. A message is accepted only
    if all of its records are.
    """
    try:
        bundle = opener(data, genesis, kinds)
    except RemoteError as error:
        return GossipVerdict.REJECT, (), str(error)
    ignore_reason = bundle.ignore_reason(now_ms)
    return (GossipVerdict.IGNORE, (), ignore_reason) if ignore_reason else (GossipVerdict.ACCEPT, bundle.records, "")
