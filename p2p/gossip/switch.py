"""Decides whether the gossip fast path is safe to use with the installed py-libp2p.

The fast path overrides some of the library's private functions and relies on the behaviour of others. If the version or
the hash of their source differs from the known one, transports use the library's own path and log one warning.
"""

from __future__ import annotations

import hashlib
import inspect
import os
from collections.abc import Callable, Iterator
from functools import cache
from importlib.metadata import version
from typing import Any

import structlog
from libp2p.io.trio import TrioTCPStream
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.mcache import MessageCache
from libp2p.pubsub.pubsub import Pubsub
from libp2p.pubsub.rpc_queue import PriorityQueue, RpcQueue
from libp2p.security.noise.io import BaseNoiseMsgReadWriter, NoiseTransportReadWriter
from libp2p.security.secure_session import SecureSession
from libp2p.stream_muxer.muxer_multistream import MuxerMultistream
from libp2p.stream_muxer.yamux.yamux import Yamux, YamuxStream
from noise.connection import NoiseConnection

from ...protocol.errors import LocalError
from ..patches import install as hardening

SWITCH = "CYXNODE_FAST_GOSSIP"
KNOWN_VERSIONS = {"libp2p": "0.8.1", "noiseprotocol": "0.3.1"}
RELIED_ON: dict[type, tuple[str, ...]] = {
    Yamux: ("__init__", "start", "handle_incoming", "_write_frame", "close", "_cleanup_on_error", "_read_data_body"),
    YamuxStream: ("__init__", "write", "send_window_update", "close", "reset"),
    MuxerMultistream: ("__init__", "new_conn", "_annotate_connection"),
    SecureSession: ("__init__", "_drain", "read", "write", "close"),
    BaseNoiseMsgReadWriter: ("__init__", "write_msg", "close"),
    NoiseTransportReadWriter: ("encrypt", "decrypt"),
    NoiseConnection: ("encrypt", "decrypt"),
    TrioTCPStream: ("__init__", "write", "read", "close"),
    Pubsub: (
        "__init__",
        "continuously_read_stream",
        "stream_handler",
        "handle_sending_messages",
        "handle_subscription",
        "message_all_peers",
        "publish",
        "push_msg",
        "write_msg",
        "_handle_new_peer",
        "_handle_dead_peer",
    ),
    GossipSub: ("__init__", "handle_rpc", "handle_iwant", "publish", "send_rpc", "send_recent_messages", "heartbeat"),
    RpcQueue: ("__init__", "push", "pop", "close", "split_rpc"),
    PriorityQueue: ("push", "pop"),
    MessageCache: ("__init__", "put", "shift"),
}
KNOWN_DIGEST = "4689841de2cf542c38bc3018b174ea8595d23fc3485487c4b1522c5d48b03266"
_log = structlog.get_logger()


def is_enabled(argument: bool | None) -> bool:
    """Return whether a transport should use the fast path.

    `argument` overrides the environment variable, and the default is True. With an incompatible library the result is
    always False.
    """
    is_requested = _enabled_by_environment() if argument is None else argument
    if not is_requested:
        return False
    reason = incompatibility()
    if reason is not None:
        _say_once(reason)
    return reason is None


def _enabled_by_environment() -> bool:
    value = os.environ.get(SWITCH, "1")
    if value not in ("0", "1"):
        raise LocalError(
            f"{value[:32]!r} is neither 0 nor 1", field=SWITCH, fix="set it to 0 to switch the fast path off"
        )
    return value == "1"


@cache
def incompatibility() -> str | None:
    """Return why the installed library is incompatible with the fast path, or None if it is compatible."""
    for package, known_version in KNOWN_VERSIONS.items():
        if (installed_version := version(package)) != known_version:
            return f"{package} is {installed_version}, the fast path was written for {known_version}"
    try:
        source_digest = digest(_sources())
    except (OSError, TypeError, AttributeError) as error:
        return f"the library's source cannot be read: {error}"
    if source_digest != KNOWN_DIGEST:
        return f"the library's functions differ from the known versions: {source_digest}"
    return None


def digest(sources: Iterator[str]) -> str:
    """Hash the source texts of functions."""
    hasher = hashlib.sha256()
    for source in sources:
        hasher.update(source.encode() + b"\0")
    return hasher.hexdigest()


def _sources() -> Iterator[str]:
    """Yield the source of each function in RELIED_ON, without our own patches."""
    for owner, names in RELIED_ON.items():
        for name in names:
            function: Callable[..., Any] = hardening.original(owner, name)
            yield f"{owner.__module__}.{owner.__qualname__}.{name}\n{inspect.getsource(function)}"


@cache
def _say_once(reason: str) -> None:
    _log.warning(
        "fast_gossip_off",
        reason=reason,
        consequence="the gossip fast path is off; py-libp2p's own path uses four times the CPU",
    )
