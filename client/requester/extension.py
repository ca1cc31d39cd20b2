"""The interfaces through which an extension submits a job kind of its own, and downloads its files and its log."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, Protocol

from ...protocol.ports.machine import Journal
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.pricing import Pricing
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.terms import JobTerms
from ...scheduler.data.service import DataService
from ...scheduler.wire.wire import Wire
from .script_results import StoredScript
from .script_views import FileList, JobUsage


class ExtensionJob(ABC):
    """The base class of an extension's job objects, which `Client.submit` takes beside the core's own."""

    __slots__ = ()
    _COMMAND: ClassVar[tuple[str, ...]]  # The command that submits such a job, and whose stored limits apply to it.

    @abstractmethod
    def _request(self, terms: JobTerms, identity: Path, *, is_estimate: bool = False) -> JobRequest:
        """Check the job, and return its request. `identity` is the buyer's folder."""


class KindClient(ABC):
    """The steps that one job kind adds to a `JobSession`."""

    @abstractmethod
    def on_priced(self, buyer: Pricing, request: JobRequest) -> None:
        """Raise LocalError if the job must not be announced."""

    @abstractmethod
    def on_placed(self, journal: Journal, number: int, request: JobRequest) -> None:
        """Store further facts about the job log with this number. Raises LocalError if the disk is full."""

    @abstractmethod
    async def download(
        self, data: DataService, job_log: JobLog, results: Path, report: Callable[[str], None], *, checkpoints: bool
    ) -> None:
        """Download the files that an ended job's result names, and pass lines of progress to `report`."""

    @abstractmethod
    async def files(self, wire: Wire, script: StoredScript, patterns: Sequence[str]) -> FileList:
        """List the files that a job has written, or those that match a pattern."""

    @abstractmethod
    async def usage(self, wire: Wire, script: StoredScript) -> JobUsage | None:
        """Return what a job uses of its worker, or None unless it is running."""


class LogSource(Protocol):
    """A position in a job's log."""

    @property
    def is_finished(self) -> bool: ...

    async def read(self, wire: Wire | None, find: Callable[[str], StoredScript]) -> str:
        """Return the next text, which may be empty. `find` returns the current state of the job with a name."""


class LogReading(ABC):
    """Opens the logs that `Client.logs` yields."""

    @abstractmethod
    def open(self, job: str, *, follows: bool, tail: int | None, timestamps: bool) -> LogSource: ...
