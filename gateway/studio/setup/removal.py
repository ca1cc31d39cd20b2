"""Ends the open runs of a home that was removed from its group, since it can neither follow nor cancel them."""

from __future__ import annotations

import shutil
import time

from ....client.network.invite import Invite
from ....client.requester.removal import REMOVED, end_open_jobs
from ....client.requester.session import JobSession
from ....scheduler.buyer.log.phases import Outcome
from ...auth.keys import Keys
from ...runs.stored import KeyRuns


def end_open_runs(session: JobSession, keys: Keys, invite: Invite) -> None:
    """Mark the open jobs on the invite's network as failed, and then the runs that have no open job left."""
    job_index = session.job_index
    now_ms = round(1_000 * time.time())
    end_open_jobs(job_index, invite)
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
