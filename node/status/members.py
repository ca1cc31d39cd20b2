"""Pure functions that build the rows for a network's members, and for what its open jobs are waiting for."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from ...client.network.roster import KnownMember
from ...client.record.activity import JobActivity
from ...client.record.run_view import contract_activity, with_next_command
from ...client.record.states import DELAYS, JobState
from ...client.requester.queue import ProviderQueue
from ...common.text import SILENCE_CAUSES
from ...protocol.contract.accounts import Contract
from ...protocol.job_kinds import traits
from ...protocol.units import base58
from .status import JobRow, MemberRow, MemberState, WaitingJob

ID_CHARS = 8


def member_rows(
    members: Sequence[KnownMember], online: Collection[bytes], jurors: Collection[bytes], *, is_connected: bool
) -> tuple[MemberRow, ...]:
    """Return a row for each member, missing ones first.

    Unless this machine `is_connected` to some peer, a silent member's state is unknown rather than missing.
    """
    short_ids = _short_ids([member.id for member in members])
    offline_state: MemberState = "missing" if is_connected else "unknown"
    rows = []
    for member in members:
        is_online = member.node in online
        rows.append(
            MemberRow(
                node=member.id,
                short_id=short_ids[member.id],
                name=member.name,
                state=_activity(member) if is_online else offline_state,
                last_seen_ms=member.last_seen_ms,
                juror=member.node in jurors,
                judge_only=member.judge_only,
                release=member.release,
                devices=member.devices
                if is_online
                else tuple(replace(device, busy=0, paused=0) for device in member.devices),
            )
        )
    return tuple(sorted(rows, key=lambda row: (row.state != "missing", not row.name, row.name.casefold(), row.node)))


def _activity(member: KnownMember) -> MemberState:
    if any(device.busy for device in member.devices):
        return "busy"
    return "paused" if all(device.paused == device.slots for device in member.devices) else "online"


def _short_ids(ids: Sequence[str]) -> dict[str, str]:
    """Return a short unique prefix of each id.

    A fixed length would not do, because an impostor can copy a member's name and search for a similar key.
    """
    prefixes = dict[str, str]()
    length = ID_CHARS
    while unresolved := [node_id for node_id in ids if node_id not in prefixes]:
        counts = Counter(node_id[:length] for node_id in unresolved)
        prefixes |= {
            node_id: node_id[:length]
            for node_id in unresolved
            if counts[node_id[:length]] == 1 or length >= len(node_id)
        }
        length += 4
    return prefixes


def with_activity(job: JobRow, contract: Contract | None, queues: Sequence[ProviderQueue]) -> JobRow:
    """Add what the chain and the queues say about a detached job, or about one that the home's node works on."""
    activities = (entry.activity for queue in queues for entry in queue.jobs if entry.job_id == job.job_id)
    if job.role == "worked" and job.active:
        activity = next(activities, None)
        return replace(job, activity=activity, job_state=None if activity is None else activity.state)
    if job.status != "detached" or traits(job.kind).is_interactive:
        return job
    activity = None if contract is None else contract_activity(contract, job.kind)
    activity = activity or next(activities, job.activity)
    if activity is None and any(queue.node == job.peer and queue.state == "offline" for queue in queues):
        activity = JobActivity(JobState.WORKER_OFFLINE, f"its worker does not answer: {SILENCE_CAUSES}")
    if activity is None:
        return job
    state = job.job_state if job.job_state == JobState.CANCELLING else activity.state
    return replace(job, activity=with_next_command(activity, job.job_id), job_state=state)


def waiting_job(job: JobRow, contract: Contract | None, members: Mapping[str, MemberRow]) -> WaitingJob:
    """Describe what an open job is waiting for.

    The contract takes precedence over the journal: it names the jurors, and stays current after `submit` has exited.
    """
    counts_seconds = traits(job.kind).counts_seconds
    is_interactive = traits(job.kind).is_interactive
    can_resume = job.status == "detached" and not is_interactive
    waits_for = job.waits_for or ("its script to end" if counts_seconds else "its next instalment to be computed")
    nodes = [job.peer] if job.role == "bought" else []
    if contract is not None and contract.closed:
        if job.role == "bought":
            waits_for = "its contract to be released" if is_interactive else "its result to be downloaded"
        nodes = []
    elif job.activity is not None and job.activity.state in DELAYS:
        waits_for = f"{DELAYS[job.activity.state][1]} ({job.activity.detail})"
    elif contract is not None and contract.claim is not None and contract.claim.jury:
        waits_for = "a majority of its jurors to approve an instalment"
        nodes = [*map(base58, contract.claim.jury)]
    elif contract is not None and can_resume:
        waits_for = "its script to end" if counts_seconds else "the worker's next instalment"
    awaited = tuple(members[node] for node in nodes if node in members)
    fix = f"`cyxnode job result {job.job_id[:10]}` waits for it and fetches its result." if can_resume else ""
    return WaitingJob(
        job_id=job.job_id,
        role=job.role,
        name=job.name or job.what,
        status=job.status,
        waits_for=waits_for,
        nodes=tuple(member.node for member in awaited),
        fix=fix,
    )
