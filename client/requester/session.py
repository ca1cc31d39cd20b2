"""`JobSession`, through which Python, the command line and the gateway estimate, submit and follow all jobs."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import structlog
import trio

from ...common.extensions import part_for_kind, required_part
from ...common.text import plain
from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import LocalError, RpcRefused, file_errors
from ...protocol.job_kinds import traits
from ...protocol.order import SlotOrder, TrainOrder
from ...protocol.units import Precision, base58, format_cyx, format_sol
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.job_run import JobRun
from ...scheduler.buyer.log.blocker import BlockerCause, stage_of_cause
from ...scheduler.buyer.log.job_log import JobLog, number_named, read_job_log
from ...scheduler.buyer.log.phases import JobPhase
from ...scheduler.buyer.purchase.unpaid import AcceptedWork
from ...scheduler.buyer.quote import Quote
from ...scheduler.buyer.request import JobRequest, JobResult, JobUpdate, Measured, Stage
from ...scheduler.buyer.service import BuyerService
from ...scheduler.buyer.stop_delivery import is_delivered
from ...scheduler.buyer.terms import JobTerms
from ...scheduler.wire.supervision import plain_nursery
from ..account import Account
from ..cache import Cache
from ..compose import connection
from ..limits import (
    ACCOUNTS_READ_TIMEOUT_S,
    CANCEL_AT_EXIT_S,
    CANCEL_TIMEOUT_S,
    FOLLOWED_MAX,
    JOBS_LISTED_MAX,
    QUEUE_CACHE_TTL_S,
    QUEUE_TIMEOUT_S,
    STATUS_CACHE_TTL_S,
)
from ..network.admission import NotAMember
from ..record.activity import JobActivity
from ..record.describing import order_settings
from ..record.job_record import JobRecord, Selection
from ..record.run_view import RunView, needs_report
from ..record.states import DELAYS
from ..record.store import RunRecord
from ..record.writer import JobWriter
from .adapter import plan_of_job, with_home
from .attaching import store_preprocessing, stored_preprocessing
from .cancelling import store_cancellation, warn_of_undelivered
from .estimate import Estimate, estimate_of, queued_start
from .extension import KindClient, LogSource
from .finishing import finish, keep_checkpoint
from .followed import FollowedJob, latest_attempt
from .integrity import set_aside_damaged
from .job_index import ALL, RESULTS, JobIndex, is_share
from .locations import RESULTS_FOLDER, create_run_folder, release_if_empty, stored_location
from .queue import NetworkQueue, read_queue, with_own_jobs
from .removal import handle_removal
from .result import Result, check_has_result, read_result
from .results import check_free_space, ensure_writable, result_saver, save_result
from .saved_checkpoints import written_checkpoints
from .script_results import StoredScript
from .script_views import FileList, JobUsage
from .summary import JobSummary, summarise, summarise_record
from .worker_reports import ask_workers

OTHER_PROGRAM_POLL_S = 0.2  # poll interval while another process of the identity follows a job
FILES = "files"  # the stage in which a script's files are downloaded
ESTIMATE_WAIT_S = 5.0
ESTIMATE_QUIET_S = 0.5
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Balance:
    """The funds that an identity can spend. `micro_cyx` is the sum of its wallet and its escrow balance."""

    micro_cyx: int
    lamports: int
    locked_micro_cyx: int = 0  # additional funds that are locked in open contracts

    def __str__(self) -> str:
        locked = f", and {format_cyx(self.locked_micro_cyx)} CYX locked" if self.locked_micro_cyx else ""
        return f"{format_cyx(self.micro_cyx)} CYX, {format_sol(self.lamports)} SOL{locked}"


@dataclass(slots=True)
class JobSession:
    """Runs the jobs of one identity concurrently, over one connection and in one trio loop.

    `observe` is called with every event of every job. `jobs` lists the jobs that this process follows. `statuses`
    caches the summaries of finished jobs and `metrics` the workers' latest reports, both by job number.
    """

    service: BuyerService
    nursery: trio.Nursery
    folder: Path
    observe: Callable[[JobUpdate], None] | None = None
    is_server: bool = field(default=False, kw_only=True)  # see `JobRun.is_in_server`
    opened_s: float = field(default_factory=trio.current_time)
    jobs: list[FollowedJob] = field(default_factory=list)
    statuses: Cache[int, JobSummary] = field(default_factory=lambda: Cache(JOBS_LISTED_MAX, STATUS_CACHE_TTL_S))
    metrics: Cache[int, Measured] = field(default_factory=lambda: Cache(JOBS_LISTED_MAX, math.inf))
    _queue: Cache[None, NetworkQueue] = field(default_factory=lambda: Cache(1, QUEUE_CACHE_TTL_S))
    _queue_lock: trio.Lock = field(default_factory=trio.Lock)
    _reports: Cache[int, JobActivity] = field(default_factory=lambda: Cache(JOBS_LISTED_MAX, QUEUE_CACHE_TTL_S))

    async def estimate(self, request: JobRequest) -> Estimate:
        """Estimate a job once no further node is expected. Nothing is ordered or paid."""
        service = self.service
        try:
            request = await service.resolved(request)
        except LocalError as error:
            return Estimate(reason=str(error), fix=error.fix)
        if (absence := await service.find_named(request)) is not None:
            return Estimate(reason=str(absence), fix=absence.fix)
        is_program = isinstance(request.order, SlotOrder)
        exchange = service.presence.exchange
        execution_class = FLOAT32 if is_program else b""
        with trio.move_on_after(ESTIMATE_WAIT_S):
            # After joining, a buyer gets only occasional updates about nodes, so its view may be stale.
            if trio.current_time() > self.opened_s + ESTIMATE_WAIT_S and not exchange.is_fresh(execution_class):
                await exchange.survey(execution_class)
            while not (service.offers(request) and await service.providers.are_all_online()):
                with trio.move_on_after(ESTIMATE_QUIET_S) as quiet:
                    await service.presence.changed.wait()
                if not quiet.cancelled_caught:
                    continue
                if service.offers(request) or service.shortfall(request):
                    break
                if not exchange.is_fresh(execution_class):  # The next round of peer exchange may be seconds away.
                    await exchange.survey(execution_class)
        quote = await service.with_jury(Quote.of(request))
        if (
            not service.offers(quote.request)
            and (absence := await service.providers.offline_fit(quote.request)) is not None
        ):
            return Estimate(reason=absence.message, fix=absence.fix)
        return await self.estimate_on_known_nodes(quote)

    async def estimate_on_known_nodes(self, quote: Quote) -> Estimate:
        """Estimate a job that has its jury, without waiting for further nodes to appear."""
        service = self.service
        estimate = estimate_of(service, quote)
        is_program = isinstance(quote.request.order, SlotOrder)
        if (
            is_program
            and service.providers.online(quote.request)
            and (start := await queued_start(service, quote.request))
        ):
            is_unknown = start.wait_s is None and not start.is_paused
            return replace(estimate, starts_in_s=start.wait_s, is_paused=start.is_paused, is_start_unknown=is_unknown)
        return estimate

    async def gpu_precision(self, terms: JobTerms) -> Precision:
        """Return the default precision of a GPU-sized job on this network."""
        return await self.service.gpu_precision(terms)

    async def shortfall(self, request: JobRequest) -> NoNodeFits | None:
        """Return why none of the nodes that `estimate` has found can hold the job, if that is so."""
        request = await self.service.resolved(request)
        request = (await self.service.with_jury(Quote.of(request))).request
        refusal = self.service.shortfall(request)
        return None if refusal is None or await self.service.providers.offline_fit(request) else refusal

    async def submit(self, job: JobRequest | Quote, results: Path | None = None, *, detach: bool = False) -> str:
        """Submit a job, and return its id just before it is announced.

        Any error up to that point is raised here. The job's files go to `results`, or else to a folder that is named
        after its run. With `detach`, the job is followed only until a worker has a contract.
        """
        if self.job_index.sweep(name := Quote.of(job).request.terms.name):  # Commands would act on the sweep.
            raise LocalError(f"{plain(name)} is the name of a sweep", field="run_name", fix="choose another")
        check_free_space(ensure_writable(results or self.folder / RESULTS_FOLDER), Quote.of(job).request.result_bytes)
        request = self._with_record(Quote.of(job).request)
        store_preprocessing(request, self.folder)
        if request.adapter:
            request = replace(request, adapter=with_home(request.adapter, self.folder))
        job = replace(job, request=request) if isinstance(job, Quote) else request

        writer = JobWriter(self.folder, request.run) if request.run else None
        kind_client = part_for_kind(KindClient, request.kind)
        folder = results or self._run_folder(request)

        def on_priced(quote: Quote) -> None:
            if writer is not None and isinstance(quote.request.order, TrainOrder):
                writer.set_order(quote.request.order)
            if kind_client is not None:
                kind_client.on_priced(self.service, quote.request)

        async def work(run: JobRun) -> JobResult:
            return await run.submit(job, stored_location(folder, self.folder), detach=detach, on_priced=on_priced)

        followed_job = self._follow(work, folder, writer)
        try:
            return await followed_job.wait_announced()
        except trio.Cancelled:  # The caller never gets the id, so it could not cancel the job later.
            followed_job.run.job.request_stop()
            with trio.move_on_after(CANCEL_TIMEOUT_S) as wait_scope:
                wait_scope.shield = True
                await followed_job.run.stop_handled.wait()
            raise
        finally:
            if kind_client is not None and (number := followed_job.run.recorder.job_log.number):
                with suppress(LocalError):  # A full disk must not hide the id of a job that has been placed.
                    kind_client.on_placed(self.service.party.journal, number, request)

    async def wait_for_provider(self, request: JobRequest) -> JobRequest:
        """Wait as `BuyerService.wait_for_provider` does, and tell the observer why. The caller has opened a draft."""

        def report(detail: str) -> None:
            assert self.observe is not None
            self.observe(
                Stage(stage_of_cause(BlockerCause.NO_PROVIDER), self.service.party.wire.clock.unix_ms(), detail)
            )

        return await self.service.wait_for_provider(request, None if self.observe is None else report)

    async def wait_until_handed_over(self, name: str) -> None:
        """Wait until a job that this process has submitted can go on without it.

        Raises LocalError if it timed out, and any error that has stopped it before it had a contract.
        """
        job = self._find_followed(self.job_index.find(name))
        if job is not None:
            await job.run.handed_over.wait()
            if (timeout := job.run.job.timeout) is not None:
                raise timeout
            if job.failure is not None and job.run.job.log.bound is None:
                raise job.failure

    def _run_folder(self, request: JobRequest) -> Path:
        """Create the default folder for a job's results. The jobs of a multi-node run share one."""
        if request.previous_job and (previous := self.job_index.lookup(request.previous_job)) is not None:
            return self.job_index.results_folder(previous)
        with file_errors(self.folder / RESULTS_FOLDER, field="output", fix="free some disk space"):
            return create_run_folder(self.folder, request.terms.name, request.kind)

    def _with_record(self, request: JobRequest) -> JobRequest:
        """Give a training job a run record, unless it has one."""
        if request.run or not isinstance(request.order, TrainOrder):
            return request
        record = RunRecord.create(self.folder)
        record.set_settings(order_settings(request.order))
        return record.attach(request)

    async def summaries(self, limit: int, selection: Selection = ALL) -> tuple[JobSummary, ...]:
        """Return up to `limit` records, newest first, with costs read from the chain since this process has joined."""
        await self._wait_for_costs()
        return await self.record_summaries(self.job_index.newest(selection, limit))

    async def record_summaries(self, records: Sequence[JobRecord]) -> tuple[JobSummary, ...]:
        """Summarise records, after asking the workers and the chain about their detached jobs."""
        summaries = await self._current_summaries(number for record in records for number in record.numbers)
        jobs_by_record = ([summaries[number] for number in record.numbers if number in summaries] for record in records)
        return tuple(
            summarise_record(record, jobs)
            for record, jobs in zip(records, jobs_by_record, strict=True)
            if jobs or not record.numbers
        )

    async def summary(self, name: str) -> JobSummary | None:
        """Summarise the job that `name` stands for, as in `JobIndex.find`. Returns None unless there is exactly one."""
        try:
            job_log = self.job_index.lookup(name)
        except LocalError as error:
            if error.field != "job_id":
                raise
            return None
        if job_log is None:
            return None
        if (record := self.job_index.record_of(job_log)) is not None and len(record.numbers) == 1:
            return next(iter(await self.record_summaries([record])), None)
        return (await self._current_summaries([job_log.number])).get(job_log.number)

    async def _wait_for_costs(self) -> None:
        with trio.move_on_after(ACCOUNTS_READ_TIMEOUT_S):
            await self.service.funds.bookkeeper.first_pass_done.wait()

    def view(self, job_log: JobLog) -> RunView:
        """Return a job's state without asking anybody. For a detached job, a recent report of its worker counts."""
        now_ms = self.service.party.wire.clock.unix_ms()
        return RunView.of(job_log, now_ms, running=self._is_running(job_log), report=self._reports.get(job_log.number))

    async def queue(self) -> NetworkQueue:
        """Return the queues of all providers. Concurrent callers share one survey."""
        presence = self.service.presence
        async with self._queue_lock:
            if (queue := self._queue.get(None)) is None:
                queue = await read_queue(presence, self.folder.parent, presence.bootstrap, self.service.party.ledger)
                self._queue[None] = queue
        return with_own_jobs(queue, self.job_index)

    async def _current_summaries(self, numbers: Iterable[int]) -> dict[int, JobSummary]:
        """Summarise jobs, after asking the workers and the chain about those that are detached."""
        summaries = {number: await self._summary(number) for number in numbers}
        detached_logs = [
            self.job_index.find(summary.job_id)
            for summary in summaries.values()
            if summary is not None and summary.detached and self._reports.get(summary.number) is None
        ]
        unreported_logs = list(filter(needs_report, detached_logs))
        chain = self.service.purchases.chain
        if unreported_logs:
            with trio.move_on_after(QUEUE_TIMEOUT_S):
                await chain.recheck_outage()
        reports = await ask_workers(self.service.presence, unreported_logs, is_chain_off=chain.is_unreachable)
        with trio.move_on_after(QUEUE_TIMEOUT_S):
            for number, report in reports.items():
                if report.state not in DELAYS:  # It may have been paid or closed since the last read.
                    await self.service.funds.bookkeeper.try_update(number)
        for number, report in reports.items():
            self._reports[number] = report
            summaries[number] = await self._summary(number)
        return {number: summary for number, summary in summaries.items() if summary is not None}

    async def _summary(self, number: int) -> JobSummary | None:
        if (cached_summary := self.statuses.get(number)) is not None:
            return cached_summary
        await trio.lowlevel.checkpoint()  # a long listing must not starve other tasks
        job_log = read_job_log(self.service.party.journal, number)
        return None if job_log is None else self._new_summary(job_log)

    def job_summary(self, job_log: JobLog) -> JobSummary:
        """Summarise one job without asking anybody. For a detached job, a recent report of its worker counts."""
        return self.statuses.get(job_log.number) or self._new_summary(job_log)

    def _new_summary(self, job_log: JobLog) -> JobSummary:
        number = job_log.number
        running = self._is_running(job_log)
        record = self.job_index.record(job_log) if is_share(job_log) else None
        now_ms = self.service.party.wire.clock.unix_ms()
        summary = summarise(job_log, running=running, record=record, report=self._reports.get(number), now_ms=now_ms)
        # Cache only summaries that can no longer change.
        if job_log.ended and not running and not summary.locked_micro_cyx and record is None:
            self.statuses[number] = summary
        return summary

    async def id_of(self, name: str) -> str:
        """Return the id of the job that `name` stands for. `events` finds a running job by it without a lookup."""
        return self.job_index.find(name).name

    async def events(self, name: str, cursor: int) -> tuple[int, list[JobUpdate]]:
        """Wait for a job's events after the first `cursor`, and return the next cursor and those events.

        Conversations, and jobs that ended before this process started, have no events. If another process follows the
        job, this first waits until it stops doing so.
        """
        job = latest_attempt(self.jobs, number_named(self.service.party.journal, name))
        if job is None or not job.is_running:  # Looking a job up replays its log, which is too slow for every event.
            await self._wait_for_other_program(name)
            job = self._find_or_resume(name)
        return await job.events_after(cursor) if job is not None else (cursor, [])

    def checkpoints(self, name: str) -> dict[int, Path]:
        """Return the files of the checkpoints paid so far by step, including those under the job's earlier ids."""
        job_log = self.job_index.find(name)
        results = self.job_index.results_folder(job_log)
        ids = (base58(announcement.job) for announcement in job_log.jobs)
        return {step: path for job in ids for step, path in written_checkpoints(results, job).items()}

    async def cancel(self, name: str) -> None:
        """Cancel a job. Work that is already done is still paid.

        The cancellation is stored first. A job that this process follows or resumes may deliver it after the return.
        """
        job_log = self.job_index.find_to_cancel(name)
        party = self.service.party
        job = self._find_followed(job_log)
        if job is None or job.ended:
            if job_log.ended or (traits(job_log.kind).is_interactive and not self._is_running(job_log)):
                return
            store_cancellation(self.folder, party.journal, party.programs, job_log)
            job = None if job_log.job is None or self._is_running(job_log) else self._resume(job_log)
        if job is not None:
            await job.run.cancel()
        if job is None or job.ended:  # Its follower is another process, or has failed.
            await self.service.stop_delivery.deliver(job_log.number)

    async def cancel_and_confirm(self, name: str) -> None:
        """Cancel a job so that this process may exit. Warns if that takes too long, or the call is interrupted."""
        job_log = self.job_index.find_to_cancel(name)
        try:
            with trio.move_on_after(CANCEL_TIMEOUT_S):
                await self.cancel(name)
                if (job := self._find_followed(job_log)) is not None:
                    await job.run.stop_handled.wait()
                    if not self.nursery.cancel_scope.cancel_called:
                        await self.service.stop_delivery.deliver(job_log.number)
        except trio.Cancelled:
            self.warn_if_undelivered(job_log)
            raise
        self.warn_if_undelivered(job_log)

    def are_cancellations_delivered(self) -> bool:
        """Return whether all cancelled jobs of this process stop even if it exits now."""
        jobs = (followed_job.run.job for followed_job in self.jobs)
        return all(job.stop is None or is_delivered(self.service.party.journal, job.log.number) for job in jobs)

    def warn_if_undelivered(self, job_log: JobLog) -> None:
        if not is_delivered(self.service.party.journal, job_log.number):
            warn_of_undelivered(job_log.name)

    @asynccontextmanager
    async def cancelling_if_interrupted(self, name: str) -> AsyncIterator[None]:
        """Cancel a job if the block is interrupted, for a caller that would never get its id."""
        try:
            yield
        except trio.Cancelled:
            if not self.nursery.cancel_scope.cancel_called:  # Closing a session only detaches from its jobs.
                with trio.CancelScope(shield=True):
                    await self.cancel_and_confirm(name)
            raise

    async def accept(self, name: str) -> AcceptedWork:
        """Sign for a job's instalments that wait for jurors or were refused. Raises LocalError if there are none."""
        job_log = self.job_index.find(name)
        return await self.service.decisions.accept(job_log)

    async def retry(self, name: str, *, same_workers: bool = False, no_jury: bool = False) -> None:
        """Give up a refused claim, or allow a stopped job another contract. The job is resumed if nobody follows it."""
        job_log = self.job_index.find(name)
        if not self._is_running(job_log):
            await self.service.decisions.allow_retry(job_log, same_workers=same_workers, no_jury=no_jury)
            self._find_or_resume(name)
        elif same_workers or no_jury or not await self.service.decisions.drop_refused_claim(job_log):
            fix = "wait until the job stops and asks, then run this again"
            raise LocalError("is still being followed, so its terms cannot change", field="job", fix=fix)

    async def ended(self, name: str) -> JobLog:
        """Wait until a job has ended and its files are saved, and return its log. Raises any error that stopped it."""
        await self._wait_for_other_program(name)
        job = self._find_or_resume(name)
        if job is not None:
            await job.wait_finished()
        return self.job_index.find(name)

    async def result(
        self, name: str, *, adapter: str = "", pin: bool = False, fetch_again: bool = False, checkpoints: bool = False
    ) -> Result:
        """Wait for a job to end, and return its result after exporting and pinning it as requested.

        `adapter` replaces the job's own `AdapterPlan`. With `fetch_again`, the files of an already finished job are
        downloaded again. `checkpoints` adds a script's intermediate checkpoints to its folder.
        """
        name = self.job_index.find(name).name  # A later job may get the same run name.
        check_has_result(self.job_index.find(name))
        fetch_again = fetch_again and self.job_index.find(name).ended
        job_log = await self.ended(name)
        damage = await trio.to_thread.run_sync(set_aside_damaged, self.job_index.results(job_log))
        for note in damage:
            log.warning("a result is fetched again", cause=note)
        files = self.job_index.results(job_log)
        is_stored = "manifest" in files or not RESULTS.keys().isdisjoint(files)
        is_missing = not is_stored and (job_log.phase is JobPhase.SETTLED or job_log.is_unsaved or "receipt" in files)
        can_fetch = not (traits(job_log.kind).is_interactive or job_log.is_deleted) and job_log.archived is None
        if can_fetch and (damage or is_missing or (fetch_again and "manifest" not in files)):
            await self._resume(job_log).wait_finished()
        if can_fetch:
            results = self.job_index.results_folder(job_log)
            await self._download_files(job_log, results, self.observe, checkpoints=checkpoints)
        if not job_log.account.is_final:
            await self.service.funds.bookkeeper.try_update(job_log.number)
            job_log.read_costs()
        answers = next((job.encoded_answers for job in self.jobs if job.name == job_log.name), None)
        adapter = adapter or plan_of_job(job_log, self.folder)
        result = read_result(job_log, self.job_index.results(job_log))
        run_name = job_log.placed.name if job_log.placed and result.exit_code is not None else ""
        if not run_name.startswith("-") and len(self.job_index.named(run_name)) == 1:
            result = replace(result, name=run_name)
        folder = self.job_index.results_folder(job_log)
        if adapter or pin:
            result = await trio.to_thread.run_sync(
                partial(finish, result, adapter=adapter, folder=folder, pin=pin, encoded_answers=answers)
            )
        if (writer := self.job_index.record_writer(job_log)) is not None:
            writer.finish(result.files)
        return result

    def script(self, name: str) -> StoredScript:
        """Return the current state of a script job. Raises LocalError for another kind of job."""
        return self.job_index.script(self.job_index.find(name))

    async def read_log(self, reader: LogSource) -> str:
        """Return the next text of a script's log."""
        return await reader.read(self.service.party.wire, self.script)

    async def files(self, name: str, patterns: Sequence[str]) -> FileList:
        """List the files that a script has written."""
        script = self.script(name)
        return await required_part(KindClient).files(self.service.party.wire, script, patterns)

    async def usage(self, name: str) -> JobUsage | None:
        """Return what a running script uses of its worker."""
        script = self.script(name)
        return await required_part(KindClient).usage(self.service.party.wire, script)

    async def _download_files(
        self, job_log: JobLog, results: Path, observe: Callable[[JobUpdate], None] | None, *, checkpoints: bool = False
    ) -> None:
        """Download the files that a job's result names, if its kind has any."""

        def report(detail: str) -> None:
            if observe is not None:
                observe(Stage(FILES, self.service.party.wire.clock.unix_ms(), detail))

        if (kind_client := part_for_kind(KindClient, job_log.kind)) is not None:
            data = self.service.purchases.records.data
            await kind_client.download(data, job_log, results, report, checkpoints=checkpoints)

    async def balance(self) -> Balance:
        """Read the identity's funds from the chain."""
        ledger = self.service.party.ledger
        wallet = await ledger.wallet(ledger.signer)
        purse = await ledger.purse(ledger.signer)
        locked = sum(job_log.account.money.locked_micro_cyx for job_log in self.service.funds.bookkeeper.pending())
        return Balance(wallet.micro_cyx + (purse.balance if purse is not None else 0), wallet.lamports, locked)

    @property
    def job_index(self) -> JobIndex:
        """The index of all jobs in the journal."""
        return JobIndex(self.folder, self.service.party.journal)

    def _find_or_resume(self, name: str) -> FollowedJob | None:
        """Return a job that this process follows, resuming it first if it is detached.

        Returns None for a job that ended earlier, and for a conversation, which only its own process drives. Raises
        LocalError if there is no such job.
        """
        job_log = self.job_index.find(name)
        job = self._find_followed(job_log)
        if job is not None and job.failure is not None and "manifest" in self.job_index.results(job_log):
            return None  # Only a script's download has failed, which `result` resumes.
        if job is not None and (job_log.ended or job.failure is None):  # An error may have ended that attempt.
            return job
        if job_log.ended or traits(job_log.kind).is_interactive or not traits(job_log.kind).has_contracts:
            return None
        if job_log.job is None:
            raise LocalError("was never announced", field="job", fix="submit it again")
        return self._resume(job_log)

    def _find_followed(self, job_log: JobLog) -> FollowedJob | None:
        return latest_attempt(self.jobs, job_log.number)

    def _resume(self, job_log: JobLog) -> FollowedJob:
        async def work(run: JobRun) -> JobResult:
            return await run.resume(job_log)

        job = self._follow(work, self.job_index.results_folder(job_log), self.job_index.record_writer(job_log))
        job.resumed_number = job_log.number
        return job

    def _is_running(self, job_log: JobLog) -> bool:
        has_run = any(run.recorder.job_log.number == job_log.number for run in self.service.runs)
        return has_run or self._is_draft_here(job_log) or self._is_followed_elsewhere(job_log)

    def _is_draft_here(self, job_log: JobLog) -> bool:
        """Return whether this process has submitted the job, and no run has taken it over yet."""
        return self.service.party.programs.follows_here(job_log.number) and self._find_followed(job_log) is None

    def _is_followed_elsewhere(self, job_log: JobLog) -> bool:
        return self.service.party.programs.follows_elsewhere(job_log.number)

    async def _wait_for_other_program(self, name: str) -> None:
        """Wait while another process follows the job, because that process downloads the result, or for its price."""
        job_log = self.job_index.find(name)
        if not traits(job_log.kind).is_interactive:
            while self._is_followed_elsewhere(job_log) or self._is_draft_here(job_log):  # noqa: ASYNC110
                await trio.sleep(OTHER_PROGRAM_POLL_S)

    def _follow(
        self, work: Callable[[JobRun], Awaitable[JobResult]], results: Path, writer: JobWriter | None
    ) -> FollowedJob:
        for ended_job in [job for job in self.jobs if job.ended][:-FOLLOWED_MAX]:
            self.jobs.remove(ended_job)

        def on_event(event: JobUpdate) -> None:
            if isinstance(event, Measured):
                self.metrics[run.job.log.number] = event
            if writer is not None:
                writer.add_event(event)
            job.add_event(event)
            if self.observe is not None:
                self.observe(event)

        def save_files(result: JobResult) -> None:
            save_result(result, results, stored_preprocessing(run.job.log, self.folder))

        run = self.service.new_run(result_saver(results), on_event, save_files)
        run.keep_checkpoint = partial(keep_checkpoint, run.recorder, self.folder, results)
        run.is_in_server = self.is_server
        run.recorder.sink = writer
        job = FollowedJob(run)
        self.jobs.append(job)
        self.nursery.start_soon(self._run_job, job, work, results, writer)
        return job

    async def _run_job(
        self, job: FollowedJob, work: Callable[[JobRun], Awaitable[JobResult]], results: Path, writer: JobWriter | None
    ) -> None:
        """Run a job to its end, and store any failure in `job` for the readers."""
        failure: Exception | None = LocalError("is detached", field="job", fix="request its result to resume it")
        try:
            with job.scope, self.service.routing_events(job.run):
                result = await work(job.run)
                if result.result is None:  # Otherwise the run has called `save_files`.
                    save_result(result, results)
                await self._download_files(job.run.job.log, results, job.run.recorder.observe)
                job.encoded_answers = result.result if result.kind == "infer" else None
                failure = None
        except Exception as error:
            failure = error
        finally:
            if writer is not None:
                writer.close()
            if job.run.job.log.ended or job.run.job.log.job is None:
                release_if_empty(results, self.folder)
            job.end(failure)


@asynccontextmanager
async def open_session(
    account: Account, observe: Callable[[JobUpdate], None] | None = None
) -> AsyncIterator[JobSession]:
    """Join the network as `account`. An error is raised as it is, not in an exception group."""
    open_service, folder = connection(account)
    try:
        async with plain_nursery(), open_service(lambda event: None) as service, plain_nursery() as nursery:
            yield JobSession(service, nursery, folder, observe)
            with trio.move_on_after(CANCEL_AT_EXIT_S):  # A short command also delivers what an earlier one has left.
                await service.stops_attempted.wait()
            nursery.cancel_scope.cancel()
    except (NotAMember, RpcRefused) as error:
        raise await handle_removal(folder, account.profile.rpc, error) from None
