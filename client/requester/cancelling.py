"""Cancels a job without a `JobSession`, which cannot be opened while the chain is off or a process is suspended.

The processes of an identity share one libp2p host. If the suspended one runs it, only the chain and, in a group, a
second key of the home can reach the worker.

A cancellation is a journal record of its own, which any process may write. In the job's log it would race with the
process that follows the job, and as a message it would be lost while that process is suspended.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path

import trio

from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.policy import SendPolicy
from ...ledger.identity_journal import open_buyer_journal
from ...protocol.errors import CyxError, LocalError, with_fix
from ...protocol.job_kinds import traits
from ...protocol.ports.machine import Journal
from ...protocol.ports.programs import Programs
from ...protocol.units import JobId, NodeId
from ...scheduler.buyer.log.costs import last_endpoint
from ...scheduler.buyer.log.job_log import JobLog, read_job_log
from ...scheduler.buyer.log.stops import store_stop, undelivered_stops
from ...scheduler.buyer.purchase.link import ask_to_stop
from ...scheduler.buyer.purchase.stopping import UNCONFIRMED
from ...scheduler.buyer.stop_delivery import StopDelivery, is_delivered
from ...scheduler.contract.events import Reached
from ..account import Account
from ..limits import CANCEL_AT_EXIT_S
from ..network.membership import current_rpc
from ..network.outage import chain_fallback
from ..profile import DEFAULT_RPC, load_key
from ..programs import ProgramFiles, tell_follower
from ..record.run_view import COMMAND_EXITED
from ..world import SystemClock
from .finishing import warn_of
from .job_index import JobIndex


def store_cancellation(identity: Path, journal: Journal, programs: Programs, job_log: JobLog) -> None:
    """Store that a job is cancelled, unless it has ended. Raises LocalError if it can neither be stored nor told."""
    if job_log.ended:
        return
    if not traits(job_log.kind).has_contracts and end_abandoned(journal, programs, job_log, "cancelled"):
        return
    is_follower_told = programs.follows_elsewhere(job_log.number) and tell_follower(identity, job_log.number)
    try:
        store_stop(journal, job_log.number)
    except LocalError as error:
        if not is_follower_told:
            message = f"{job_log.name} is not cancelled: {error.message}"
            raise LocalError(message, field=error.field, fix=error.fix) from None


def end_abandoned(journal: Journal, programs: Programs, job_log: JobLog, stage: str) -> bool:
    """End an open evaluation with this stage if its process was killed, and return whether that was so."""
    if programs.follows_here(job_log.number) or not programs.follow(job_log.number):
        return False
    try:
        if (current_log := read_job_log(journal, job_log.number)) is not None and not current_log.ended:
            current_log.write(SystemClock().unix_ms(), Reached(stage, COMMAND_EXITED))
    finally:
        programs.unfollow(job_log.number)
    return True


def store_cancellation_of(identity: Path, name: str) -> tuple[JobLog, bool]:
    """Store the cancellation of the job with this name. Return its log, and whether another process follows it."""
    with closing(open_buyer_journal(identity / "journal")) as journal:
        job_index = JobIndex(identity, journal)
        job_log = job_index.find_to_cancel(name)
        store_cancellation(identity, journal, ProgramFiles(identity), job_log)
        return job_log, job_index.running(job_log)


def is_cancellation_delivered(identity: Path, job_log: JobLog) -> bool:
    with closing(open_buyer_journal(identity / "journal")) as journal:
        return is_delivered(journal, job_log.number)


def cancellation_text(identity: Path, number: int) -> str:
    """Say what the worker of a cancelled job still computes and is paid for, as far as that is known."""
    with closing(open_buyer_journal(identity / "journal")) as journal:
        job_log = read_job_log(journal, number)
    if job_log is not None and job_log.stopping is not None and not job_log.ended:
        return job_log.stopping.reason
    is_at_worker = job_log is not None and job_log.bound is not None and job_log.delay is None and not job_log.ended
    return UNCONFIRMED if is_at_worker else "nothing more is computed"


def undelivered_text(name: str) -> tuple[str, str]:
    """Return the message and the fix for a cancellation that is stored, but has not taken effect."""
    message = f"the cancellation of {name} has not reached its worker or the chain yet, so the job may still be running"
    return message, f"the next job command or client of this identity delivers it, such as cyxnode job cancel {name}"


def warn_of_undelivered(name: str) -> None:
    message, fix = undelivered_text(name)
    warn_of(with_fix(message, fix), fix)


@asynccontextmanager
async def _open_delivery(
    identity: Path, journal: Journal, rpc: str, program: bytes, policy: SendPolicy
) -> AsyncIterator[StopDelivery]:
    """Open a delivery without sending any request yet, since the chain may be off."""
    async with open_http_rpc(rpc, policy) as client:
        ledger = LedgerClient(client, load_key(identity / "key.json"), program)
        yield StopDelivery(journal, ProgramFiles(identity), ledger, partial(_tell_worker, identity.parent, rpc))


async def deliver_left_cancellations(identity: Path, rpc: str) -> None:
    """Try once to deliver the cancellations that other processes have stored, for a command that only reads jobs."""
    with suppress(CyxError), closing(open_buyer_journal(identity / "journal")) as journal:
        job_logs = [read_job_log(journal, number) for number in undelivered_stops(journal)]
        if programs := [job_log.jobs[-1].program for job_log in job_logs if job_log is not None and job_log.jobs]:
            with trio.move_on_after(CANCEL_AT_EXIT_S):
                async with _open_delivery(identity, journal, rpc, programs[-1], SendPolicy()) as delivery:
                    await delivery.attempt_all()


async def deliver_without_session(account: Account, job_log: JobLog, timeout_s: float) -> bool:
    """Deliver a job's stored cancellation, and return whether it has taken effect within `timeout_s`."""
    with closing(open_buyer_journal(account.folder / "journal")) as journal:
        if job_log.jobs and not job_log.ended:
            rpc = _endpoint(account, journal)
            program = job_log.jobs[-1].program
            with trio.move_on_after(timeout_s), suppress(LocalError):  # The caller says that it is not delivered.
                async with _open_delivery(
                    account.folder, journal, rpc, program, account.policy or SendPolicy()
                ) as delivery:
                    await delivery.deliver(job_log.number)
        return is_delivered(journal, job_log.number)


def _endpoint(account: Account, journal: Journal) -> str:
    """Return the RPC URL that the user has set, or else the one that the identity last used for a job."""
    rpc = account.profile.rpc
    return (current_rpc(account.profile.home, last_endpoint(journal)) or rpc) if rpc == DEFAULT_RPC else rpc


async def _tell_worker(home: Path, rpc: str, worker: NodeId, job: JobId) -> bool:
    with suppress(CyxError):
        if (fallback := chain_fallback(home, rpc)) is not None:
            async with fallback.connect() as presence:
                return await ask_to_stop(presence.wire, worker, job)
    return False
