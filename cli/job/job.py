"""The `cyxnode job` command group."""

from __future__ import annotations

import click

from .adapter import adapter
from .audit import audit
from .cancel import cancel
from .checkpoint import checkpoint
from .decide import accept, retry
from .delete import delete
from .discard import discard
from .listing import list_jobs
from .look import explain, status, trace
from .metrics import metrics
from .rerun import rerun
from .result import result
from .watch import watch


@click.group()
def job() -> None:
    """List, inspect and cancel your jobs, download their results, or watch any job.

    A JOB_ID may be the whole id, a prefix of it, or the name that --run-name gave the job. The name of a sweep stands
    for all its runs.
    """


for command in (
    list_jobs,
    status,
    metrics,
    explain,
    trace,
    audit,
    result,
    rerun,
    checkpoint,
    adapter,
    cancel,
    discard,
    delete,
    accept,
    retry,
    watch,
):
    job.add_command(command)
