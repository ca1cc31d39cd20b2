"""Completes the records of the runs that releases up to 0.8.0 have stored.

Their journals deleted each log after JOB_LOGS_MAX later ones, chats included, which left a run's folder without a job.
Such a log is rebuilt from the stages in that folder, under one of the numbers that were freed. Its cost is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from ....common.records import report_damage
from ....protocol.errors import LocalError
from ....protocol.limits.job import JOB_LOGS_MAX
from ....protocol.ports.machine import Journal
from ....protocol.units import JobId, parse_id
from ....scheduler.buyer.log.costs import ContractRecord, set_pending, write_contract
from ....scheduler.buyer.log.job_log import JobLog, last_number, number_of, read_job_log, read_job_logs
from ....scheduler.buyer.log.phases import STAGES, Outcome
from ....scheduler.contract.events import JobEvent, Named, Placed, Reached, clipped
from ..entries import RunLink
from ..job_record import Ending
from ..reader import DATABASE_FILE, RUNS_FOLDER, RecordedRun

RESTORED = b"runs-restored"


def may_have_forgotten_runs(journal: Journal) -> bool:
    return last_number(journal) > JOB_LOGS_MAX and not journal.get(RESTORED)


def stored_ending(folder: Path, at_ms: int) -> Ending | None:
    """Return the outcome that a run on several nodes has in its folder, if it can be read."""
    run = RecordedRun(folder)
    try:
        with closing(run._database), run._database.transaction() as connection:
            row = connection.execute("SELECT json FROM documents WHERE name = 'outcome'").fetchone()
            return None if row is None else Ending(msgspec.json.decode(row[0], type=Outcome), at_ms)
    except LocalError:
        return None


def restore_forgotten_runs(identity: Path, journal: Journal) -> list[int]:
    """Give each run that has lost its log a new one, and return the numbers of all runs' logs. It can be repeated."""
    network = next((job_log.jobs[-1] for job_log in read_job_logs(journal, JOB_LOGS_MAX) if job_log.jobs), None)
    free_numbers = (n for n in range(1, last_number(journal) - JOB_LOGS_MAX + 1) if read_job_log(journal, n) is None)
    numbers = []
    for path in sorted((identity / RUNS_FOLDER).glob(f"*/{DATABASE_FILE}")) if network is not None else ():
        assert network is not None
        run = RecordedRun(path.parent)
        try:
            with closing(run._database):
                events = list(_events_of(run, network))
        except LocalError as error:
            report_damage(error)
            continue
        jobs = [JobId(event.job) for _, event in events if isinstance(event, Named)]
        with journal.exclusive():
            number = number_of(journal, jobs[-1]) if jobs else 0
            if jobs and not number and (number := next(free_numbers, 0)):
                _write_log(JobLog(journal, number), events)
        numbers += [number] * bool(number)
    return numbers


def _events_of(run: RecordedRun, network: Named) -> Iterator[tuple[int, JobEvent]]:
    """Yield the events that begin a run's log and change its phase. Of several rounds, the last one counts."""
    stages = [event for event in run.events(metrics=False) if event.kind == "stage"]
    starts = [index for index, stage in enumerate(stages) if stage.name == "submitted"]
    if not starts:
        return
    first, *stages = stages[starts[-1] :]
    settings = run.settings()
    files = run.files()
    steps = max((curve.steps[-1] for curve in run.curves().values()), default=0)
    link = RunLink(run.id, steps, round_index=0 if stored_ending(run.folder, 0) else None)
    name = "" if settings is None else str(settings.spec.get("run_name") or "")
    results = str(Path(path).parent) if (path := files.get("receipt") or files.get("weights")) else ""
    placed = Placed(kind="train", what=first.detail, price_limit=0, results=results, name=clipped(name))
    yield first.at_ms, msgspec.structs.replace(placed, run=link.encode())
    for stage in stages:
        if stage.name == "named":
            yield stage.at_ms, msgspec.structs.replace(network, job=parse_id(stage.detail, field="job"), min_jury=None)
        elif stage.name in STAGES:
            is_complete = stage.name == "completed" and stage.outcome in ("", Outcome.COMPLETED)
            done_units = steps if stage.name == "completed" else None
            reached = Reached(stage.name, clipped(stage.detail), stage.unverified, is_complete, outcome=stage.outcome)
            yield stage.at_ms, msgspec.structs.replace(reached, facts=stage.facts, done_units=done_units)


def _write_log(job_log: JobLog, events: list[tuple[int, JobEvent]]) -> None:
    journal = job_log.journal
    events.append((events[-1][0], Reached("failed", "its end was not recorded")))
    for at_ms, event in events:
        if not job_log.ended:
            job_log.write(at_ms, event)
            job_log.add(at_ms, event)
    for named in job_log.jobs if job_log.was_awarded else ():
        write_contract(journal, job_log.number, ContractRecord(job=named.job, status="unknown"))
    set_pending(journal, job_log.number, pending=False)
