"""Ends the open runs of a home that was removed from its group, since it can neither follow nor cancel them."""

from __future__ import annotations

import shutil
import time

from ....client.network.invite import Invite
from ....client.record.job_record import Ending
from ....client.requester.removal import REMOVED, end_open_jobs
from ....client.requester.session import JobSession
from ....scheduler.buyer.log.phases import Outcome
from ...auth.keys import Keys
from ...runs.catalogue import Catalogue
from ...runs.stored import KeyRuns


def end_open_runs(session: JobSession, keys: Keys, invite: Invite) -> None:
    """Mark the open jobs on the invite's network as failed, and then the runs that have no open job left."""
    end_open_jobs(session.job_index, invite)
    now_ms = round(1_000 * time.time())
    for catalogue in (Catalogue(session, KeyRuns(keys, key)) for key in keys.owners()):
        for run in list(catalogue.key_runs(catalogue.ordered(is_open=True))):
            job_logs = run.job_logs
            # A run whose last job has delivered still has to store that result.
            is_lost = all(job_log.ended for job_log in job_logs) and not (job_logs and job_logs[-1].complete)
            if run.entry.is_led and is_lost:
                ending = Ending(Outcome.FAILED, now_ms, REMOVED.text, REMOVED.fix)
                if run.entry.is_cancelled:
                    ending = Ending(Outcome.CANCELLED, now_ms)
                session.job_index.records.update(run.entry.id, is_led=False, ending=ending)
                shutil.rmtree(run.runs.work_folder(run.id), ignore_errors=True)
