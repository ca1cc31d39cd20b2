"""The members of its network that a home has seen, stored in `members.json` so that a missing one keeps its name.

The file is a cache: one that cannot be read is written again. Peers choose its content, so each field and the number
of members are bounded, and keys without stake, which cost nothing, never displace a member that has staked.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ..common.files import write_atomically
from ..common.text import plain_name
from ..protocol.messages.presence import Capability
from ..protocol.units import NodeId, base58
from .limits import MEMBER_ADDRESSES_KEPT, MEMBER_KEPT_MS, MEMBERS_MAX, UNSTAKED_KEPT_MS
from .status import DeviceRow

ROSTER_FILE = "members.json"


class KnownMember(msgspec.Struct, frozen=True, kw_only=True):
    """What a node last said about itself. `staked`: it has been seen in a juror registry."""

    node: bytes
    last_seen_ms: int
    name: str = ""
    devices: tuple[DeviceRow, ...] = ()
    judge_only: bool = False
    addresses: tuple[str, ...] = ()
    staked: bool = False

    @property
    def id(self) -> str:
        return base58(self.node)


class Roster(msgspec.Struct, frozen=True):
    """The known members of the network with this genesis hash."""

    genesis: bytes = b""
    members: tuple[KnownMember, ...] = ()

    def updated(self, seen: Iterable[KnownMember], now_ms: int) -> Roster:
        """With the newer of both entries for each node, and without those that are too old or too many."""
        latest = {one.node: one for one in self.members}
        for one in seen:
            known = latest.get(one.node, one)
            is_newer = one.last_seen_ms >= min(known.last_seen_ms, now_ms) or not known.devices
            described = one if one.devices and is_newer else known
            seen_ms = min(now_ms, max(one.last_seen_ms, known.last_seen_ms))
            latest[one.node] = replace(described, last_seen_ms=seen_ms, staked=one.staked or known.staked)
        kept = [
            one
            for one in latest.values()
            if now_ms - one.last_seen_ms < (MEMBER_KEPT_MS if one.staked else UNSTAKED_KEPT_MS)
        ]
        kept.sort(key=lambda one: (not one.staked, -one.last_seen_ms, one.node))
        return Roster(self.genesis, tuple(kept[:MEMBERS_MAX]))


def known_member(node: NodeId, said: Capability, seen_ms: int, *, staked: bool) -> KnownMember:
    """The entry for a node's capability record."""
    devices = tuple(
        DeviceRow(
            kind=one.kind, name=plain_name(one.model) or ("GPU" if one.kind == "cuda" else "CPU"), slots=one.slots,
            memory_mb=one.memory_mb, busy=min(one.busy, one.slots), paused=min(one.paused, one.slots),
        )
        for one in said.hardware
    )  # fmt: skip
    return KnownMember(
        node=node, last_seen_ms=seen_ms, name=plain_name(said.display_name), devices=devices,
        judge_only=said.judge_only, addresses=said.addresses[:MEMBER_ADDRESSES_KEPT], staked=staked,
    )  # fmt: skip


def load_roster(home: Path) -> Roster:
    """Empty if the file is missing or damaged."""
    try:
        return msgspec.json.decode((home / ROSTER_FILE).read_bytes(), type=Roster)
    except (OSError, msgspec.MsgspecError, UnicodeError, RecursionError):
        return Roster()


def remember(home: Path, genesis: bytes, seen: Iterable[KnownMember], now_ms: int) -> Roster:
    """Add to the stored roster, which other processes of the home update too. That of another network is replaced."""
    stored = load_roster(home)
    roster = (stored if stored.genesis == genesis else Roster(genesis)).updated(seen, now_ms)
    if roster != stored:
        with suppress(OSError):  # a full or read-only disk must not hide who is online
            write_atomically(home / ROSTER_FILE, msgspec.json.encode(roster), mode=0o600)
    return roster
