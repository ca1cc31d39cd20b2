"""`Training`, through which every route reads a run, whether the gateway, the command line or Python has ordered it."""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

from msgspec.structs import replace

from ...client.record.entries import RunLink, RunSettings
from ...client.record.job_record import JobRecord
from ...client.record.reader import DEAD_STEP_SETTING, with_dead_step_rule
from ...client.record.run_view import run_name
from ...client.record.store import RunRecord
from ...client.requester.session import JobSession
from ...client.requester.summary import JobSummary, summarise_record
from ...common.records import report_damage
from ...protocol.errors import LocalError
from ...protocol.units import base58
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import Outcome
from .stored import STEPS_DOCUMENT, JobFacts, KeyRuns, StoredRun, public_settings

T = TypeVar("T")


@dataclass(frozen=True)
class Training:
    """A run as one key sees it at one moment. It has `stored` if that key has ordered it by its settings."""

    session: JobSession
    runs: KeyRuns
    for_owner: bool  # whether the request carries the home's own key
    entry: JobRecord
    stored: StoredRun | None

    @cached_property
    def job_logs(self) -> list[JobLog]:
        """The logs of its jobs, oldest first."""
        return self.session.job_index.logs_of(self.entry)

    @cached_property
    def job_summaries(self) -> list[JobSummary]:
        return list(map(self.session.job_summary, self.job_logs))

    @cached_property
    def summary(self) -> JobSummary:
        """Its state, outcome and cost, as `job list` shows them."""
        return summarise_record(self.entry, self.job_summaries)

    @cached_property
    def facts(self) -> JobFacts:
        if self.stored is not None and self.stored.forgotten is not None:
            return self.stored.forgotten
        best_step = None if self.has_rounds else self.summary.training_metrics.get("best_step")
        return JobFacts(
            jobs=job_ids(self.job_logs),
            best_step=None if best_step is None else int(best_step),
            start_comparison=self.summary.start_comparison,
            verification=self.summary.verification,
        )

    @property
    def id(self) -> str:
        return (self.job_id or self.entry.id) if self.stored is None else self.stored.id

    @property
    def job_id(self) -> str:
        """The first id of the first job, or "" if there is none yet."""
        return next(iter(job_ids(self.job_logs) or [job_log.name for job_log in self.job_logs]), "")

    @property
    def name(self) -> str:
        return self.entry.name or (run_name(self.job_logs[0]) if self.job_logs else self.entry.id)

    @property
    def kind(self) -> str:
        return "train" if self.settings is None else self.settings.kind

    @property
    def is_active(self) -> bool:
        """Whether it goes on, or its result has yet to be fetched or stored."""
        return self.entry.is_led or (self.entry.ending is None and any(not job_log.ended for job_log in self.job_logs))

    @property
    def has_rounds(self) -> bool:
        """Whether it runs on several nodes, so that no single job has its result."""
        return any(link_of(job_log).round_index is not None for job_log in self.job_logs)

    @property
    def error(self) -> str:
        """Why a run that a gateway has led has failed, or ""."""
        has_failed = self.summary.outcome in (Outcome.FAILED, Outcome.UNSOLD)
        return (
            self.runs.without_paths(self.summary.reason)
            if has_failed and self.entry.alias and not self.entry.is_led
            else ""
        )

    @property
    def steps(self) -> int | None:
        """The number of steps that were ordered, if that is known."""
        if self.stored is not None:
            return self.document(STEPS_DOCUMENT, int)
        return None if self.has_rounds else self.summary.steps_ordered

    @cached_property
    def record(self) -> RunRecord | None:
        record = RunRecord.open(self.session.folder, self.entry.id)
        return record if record.folder.is_dir() else None

    def document(self, name: str, kind: type[T]) -> T | None:
        """Return a document of its record, or None if that is missing or damaged."""
        if self.record is not None:
            try:
                with closing(self.record):
                    return self.record.document(name, kind)
            except LocalError as error:  # One damaged record must not hide the other runs.
                report_damage(error)
        return None

    @cached_property
    def captured(self) -> RunSettings | None:
        """The settings that its capture has resolved, or None if they are not recorded."""
        return self.document("settings", RunSettings)

    @cached_property
    def settings(self) -> RunSettings | None:
        """Its settings. Those of a stored run name the key's files by their ids, and exist before its capture."""
        if (run := self.stored) is None:
            return self.captured
        name = {} if self.name == run.default_name else {"run_name": self.name}  # It may have been renamed.
        settings = self.captured or RunSettings(kind=run.kind, spec=run.spec)
        given = {setting: run.spec[setting] for setting in run.given}
        return replace(settings, spec=public_settings(settings.spec) | name, given=given | name)

    @property
    def applied_settings(self) -> dict[str, Any] | None:
        """The captured settings as the API shows them. Their rule for dead steps need not be its user's choice."""
        if self.captured is None or self.settings is None or self.record is None:
            return None
        spec = public_settings(self.settings.spec)
        with suppress(LocalError), closing(self.record):
            return with_dead_step_rule(spec, self.record)
        return {DEAD_STEP_SETTING: True} | spec

    @property
    def data_hashes(self) -> dict[str, str]:
        """The hash of each source of data. Until a rerun is captured, these are the hashes that it expects."""
        if self.captured is None:
            return {} if self.stored is None else self.stored.expected_hashes
        return {name: source.hash for name, source in self.captured.data.items()}


@dataclass(frozen=True)
class KeyRun(Training):
    """A training that the key has ordered by its settings."""

    stored: StoredRun

    @property
    def finished_at(self) -> int | None:
        return None if self.entry.is_led or self.entry.ending is None else self.entry.ending.at_ms // 1_000

    @property
    def error_object(self) -> dict[str, Any] | None:
        """Its error in the form of OpenAI's fine-tuning API."""
        if not self.error:
            return None
        return {"code": "failed", "message": self.error, "param": self.stored.error_field, "fix": self.summary.fix}


def job_ids(job_logs: list[JobLog]) -> list[str]:
    """Return the first id of each job that has been announced."""
    return [base58(job_log.jobs[0].job) for job_log in job_logs if job_log.jobs]


def link_of(job_log: JobLog) -> RunLink:
    """Return a job's place in its run. The link of a job without a record has no id and no steps."""
    return RunLink.decode(job_log.placed.run) if job_log.placed and job_log.placed.run else RunLink("", 0)
