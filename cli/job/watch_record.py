"""`cyxnode job watch` for an evaluation. It buys many short contracts, so it is followed through its record."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path

import click

from ...client.record.states import JobState
from ...client.requester.job_index import open_job_index
from ...client.requester.summary import JobSummary
from ...common.text import plain
from ...scheduler.buyer.log.phases import Outcome
from ..submit.placing import WITHOUT_RESULT

_POLL_INTERVAL_S = 1.0


def watch_record(job_id: str, home: Path, name: str, *, as_json: bool) -> int:
    """Print each change of a job's state until it ends or its command is gone, and return the exit code."""
    previous = None
    for summary in _summaries(job_id, home, name):
        progress_ppm = summary.progress.get("progress_ppm", 0)
        fields = {"job": summary.job_id, "job_state": summary.job_state, "outcome": summary.outcome}
        text = plain(summary.view.with_reason(summary.reason if summary.outcome else ""))
        line = json.dumps(fields | {"progress_ppm": progress_ppm}) if as_json else text
        if line != previous:
            click.echo(line)
        previous = line
    return WITHOUT_RESULT if summary.outcome in (None, Outcome.FAILED, Outcome.UNSOLD) else 0


def _summaries(job_id: str, home: Path, name: str) -> Iterator[JobSummary]:
    while True:
        with open_job_index(home, name) as job_index:
            summary = job_index.job_summary(job_index.find(job_id))
        yield summary
        if summary.job_state in (JobState.ENDED, JobState.STOPPED):
            return
        time.sleep(_POLL_INTERVAL_S)
