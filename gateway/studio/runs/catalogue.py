"""Finds the trainings that a key may see, whether they came from the gateway, the command line or Python."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from functools import cached_property

from ....client.record.entries import RunLink, RunSettings
from ....client.record.run_view import RunView, run_name
from ....client.record.store import RunRecord
from ....client.requester.session import JobSession
from ....common.records import report_damage
from ....protocol.errors import LocalError
from ....protocol.units import base58
from ....scheduler.buyer.log.job_log import JobLog, number_named, read_job_log, read_submissions
from ...refusals import Refused
from ...runs.stored import KeyRuns, StoredRun
from ...runs.verdicts import view_of


@dataclass(frozen=True)
class Training:
    """A run with its jobs, oldest first. It has `stored` if this key ordered it by its settings, and else a job."""

    session: JobSession
    runs: KeyRuns
    for_owner: bool  # whether the request carries the home's own key
    stored: StoredRun | None
    job_logs: list[JobLog]

    @property
    def id(self) -> str:
        """The id of the stored run, or else the first id of the first job, which a change of workers does not alter."""
        return self.job_id if self.stored is None else self.stored.id

    @property
    def job_id(self) -> str:
        """The first id of the first job, or "" if there is none yet."""
        if not self.job_logs:
            return ""
        first_log = self.job_logs[0]
        return base58(first_log.jobs[0].job) if first_log.jobs else first_log.name

    @property
    def name(self) -> str:
        return run_name(self.job_logs[0]) if self.stored is None else self.stored.name

    @property
    def view(self) -> RunView:
        if self.stored is not None:
            return view_of(self.stored, self.session)
        view = self.session.view(max(self.job_logs, key=lambda job_log: (not job_log.ended, job_log.number)))
        record = self.session.job_index.record_of(self.job_logs[0])
        if view.outcome is None or record is None or record.ending is None:
            return view
        return RunView(view.state, record.ending.outcome, view.activity)

    @property
    def kind(self) -> str:
        if self.stored is not None:
            return self.stored.kind
        return "train" if self.settings is None else self.settings.kind

    @property
    def created_at_ms(self) -> int:
        return self.job_logs[0].placed_at_ms if self.stored is None else 1_000 * self.stored.created_at

    @property
    def is_active(self) -> bool:
        return any(not job_log.ended for job_log in self.job_logs) if self.stored is None else self.stored.is_active

    @property
    def has_rounds(self) -> bool:
        """Whether it runs on several nodes, so that no single job has its result."""
        return any(link_of(job_log).round_index is not None for job_log in self.job_logs)

    @cached_property
    def record(self) -> RunRecord | None:
        record_id = link_of(self.job_logs[0]).id if self.stored is None else self.stored.record
        record = RunRecord.open(self.session.folder, record_id)
        return record if record_id and record.folder.is_dir() else None

    @cached_property
    def settings(self) -> RunSettings | None:
        """The settings, or None if they are not recorded. Before its capture, a stored run has only the given ones."""
        if (run := self.stored) is not None:
            return RunSettings(kind=run.kind, spec=run.settings or run.spec, given=run.given_settings)
        if self.record is None:
            return None
        try:
            return self.record.settings()
        except LocalError as error:  # One damaged record must not hide the other runs. Its own page shows the error.
            report_damage(error)
            return None
        finally:
            self.record.close()


def link_of(job_log: JobLog) -> RunLink:
    """Return a job's place in its run. The link of a job without a record has no id and no steps."""
    return RunLink.decode(job_log.placed.run) if job_log.placed and job_log.placed.run else RunLink("", 0)


@dataclass(frozen=True, slots=True)
class Catalogue:
    """The trainings of one key. An owner key also sees all other training jobs of the gateway's identity."""

    session: JobSession
    runs: KeyRuns
    for_owner: bool

    def newest(self, limit: int) -> tuple[list[Training], bool]:
        """Return the newest trainings and any older active run of the key, and whether there are more."""
        stored_runs = self.runs.records.all()
        groups = self._other_jobs(stored_runs)
        trainings = [self._of_run(run) for index, run in enumerate(stored_runs) if index < limit or run.is_active]
        trainings += map(self._of_jobs, groups[:limit])
        trainings.sort(key=lambda training: -training.created_at_ms)
        page = [training for index, training in enumerate(trainings) if index < limit or training.is_active]
        return page, len(stored_runs) + len(groups) > len(page)

    def find(self, name: str) -> Training:
        """Return the training with this id, or with a job of this id. Raises Refused with 404 if it is not visible."""
        if name.startswith(("ftjob-", "run-")):
            return self._of_run(self.runs.records.get(name))
        for number in self._numbers([name]):
            for run in self.runs.records.all():
                if number in self._numbers(run.jobs):
                    return self._of_run(run)
            for numbers in self._other_jobs([]):
                if number in numbers:
                    return self._of_jobs(numbers)
        raise Refused(404, f"there is no run {name[:64]!r}", field="run_id", fix="choose one from the list of runs")

    def used_names(self) -> set[str]:
        names = {run.name for run in self.runs.records.all()}
        if self.runs.key.sees_all:
            names |= {submission.name for _, submission in read_submissions(self.session.service.party.journal)}
        return names

    def _other_jobs(self, stored_runs: list[StoredRun]) -> list[list[int]]:
        """Return the numbers of the visible training jobs outside of `stored_runs`, by run and newest first."""
        key = self.runs.key
        own_numbers = set() if key.sees_all else set(self._numbers(self.runs.keys.jobs(key)))
        stored_numbers = set(self._numbers([job for run in stored_runs for job in run.jobs]))
        stored_records = {run.record for run in stored_runs}
        groups = defaultdict[str | int, list[int]](list)
        for number, submission in read_submissions(self.session.service.party.journal):
            is_visible = (key.sees_all or number in own_numbers) and not submission.is_deleted
            if submission.kind == "train" and is_visible and number not in stored_numbers:
                groups[RunLink.decode(submission.run).id if submission.run else number].append(number)
        return [numbers for record_id, numbers in groups.items() if record_id not in stored_records]

    def _numbers(self, jobs: list[str]) -> list[int]:
        journal = self.session.service.party.journal
        return [number for job in jobs if (number := number_named(journal, job))]

    def _of_run(self, run: StoredRun) -> Training:
        return self._of_jobs(self._numbers(run.jobs), run)

    def _of_jobs(self, numbers: list[int], run: StoredRun | None = None) -> Training:
        job_logs = (read_job_log(self.session.service.party.journal, number) for number in sorted(set(numbers)))
        return Training(
            self.session, self.runs, self.for_owner, run, [job_log for job_log in job_logs if job_log is not None]
        )
