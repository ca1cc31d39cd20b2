"""The buyer's side of a conversation with one worker, in which each response is paid separately.

The buyer signs only for what it received. If the worker overcharges or disappears, an error is raised, and the caller
decides which worker to try next.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import structlog
import trio

from ....protocol.contract.accounts import Contract
from ....protocol.contract.statements import acceptance_message
from ....protocol.envelope import codec
from ....protocol.envelope.envelope import Signed, open_any
from ....protocol.errors import LocalError, PeerUnreachable, RemoteError, TransientError
from ....protocol.evidence.replies import Reply
from ....protocol.inference import InferTask, max_quiet_s
from ....protocol.limits.conversation import ANSWER_SILENT_S, REJOIN_DELAYS_S
from ....protocol.limits.shared import FRAME_MAX_BYTES, MICRO
from ....protocol.messages.conversation import Answered, Piece, Prompt, Replay, Stop
from ....protocol.messages.deal import AcceptAnswer
from ....protocol.order import ConversationOrder
from ....protocol.ports.transport import Stream
from ....protocol.units import base58
from ....scheduler.contract.watcher import ContractWatcher
from ....scheduler.wire.protocols import CONVERSATION
from ....scheduler.wire.wire import Wire
from .prompt_parts import split_prompt
from .refusals import decode_refusal
from .usage import CallCallback, LogprobsCallback, MeteredResponse, TextCallback, UsageMeter, overcharged

CLEANUP_TIMEOUT_S = 2.0
log = structlog.get_logger()


class ConversationEnded(TransientError):
    """The worker has ended the conversation, so a new contract is needed.

    Before a response has begun this is not a fault, since the worker may have given its slot to another buyer.
    """


@dataclass(slots=True)
class _Exchange:
    """A prompt and its response, across all streams that carry them."""

    prompt: Prompt
    response: MeteredResponse
    on_status: TextCallback = lambda _: None
    was_sent: bool = False
    _quiet_until_s: float | None = None

    def take(self, piece: Piece) -> None:
        """Add a chunk to the response. A status is passed on only while the task can explain the lack of output."""
        self.response.take(piece)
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
    """An open conversation contract, which handles one prompt at a time. Create it with `open_conversation`."""

    chain: ContractWatcher
    wire: Wire
    contract: Contract
    usage: UsageMeter
    unfinished: Prompt | None = None  # a prompt whose answer was not signed for when `ask` was cancelled
    tokens: int = 0  # Tokens received for the latest response, or 0 if the server returns only text.
    input_counts: tuple[int, int] = (0, 0)  # The latest prompt's tokens and cached tokens, or 0 while unknown.
    cpu_notice: str = ""  # Why the latest response came from a CPU beside a GPU, in printable ASCII.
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
        with _cleanup_scope():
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
            await self._finish_cancelled()
            if not self.usage.covers(task, reply):
                fix = "open another contract, or lower the output token limit"
                raise LocalError("the contract has too few units left", field="task.num_predict", fix=fix)
            prompt = Prompt(job=self.contract.job, number=self.usage.number + 1, task=task, reply=reply)
            self.input_counts = 0, 0
            self.cpu_notice = ""
            self.unfinished = prompt
            self._is_stopped = False
            units_before = self.usage.units
            answered = await self._exchange(_Exchange(prompt, response, on_status))
            response.end(answered, answered.units - units_before)
            return answered

    async def _finish_cancelled(self) -> None:
        """Stop and pay for the response of a cancelled `ask`, if there is one."""
        if self.unfinished is not None:
            self._is_stopped = True
            with suppress(LocalError):
                await self._exchange(_Exchange(self.unfinished, MeteredResponse(self.unfinished.task), was_sent=True))

    async def _exchange(self, exchange: _Exchange) -> Answered:
        """Receive and pay for the response to a prompt, reconnecting if the stream fails."""
        cause = ""
        for delay_s in REJOIN_DELAYS_S:
            await trio.sleep(delay_s)
            try:
                return await self._pay(exchange.prompt, exchange.response, await self._receive_response(exchange))
            except PeerUnreachable as error:
                cause = str(error)
        raise TransientError(f"the connection to the worker was lost: {cause}")

    async def _receive_response(self, exchange: _Exchange) -> Answered:
        """Send a prompt and receive its whole response on a single stream."""
        stream = await self._ensure_stream()
        prompt = exchange.prompt
        parts = split_prompt(prompt)
        try:
            if parts and exchange.was_sent:
                answered = await self._request(stream, [Replay(job=prompt.job, number=prompt.number)], exchange)
                if answered.outcome != "failed":
                    return answered
                if self._is_stopped:  # The prompt never arrived, so there is nothing to stop or pay.
                    return msgspec.structs.replace(answered, outcome="refused", reason="it was cancelled")
            exchange.was_sent = True
            return await self._request(stream, parts or [prompt], exchange)
        except BaseException as error:
            if isinstance(error, trio.Cancelled):
                with _cleanup_scope(), suppress(PeerUnreachable):
                    await self.stop()
            await self.reset_stream()
            raise

    async def _request(self, stream: Stream, messages: Sequence[msgspec.Struct], exchange: _Exchange) -> Answered:
        """Send the messages of a request, and receive its response from the beginning."""
        number = exchange.prompt.number
        response = exchange.response
        response.reset()
        self._is_sending = True  # The worker would ignore a Stop that overtakes the prompt.
        for index, request in enumerate(messages):
            if index:
                exchange.on_status(f"sending the prompt: {index / len(messages):.0%}")
            await self._send(stream, request)
        self._is_sending = False
        if self._is_stopped:
            await self.stop()
        while True:
            signed = await self._next_message(stream)
            message = signed.message
            if not isinstance(message, Piece | Answered) or message.number != number:
                raise RemoteError(f"the worker sent an unexpected {type(message).__name__} message", peer=stream.peer)
            if isinstance(message, Answered):
                response.signed = signed.raw
                return message
            self.tokens = (len(response.tokens) + len(message.tokens)) // 4
            self.input_counts = message.input_counts or self.input_counts
            if message.cpu_notice:
                self.cpu_notice = re.sub("[^ -~]", "?", message.cpu_notice.strip())
            exchange.take(message)

    async def _pay(self, prompt: Prompt, response: MeteredResponse, answered: Answered) -> Answered:
        """Check the worker's bill against the response, and sign the new total unless the response was free."""
        if reason := overcharged(self.usage, prompt, response, answered):
            await self.reset_stream()
            raise RemoteError(reason, peer=self.contract.worker)
        self.unfinished = None
        if answered.units != self.usage.units:
            self.usage = self.usage.signed(answered.units)
            try:
                await self._sign(await self._ensure_stream())
            except PeerUnreachable:
                await self.reset_stream()  # each stream begins with the last signature
        if answered.outcome == "refused":
            raise decode_refusal(answered.reason, answered.refusal)
        if answered.outcome == "failed":
            raise TransientError(f"the worker has failed: {answered.reason}")
        return answered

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


def _cleanup_scope() -> trio.CancelScope:
    """Return a shielded scope with a short deadline, for sending a final message even during cancellation."""
    return trio.CancelScope(shield=True, deadline=trio.current_time() + CLEANUP_TIMEOUT_S)


def open_conversation(chain: ContractWatcher, contract: Contract, order: ConversationOrder) -> Conversation:
    """Return a Conversation for an open contract. It connects on first use."""
    return Conversation(chain, chain.party.wire, contract, UsageMeter(order, contract.terms.units))
