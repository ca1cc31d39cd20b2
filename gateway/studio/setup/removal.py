"""Ends the open runs of a home that was removed from its group, since it can neither follow nor cancel them."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from ....client.network.enrolment import InviteRevoked, request_enrolment
from ....client.network.invite import Invite
from ....client.record.states import JobState
from ....client.requester.session import JobSession
from ....protocol.errors import CyxError
from ....protocol.limits.job import JOB_LOGS_MAX
from ....protocol.problems import Problem
from ....protocol.units import base58
from ....scheduler.buyer.log.phases import Outcome
from ....scheduler.contract.events import Reached
from ....scheduler.contract.stage_facts import problem_facts
from ...auth.keys import Keys
from ...runs.stored import KeyRuns

REMOVED = Problem.with_fix("this home was removed from its group", "join with a new invite, and start the run again")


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


def end_open_runs(session: JobSession, keys: Keys, invite: Invite) -> None:
    """Mark the open jobs on the invite's network as failed, and then the runs that have no open job left.

    A job that is finished and paid stays ready, so that its result can be fetched after a new invite.
    """
    job_index = session.job_index
    now_ms = round(1_000 * time.time())
    for job_log in job_index.latest(JOB_LOGS_MAX):
        is_here = bool(job_log.jobs) and base58(job_log.jobs[-1].genesis) == invite.genesis
        is_open = not (job_log.ended or job_log.is_conversation or job_index.running(job_log))
        if is_here and is_open and session.view(job_log).state != JobState.READY:
            job_log.write(now_ms, Reached.of("failed", problem_facts(REMOVED), outcome=Outcome.FAILED.value))
    error = {"code": "failed", "message": REMOVED.text, "param": None, "fix": REMOVED.fix}
    for runs in (KeyRuns(keys, key) for key in keys.owners()):
        for run in runs.records.all():
            job_logs = list(filter(None, map(job_index.lookup, run.jobs)))
            # A run whose last job has delivered still has to store that result.
            is_lost = all(job_log.ended for job_log in job_logs) and not (job_logs and job_logs[-1].complete)
            if not (run.is_active and is_lost):
                continue
            if run.status == "cancelled":
                runs.update(run.id, is_active=False, outcome=Outcome.CANCELLED)
            else:
                ending = {"status": "failed", "error": error, "fix": REMOVED.fix, "finished_at": now_ms // 1_000}
                runs.update(run.id, is_active=False, outcome=Outcome.FAILED, **ending)
            shutil.rmtree(runs.work_folder(run.id), ignore_errors=True)
