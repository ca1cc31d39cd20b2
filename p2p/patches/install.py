"""Lists and applies the patches for py-libp2p 0.8.1.

Without them, one malformed message, cancelled write or slow reader could stop a node. Each patch fixes one weakness and
replaces as little of the library as possible. Weaknesses that configuration can fix are handled in `p2p/host/host.py`
and `p2p/gossip/gossip.py` instead.

Each patch's docstring names the library's fault, and the change that would make the patch unnecessary. After an update
of the library, this test fails for every patch whose scenario passes without it:

    pytest -m '' tests/network/test_hardening.py -k fails_without_its_patch

A scenario shows only the main fault, so check the rest of the docstring before you remove a patch.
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
from . import gossip as gossip_patches
from . import keepalive as keepalive_patches
from . import randomness as random_patches
from . import streams as stream_patches
from . import window as window_patches

KNOWN_VERSION = "0.8.1"
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class LibraryPatch:
    """One weakness of the library, and the function that patches it."""

    name: str
    weakness: str
    install: Callable[[Patches], None]


PATCHES = (
    LibraryPatch("stream_errors", "an exception in a stream handler ends the host", stream_patches.contain_errors),
    LibraryPatch(
        "whole_writes", "a cancelled write leaves half an encrypted frame on the wire", stream_patches.shield_writes
    ),
    LibraryPatch("window_wait", "a reader that pauses for 5 s breaks the stream", stream_patches.extend_window_wait),
    LibraryPatch("window_updates", "every read sends a window update", window_patches.batch_window_updates),
    LibraryPatch("window_overrun", "a sender that ignores the window fills our memory", stream_patches.enforce_window),
    LibraryPatch("unread_data", "unread stream data stays in memory", stream_patches.discard_unread_data),
    LibraryPatch(
        "silent_peers", "a peer that vanished stays connected for ever", keepalive_patches.detect_dead_connections
    ),
    LibraryPatch("close_sockets", "sockets stay open after the host has ended", stream_patches.close_sockets),
    LibraryPatch("dial_wait", "every dial waits 250 ms", stream_patches.remove_dial_delay),
    LibraryPatch("exclusive_port", "two processes may listen on one port", stream_patches.exclusive_port),
    LibraryPatch(
        "own_chance",
        "the library's random draws use and advance the application's random number generator",
        random_patches.use_system_random,
    ),
    LibraryPatch("quiet_logs", "the library configures and fills the root logger", stream_patches.quiet_logs),
    LibraryPatch("rpc_errors", "a malformed gossip RPC ends the host", gossip_patches.contain_rpc_errors),
    LibraryPatch(
        "message_errors", "a malformed key or a raising validator ends gossip", gossip_patches.contain_message_errors
    ),
    LibraryPatch("control_bounds", "one control message asks for more than memory holds", gossip_patches.bound_control),
    LibraryPatch("queues", "a burst of 32 messages overflows the outbound queue", gossip_patches.enlarge_queues),
    LibraryPatch(
        "sender_record",
        "every message carries a signed record that is verified again",
        gossip_patches.skip_peer_records,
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
    installed_version = version("libp2p")
    if installed_version != KNOWN_VERSION:
        _log.warning("libp2p_version_unknown", found=installed_version, patches_written_for=KNOWN_VERSION)
    _applied = Patches()
    for patch in PATCHES:
        if patch.name not in without:
            patch.install(_applied)


def original(owner: type, name: str) -> Any:
    """Return a function of the library without our patches."""
    return getattr(owner, name) if _applied is None else _applied.original(owner, name)


def revert() -> None:
    """Remove all patches, for tests. No host may be running."""
    global _applied
    if _applied is not None:
        _applied.revert()
    _applied = None
