"""Ends the open jobs of a home that was removed from its group, since it can neither follow nor cancel them."""

from __future__ import annotations

from contextlib import closing
from http import HTTPStatus
from pathlib import Path

from ...ledger.client.routes import means_removed
from ...ledger.identity_journal import open_buyer_journal
from ...protocol.errors import CyxError, RpcRefused
from ...protocol.problems import Problem
from ...protocol.units import base58
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.log.reported_end import ReportedEnd
from ...scheduler.contract.events import Reached, clipped
from ...scheduler.contract.stage_facts import problem_facts
from ..network.admission import NotAMember
from ..network.enrolment import InviteRevoked, request_enrolment
from ..network.invite import Invite
from ..network.membership import joined_invite
from ..record.job_record import Selection
from ..record.run_view import RunView
from ..record.states import JobState
from ..world import SystemClock
from .job_index import JobIndex

REMOVED = Problem.with_fix("this home was removed from its group", "join with a new invite, and start the run again")


async def handle_removal(identity: Path, rpc: str, error: CyxError) -> CyxError:
    """End the identity's open jobs if a removal has caused `error`, and return the error to report."""
    if not (isinstance(error, NotAMember) or means_removed(error, rpc)):
        return error
    invite = joined_invite(identity.parent)
    if invite is None or not await confirm_removal(identity.parent, invite):
        return error
    with closing(open_buyer_journal(identity / "journal")) as journal:
        end_open_jobs(JobIndex(identity, journal), invite)
    return error if isinstance(error, NotAMember) else RpcRefused(REMOVED.text, code=HTTPStatus.UNAUTHORIZED)


async def confirm_removal(home: Path, invite: Invite) -> bool:
    """Return whether the founder's node refuses to enrol the home.

    The chain's refusal alone is no proof: a chain that was restored from a backup refuses its newer members too, until
    they have enrolled again.
    """
    try:
        await request_enrolment(home, invite)
    except CyxError as error:
        return isinstance(error, InviteRevoked)
    return False


def end_open_jobs(job_index: JobIndex, invite: Invite) -> None:
    """Mark the open jobs on the invite's network as failed.

    A job that is finished and paid stays ready, so that its result can be fetched after a new invite.
    """
    now_ms = SystemClock().unix_ms()
    for job_log in job_index.latest(-1, Selection(is_open=True)):
        is_here = bool(job_log.jobs) and base58(job_log.jobs[-1].genesis) == invite.genesis
        is_open = not (job_log.ended or job_log.is_conversation or job_index.running(job_log))
        if is_here and is_open and RunView.of(job_log, now_ms, running=False).state != JobState.READY:
            job_log.write(now_ms, Reached.of("failed", problem_facts(REMOVED), outcome=Outcome.FAILED.value))


def end_discarded_job(job_index: JobIndex, job: str) -> None:
    """End a detached job whose worker has agreed to delete its result, which it does only for a job that has ended."""
    job_log = job_index.find(job)
    if not (job_log.ended or job_index.running(job_log)):
        end = job_log.reported_end or ReportedEnd(Outcome.CANCELLED)
        reason = "; ".join(filter(None, (end.reason, "its result was discarded")))
        job_log.write(SystemClock().unix_ms(), Reached("cancelled", clipped(reason), outcome=end.outcome.value))
