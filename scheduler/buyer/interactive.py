"""The interface through which an extension leads a job whose buyer signs for each response."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Protocol

from ..contract.watcher import ContractWatcher
from .job import Job
from .job_sale import JobSeller
from .replacement import Successors
from .request import JobResult


class InteractiveJob(Protocol):
    """Takes the place of `JobRun._live`, because such a job has no claims, no jury and no plan."""

    async def run(self) -> JobResult:
        """Run a job that is placed to its end."""

    async def resume(self) -> JobResult:
        """Return what an earlier process has stored, and end the job if that process did not."""


class InteractiveBuying(ABC):
    """Creates the `InteractiveJob` of a job that is submitted or resumed."""

    @abstractmethod
    def job(self, job: Job, seller: JobSeller, chain: ContractWatcher, successors: Successors) -> InteractiveJob: ...
