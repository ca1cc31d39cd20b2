"""Puts prompts through: to a connection that is free, or to one that is bought for it.

A worker that fails, or stands still in mid-answer, is replaced: the next one reads what came and goes on from there, so
whoever reads the answer sees a pause at most.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

import msgspec
import structlog
import trio

from ...client.asking import ModelProviders, conversation_with
from ...protocol.contract.money import earned
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, RemoteError, TransientError
from ...protocol.inference import InferTask, max_billable_tokens
from ...protocol.limits.trade import IGNORED_S
from ...protocol.units import JobId, MicroCyx, NodeId, base58
from ...scheduler.buyer.conversation import ConversationEnded
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.service import BuyerService
from ...scheduler.contract.usage import MeteredResponse
from ...scheduler.wire.supervision import plain_nursery, supervised
from ..limits import (
    BUY_AGAIN_S,
    CONNECTION_WAIT_S,
    CONNECTIONS_BOUGHT_AT_ONCE,
    FAILED_S,
    FIRST_WORD_S,
    NEXT_WORD_S,
    SCORED_SHARE,
    SETTLED_WITHIN_S,
    STOP_AGAIN_S,
    WORKERS_TRIED_MAX,
)
from ..refusals import Refused
from .connections import ConnectionPool, WorkerConnection
from .latency import Latency, pace_of
from .market import Market
from .pools import ModelConnections
from .response_stream import CompletedResponse, InferenceRequest, ResponseStream

log = structlog.get_logger()


@dataclass(slots=True)
class Router:
    """Connections live in `nursery`. `budget` is what one contract may cost at most; 0 for ten minutes of answers."""

    service: BuyerService
    market: Market
    nursery: trio.Nursery
    budget: MicroCyx = MicroCyx(0)  # noqa: RUF009 - an int
    charge: Callable[[MicroCyx], None] = lambda cost: None  # told what scoring costs
    _pools: dict[bytes, ModelConnections] = field(default_factory=dict)  # by model

    async def answer(self, asked: InferenceRequest, spoken: ResponseStream) -> CompletedResponse:
        """The whole answer, which `spoken` has told piece by piece.

        Raises LocalError for what no worker could answer, TransientError when WORKERS_TRIED_MAX have failed.
        """
        served = await self.market.find(asked.model, vectors=bool(asked.task.dimensions))
        whole = msgspec.structs.replace(asked.task, num_predict=min(asked.task.num_predict, served.context))
        # who has to wait for money keeps nobody else waiting for a connection
        async with spoken.buying(served.cost(max_billable_tokens(whole))):
            return await self._answer(served, whole, spoken)

    async def _answer(self, served: ModelProviders, whole: InferTask, spoken: ResponseStream) -> CompletedResponse:
        """By one worker after the other, until there is nothing left to say."""
        tried = 0
        cause = CyxError()
        while tried < WORKERS_TRIED_MAX:
            task = _rest(whole, spoken)
            connection = await self._free_connection(served, task)
            if spoken.enough.is_set():
                self._put_back(served, connection)
                raise TransientError("the client cancelled the request")
            fresh = connection.held and not connection.talk.usage.number
            before = spoken.tokens
            connection.charge = spoken.charge
            try:
                answer, pace = await _ask(connection, task, spoken)
                connection.bill()
            except LocalError:
                self._put_back(served, connection)
                raise
            except (TransientError, RemoteError, ExecutionFailed) as error:
                log.warning("worker replaced", job=base58(connection.talk.contract.job), cause=str(error))
                cause = error
                connection.hang_up()
                blamed = fresh or spoken.tokens > before  # an old connection may have ended without anybody's fault
                tried += blamed or not isinstance(error, ConversationEnded)
                if blamed:
                    at_fault = isinstance(error, RemoteError)
                    self.service.avoid(connection.worker, IGNORED_S if at_fault else FAILED_S)
            except BaseException:
                connection.hang_up()
                raise
            else:
                slow = self.market.paces.learn(served, connection.worker, pace)
                if slow and served.sellers.first:  # others may be faster
                    connection.hang_up()
                else:
                    self._put_back(served, connection)
                spoken.finish()
                if not served.dimensions:
                    self.market.token_estimator.learn(served.model, task, answer.prompt_tokens)
                if self.service.party.randomness.bytes(1)[0] % SCORED_SHARE == 0:
                    worker = connection.worker
                    self.nursery.start_soon(
                        supervised, connection.talk.contract.job, self._score, served, worker, task, answer
                    )
                return _said(connection, answer, spoken, self.market.usd_per_cyx)
        raise TransientError(f"{WORKERS_TRIED_MAX} workers have failed; the last error: {cause}")

    async def _score(self, served: ModelProviders, worker: NodeId, task: InferTask, answer: MeteredResponse) -> None:
        """Ask another worker whether an answer is what the model says. If it denies that, ask a third one, and leave
        whoever of the two is alone. The gateway's owner pays: to read costs much less than to write."""
        try:
            reply = answer.reply()
        except LocalError:  # it was stopped, or came in text alone
            return
        pool = self._pool_of(served)
        said = dict[NodeId, str]()
        with trio.move_on_after(CONNECTION_WAIT_S):
            while len(said) < 2:
                connection = pool.take(task, replace(served.sellers, but=frozenset({worker, *said})))
                if connection is None and not said:
                    return  # only a suspicion is worth a contract
                if connection is None:
                    self._buy(pool, conversation_with(served, self.budget, task))
                    await pool.changed.wait()
                    continue
                connection.charge = self.charge
                try:
                    said[connection.worker] = false = await connection.talk.judge(task, reply)
                    connection.bill()
                except CyxError as error:
                    log.info("not scored", job=base58(connection.talk.contract.job), cause=str(error))
                    # who cannot judge such an answer can write others
                    return self._put_back(served, connection) if isinstance(error, LocalError) else connection.hang_up()
                except BaseException:
                    connection.hang_up()
                    raise
                self._put_back(served, connection)
                if not false and len(said) == 1:
                    return
            first, second = said
            alone = worker if said[second] else first
            log.warning("worker left: it serves another model", worker=base58(alone), cause=said[first])
            self.service.avoid(alone)
            pool.leave(alone)

    def _put_back(self, served: ModelProviders, connection: WorkerConnection) -> None:
        connection.put_back()
        self._pools[served.model].tell()

    def _pool_of(self, served: ModelProviders) -> ConnectionPool:
        return self._pools.setdefault(served.model, ModelConnections()).of(served.sellers)

    async def _free_connection(self, served: ModelProviders, task: InferTask) -> WorkerConnection:
        """Take a connection. A spare one is kept ready while there is a node for it, the first to another node:
        whoever has to replace a worker finds one that has loaded the model."""
        pool = self._pool_of(served)
        request = conversation_with(served, self.budget, task)
        if request.size.weighed_tokens < max_billable_tokens(task):
            fix = "request fewer tokens, or start the gateway with a higher --budget"
            raise LocalError("could cost more than the budget of one contract", field="max_tokens", fix=fix)
        with trio.move_on_after(CONNECTION_WAIT_S):
            pool.waiting += 1
            try:
                while (connection := self._pools[served.model].take(task, served)) is None:
                    if not len(pool) + pool.buying:
                        await self._see_who_is_free(request)
                    self._buy(pool, request)
                    await pool.changed.wait()
                    if pool.failure is not None and not len(pool) + pool.buying:
                        if trio.current_time() > pool.ended_at + SETTLED_WITHIN_S:
                            raise _unsold(pool.failure)
                        await trio.sleep(BUY_AGAIN_S)  # those who have answered until now are about to be free again
            finally:
                pool.waiting -= 1
            if len(pool.workers) == 1 < len(served.nodes) and not pool.alone:
                self._buy(pool, request, pool.workers)
            elif not pool.ready and len(pool) < served.talks:
                self._buy(pool, request)
            return connection
        raise TransientError(f"all {len(pool)} workers have been busy for {CONNECTION_WAIT_S:.0f} s")

    async def _see_who_is_free(self, request: JobRequest) -> None:
        """Raises TransientError when all nodes say that they are busy for longer than a prompt waits."""
        await self.market.look()
        wait_s = self.service.starts_in_s(request)
        if wait_s is not None and wait_s > CONNECTION_WAIT_S:
            raise TransientError(f"all nodes that serve {request.model} are busy for about {-(-wait_s // 60)} minutes")

    def _buy(self, pool: ConnectionPool, request: JobRequest, but: frozenset[NodeId] = frozenset()) -> None:
        """One more connection, in the background, unless there are enough, or one under way for each waiting prompt."""
        if pool.buying >= max(1, min(pool.waiting, CONNECTIONS_BOUGHT_AT_ONCE)) or len(pool) + pool.buying >= pool.most:
            return
        pool.buying = pool.buying + 1
        pool.failure = None
        request = request.with_terms(sellers=replace(request.terms.sellers, but=but))
        self.nursery.start_soon(supervised, JobId(b""), self._hold, pool, request)

    async def _hold(self, pool: ConnectionPool, request: JobRequest) -> None:
        """Buy a contract, and keep it while it is used."""
        connection = None
        failure = CyxError("no contract could be opened")
        try:
            async with self.service.converse(request) as talk:
                with pool.joined(talk) as connection, connection.scope:
                    await trio.sleep_forever()
        except CyxError as error:
            log.warning("no inference session", model=request.model, cause=str(error))
            failure = error
        finally:
            if connection is None:
                pool.failed(failure, request.terms.sellers.but)
            else:
                connection.bill()


def _unsold(failure: CyxError) -> CyxError:
    """Why there is no connection. Money that is missing does not come by asking again."""
    if isinstance(failure, LocalError) and failure.field == "budget":
        return Refused(402, failure.message, field=failure.field, fix=failure.fix)
    return TransientError(f"no worker is available: {failure}")


async def _ask(
    connection: WorkerConnection, task: InferTask, spoken: ResponseStream
) -> tuple[MeteredResponse, Latency]:
    """The answer of one worker, and how quickly it came. Raises RemoteError when it stands still."""
    before = spoken.tokens
    begun = trio.current_time()
    first = list[float]()
    with trio.CancelScope(deadline=trio.current_time() + FIRST_WORD_S) as patience:

        def hear(text: str) -> None:
            now = trio.current_time()
            patience.deadline = now + NEXT_WORD_S
            if not first:
                first.append(now)
            spoken.tokens = before + connection.talk.tokens if connection.talk.tokens else spoken.tokens + 1
            spoken.take(text)

        async with plain_nursery() as nursery:
            nursery.start_soon(_stop, connection, spoken.enough)
            answer = await connection.talk.ask(task, hear, spoken.logprobs.extend)
            nursery.cancel_scope.cancel()
        return answer, pace_of(begun, next(iter(first), None), trio.current_time(), answer.generated_tokens)
    raise RemoteError(f"it sent no token for {NEXT_WORD_S if first else FIRST_WORD_S:.0f} s", peer=connection.worker)


async def _stop(connection: WorkerConnection, enough: trio.Event) -> None:
    """Have the worker end its answer once there is enough of it. It hears nothing before it has the prompt."""
    await enough.wait()
    while True:
        with suppress(CyxError):  # who cannot be told is gone, which `ask` notices
            await connection.talk.stop()
        await trio.sleep(STOP_AGAIN_S)


def _rest(task: InferTask, spoken: ResponseStream) -> InferTask:
    """What is left to be written."""
    if not spoken.whole:
        return task
    left = max(1, task.num_predict - spoken.tokens)
    return msgspec.structs.replace(task, begun=task.begun + spoken.whole, num_predict=left)


def _said(
    connection: WorkerConnection, answer: MeteredResponse, spoken: ResponseStream, usd_per_cyx: float
) -> CompletedResponse:
    contract = connection.talk.contract
    units = connection.talk.usage.units
    return CompletedResponse(
        text=spoken.told,
        prompt_tokens=answer.prompt_tokens,
        generated_tokens=answer.generated_tokens,
        ended="stop" if spoken.word else "end" if answer.outcome == "end" else "length",
        word=spoken.word,
        cost=MicroCyx(earned(contract.terms, units) - earned(contract.terms, units - answer.units)),
        job=contract.job,
        worker=contract.worker,
        vectors=answer.vectors,
        usd_per_cyx=usd_per_cyx,
        logprobs=tuple(spoken.logprobs),
        receipt=spoken.receipt,
        signed=answer.signed,
    )
