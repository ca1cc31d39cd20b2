"""Handles the `job` commands for jobs and receipts of release 0.1.0, so that those commands see only later ones."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from ...protocol.errors import LocalError
from ..job.accounts import given_rpc, updated_job_index
from ..job.look import now_unix_ms, print_explanation, print_trace

if TYPE_CHECKING:
    from ...scheduler.buyer.log.job_log import JobLog

Json = dict[str, Any]
Callback = Callable[..., Any]


@cache
def route_first_release_jobs(group: click.Group) -> None:
    """Put the handlers for such jobs before the commands of `cyxnode job`. A second call does nothing."""
    handlers = {"explain": _explain, "trace": _trace, "audit": _audit}
    for name, handler in (handlers | dict.fromkeys(("accept", "cancel", "checkpoint", "retry"), _refuse)).items():
        command = group.commands[name]
        command.callback = partial(_route, handler, cast(Callback, command.callback))
    audit = group.commands["audit"]
    audit.callback = partial(_route_receipt, cast(Callback, audit.callback))


def _route(handler: Callable[[JobLog, Json], None], proceed: Callback, **parameters: Any) -> Any:
    from ...client.requester.job_index import open_job_index

    job_log = None
    # The command itself reports a job that cannot be found.
    with suppress(LocalError), open_job_index(parameters["home"], parameters["name"]) as job_index:
        job_logs = filter(None, map(job_index.lookup, parameters.get("job_ids") or [parameters["job_id"]]))
        job_log = next((job_log for job_log in job_logs if job_log.archived is not None), None)
    if job_log is None or parameters.get("rerun"):
        return proceed(**parameters)
    return handler(job_log, parameters)


def _route_receipt(proceed: Callback, **parameters: Any) -> Any:
    from ...client.legacy import receipts
    from ...protocol.evidence.receipt import is_version_1, load_receipt, verify_receipt
    from ..job.receipt import read_receipt

    path = Path(parameters["job_id"])
    if parameters["rerun"] or not path.is_file() or not is_version_1(receipt := load_receipt(read_receipt(path))):
        return proceed(**parameters)
    verify_receipt(receipt)
    return _print_audit(receipts.audit(receipt), parameters)


def _refuse(job_log: JobLog, parameters: Json) -> None:
    fix = f"see what it cost: cyxnode job status {job_log.name}"
    raise LocalError("is a job of release 0.1.0, which no longer runs", field="job_id", fix=fix)


def _explain(job_log: JobLog, parameters: Json) -> None:
    from ...client.legacy import jobs
    from ...client.record.run_view import RunView

    home, name, rpc, program, job_id = (parameters[key] for key in ("home", "name", "rpc", "program", "job_id"))
    _, (job_log,) = updated_job_index(home, name, given_rpc(rpc), program, lambda index: [index.find(job_id)])
    now_ms = now_unix_ms()
    explanation = replace(jobs.explain(job_log), view=RunView.of(job_log, now_ms, running=False))
    print_explanation(job_log, explanation, now_ms, as_json=parameters["as_json"])


def _trace(job_log: JobLog, parameters: Json) -> None:
    from ...client.legacy import jobs

    print_trace(*jobs.trace(job_log), as_json=parameters["as_json"])


def _audit(job_log: JobLog, parameters: Json) -> None:
    from ...client.legacy import jobs

    _print_audit(jobs.audit(job_log), parameters)


def _print_audit(report: Json, parameters: Json) -> None:
    from ...client.legacy.jobs import audit_lines

    click.echo(json.dumps(report) if parameters["as_json"] else "\n".join(audit_lines(report)))
