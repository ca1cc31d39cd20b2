"""Finds the weights that a job file's latest training has produced."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path

from ..record.job_record import Selection
from ..requester.job_index import JobIndex, is_share

_SEARCHED_JOBS_MAX = 200


def last_result(job_index: JobIndex, job_file: Path) -> str | None:
    """Return the path of those weights, if they are among the latest jobs and still exist. Raises LocalError."""
    for job_log in job_index.latest(_SEARCHED_JOBS_MAX, Selection(kind="train")):
        if (record := job_index.record(job_log)) is None:
            continue
        with closing(record):
            settings = record.settings()
        if settings is not None and os.path.realpath(settings.spec.get("job", "")) == os.path.realpath(job_file):
            weights = job_index.run_weights(job_log) if is_share(job_log) else job_index.results(job_log).get("weights")
            if weights:
                return weights
    return None
