"""The patches of py-libp2p 0.8.1, under one `apply()`.

The library is sound on a good day, but one malformed message, one cancelled write or one slow reader of a stranger
could end a node. Each patch names one weakness and replaces as little of the library as it takes; docs/p2p.md lists
weakness, patch and test. What can be fixed by configuration (Noise and yamux only, the gossip heartbeat) stands in
`p2p/host/host.py` and `p2p/gossip/gossip.py` instead.
"""

from __future__ import annotations

from . import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p
from .attributes import Patches

# isort: split

from collections.abc import Callable, Collection
from dataclasses import dataclass
from importlib.metadata import version
from typing import Any

import structlog

from ...protocol.errors import LocalError
from . import gossip as hardening_gossip
from . import keepalive as pulse
from . import randomness as chance
from . import streams as hardening_streams

KNOWN_VERSION = "0.8.1"
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class LibraryPatch:
    """One weakness, in a few words, and how it is patched: `install(patches)`."""

    name: str
    weakness: str
    install: Callable[[Patches], None]


PATCHES = (
    LibraryPatch("stream_errors", "an exception in a stream handler ends the host", hardening_streams.contain_errors),
    LibraryPatch(
        "whole_writes", "a cancelled write leaves half an encrypted frame on the wire", hardening_streams.whole_writes
    ),
    LibraryPatch("window_wait", "a reader that pauses for 5 s breaks the stream", hardening_streams.patient_writes),
    LibraryPatch("window_updates", "every read sends a window update", hardening_streams.fewer_updates),
    LibraryPatch(
        "window_overrun", "a sender that ignores the window fills our memory", hardening_streams.enforce_window
    ),
    LibraryPatch("unread_data", "unread stream data stays in memory", hardening_streams.forget_unread),
    LibraryPatch("silent_peers", "a peer that vanished stays connected for ever", pulse.notice_silence),
    LibraryPatch("close_sockets", "sockets stay open after the host has ended", hardening_streams.close_sockets),
    LibraryPatch("dial_wait", "every dial waits 250 ms", hardening_streams.no_dial_wait),
    LibraryPatch("exclusive_port", "two processes may listen on one port", hardening_streams.exclusive_port),
    LibraryPatch(
        "own_chance",
        "the library's random draws use and advance the application's random number generator",
        chance.own_chance,
    ),
    LibraryPatch("quiet_logs", "the library configures and fills the root logger", hardening_streams.quiet_logs),
    LibraryPatch("rpc_errors", "a malformed gossip RPC ends the host", hardening_gossip.contain_rpc_errors),
    LibraryPatch(
        "message_errors", "a malformed key or a raising validator ends gossip", hardening_gossip.contain_message_errors
    ),
    LibraryPatch(
        "control_bounds", "one control message asks for more than memory holds", hardening_gossip.bound_control
    ),
    LibraryPatch("queues", "a burst of 32 messages overflows the outbound queue", hardening_gossip.longer_queues),
    LibraryPatch(
        "sender_record", "every message carries a signed record that is verified again", hardening_gossip.no_records
    ),
)
_applied: Patches | None = None


def apply(*, without: Collection[str] = ()) -> None:
    """Install all patches, once per process. `without` leaves some out; only tests of a patch need that."""
    global _applied
    if _applied is not None:
        return
    unknown = set(without) - {patch.name for patch in PATCHES}
    if unknown:
        raise LocalError(f"unknown patches: {sorted(unknown)}", field="without")
    found = version("libp2p")
    if found != KNOWN_VERSION:
        _log.warning("libp2p_version_unknown", found=found, patches_written_for=KNOWN_VERSION)
    _applied = Patches()
    for patch in PATCHES:
        if patch.name not in without:
            patch.install(_applied)


def original(owner: type, name: str) -> Any:
    """A function of the library as it ships, whatever patches are applied."""
    return getattr(owner, name) if _applied is None else _applied.original(owner, name)


def revert() -> None:
    """Take all patches back; for tests. No host may be running."""
    global _applied
    if _applied is not None:
        _applied.revert()
    _applied = None
