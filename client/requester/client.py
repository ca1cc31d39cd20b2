"""`Client` for synchronous code, and `AsyncClient` with the same methods for asyncio and trio.

`find_account` supplies the default identity and network. A client connects on its first call. Clients of one identity
share a connection, which closes when the last of them closes or the process exits.
"""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from datetime import timedelta
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from ...common.extensions import required_part
from ...common.phases import begin_phase
from ...common.screen import print_notes
from ...prepare.datasets.homes import datasets_in
from ...prepare.request import capture_request, prepare_request
from ...protocol.errors import CyxError
from ...protocol.evidence.verification import NOT_VERIFIED
from ...scheduler.buyer.purchase.unpaid import AcceptedWork
from ...scheduler.buyer.request import JobRequest, JobUpdate
from ...scheduler.buyer.terms import terms_of
from ..account import find_account
from ..compose import check_network
from ..limits import CANCEL_TIMEOUT_S, JOBS_LISTED_MAX
from ..loop import OpenContext, call, call_async, share
from ..record.describing import prepared_settings
from ..record.reader import RecordedRun
from ..record.store import RunRecord
from .cancelling import cancellation_text, deliver_without_session, store_cancellation_of, warn_of_undelivered
from .estimate import Estimate
from .extension import ExtensionJob, LogReading
from .finishing import warn_if_worse, warn_of_errors
from .job_index import open_job_index
from .queue import NetworkQueue
from .result import Result
from .script_views import FileList, JobUsage
from .session import Balance, JobSession, open_session
from .stored_limits import PREDICT, TRAIN, stored_limits, under_stored_limits
from .summary import JobSummary

if TYPE_CHECKING:
    from ...prepare.request import Orderable

P = ParamSpec("P")
T = TypeVar("T")


def _stored_limits_of(order: Orderable | ExtensionJob, home: Path, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the home's stored limits for this kind of job. A request has its own already."""
    if isinstance(order, JobRequest):
        return {}
    if isinstance(order, ExtensionJob):
        return stored_limits(home, order._COMMAND, given)
    from ...prepare.jobs.predictions import PredictJob  # It imports torch, as capturing the job will.

    return stored_limits(home, PREDICT if isinstance(order, PredictJob) else TRAIN, given)


def _estimated_request(order: Orderable | ExtensionJob, identity: Path, budget: str | float | None) -> JobRequest:
    limits = _stored_limits_of(order, identity.parent, {"budget": budget})
    if isinstance(order, ExtensionJob):
        return order._request(terms_of({"budget": budget} | limits), identity, is_estimate=True)
    with datasets_in(identity.parent):
        request = prepare_request(order, budget=budget)
    return replace(request, terms=under_stored_limits(request.terms, limits))


def _request_for(order: Orderable | ExtensionJob, identity: Path, **terms: object) -> JobRequest:
    limits = _stored_limits_of(order, identity.parent, terms)
    if isinstance(order, ExtensionJob):
        return order._request(terms_of(terms | limits), identity)
    with datasets_in(identity.parent):
        request, prepared = capture_request(order, **terms)
        request = replace(request, terms=under_stored_limits(request.terms, limits))
        if isinstance(order, str | PathLike) and request.terms.report_to not in (None, (), ("none",)):
            message = "report_to has no effect in Client.submit: use cyxnode job watch --report-to"
            warnings.warn_explicit(message, UserWarning, "cyxnode", 0)
        if prepared is None:
            return request
        record = RunRecord.create(identity)
        record.set_settings(prepared_settings(prepared, request.terms))
    return record.attach(request)


async def _submit_and_wait_for_worker(session: JobSession, request: JobRequest) -> str:
    """Submit a job, and return its id once it no longer needs this process."""
    name = await session.submit(request)
    async with session.cancelling_if_interrupted(name):
        await session.wait_until_handed_over(name)
    return name


async def _submit(
    session: JobSession, request: JobRequest, *, waits: bool, needs_summary: bool
) -> tuple[str, JobSummary | None]:
    name = await (_submit_and_wait_for_worker(session, request) if waits else session.submit(request))
    async with session.cancelling_if_interrupted(name):
        return name, await session.summary(name) if needs_summary else None


def _note_if_unverified(summary: JobSummary | None) -> None:
    if summary is not None and summary.verification.verdict == NOT_VERIFIED:
        print_notes([f"this job is {summary.verification}, since it has too few jurors (min_jurors=1 refuses this)"])


class BaseClient:
    """The connection settings that `Client` and `AsyncClient` share."""

    def __init__(
        self,
        *,
        home: str | PathLike[str] | None = None,
        name: str | None = None,
        rpc: str | None = None,
        program: str | None = None,
        bootstrap: Iterable[str] = (),
        faucet: bool | None = None,
        invite: str | PathLike[str] | None = None,
    ) -> None:
        self.account = find_account(
            home=home, name=name, rpc=rpc, program=program, bootstrap=bootstrap, faucet=faucet, invite=invite
        )
        self._session: OpenContext[JobSession] | None = None

    def record(self, job: str) -> RecordedRun | None:
        """Return the settings, events and whole curves of a training job, also while it runs.

        This reads local files and does not connect. It returns None if the job's settings were not recorded.
        """
        with open_job_index(self.account.folder.parent, self.account.folder.name) as job_index:
            return job_index.record(job_index.find(job, whole_run=True))

    async def _join(self) -> JobSession:
        if self._session is None or self._session.ended.is_set():
            self._session = await share(self.account.folder.absolute(), lambda: open_session(self.account))
        return self._session.value

    async def _cancel(self, name: str) -> str:
        return cancellation_text(self.account.folder, await self._deliver_cancellation(name))

    async def _deliver_cancellation(self, name: str) -> int:
        """Cancel a job and return its number, also if the chain is off or a suspended process holds the connection."""
        if self._session is not None and not self._session.ended.is_set():
            number = self._session.value.job_index.find_to_cancel(name).number
            await self._session.value.cancel_and_confirm(name)
            return number
        job_log, is_followed = store_cancellation_of(self.account.folder, name)
        is_settled = False
        try:
            session = None
            with suppress(CyxError):
                session = None if is_followed else await self._join()
            is_settled = session is not None  # The session gives its own warning.
            if session is not None:
                await session.cancel_and_confirm(job_log.name)
            else:
                is_settled = await deliver_without_session(self.account, job_log, CANCEL_TIMEOUT_S)
        finally:
            if not (is_settled or job_log.ended):
                warn_of_undelivered(job_log.name)
        return job_log.number

    async def _leave(self) -> None:
        session = self._session
        self._session = None
        if session is not None:
            await session.close()


class Client(BaseClient):
    """A synchronous client that submits jobs to the network and downloads their results.

    `home` is the folder of identities and `name` selects one. `rpc` is the Solana RPC URL, `program` the address of the
    escrow program, and `bootstrap` a list of peer addresses. `faucet` requests test funds from a local chain. With
    `invite`, the path of an invite file, the home first joins that network. All are optional. The client connects on
    its first call.
    """

    def __enter__(self) -> Client:
        call(self._join)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Disconnect. Unfinished jobs are detached, and `result` resumes them later."""
        call(self._leave)

    def estimate(self, order: Orderable | ExtensionJob, *, budget: str | float | None = None) -> Estimate:
        """Estimate the price and duration of anything that `submit` takes, on the live nodes. It is free."""
        self._check_before_capture(order)
        request = _estimated_request(order, self.account.folder, budget)
        return self._call_session(JobSession.estimate, request)

    def submit(
        self,
        order: Orderable | ExtensionJob,
        *,
        budget: str | float | None = None,
        max_cost: str | float | None = None,
        instalment: str | timedelta | None = None,
        node: str | Sequence[str] | None = None,
        no_jury: bool | None = None,
        min_jurors: int | None = None,
        wait: bool | str | timedelta = True,
    ) -> str:
        """Submit a `Job`, a `PredictJob`, a `ScriptJob` or the path of a job file, and return the job's id.

        `budget` limits the total price of the job's contracts and `max_cost` its total cost with fees, both in CYX.
        `instalment`, such as "10m", is the work between two payments and checkpoints. `node` limits the workers to the
        nodes with these names or ids, and with `no_jury` nobody else gets the data. If the network has no juror for
        it, the job is sold unverified, unless `min_jurors` is given. Limits that you leave out come from the table of
        the same command in `config.toml`. Raises LocalError if the job cannot be announced.

        The call returns once a worker's contract is on the chain, or the job has ended without one. The process may
        then exit: the job runs in its turn, and `result` downloads it later. With `wait=False` the call returns as soon
        as the job is announced, and the process must keep running until a worker has the data. With a duration such
        as `wait="2h"`, it also waits for a provider to come online, and returns once the job runs. A job that does not
        run by then is cancelled free of charge, and LocalError is raised.
        """
        self._check_before_capture(order)
        request = _request_for(
            order,
            self.account.folder,
            budget=budget,
            max_cost=max_cost,
            instalment=instalment,
            node=node,
            no_jury=no_jury,
            min_jurors=min_jurors,
            wait=None if wait in (True, False) else wait,
        )
        wants_jury = not (request.terms.no_jury or isinstance(order, JobRequest))
        job, summary = self._call_session(_submit, request, waits=bool(wait), needs_summary=wants_jury)
        _note_if_unverified(summary)
        return job

    def list(self, limit: int = JOBS_LISTED_MAX) -> tuple[JobSummary, ...]:
        """Return the jobs of this identity, newest first."""
        return self._call_session(JobSession.summaries, limit)

    def queue(self) -> NetworkQueue:
        """Return whose job runs on each provider, who is next, and when. The network must have a member list."""
        return self._call_session(JobSession.queue)

    def watch(self, job: str, *, after: int = 0) -> Iterator[JobUpdate]:
        """Yield the job's events (state changes and metrics) until it ends.

        Events are counted from when this process began to follow the job, and the first `after` of them are skipped.
        Only one process follows a job. If another one does, such as the command that has submitted it, this waits.
        """
        job_id = self._call_session(JobSession.id_of, job)
        cursor, events = self._call_session(JobSession.events, job_id, after)
        while events:
            yield from events
            cursor, events = self._call_session(JobSession.events, job_id, cursor)

    def logs(
        self, job: str, *, follow: bool = False, tail: int | None = None, timestamps: bool = False
    ) -> Iterator[str]:
        """Yield a script's output so far in pieces of text, or with `follow` until the script ends.

        Control codes are removed, except for colours and those that progress bars need. With `tail`, the output begins
        with that many last lines, as a terminal would show them. With `timestamps`, each line begins with the UTC time
        at which it was written on the worker.
        """
        reader = required_part(LogReading).open(job, follows=follow, tail=tail, timestamps=timestamps)
        while not reader.is_finished:
            if text := self._call_session(JobSession.read_log, reader):
                yield text

    def files(self, job: str, *patterns: str) -> FileList:
        """List the files that a script has written, or those that match a pattern such as "*.csv", without a download.

        This works while the script runs, and after it has ended.
        """
        return self._call_session(JobSession.files, job, patterns)

    def usage(self, job: str) -> JobUsage | None:
        """Return a script's present use of CPU, RAM, GPU and VRAM, or None unless it is running."""
        return self._call_session(JobSession.usage, job)

    def cancel(self, job: str) -> str:
        """Cancel a job, and return what its worker still computes. That is paid, and `result` returns it.

        The call returns once the job stops without this process, or with a warning after a minute.
        """
        return call(self._cancel, job)

    def accept(self, job: str) -> AcceptedWork:
        """Pay for the instalments that wait for missing jurors or were refused, and take them unverified.

        Later instalments still need jurors. This also works while another process follows the job. Raises LocalError if
        nothing waits, or the worker is offline.
        """
        return self._call_session(JobSession.accept, job)

    def retry(self, job: str, *, same_workers: bool = False, no_jury: bool = False) -> None:
        """Offer the rest of a job again after a refused or failed claim. Call `result` to wait for it.

        `same_workers` admits the providers whose claims failed, and `no_jury` sells the rest unverified.
        """
        self._call_session(JobSession.retry, job, same_workers=same_workers, no_jury=no_jury)

    def result(self, job: str, *, checkpoints: bool = False) -> Result:
        """Wait for a job to end and return its result.

        This also works for jobs that an earlier process submitted. For a fine-tuning, `result.files["adapter"]` is the
        adapter's folder. For a script, `result.files["folder"]` has its files, and with `checkpoints` also its
        `checkpoint-N` folders.
        """
        return warn_if_worse(warn_of_errors(self._call_session(JobSession.result, job, checkpoints=checkpoints)))

    def balance(self) -> Balance:
        """Return the funds that this identity can spend."""
        return self._call_session(JobSession.balance)

    def _check_before_capture(self, order: Orderable | ExtensionJob) -> None:
        if not isinstance(order, JobRequest):
            check_reachable(self)

    def _call_session(
        self, method: Callable[Concatenate[JobSession, P], Awaitable[T]], *args: P.args, **options: P.kwargs
    ) -> T:
        async def run_in_session() -> T:
            return await method(await self._join(), *args, **options)

        return call(run_in_session)


def home_of(client: BaseClient | None) -> Path | None:
    """Return a client's home, or None without a client or for a program's own wrapper."""
    return client.account.profile.home if isinstance(client, BaseClient) else None


def identity_of(client: BaseClient | None) -> Path | None:
    """Return the folder of a client's identity, or None as `home_of` does."""
    return client.account.folder if isinstance(client, BaseClient) else None


def check_reachable(client: Client) -> None:
    """Raise the error that connecting would raise, without connecting. This is for use before slow preparations."""
    if isinstance(client, Client) and client._session is None:  # a program may pass a wrapper of its own
        begin_phase("checking the network")
        call(check_network, client.account)


def in_session(
    client: Client, method: Callable[Concatenate[JobSession, P], Awaitable[T]], *args: P.args, **options: P.kwargs
) -> T:
    """Run a method of the client's session. A client that was not connected is disconnected again."""
    with connected(client):
        return client._call_session(method, *args, **options)


def connected(client: Client) -> AbstractContextManager[object]:
    """Return a context in which a client is connected, and after which it is as it was before."""
    return client if client._session is None else nullcontext()


class AsyncClient(BaseClient):
    """The asynchronous version of `Client`, with the same arguments. It works under asyncio and trio."""

    async def __aenter__(self) -> AsyncClient:
        await call_async(self._join)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Disconnect. Unfinished jobs are detached, and `result` resumes them later."""
        await call_async(self._leave)

    async def estimate(self, order: Orderable | ExtensionJob, *, budget: str | float | None = None) -> Estimate:
        """Estimate a job's price and duration, like `Client.estimate`. Capturing the model blocks the event loop."""
        await call_async(self._join)  # a missing network is reported before the capture
        request = _estimated_request(order, self.account.folder, budget)
        return await self._call_session(JobSession.estimate, request)

    async def submit(
        self,
        order: Orderable | ExtensionJob,
        *,
        budget: str | float | None = None,
        max_cost: str | float | None = None,
        instalment: str | timedelta | None = None,
        node: str | Sequence[str] | None = None,
        no_jury: bool | None = None,
        min_jurors: int | None = None,
        wait: bool | str | timedelta = True,
    ) -> str:
        """Submit a job and return its id, like `Client.submit`. Capturing the model blocks the event loop."""
        await call_async(self._join)  # a missing network is reported before the capture
        request = _request_for(
            order,
            self.account.folder,
            budget=budget,
            max_cost=max_cost,
            instalment=instalment,
            node=node,
            no_jury=no_jury,
            min_jurors=min_jurors,
            wait=None if wait in (True, False) else wait,
        )
        wants_jury = not (request.terms.no_jury or isinstance(order, JobRequest))
        job, summary = await self._call_session(_submit, request, waits=bool(wait), needs_summary=wants_jury)
        _note_if_unverified(summary)
        return job

    async def list(self, limit: int = JOBS_LISTED_MAX) -> tuple[JobSummary, ...]:
        """Return the jobs of this identity, newest first."""
        return await self._call_session(JobSession.summaries, limit)

    async def queue(self) -> NetworkQueue:
        """Return the queues of all providers, like `Client.queue`."""
        return await self._call_session(JobSession.queue)

    async def watch(self, job: str, *, after: int = 0) -> AsyncIterator[JobUpdate]:
        """Yield the job's events until it ends, like `Client.watch`."""
        job_id = await self._call_session(JobSession.id_of, job)
        cursor, events = await self._call_session(JobSession.events, job_id, after)
        while events:
            for event in events:
                yield event
            cursor, events = await self._call_session(JobSession.events, job_id, cursor)

    async def logs(
        self, job: str, *, follow: bool = False, tail: int | None = None, timestamps: bool = False
    ) -> AsyncIterator[str]:
        """Yield a script's output in pieces of text, like `Client.logs`."""
        reader = required_part(LogReading).open(job, follows=follow, tail=tail, timestamps=timestamps)
        while not reader.is_finished:
            if text := await self._call_session(JobSession.read_log, reader):
                yield text

    async def files(self, job: str, *patterns: str) -> FileList:
        """List the files that a script has written, like `Client.files`."""
        return await self._call_session(JobSession.files, job, patterns)

    async def usage(self, job: str) -> JobUsage | None:
        """Return what a running script uses, like `Client.usage`."""
        return await self._call_session(JobSession.usage, job)

    async def cancel(self, job: str) -> str:
        """Cancel a job, and return what its worker still computes. That is paid, and `result` returns it.

        The call returns once the job stops without this process, or with a warning after a minute.
        """
        return await call_async(self._cancel, job)

    async def accept(self, job: str) -> AcceptedWork:
        """Pay for the waiting or refused instalments and take them unverified, like `Client.accept`."""
        return await self._call_session(JobSession.accept, job)

    async def retry(self, job: str, *, same_workers: bool = False, no_jury: bool = False) -> None:
        """Offer the rest of a job again after a refused or failed claim, like `Client.retry`."""
        await self._call_session(JobSession.retry, job, same_workers=same_workers, no_jury=no_jury)

    async def result(self, job: str, *, checkpoints: bool = False) -> Result:
        """Wait for a job to end and return its result, like `Client.result`."""
        return warn_if_worse(warn_of_errors(await self._call_session(JobSession.result, job, checkpoints=checkpoints)))

    async def balance(self) -> Balance:
        """Return the funds that this identity can spend."""
        return await self._call_session(JobSession.balance)

    async def _call_session(
        self, method: Callable[Concatenate[JobSession, P], Awaitable[T]], *args: P.args, **options: P.kwargs
    ) -> T:
        async def run_in_session() -> T:
            return await method(await self._join(), *args, **options)

        return await call_async(run_in_session)
