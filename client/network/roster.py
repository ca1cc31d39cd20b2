"""The members of its network that a home has seen, stored in `members.json` so that a missing one keeps its name.

The file is a cache: one that cannot be read is written again. Peers choose its content, so each field and the number
of members are bounded, and keys without stake, which cost nothing, never displace a member that has staked.

The home remembers members for 30 days. "Last seen" is the last time that this home heard from the
member, or that the member registered as a juror.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ...common.files import write_atomically
from ...common.records import CACHE_FIX, read_json, reporting_damage
from ...common.text import plain_name
from ...protocol.messages.presence import Capability
from ...protocol.units import NodeId, base58
from ..limits import MEMBER_ADDRESSES_KEPT, MEMBER_KEPT_MS, MEMBERS_MAX, UNSTAKED_KEPT_MS

ROSTER_FILE = "members.json"


class DeviceRow(msgspec.Struct, frozen=True, kw_only=True):
    """A member's slots with the same kind of device. `memory_mb` is what one of them has for jobs."""

    kind: str
    name: str
    slots: int
    memory_mb: int
    busy: int = 0
    paused: int = 0


class KnownMember(msgspec.Struct, frozen=True, kw_only=True):
    """A node's latest description of itself. `staked` means that it has been seen in a juror registry."""

    node: bytes
    last_seen_ms: int
    name: str = ""
    devices: tuple[DeviceRow, ...] = ()
    judge_only: bool = False
    addresses: tuple[str, ...] = ()
    staked: bool = False
    release: str = ""

    @property
    def id(self) -> str:
        return base58(self.node)


class Roster(msgspec.Struct, frozen=True):
    """The known members of the network with this genesis hash."""

    genesis: bytes = b""
    members: tuple[KnownMember, ...] = ()

    def updated(self, seen: Iterable[KnownMember], now_ms: int) -> Roster:
        """Return the roster merged with `seen`, keeping each node's newer entry and dropping old or surplus ones."""
        latest = {member.node: member for member in self.members}
        for member in seen:
            previous = latest.get(member.node, member)
            is_newer = member.last_seen_ms >= min(previous.last_seen_ms, now_ms) or not previous.devices
            newest = member if member.devices and is_newer else previous
            seen_ms = min(now_ms, max(member.last_seen_ms, previous.last_seen_ms))
            latest[member.node] = replace(newest, last_seen_ms=seen_ms, staked=member.staked or previous.staked)
        members = [
            member
            for member in latest.values()
            if now_ms - member.last_seen_ms < (MEMBER_KEPT_MS if member.staked else UNSTAKED_KEPT_MS)
        ]
        members.sort(key=lambda member: (not member.staked, -member.last_seen_ms, member.node))
        return Roster(self.genesis, tuple(members[:MEMBERS_MAX]))


def known_member(node: NodeId, capability: Capability, seen_ms: int, *, staked: bool) -> KnownMember:
    """Build a roster entry from a node's capability record."""
    devices = tuple(
        DeviceRow(
            kind=device.kind,
            name=plain_name(device.model) or ("GPU" if device.kind == "cuda" else "CPU"),
            slots=device.slots,
            memory_mb=device.memory_mb,
            busy=min(device.busy, device.slots),
            paused=min(device.paused, device.slots),
        )
        for device in capability.hardware
    )
    return KnownMember(
        node=node,
        last_seen_ms=seen_ms,
        name=plain_name(capability.display_name),
        devices=devices,
        judge_only=capability.judge_only,
        addresses=capability.addresses[:MEMBER_ADDRESSES_KEPT],
        staked=staked,
        release=plain_name(capability.version),
    )


def load_roster(home: Path) -> Roster:
    """Read the home's roster, or return an empty one if the file is missing or damaged."""
    with reporting_damage():
        return read_json(home / ROSTER_FILE, Roster, CACHE_FIX) or Roster()
    return Roster()


def remember(home: Path, genesis: bytes, seen: Iterable[KnownMember], now_ms: int) -> Roster:
    """Merge `seen` into the stored roster and return the result.

    The file is reread because the home's other processes update it too. The roster of another network is replaced.
    """
    stored = load_roster(home)
    roster = (stored if stored.genesis == genesis else Roster(genesis)).updated(seen, now_ms)
    if roster != stored:
        with suppress(OSError):  # a full or read-only disk must not hide who is online
            write_atomically(home / ROSTER_FILE, msgspec.json.encode(roster), mode=0o600)
    return roster
