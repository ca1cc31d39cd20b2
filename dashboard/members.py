"""Turns what is known of a network into the rows that people read: its members, and what open jobs wait for. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from ..protocol.contract.accounts import Contract
from ..protocol.units import base58
from .roster import KnownMember
from .status import JobRow, MemberRow, MemberState, WaitingJob

ID_CHARS = 8


def member_rows(
    known: Sequence[KnownMember], online: Collection[bytes], jurors: Collection[bytes], *, is_connected: bool
) -> tuple[MemberRow, ...]:
    """Missing members first. Unless this machine `is_connected` to some peer, nobody can be called missing."""
    short_ids = _short_ids([one.id for one in known])
    rows = []
    for one in known:
        is_online = one.node in online
        rows.append(
            MemberRow(
                node=one.id,
                short_id=short_ids[one.id],
                name=one.name,
                state=_activity(one) if is_online else "missing" if is_connected else "unknown",
                last_seen_ms=one.last_seen_ms,
                juror=one.node in jurors,
                judge_only=one.judge_only,
                devices=one.devices if is_online else tuple(replace(each, busy=0, paused=0) for each in one.devices),
            )
        )
    return tuple(sorted(rows, key=lambda row: (row.state != "missing", not row.name, row.name.casefold(), row.node)))


def _activity(member: KnownMember) -> MemberState:
    if any(device.busy for device in member.devices):
        return "busy"
    return "paused" if all(device.paused == device.slots for device in member.devices) else "online"


def _short_ids(ids: Sequence[str]) -> dict[str, str]:
    """The shortest prefixes that differ: anybody can take another member's name, and search for a similar key."""
    found = dict[str, str]()
    length = ID_CHARS
    while rest := [one for one in ids if one not in found]:
        counts = Counter(one[:length] for one in rest)
        found |= {one: one[:length] for one in rest if counts[one[:length]] == 1 or length >= len(one)}
        length += 4
    return found


def waiting_job(job: JobRow, contract: Contract | None, members: Mapping[str, MemberRow]) -> WaitingJob:
    """The chain knows more than the journal: who the jurors are, and how a job stands whose `submit` has exited."""
    waits_for = job.waits_for or "its next instalment to be computed"
    nodes = [job.peer] * (job.role == "bought")
    if contract is not None and contract.closed:
        waits_for = "its result to be downloaded" if job.role == "bought" else waits_for
        nodes = []
    elif contract is not None and contract.claim is not None and contract.claim.jury:
        waits_for = "a majority of its jurors to approve an instalment"
        nodes = [*map(base58, contract.claim.jury)]
    elif contract is not None and job.status == "detached":
        waits_for = "the worker's next instalment"
    awaited = tuple(members[node] for node in nodes if node in members)
    fix = f"`cyxnode job result {job.job_id[:10]}` resumes it." if job.status == "detached" else ""
    return WaitingJob(
        job_id=job.job_id, role=job.role, name=job.name or job.what, status=job.status, waits_for=waits_for,
        nodes=tuple(one.node for one in awaited), fix=fix,
    )  # fmt: skip
