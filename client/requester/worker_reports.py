"""Asks the workers of detached jobs what these are doing. Asking never resumes a job."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from ...common.text import plain
from ...protocol.contract.accounts import Contract
from ...protocol.errors import RemoteError, TransientError
from ...protocol.job_kinds import kind_of_pool
from ...protocol.messages.queue import QueueList
from ...protocol.units import NodeId, base58
from ...scheduler.buyer.log.blocker import Blocker, BlockerCause, chain_blocker
from ...scheduler.buyer.log.delays import delay_of
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.log.reported_end import ReportedEnd, write_reported_end
from ...scheduler.buyer.named_nodes import find_named_nodes
from ...scheduler.buyer.purchase.status import silence_blocker, worker_blocker
from ...scheduler.buyer.purchase.unpaid import ask_unpaid, payment_blocker
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.supervision import plain_nursery
from ...scheduler.wire.wire import Wire
from ..record.activity import JobActivity, entry_activity
from ..record.blockers import with_blocker
from ..record.run_view import detached_activity
from ..record.states import JobState
from .queue import ask_queue


async def ask_workers(
    presence: PresenceService, job_logs: Iterable[JobLog], *, is_chain_off: bool = False
) -> dict[int, JobActivity]:
    """Return a report for each job with a contract, by job number. Silent workers cost one timeout in all.

    The outcome of a job that has ended is added to its log.
    """
    contracts_by_worker = defaultdict[NodeId, dict[int, Contract]](dict)
    logs_by_number = {job_log.number: job_log for job_log in job_logs}
    for number, job_log in logs_by_number.items():
        if (contract := job_log.contract) is not None:
            contracts_by_worker[contract.worker][number] = contract
    reports = dict[int, JobActivity]()

    async def ask(worker: NodeId, contracts: Mapping[int, Contract]) -> None:
        wire = presence.wire
        try:
            listing = await ask_queue(wire, worker) if wire.policy.queues_jobs and len(contracts) > 1 else None
            for number, contract in contracts.items():
                reports[number] = await _ask_about(
                    wire, logs_by_number[number], contract, listing, is_chain_off=is_chain_off
                )
        except (RemoteError, TransientError) as error:
            report = _unanswered_report(wire, worker, error, is_chain_off=is_chain_off)
            reports.update(dict.fromkeys(contracts.keys() - reports.keys(), report))

    async with plain_nursery() as search:
        search.start_soon(find_named_nodes, presence, frozenset(contracts_by_worker))
        async with plain_nursery() as nursery:
            for worker, contracts in contracts_by_worker.items():
                nursery.start_soon(ask, worker, contracts)
        search.cancel_scope.cancel()
    return reports


async def _ask_about(
    wire: Wire, job_log: JobLog, contract: Contract, listing: QueueList | None, *, is_chain_off: bool
) -> JobActivity:
    if listing is None or all(entry.job != contract.job for entry in listing.entries):
        listing = await ask_queue(wire, contract.worker, contract.job)  # Only this request lists a closed contract.
    if (entry := next((entry for entry in listing.entries if entry.job == contract.job), None)) is None:
        return JobActivity(JobState.UNKNOWN, "its worker does not list it")
    if kind := kind_of_pool(contract.terms.pool):  # Until we know the worker's release, it lists that as a training.
        entry = replace(entry, kind=kind)
    now_ms = wire.clock.unix_ms()
    activity = entry_activity(entry, listing.sent_at_ms, now_ms)
    if entry.state == "closed" and entry.ending in ("completed", "stopped early", "failed"):
        job_log.claimed_end = ReportedEnd(Outcome(entry.ending), plain(entry.reason), entry.validation_micro)
        write_reported_end(job_log.journal, contract.job, job_log.claimed_end)
        return JobActivity(JobState.UNKNOWN, "its worker says that it has ended, which the chain does not show yet")
    if entry.state == "closed":
        if is_chain_off and entry.ending == "cancelled":  # The contract's end is all that the job still needs.
            return with_blocker(activity, chain_blocker(wire.policy))
        return with_blocker(activity, Blocker.of(BlockerCause.DETACHED, activity.detail))
    delay = delay_of(entry, listing.sent_at_ms, now_ms)
    payment = None
    if contract.terms.min_jury and delay is None and entry.progress_ppm:
        with suppress(RemoteError, TransientError):  # The entry alone gives the state.
            payment = payment_blocker(await ask_unpaid(wire, contract), contract, wire.genesis)
    blocker = worker_blocker(entry, delay, payment, wire.policy)
    return activity if blocker is None else with_blocker(activity, blocker)


def _unanswered_report(wire: Wire, worker: NodeId, error: Exception, *, is_chain_off: bool) -> JobActivity:
    if not wire.members.admits(worker):
        return detached_activity("its worker is no longer a member of the network")
    if isinstance(error, TransientError):
        return with_blocker(JobActivity(), silence_blocker(worker, wire.policy, is_chain_off=is_chain_off))
    return JobActivity(JobState.UNKNOWN, f"{wire.members.home_of(worker) or base58(worker)[:8]} did not report on it")
