"""Runs an inference job as a conversation, for a model that jurors cannot verify, such as one on an Ollama server.

The worker sees an ordinary conversation with one prompt after another. Each paid response is stored in the journal, so
that a later process can write the result and the receipt. The prompts are not stored, so it cannot ask for the rest.
A worker is replaced only while nothing is paid, because a receipt covers a single conversation.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import trio

from ....protocol.contract.accounts import Contract
from ....protocol.contract.money import earned
from ....protocol.errors import CyxError, LocalError, RemoteError, TransientError
from ....protocol.evidence.responses import SignedResponse
from ....protocol.inference import InferTask
from ....protocol.limits.compute import PROMPTS_MAX
from ....protocol.limits.job import CLOSING_TIMEOUT_S
from ....protocol.order import ConversationOrder, encode_order
from ....protocol.problems import Problem
from ....scheduler.buyer.auction.effects import Unsold
from ....scheduler.buyer.interactive import InteractiveBuying
from ....scheduler.buyer.job import Job
from ....scheduler.buyer.job_sale import JobSeller
from ....scheduler.buyer.plan import read_stages, write_stage
from ....scheduler.buyer.receipts import answer_receipt, record_payment
from ....scheduler.buyer.recorder import JobRecorder
from ....scheduler.buyer.replacement import Successors
from ....scheduler.buyer.request import JobRequest, JobResult
from ....scheduler.contract.events import Kept, Reached, ending
from ....scheduler.contract.stage_facts import problem_facts
from ....scheduler.contract.watcher import ContractWatcher, FollowedContract
from ..conversations.buyer import Conversation, open_conversation
from ..conversations.usage import MeteredResponse
from .exchange import ask_worker, unless_stopped
from .failover import WORKER_ERRORS, Failures, WorkerFailed, remember_failure, with_failover
from .limits import STOP_TIMEOUT_S
from .response_stream import ResponseStream

CLOSE_POLL_S = 0.2
INTERRUPTED = Problem.with_fix("the process that had its prompts has exited", "submit the unanswered prompts again")


@dataclass(slots=True)
class ConversationJob:
    """The buyer's side of one such job."""

    job: Job
    seller: JobSeller
    chain: ContractWatcher
    successors: Successors
    _responses: list[SignedResponse] = field(default_factory=list)

    @property
    def recorder(self) -> JobRecorder:
        return self.job.recorder

    async def run(self) -> JobResult:
        """Run a job that is placed to its end."""
        sale = await self.seller.find_worker()
        if isinstance(sale, Unsold):
            return await self._end("unsold", sale.problem)
        try:
            await with_failover(partial(self._attempt, sale), self._may_replace)
        except CyxError as error:
            return await self._end("failed", Problem.of(error))
        return await self._end("completed")

    async def _attempt(self, first_contract: Contract, failures: Failures) -> None:
        job = self.job
        if not failures:
            return await self._converse(first_contract, job.request)
        *_, failure = failures.values()
        self.recorder.stage("left", str(failure))
        job.save(quote=job.plan.with_sellers(but=job.request.terms.sellers.but.union(failures)).quote)
        try:
            sale = await self.seller.find_worker()
        except CyxError as error:
            raise replace(Problem.of(error), text=f"{failure}; {error}").as_error(CyxError) from None
        if isinstance(sale, Unsold):
            raise failure
        await self._converse(sale, job.request)

    async def _may_replace(self, failure: WorkerFailed) -> bool:
        return not (self._responses or self.job.stop) and await self.successors.exists(self.job.request, failure.worker)

    async def resume(self) -> JobResult:
        """Return the stored responses of an earlier process, and end the job if that process did not."""
        job_log = self.recorder.job_log
        entries = read_stages(self.recorder.journal, job_log.number, PROMPTS_MAX)
        self._responses = msgspec.convert(entries, list[SignedResponse])
        if job_log.ended:
            return await self._result()
        if entries and entries[-1]["is_last"]:
            return await self._end("completed")
        return await self._end("failed", INTERRUPTED)

    async def _converse(self, contract: Contract, request: JobRequest) -> None:
        """Ask one worker for all responses, and settle its contract before any error is raised."""
        order = request.order
        task = request.task
        assert isinstance(order, ConversationOrder) and task is not None
        self.recorder.emit(Kept("order", encode_order(order)))
        conversation = open_conversation(self.chain, contract, order)
        bookkeeper = self.seller.funds.bookkeeper
        failure = None
        try:
            for number, prompt in enumerate(task.prompts, 1):
                if self.job.stop is not None:
                    break
                response = await self._ask(conversation, msgspec.structs.replace(task, prompts=(prompt,)))
                self._keep(response, is_last=number == len(task.prompts))
                bookkeeper.closed(contract.job, conversation.usage.units)
        except CyxError as error:
            failure = error
        finally:
            conversation.unfinished = None  # A response that was broken off is not kept, so it is not paid.
            await conversation.close()
            bookkeeper.closed(contract.job, conversation.usage.units)
        if self._responses:
            detail = f"received {len(self._responses)} of {len(task.prompts)} responses"
            self.recorder.emit(Reached("carried", detail, unverified=True))
        await self._settle(contract, conversation.usage.units)
        await conversation.reset_stream()
        if isinstance(failure, WORKER_ERRORS):
            if self.job.stop is None:  # The buyer's next auctions read this list, and so does its router.
                now_ms = self.recorder.clock.monotonic_ms()
                remember_failure(self.seller.sales.ignored, contract.worker, failure, now_ms)
            raise WorkerFailed(contract.worker, failure)
        if failure is not None:
            raise failure

    async def _ask(self, conversation: Conversation, task: InferTask) -> MeteredResponse:
        """Return one paid response. Raises the errors of `ask_worker`."""
        stream = ResponseStream(lambda text: None, self.job.stopping)
        async with unless_stopped(self.job.stopping, STOP_TIMEOUT_S):
            response, _ = await ask_worker(conversation, task, stream)
        if not response.units:
            raise TransientError("the worker ended its response before it had read the prompt")
        return response

    def _keep(self, response: MeteredResponse, *, is_last: bool) -> None:
        signed_response = SignedResponse(
            text=response.text,
            prompt_tokens=response.prompt_tokens,
            tokens_generated=response.generated_tokens,
            stop_reason=response.outcome,
            reasoning=response.reasoning,
            tool_calls=response.calls,
            signed=response.signed.hex(),
        )
        entry = msgspec.to_builtins(signed_response) | {"is_last": is_last}
        with suppress(LocalError):  # A full disk must not withhold a paid response.
            write_stage(self.recorder.journal, self.recorder.job_log.number, len(self._responses), entry)
        self._responses.append(signed_response)

    async def _settle(self, contract: Contract, signed_units: int) -> None:
        """Give the worker a moment to collect its pay, so that the cost is final and the receipt names the payment."""
        followed = FollowedContract(self.chain, contract)
        with trio.move_on_after(CLOSING_TIMEOUT_S):
            while not (await followed.refresh()).closed:  # noqa: ASYNC110
                await trio.sleep(max(CLOSE_POLL_S, self.chain.party.ledger.poll_s))
        if not followed.contract.closed:
            self.recorder.warn("the worker has not closed the contract yet, so the rest of its price is still locked")
        await record_payment(self.recorder, self.chain.party.ledger, followed.contract)
        spent = earned(contract.terms, signed_units)
        self.recorder.emit(ending(replace(contract, paid_units=signed_units, spent=spent)))

    async def _end(self, stage: str, problem: Problem | None = None) -> JobResult:
        if self.job.stop is not None:
            stage = "cancelled"
            problem = Problem("cancelled by its buyer") if self.job.timeout is None else Problem.of(self.job.timeout)
        if problem is None:
            self.recorder.emit(Reached(stage, "every response is paid", complete=True))
        else:
            if self._responses:
                problem = problem.after(f"after response {len(self._responses)}")
            self.recorder.emit(Reached.of(stage, problem_facts(problem)))
        return await self._result()

    async def _result(self) -> JobResult:
        job_log = self.recorder.job_log
        result = replace(self.recorder.result(), responses=tuple(self._responses))
        if self._responses:
            answered = bytes.fromhex(self._responses[-1].signed)
            try:
                result = replace(result, receipt=answer_receipt(job_log, self.chain, answered, job_log.ended_at_ms))
            except RemoteError as error:
                self.recorder.warn(f"no receipt: {error}")
        return await self.seller.funds.accounted(self.recorder, result)


class ConversationBuying(InteractiveBuying):
    def job(self, job: Job, seller: JobSeller, chain: ContractWatcher, successors: Successors) -> ConversationJob:
        return ConversationJob(job, seller, chain, successors)
