"""Asks the workers of detached jobs what these are doing. Asking never resumes a job."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from ...protocol.errors import RemoteError, TransientError
from ...protocol.units import NodeId, base58
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.named_nodes import find_named_nodes
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.supervision import plain_nursery
from ..record.activity import JobActivity, entry_activity
from ..record.run_view import stored_contract
from ..record.states import JobState
from .queue import ask_queue


async def ask_workers(presence: PresenceService, job_logs: Iterable[JobLog]) -> dict[int, JobActivity]:
    """Return a report for each job with a contract, by job number. Offline workers cost one timeout in all."""
    jobs_by_worker = defaultdict[NodeId, list[JobLog]](list)
    for job_log in job_logs:
        if (contract := stored_contract(job_log)) is not None:
            jobs_by_worker[contract.worker].append(job_log)
    reports = dict[int, JobActivity]()
    async with plain_nursery() as search:
        search.start_soon(find_named_nodes, presence, frozenset(jobs_by_worker))
        async with plain_nursery() as nursery:
            for worker, jobs in jobs_by_worker.items():
                nursery.start_soon(_ask_worker, presence, worker, jobs, reports)
        search.cancel_scope.cancel()
    return reports


async def _ask_worker(
    presence: PresenceService, worker: NodeId, job_logs: Sequence[JobLog], reports: dict[int, JobActivity]
) -> None:
    wire = presence.wire
    try:
        listing = await ask_queue(wire, worker) if wire.policy.queues_jobs and len(job_logs) > 1 else None
        for job_log in job_logs:
            answer = listing
            if answer is None or all(entry.job != job_log.job for entry in answer.entries):
                answer = await ask_queue(wire, worker, job_log.job)  # Only this request lists a closed contract.
            reports[job_log.number] = JobActivity(JobState.UNKNOWN, "its worker does not list it")
            for entry in answer.entries:
                if entry.job == job_log.job:
                    reports[job_log.number] = entry_activity(entry, answer.sent_at_ms, wire.clock.unix_ms())
    except (RemoteError, TransientError) as error:
        name = wire.members.home_of(worker) or base58(worker)[:8]
        if isinstance(error, TransientError):
            report = JobActivity(JobState.WORKER_OFFLINE, f"no answer from {name}; the job continues when it is back")
        else:
            report = JobActivity(JobState.UNKNOWN, f"{name} did not report on it")
        for job_log in job_logs:
            reports.setdefault(job_log.number, report)
