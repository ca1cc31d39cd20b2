"""`cyxnode job delete`: deletes what jobs that have ended keep in this home."""

from __future__ import annotations

import sys
from contextlib import closing
from pathlib import Path

import click

from ...client.limits import ID_SHOWN
from ...common.text import plain
from ...protocol.errors import LocalError
from ..options.settings import home_option, name_option
from .several import job_ids_argument


@click.command()
@job_ids_argument
@click.option("--yes", "-y", is_flag=True, help="Do not ask.")
@home_option
@name_option("requester")
def delete(job_ids: tuple[str, ...], yes: bool, home: Path, name: str) -> None:
    """Delete the results, settings and curves of each JOB_ID that has ended, and free its name. Its receipt and cost
    stay, and so does a folder that --output has named."""
    from ...client.requester.deleting import deletable_paths, delete_paths, mark_deleted
    from ...client.requester.job_index import JobIndex, open_job_index
    from ...ledger.identity_journal import open_buyer_journal

    with open_job_index(home, name) as job_index:
        records = job_index.find_records(job_ids)
        labels = [plain(record.name) or job_index.summary(record).job_id[:ID_SHOWN] for record in records]
        for record, label in zip(records, labels, strict=True):
            if record.alias:
                fix = f"delete it in the studio, or with DELETE /v1/studio/runs/{record.alias}"
                raise LocalError(f"{label} has files in the gateway", field="job_id", fix=fix)
            if any(not job_log.ended or job_index.running(job_log) for job_log in job_index.logs_of(record)):
                fix = "fetch it with `cyxnode job result`, or end it with `job cancel` or `job discard`"
                raise LocalError(f"{label} has not ended, or is not fetched", field="job_id", fix=fix)
    if not yes and not sys.stdin.isatty():
        raise LocalError(f"is needed to delete {', '.join(labels)} without a terminal", field="yes", fix="add --yes")
    if not yes:
        click.confirm(f"Delete {', '.join(labels)}?", abort=True, err=True)
    with closing(open_buyer_journal(job_index.folder / "journal")) as journal:
        job_index = JobIndex(job_index.folder, journal)
        for record, label in zip(records, labels, strict=True):
            delete_paths(deletable_paths(job_index, record))
            mark_deleted(job_index, record)
            click.echo(f"deleted {label}")
