"""What one gossip message carries, and its rules: cheap checks first, signatures before anything is believed.

A message is a bundle: the records of one author, published within one short window. It is a MessagePack array of 1 to
GOSSIP_RECORDS_MAX envelopes as `bin`, each in its shortest form, all different, and no longer than
GOSSIP_MESSAGE_MAX_BYTES. IGNORE drops one that may be honest (late, of a skewed clock); REJECT also costs the
forwarder, because no honest node forwards it. Topics are named after the protocol version, so that nodes of different
versions never receive, and never reject, each other's gossip.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from ..errors import RemoteError
from ..limits.shared import CLOCK_SKEW_MS, GOSSIP_MESSAGE_MAX_BYTES, GOSSIP_RECORDS_MAX
from ..messages.deal import Progress
from ..messages.fields import Message
from ..messages.presence import Capability, Heartbeat
from ..messages.trade import Announce, Award, Bid, NoBid
from ..ports.transport import GossipVerdict
from .envelope import PROTOCOL_VERSION, Opener, Signed, open_any

PRESENCE_KINDS: tuple[type[Message], ...] = (Heartbeat, Capability)
TRADE_KINDS: tuple[type[Message], ...] = (Announce, NoBid, Bid, Award)
STATUS_KINDS: tuple[type[Message], ...] = (Progress,)

_FRAME_BYTES = 5  # more than a bundle adds to one record, and than the array adds to all
_RECORDS = msgspec.msgpack.Decoder(Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=GOSSIP_RECORDS_MAX)])


def presence_topic(execution_class: bytes, shards: int = 1, shard: int = 0) -> str:
    """Heartbeats and capability records of one cell: an execution class, or one of the `shards` of a large one."""
    part = f"/{shards}-{shard}" if shards > 1 else ""
    return f"cyx/{PROTOCOL_VERSION}/presence/{execution_class[:8].hex()}{part}"


def trade_topic(pool: bytes) -> str:
    """Announces, bids and awards of the nodes that can judge one another."""
    return f"cyx/{PROTOCOL_VERSION}/trade/{pool[:8].hex()}"


def job_topic(job: bytes) -> str:
    """How the work at one job goes."""
    return f"cyx/{PROTOCOL_VERSION}/jobs/{job[:16].hex()}"


def pack(records: Sequence[bytes]) -> bytes:
    """The one encoding of a bundle."""
    return msgspec.msgpack.encode(records)


def bundles(records: Iterable[bytes]) -> list[bytes]:
    """As few bundles as the bounds allow, in order. A record that fits none makes one that nobody will accept."""
    found: list[list[bytes]] = []
    size = 0
    for record in dict.fromkeys(records):
        size += len(record) + _FRAME_BYTES
        if not found or len(found[-1]) >= GOSSIP_RECORDS_MAX or size + _FRAME_BYTES > GOSSIP_MESSAGE_MAX_BYTES:
            found.append([])
            size = len(record) + _FRAME_BYTES
        found[-1].append(record)
    return [pack(one) for one in found]


def unpack(data: bytes) -> tuple[bytes, ...]:
    """The records of a bundle; RemoteError when it is none."""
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


def check_gossip(
    data: bytes, genesis: bytes, kinds: tuple[type[Message], ...], now_ms: int, opener: Opener = open_any
) -> tuple[GossipVerdict, tuple[Signed[msgspec.Struct], ...], str]:
    """Judge a message of a topic that carries `kinds`: the verdict, the opened envelopes when it is ACCEPT, and
    otherwise the reason. All its records are good, or none is believed."""
    late = ""
    opened = list[Signed[msgspec.Struct]]()
    try:
        for record in unpack(data):
            signed = opener(record, genesis)
            late = _check_record(signed.message, kinds, now_ms) or late
            opened.append(signed)
    except RemoteError as error:
        # [REJECT] any of its records must be rejected: one author wrote all, and the forwarder could have known
        return GossipVerdict.REJECT, (), str(error)
    # [REJECT] records of more than one author: each would be heard at the rate of another
    if len({signed.sender for signed in opened}) > 1:
        return GossipVerdict.REJECT, (), "its records have different authors"
    # [IGNORE] any of its records must be ignored
    return (GossipVerdict.IGNORE, (), late) if late else (GossipVerdict.ACCEPT, tuple(opened), "")


def _check_record(message: msgspec.Struct, kinds: tuple[type[Message], ...], now_ms: int) -> str:
    """Why a message is to be ignored, or ''. Raises RemoteError for one to be rejected."""
    # [REJECT] a kind that does not belong on this topic
    if not isinstance(message, kinds):
        raise RemoteError(f"{type(message).__name__} does not belong on this topic")
    # [REJECT] an announce that says nobody where to fetch the order
    if isinstance(message, Announce) and not message.addresses:
        raise RemoteError("the job announcement has no address to fetch the order from")
    # [IGNORE] sent by a clock more than CLOCK_SKEW_MS away, or held back that long
    away_ms = getattr(message, "sent_at_ms", now_ms) - now_ms
    return f"its clock differs from this node's by {away_ms / 1000:+.0f} s" if abs(away_ms) > CLOCK_SKEW_MS else ""
