"""Describes the peers of a network that run another release than this machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from ... import __version__
from ...protocol.envelope.envelope import PROTOCOL_VERSION
from ...scheduler.peers.versions import mismatch_text, release_of
from .status import Diagnosis, MemberRow


def with_releases(members: Sequence[MemberRow], versions: Mapping[str, int]) -> tuple[MemberRow, ...]:
    """Mark the running members that speak another protocol version. `versions` is keyed by node id."""
    return tuple(
        replace(member, state="incompatible", release=release_of(versions[member.node]))
        if member.node in versions
        else member
        for member in members
    )


def incompatibility(subject: str, protocol_version: int) -> Diagnosis:
    """Describe a peer that speaks another protocol version, and say who has to update."""
    fix = "Update cyxnode here." if protocol_version > PROTOCOL_VERSION else "Its operator has to update cyxnode."
    return Diagnosis("release", f"{mismatch_text(subject, protocol_version)}.", fix)


def release_warnings(members: Sequence[MemberRow], versions: Mapping[str, int]) -> Iterator[Diagnosis]:
    """Yield a warning for each incompatible member, and one for all running members on other compatible releases."""
    releases = set[str]()
    for member in members:
        if member.node in versions:
            yield incompatibility(f"The provider {member.short_id}", versions[member.node])
        elif member.state not in ("missing", "unknown"):
            releases.add(member.release)
    if others := sorted(releases - {__version__, ""}):
        text = (
            f"Providers run cyxnode {', '.join(others[:3])}, and this is {__version__}, so they may decline some jobs."
        )
        yield Diagnosis("release", text, "Update the machines that have the older release.")
