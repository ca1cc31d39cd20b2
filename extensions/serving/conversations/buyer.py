"""The buyer's side of a conversation with one worker, in which each response is paid separately.

The buyer signs only for what it received. If the worker overcharges or disappears, an error is raised, and the caller
decides which worker to try next.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

import msgspec
import structlog
import trio
from msgspec import UNSET, UnsetType

from ....protocol.contract.accounts import Contract
from ....protocol.contract.statements import acceptance_message
from ....protocol.envelope import codec
from ....protocol.envelope.envelope import Signed, open_any
from ....protocol.errors import CyxError, LocalError, PeerUnreachable, RemoteError, TransientError
from ....protocol.evidence.replies import Reply
from ....protocol.inference import InferTask, max_quiet_s
from ....protocol.limits.conversation import ANSWER_SILENT_S, BATCH_TOKEN_MAX_S, FIRST_TOKEN_S, REJOIN_DELAYS_S
from ....protocol.limits.shared import FRAME_MAX_BYTES, MICRO
from ....protocol.messages.conversation import Answered, Piece, Prompt, Replay, Stop
from ....protocol.messages.deal import AcceptAnswer
from ....protocol.order import ConversationOrder
from ....protocol.ports.transport import Stream
from ....protocol.units import base58
from ....scheduler.contract.watcher import ContractWatcher
from ....scheduler.wire.protocols import CONVERSATION
from ....scheduler.wire.wire import Wire
from .batch import stop_grace_s
from .prompt_parts import split_prompt
from .usage import FREE, CallCallback, LogprobsCallback, MeteredResponse, TextCallback, UsageMeter, overcharged

CLEANUP_TIMEOUT_S = 2.0
KeepBatch = Callable[[Sequence[MeteredResponse], int], None]
log = structlog.get_logger()


class ConversationEnded(TransientError):
    """The worker has ended the conversation, so a new contract is needed.

    Before a response has begun this is not a fault, since the worker may have given its slot to another buyer.
    """


@dataclass(slots=True)
class _Exchange:
    """A prompt and its responses, across all streams that carry them."""

    prompt: Prompt
    responses: list[MeteredResponse]  # One for each of the prompt's tasks.
    on_status: TextCallback = lambda _: None
    was_sent: bool = False
    _quiet_until_s: float | None = None

    def take(self, piece: Piece, response: MeteredResponse) -> None:
        """Add a chunk to a response. A status is passed on only while the task can explain the lack of output."""
        response.take(piece)
        now_s = trio.current_time()
        if piece.text or piece.tokens or piece.reasoning or piece.calls:
            self._quiet_until_s = now_s + max_quiet_s(self.prompt.task, has_output=True)
            if self.prompt.task.tools and not (piece.text or piece.reasoning or piece.calls):
                self.on_status("writing a tool call")
        elif piece.status:
            if self._quiet_until_s is None:
                self._quiet_until_s = now_s + max_quiet_s(self.prompt.task)
            if now_s < self._quiet_until_s:
                self.on_status("".join(filter(str.isprintable, piece.status)))


@dataclass(slots=True)
class Conversation:
    """An open conversation, which handles one prompt or batch at a time. Create it with `open_conversation`."""

    chain: ContractWatcher
    wire: Wire
    contract: Contract
    usage: UsageMeter
    unfinished: Prompt | None = None  # a prompt whose answer was not signed for when `ask` was cancelled
    tokens: int = 0  # Tokens received for the latest response, or 0 if the server returns only text.
    input_counts: tuple[int, int] = (0, 0)  # The latest prompt's tokens and cached tokens, or 0 while unknown.
    cpu_notice: str = ""  # Why the latest response came from a CPU beside a GPU, in printable ASCII.
    grace_s: float = 0.0  # How long `close` waits for the running responses of an interrupted batch.
    _keep: KeepBatch = lambda responses, units: None  # That of the latest batch.
    _on_response: Callable[[int], None] = lambda index: None
    _is_sending: bool = False
    _is_stopped: bool = False
    _stream: Stream | None = None
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def ask(
        self,
        task: InferTask,
        on_text: TextCallback = lambda _: None,
        on_logprobs: LogprobsCallback = lambda _: None,
        *,
        on_reasoning: TextCallback = lambda _: None,
        on_call: CallCallback = lambda _: None,
        on_status: TextCallback = lambda _: None,
    ) -> MeteredResponse:
        """Send the prompt of `task`, sign for the response, and return it.

        `on_status` is called every few seconds while the prompt is sent or read, or a tool call is held back.

        Raises LocalError if the prompt is refused or the contract does not cover it, TransientError if the worker is
        gone, has failed or has ended the conversation, and RemoteError if it overcharges.
        """
        response = MeteredResponse(task, on_text, on_logprobs, on_reasoning=on_reasoning, on_call=on_call)
        await self._ask(task, b"", response, on_status)
        return response

    async def ask_batch(
        self, tasks: Sequence[InferTask], keep: KeepBatch, on_response: Callable[[int], None] = lambda index: None
    ) -> list[MeteredResponse]:
        """Send many prompts, which the worker answers concurrently, and pay for their responses with one signature.

        `keep` gets the responses and the contract's new total in units before that signature, also if the call is
        cancelled and `close` pays. A response that has an `error` was free. Raises the errors of `ask`.
        """
        async with self._lock:
            prompt = await self._begin(tasks[0], batch=tuple(tasks[1:]))
            self._keep = keep
            self._on_response = on_response
            exchange = _Exchange(prompt, list(map(MeteredResponse, tasks)))
            self.grace_s = stop_grace_s(self.chain.party)  # Another task may call `close` before we are cancelled.
            try:
                await self._exchange(exchange)
            except CyxError:
                self.grace_s = 0.0
                raise
            self.grace_s = 0.0
            return exchange.responses

    async def judge(self, task: InferTask, reply: Reply) -> str:
        """Have this worker verify another worker's reply to `task`. Return why it is invalid, or an empty string."""
        answered = await self._ask(task, codec.encode(reply), MeteredResponse(task))
        return (answered.reason or "the response is invalid") if answered.excess_ppm > MICRO else ""

    async def stop(self) -> None:
        """Stop the current response early. `ask` then returns the output so far."""
        self._is_stopped = True
        if self._stream is not None and self.unfinished is not None and not self._is_sending:
            await self._send(self._stream, Stop(job=self.contract.job, number=self.unfinished.number))

    async def close(self) -> None:
        """End the conversation, so that the worker collects its pay now.

        A cancelled response is paid as far as it got.
        """
        with _cleanup_scope(self.grace_s):
            try:
                async with self._lock:
                    await self._finish_cancelled()
                    await (await self._ensure_stream()).close()
            except (TransientError, RemoteError) as error:
                log.info("no goodbye", job=base58(self.contract.job), cause=str(error))

    async def _ask(
        self, task: InferTask, reply: bytes, response: MeteredResponse, on_status: TextCallback = lambda _: None
    ) -> Answered:
        async with self._lock:
            return await self._exchange(_Exchange(await self._begin(task, reply), [response], on_status))

    async def _begin(
        self, task: InferTask, reply: bytes = b"", batch: tuple[InferTask, ...] | UnsetType = UNSET
    ) -> Prompt:
        """Return the next prompt, which is `unfinished` from now on."""
        await self._finish_cancelled()
        prompt = Prompt(job=self.contract.job, number=self.usage.number + 1, task=task, reply=reply, batch=batch)
        if not self.usage.covers_prompt(prompt):
            fix = "open another contract, or lower the output token limit"
            raise LocalError("the contract has too few units left", field="task.num_predict", fix=fix)
        self.input_counts = 0, 0
        self.cpu_notice = ""
        self.unfinished = prompt
        self._is_stopped = False
        return prompt

    async def _finish_cancelled(self) -> None:
        """Stop and pay for the responses of a cancelled request, if there is one."""
        if (prompt := self.unfinished) is not None:
            self._is_stopped = True
            with suppress(LocalError):
                await self._exchange(_Exchange(prompt, list(map(MeteredResponse, prompt.tasks)), was_sent=True))

    async def _exchange(self, exchange: _Exchange) -> Answered:
        """Receive and pay for the responses to a prompt, reconnecting if the stream fails. Return the last end."""
        cause = ""
        for delay_s in REJOIN_DELAYS_S:
            await trio.sleep(delay_s)
            try:
                answers = await self._receive_responses(exchange)
                await self._pay(exchange, answers)
                return answers[-1]
            except PeerUnreachable as error:
                cause = str(error)
        raise TransientError(f"the connection to the worker was lost: {cause}")

    async def _receive_responses(self, exchange: _Exchange) -> list[Answered]:
        """Send a prompt and receive all of its responses on a single stream."""
        stream = await self._ensure_stream()
        prompt = exchange.prompt
        parts = split_prompt(prompt)
        try:
            if parts and exchange.was_sent:
                answers = await self._request(stream, [Replay(job=prompt.job, number=prompt.number)], exchange)
                if answers[0].outcome != "failed" or answers[0].index is not UNSET:
                    return answers
                if self._is_stopped:  # The prompt never arrived, so there is nothing to stop or pay.
                    return [msgspec.structs.replace(answers[0], outcome="refused", reason="it was cancelled")]
            exchange.was_sent = True
            return await self._request(stream, parts or [prompt], exchange)
        except BaseException as error:
            if isinstance(error, trio.Cancelled):
                with _cleanup_scope(), suppress(PeerUnreachable):
                    await self.stop()
            await self.reset_stream()
            raise

    async def _request(self, stream: Stream, messages: Sequence[msgspec.Struct], exchange: _Exchange) -> list[Answered]:
        """Send the messages of a request, and receive its responses from the beginning."""
        for response in exchange.responses:
            response.reset()
        self._is_sending = True  # The worker would ignore a Stop that overtakes the prompt.
        for index, request in enumerate(messages):
            if index:
                exchange.on_status(f"sending the prompt: {index / len(messages):.0%}")
            await self._send(stream, request)
        self._is_sending = False
        if self._is_stopped:
            await self.stop()
        if exchange.prompt.batch is UNSET:
            return [await self._receive_response(stream, exchange, exchange.responses[0])]
        return await self._receive_batch(stream, exchange)

    async def _receive_batch(self, stream: Stream, exchange: _Exchange) -> list[Answered]:
        """Return the end of each response, or only that of the first if the worker has not taken the batch."""
        answers = list[Answered]()
        for index, (task, response) in enumerate(zip(exchange.prompt.tasks, exchange.responses, strict=True)):
            timeout_s = FIRST_TOKEN_S + max_quiet_s(task) + BATCH_TOKEN_MAX_S * task.num_predict
            with trio.move_on_after(timeout_s) as timeout:
                answers.append(await self._receive_response(stream, exchange, response))
            if timeout.cancelled_caught:
                raise TransientError(f"the worker timed out: no complete response for {timeout_s:.0f} s")
            if answers[0].index is UNSET and answers[0].outcome in FREE:
                break
            if answers[index].index != index or answers[index].outcome == "stopped":
                raise RemoteError("the worker sent a response that is not the next of the batch", peer=stream.peer)
            if answers[index].outcome != "failed":
                self._on_response(index)
        return answers

    async def _receive_response(self, stream: Stream, exchange: _Exchange, response: MeteredResponse) -> Answered:
        while True:
            signed = await self._next_message(stream)
            message = signed.message
            if not isinstance(message, Piece | Answered) or message.number != exchange.prompt.number:
                raise RemoteError(f"the worker sent an unexpected {type(message).__name__} message", peer=stream.peer)
            if isinstance(message, Answered):
                response.signed = signed.raw
                return message
            self.tokens = (len(response.tokens) + len(message.tokens)) // 4
            self.input_counts = message.input_counts or self.input_counts
            if message.cpu_notice:
                self.cpu_notice = re.sub("[^ -~]", "?", message.cpu_notice.strip())
            exchange.take(message, response)

    async def _pay(self, exchange: _Exchange, answers: Sequence[Answered]) -> None:
        """Check the worker's bills against the responses, and sign the new total unless they were free."""
        prompt = exchange.prompt
        usage = self.usage
        for task, response, answered in zip(prompt.tasks, exchange.responses, answers, strict=False):
            if reason := overcharged(
                usage, msgspec.structs.replace(prompt, task=task, batch=UNSET), response, answered
            ):
                await self.reset_stream()
                raise RemoteError(reason, peer=self.contract.worker)
            response.end(answered, answered.units - usage.units)
            usage = replace(usage, units=answered.units)
        is_batch = prompt.batch is not UNSET and answers[0].index is not UNSET
        if is_batch:
            self._keep(exchange.responses, usage.units)
        self.unfinished = None
        if usage.units != self.usage.units:
            self.usage = self.usage.signed(usage.units)
            try:
                await self._sign(await self._ensure_stream())
            except PeerUnreachable:
                await self.reset_stream()  # each stream begins with the last signature
        if not is_batch and (error := exchange.responses[0].error) is not None:
            raise error

    async def _ensure_stream(self) -> Stream:
        if self._stream is None:
            stream = await self.wire.transport.open_stream(self.contract.worker, CONVERSATION)
            await self._sign(stream)
            self._stream = stream
        return self._stream

    async def _sign(self, stream: Stream) -> None:
        units = self.usage.units
        message = acceptance_message(*self.chain.network, self.contract, units)
        signature = self.wire.key.sign(message)
        await self._send(stream, AcceptAnswer(job=self.contract.job, units=units, signature=signature))

    async def _send(self, stream: Stream, message: msgspec.Struct) -> None:
        with trio.move_on_after(ANSWER_SILENT_S):
            return await stream.send(self.wire.seal(message))
        raise PeerUnreachable(f"the worker accepted no data for {ANSWER_SILENT_S:.0f} s")

    async def _next_message(self, stream: Stream) -> Signed[msgspec.Struct]:
        with trio.move_on_after(ANSWER_SILENT_S):
            frame = await stream.receive()
            if frame is None:
                raise ConversationEnded("the worker has ended the conversation")
            signed = open_any(frame, self.wire.genesis, max_bytes=FRAME_MAX_BYTES)
            if signed.sender != self.contract.worker:
                raise RemoteError("a response chunk is not signed by the worker", peer=self.contract.worker)
            return signed
        raise TransientError(f"the worker timed out: no data for {ANSWER_SILENT_S:.0f} s")

    async def reset_stream(self) -> None:
        """Drop the stream at once. `close` ends only our side of it, so that the last signature still arrives."""
        stream = self._stream
        self._stream = None
        if stream is not None:
            with trio.CancelScope(shield=True):
                await stream.reset()


def _cleanup_scope(extra_s: float = 0.0) -> trio.CancelScope:
    """Return a shielded scope with a short deadline, for sending a final message even during cancellation."""
    return trio.CancelScope(shield=True, deadline=trio.current_time() + CLEANUP_TIMEOUT_S + extra_s)


def open_conversation(chain: ContractWatcher, contract: Contract, order: ConversationOrder) -> Conversation:
    """Return a Conversation for an open contract. It connects on first use."""
    return Conversation(chain, chain.party.wire, contract, UsageMeter(order, contract.terms.units))
