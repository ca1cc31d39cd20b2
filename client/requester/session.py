"""The one path of a job for Python, the command line and the gateway: estimate, submit, events, cancel, result."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import structlog
import trio

from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import LocalError
from ...protocol.order import ProgramOrder
from ...protocol.units import Precision, base58, format_cyx, format_sol
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.job_run import JobRun
from ...scheduler.buyer.log.job_log import JobLog, numbers_kept, numbers_named, read_job_log
from ...scheduler.buyer.log.phases import JobPhase
from ...scheduler.buyer.quote import Quote
from ...scheduler.buyer.request import JobRequest, JobResult, Measured, News
from ...scheduler.buyer.service import BuyerService
from ...scheduler.buyer.terms import JobTerms
from ...scheduler.wire.supervision import plain_nursery
from ..account import Account
from ..cache import Cache
from ..compose import connection
from ..limits import ACCOUNTS_READ_S, FOLLOWED_MAX, JOBS_LISTED_MAX, STATUS_KEPT_S
from .estimate import Estimate, estimate_of
from .finishing import finish, keep_checkpoint
from .followed import Followed
from .integrity import set_aside_damaged
from .job_index import RESULTS, JobIndex
from .locations import RESULTS_FOLDER, stored_location
from .result import Result, read_result
from .results import check_free_space, save_result, saver, writable
from .saved_checkpoints import written_checkpoints
from .summary import JobSummary, summarise

OTHER_PROGRAM_POLL_S = 0.2  # for the end of a job that another program of the identity follows
ESTIMATE_WAIT_S = 5.0
ESTIMATE_QUIET_S = 0.5
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Balance:
    """What an identity can spend: in its wallet, and in the purse that pays for jobs."""

    micro_cyx: int
    lamports: int
    locked_micro_cyx: int = 0  # beside that, in open contracts of its jobs

    def __str__(self) -> str:
        locked = f", and {format_cyx(self.locked_micro_cyx)} CYX locked" if self.locked_micro_cyx else ""
        return f"{format_cyx(self.micro_cyx)} CYX, {format_sol(self.lamports)} SOL{locked}"


@dataclass(slots=True)
class JobSession:
    """Runs the jobs of one identity concurrently, over one connection and in one trio loop.

    `observe` gets the events of all of them as they come. `jobs` are those that this process follows. By their numbers,
    `statuses` are kept of jobs that have ended, and `metrics` are the latest that a worker has told."""

    service: BuyerService
    nursery: trio.Nursery
    folder: Path
    observe: Callable[[News], None] | None = None
    opened_s: float = field(default_factory=trio.current_time)
    jobs: list[Followed] = field(default_factory=list)
    statuses: Cache[int, JobSummary] = field(default_factory=lambda: Cache(JOBS_LISTED_MAX, STATUS_KEPT_S))
    metrics: Cache[int, Measured] = field(default_factory=lambda: Cache(JOBS_LISTED_MAX, math.inf))

    async def estimate(self, request: JobRequest) -> Estimate:
        """Waits until no new node has appeared for a moment. Nothing is ordered or paid."""
        service = self.service
        is_program = isinstance(request.order, ProgramOrder)
        exchange = service.presence.exchange
        execution_class = FLOAT32 if is_program else b""
        with trio.move_on_after(ESTIMATE_WAIT_S):
            # after joining, a buyer hears of nodes only now and then
            if trio.current_time() > self.opened_s + ESTIMATE_WAIT_S and not exchange.is_fresh(execution_class):
                await exchange.survey(execution_class)
            while True:
                with trio.move_on_after(ESTIMATE_QUIET_S) as quiet:
                    await service.presence.changed.wait()
                if quiet.cancelled_caught and (service.offers(request) or service.shortfall(request)):
                    break
        return estimate_of(service, await service.with_jury(Quote.of(request)))

    async def gpu_precision(self, terms: JobTerms) -> Precision:
        """Return the default precision of a GPU-sized job on this network."""
        return await self.service.gpu_precision(terms)

    async def shortfall(self, request: JobRequest) -> NoNodeFits | None:
        """Return why none of the nodes that `estimate` has found can hold the job, if that is so."""
        return self.service.shortfall((await self.service.with_jury(Quote.of(request))).request)

    async def submit(self, job: JobRequest | Quote, results: Path | None = None, *, detach: bool = False) -> str:
        """Place an order; returns the job's id when it is about to be announced. Raises what keeps it from that.
        Its files go to `results`. With `detach` it is followed only until a worker is bound."""
        folder = writable(results or self.folder / RESULTS_FOLDER)
        check_free_space(folder, Quote.of(job).request.result_bytes)

        async def work(run: JobRun) -> JobResult:
            return await run.run(await self.service.priced(job), stored_location(folder, self.folder), detach=detach)

        followed = self._follow(work, folder)
        try:
            return await followed.announced()
        except trio.Cancelled:
            followed.scope.cancel()  # nobody knows its id
            raise

    async def summaries(self, limit: int) -> tuple[JobSummary, ...]:
        """The newest first. Accounts are as the chain had them when this program joined, or later."""
        with trio.move_on_after(ACCOUNTS_READ_S):
            await self.service.funds.books.looked.wait()
        found = [await self._summary(number) for number in numbers_kept(self.service.party.journal)[:limit]]
        return tuple(one for one in found if one is not None)

    async def summary(self, name: str) -> JobSummary | None:
        """Of the one job that has, or had, an id which begins with `name`."""
        numbers = set(numbers_named(self.service.party.journal, name).values())
        return await self._summary(numbers.pop()) if len(numbers) == 1 else None

    async def _summary(self, number: int) -> JobSummary | None:
        if (kept := self.statuses.get(number)) is not None:
            return kept
        await trio.lowlevel.checkpoint()  # a long list holds up nothing else
        if (told := read_job_log(self.service.party.journal, number)) is None:
            return None
        running = self._is_running(told)
        summary = summarise(told, running=running)
        # of any other job it would tell the next step late
        if told.ended and not running and not summary.locked_micro_cyx:
            self.statuses.put(number, summary)
        return summary

    async def events(self, name: str, heard: int) -> tuple[int, list[News]]:
        """See `Followed.news`. Of a job that had ended before this life, and of a conversation, there are none. One
        that another program follows is waited for."""
        await self._wait_for_other_program(name)
        job = self._found(name)
        return await job.news(heard) if job is not None else (heard, [])

    def checkpoints(self, name: str) -> dict[int, Path]:
        """The weights files of the saved steps that are paid so far, under all ids that the job has had."""
        told = self.book.find(name)
        results = self.book.results_folder(told)
        ids = (base58(named.job) for named in told.jobs)
        return {step: path for job in ids for step, path in written_checkpoints(results, job).items()}

    async def cancel(self, name: str) -> None:
        """Buy no more of it. What is done already is claimed and paid."""
        if self._is_elsewhere(told := self.book.find(name)):
            return self.service.party.programs.request_cancel(told.number)
        job = self._found(name, cancel=True)
        if job is not None and job.run is not None and not job.ended:
            await job.run.cancel()

    async def ended(self, name: str) -> JobLog:
        """Wait for the end of a job, and for its files. Raises why nobody could follow it to its end."""
        await self._wait_for_other_program(name)
        job = self._found(name)
        if job is not None:
            await job.finished()
        return self.book.find(name)

    async def result(self, name: str, *, adapter: str = "", pin: bool = False, fetch_again: bool = False) -> Result:
        """The same, with what it brings, after `finish`. `adapter` replaces the job's own plan. With `fetch_again`,
        the files of a job that had ended before are downloaded again."""
        fetch_again = fetch_again and self.book.find(name).ended
        told = await self.ended(name)
        talks = told.placed is not None and told.placed.kind == "converse"
        damage = await trio.to_thread.run_sync(set_aside_damaged, self.book.results(told))
        for note in damage:
            log.warning("a result is fetched again", cause=note)
        files = self.book.results(told)
        lost = RESULTS.keys().isdisjoint(files) and (told.phase is JobPhase.SETTLED or "receipt" in files)
        if not talks and told.archived is None and (damage or lost or fetch_again):
            await self._resume(told).finished()
        if not told.account.is_final:
            await self.service.funds.books.try_update(told.number)
            told.read_costs()
        answers = next((job.encoded_answers for job in self.jobs if job.name == told.name), None)
        adapter = adapter or (told.placed.adapter if told.placed is not None else "")
        result = read_result(told, self.book.results(told))
        folder = self.book.results_folder(told)
        if not adapter and not pin:
            return result
        return await trio.to_thread.run_sync(
            lambda: finish(result, adapter=adapter, folder=folder, pin=pin, encoded_answers=answers)
        )

    async def balance(self) -> Balance:
        """As the chain has it."""
        ledger = self.service.party.ledger
        wallet = await ledger.wallet(ledger.signer)
        purse = await ledger.purse(ledger.signer)
        locked = sum(told.account.money.locked_micro_cyx for told in self.service.funds.books.pending())
        return Balance(wallet.micro_cyx + (purse.balance if purse is not None else 0), wallet.lamports, locked)

    @property
    def book(self) -> JobIndex:
        """All jobs, as the journal has them."""
        return JobIndex(self.folder, self.service.party.journal)

    def _found(self, name: str, *, cancel: bool = False) -> Followed | None:
        """A job of this life, or an earlier one that is taken up again; None when that had ended, and for a
        conversation, which is led by whoever talks. LocalError when there is no such job."""
        told = self.book.find(name)
        for job in self.jobs:
            number = job.resumed or (job.run.record.told.number if job.run is not None else 0)
            if number == told.number and (told.ended or job.failure is None):
                return job
        if told.ended or (told.placed is not None and told.placed.kind == "converse"):
            return None
        if told.job is None:
            raise LocalError("was never announced", field="job", fix="submit it again")
        return self._resume(told, cancel=cancel)

    def _resume(self, told: JobLog, *, cancel: bool = False) -> Followed:
        async def work(run: JobRun) -> JobResult:
            if cancel:
                await run.cancel()
            return await run.resume(told)

        job = self._follow(work, self.book.results_folder(told))
        job.resumed = told.number
        return job

    def _is_running(self, told: JobLog) -> bool:
        return any(run.record.told.number == told.number for run in self.service.runs) or self._is_elsewhere(told)

    def _is_elsewhere(self, told: JobLog) -> bool:
        return self.service.party.programs.follows_elsewhere(told.number)

    async def _wait_for_other_program(self, name: str) -> None:
        """While another program follows a job, that one fetches its result."""
        told = self.book.find(name)
        if told.placed is None or told.placed.kind != "converse":
            while self._is_elsewhere(told):  # noqa: ASYNC110 -- a lock file has no event
                await trio.sleep(OTHER_PROGRAM_POLL_S)

    def _follow(self, work: Callable[[JobRun], Awaitable[JobResult]], results: Path) -> Followed:
        for old in [job for job in self.jobs if job.ended][:-FOLLOWED_MAX]:
            self.jobs.remove(old)
        job = Followed()
        self.jobs.append(job)
        self.nursery.start_soon(self._lead, job, work, results)
        return job

    async def _lead(self, job: Followed, work: Callable[[JobRun], Awaitable[JobResult]], results: Path) -> None:
        """Bring a job to its end, whatever that is: whoever asks for it is told."""

        def hear(news: News) -> None:
            if isinstance(news, Measured) and job.run is not None:
                self.metrics.put(job.run.record.told.number, news)
            job.hear(news)
            if self.observe is not None:
                self.observe(news)

        failure: Exception | None = LocalError("is detached", field="job", fix="request its result to resume it")
        try:
            with job.scope, self.service.running(saver(results), hear) as job.run:
                job.run.keep_checkpoint = partial(keep_checkpoint, job.run.record, results)
                ended = await work(job.run)
                save_result(ended, results)
                job.encoded_answers = ended.result if ended.kind == "infer" else None
                failure = None
        except Exception as error:
            failure = error
        finally:
            job.end(failure)


@asynccontextmanager
async def open_session(account: Account, observe: Callable[[News], None] | None = None) -> AsyncIterator[JobSession]:
    """Join the network as `account`."""
    opened, folder = connection(account)
    async with opened(lambda news: None) as service, plain_nursery() as nursery:
        yield JobSession(service, nursery, folder, observe)
        nursery.cancel_scope.cancel()
