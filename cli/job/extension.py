"""The interface through which an extension takes over the `job` commands for a job kind of its own."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ...client.account import Account
    from ...client.profile import Profile
    from ...client.requester.job_index import JobIndex
    from ...client.requester.result import Result
    from ...client.requester.script_results import StoredScript
    from ...client.seeds import SeedSources
    from ...scheduler.buyer.log.job_log import JobLog
    from ..submit.train_options import TrainOptions
    from .script_flags import ScriptFlags

Rerunner = Callable[["ScriptFlags", Mapping[str, Any], "TrainOptions", Collection[str]], int]
"""Submits a job again, given the command's flags, its other changes, its options and the names of the home's runs."""


@dataclass(frozen=True, slots=True)
class JobDetails:
    """What a kind adds to the views of a job."""

    description: str  # It replaces the last column of `job list`, unless it is empty.
    lines: list[str]  # for `job status`
    fields: dict[str, Any]  # for the JSON of both


@dataclass(frozen=True, slots=True)
class LiveFacts:
    """What the worker of a running job says about it."""

    rows: list[tuple[str, str]]  # labels and texts
    fields: dict[str, Any]  # for JSON


class KindCommands(ABC):
    """Shows the jobs of one kind, and fetches their results. The methods that return an int give the exit code."""

    @abstractmethod
    def details(self, job_log: JobLog) -> JobDetails:
        """This is called while the journal is open."""

    @abstractmethod
    def status_lines(self, result: Result) -> list[str]:
        """Return the last lines of `job status`."""

    @abstractmethod
    def status_fields(self, result: Result) -> dict[str, Any]:
        """Return the keys that the result adds to `job status --json`."""

    @abstractmethod
    def live_facts(self, account: Callable[[], Account], script: StoredScript, *, may_run: bool) -> LiveFacts:
        """Return what `job status` adds. The worker is asked only if the job `may_run`."""

    @abstractmethod
    async def follow_facts(self, account: Account, script: StoredScript, show: Callable[[LiveFacts], None]) -> None:
        """Pass the same facts to `job watch` from time to time, until cancelled."""

    @abstractmethod
    def summary_lines(self, result: Result) -> list[str]:
        """Return what a command prints once the job has ended."""

    @abstractmethod
    def result(
        self,
        profile: Profile,
        bootstrap: SeedSources,
        job_index: JobIndex,
        job_log: JobLog,
        *,
        pin: bool,
        checkpoints: bool,
        as_json: bool,
    ) -> int:
        """Carry out `job result`."""

    @abstractmethod
    def checkpoint(
        self,
        profile: Profile,
        bootstrap: SeedSources,
        job_index: JobIndex,
        job_log: JobLog,
        output: Path,
        *,
        as_json: bool,
    ) -> int:
        """Carry out `job checkpoint`."""

    @abstractmethod
    def rerunner(self, job_index: JobIndex, job_log: JobLog) -> Rerunner:
        """Read what `job rerun` needs, while the journal is open. Raises LocalError if the job cannot be repeated."""
