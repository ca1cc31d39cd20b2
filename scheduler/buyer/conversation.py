"""The buyer's side of a conversation with one worker, in which each response is paid separately.

The buyer signs only for what it received. If the worker overcharges or disappears, an error is raised, and the caller
decides which worker to try next.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import structlog
import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.statements import acceptance_message
from ...protocol.envelope import codec
from ...protocol.envelope.envelope import Signed, open_any
from ...protocol.errors import LocalError, PeerUnreachable, RemoteError, TransientError
from ...protocol.evidence.replies import Reply
from ...protocol.inference import InferTask
from ...protocol.limits.conversation import ANSWER_SILENT_S, REJOIN_DELAYS_S
from ...protocol.limits.shared import FRAME_MAX_BYTES, MICRO
from ...protocol.messages.conversation import Answered, Piece, Prompt, Stop
from ...protocol.messages.deal import AcceptAnswer
from ...protocol.order import ConversationOrder
from ...protocol.ports.transport import Stream
from ...protocol.units import base58
from ..contract.usage import LogprobsCallback, MeteredResponse, TextCallback, UsageMeter, overcharged
from ..contract.watcher import ContractWatcher
from ..wire.protocols import CONVERSATION

CLEANUP_TIMEOUT_S = 2.0
log = structlog.get_logger()


class ConversationEnded(TransientError):
    """The worker has ended the conversation, so a new contract is needed.

    Before a response has begun this is not a fault, since the worker may have given its slot to another buyer.
    """


@dataclass(slots=True)
class Conversation:
    """An open conversation contract, which handles one prompt at a time. Create it with `open_conversation`."""

    chain: ContractWatcher
    contract: Contract
    usage: UsageMeter
    unfinished: Prompt | None = None  # a prompt whose answer was not signed for when `ask` was cancelled
    tokens: int = 0  # Tokens received for the latest response, or 0 if the server returns only text.
    _stream: Stream | None = None
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def ask(
        self, task: InferTask, on_text: TextCallback = lambda _: None, on_logprobs: LogprobsCallback = lambda _: None
    ) -> MeteredResponse:
        """Send the prompt of `task`, sign for the response, and return it.

        Raises LocalError if the prompt is refused or the contract does not cover it, TransientError if the worker is
        gone, has failed or has ended the conversation, and RemoteError if it overcharges.
        """

        def count_tokens(text: str) -> None:
            self.tokens = response.count or 0
            on_text(text)

        response = MeteredResponse(task, count_tokens, on_logprobs)
        answered = await self._ask(task, b"", response)
        response.end(answered, self.usage.order.units_of(answered.prompt_tokens, answered.generated_tokens))
        return response

    async def judge(self, task: InferTask, reply: Reply) -> str:
        """Have this worker verify another worker's reply to `task`. Return why it is invalid, or an empty string."""
        answered = await self._ask(task, codec.encode(reply), MeteredResponse(task))
        return (answered.reason or "the response is invalid") if answered.excess_ppm > MICRO else ""

    async def stop(self) -> None:
        """Stop the current response early. `ask` then returns the output so far."""
        if self._stream is not None and self.unfinished is not None:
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

    async def _ask(self, task: InferTask, reply: bytes, response: MeteredResponse) -> Answered:
        async with self._lock:
            await self._finish_cancelled()
            if not self.usage.covers(task, reply):
                fix = "open another contract, or lower the output token limit"
                raise LocalError("the contract has too few units left", field="task.num_predict", fix=fix)
            prompt = Prompt(job=self.contract.job, number=self.usage.number + 1, task=task, reply=reply)
            self.unfinished = prompt
            return await self._exchange(prompt, response)

    async def _finish_cancelled(self) -> None:
        """Stop and pay for the response of a cancelled `ask`, if there is one."""
        if self.unfinished is not None:
            with suppress(LocalError):
                await self._exchange(self.unfinished, MeteredResponse(self.unfinished.task), stop=True)

    async def _exchange(self, prompt: Prompt, response: MeteredResponse, *, stop: bool = False) -> Answered:
        """Receive and pay for the response to a prompt, reconnecting if the stream fails."""
        cause = ""
        for delay_s in REJOIN_DELAYS_S:
            await trio.sleep(delay_s)
            try:
                return await self._pay(prompt, response, await self._receive_response(prompt, response, stop=stop))
            except PeerUnreachable as error:
                cause = str(error)
        raise TransientError(f"the connection to the worker was lost: {cause}")

    async def _receive_response(self, prompt: Prompt, response: MeteredResponse, *, stop: bool) -> Answered:
        """Send a prompt and receive its whole response on a single stream."""
        stream = await self._ensure_stream()
        response.reset()
        try:
            await self._send(stream, prompt)
            if stop:
                await self._send(stream, Stop(job=prompt.job, number=prompt.number))
            while True:
                signed = await self._next_message(stream)
                message = signed.message
                match message:
                    case Piece(number=prompt.number):
                        response.take(message)
                    case Answered(number=prompt.number):
                        response.signed = signed.raw
                        return message
                    case _:
                        raise RemoteError(
                            f"the worker sent an unexpected {type(message).__name__} message", peer=stream.peer
                        )
        except BaseException as error:
            if isinstance(error, trio.Cancelled):
                with _cleanup_scope(), suppress(PeerUnreachable):
                    await self.stop()
            await self._reset_stream()
            raise

    async def _pay(self, prompt: Prompt, response: MeteredResponse, answered: Answered) -> Answered:
        """Check the worker's bill against the response, and sign the new total unless the response was free."""
        if reason := overcharged(self.usage, prompt, response, answered):
            await self._reset_stream()
            raise RemoteError(reason, peer=self.contract.worker)
        self.unfinished = None
        if answered.units != self.usage.units:
            self.usage = self.usage.signed(answered.units)
            try:
                await self._sign(await self._ensure_stream())
            except PeerUnreachable:
                await self._reset_stream()  # each stream begins with the last signature
        if answered.outcome == "refused":
            fix = "" if "(fix: " in answered.reason else "change the prompt, or use another worker"
            raise LocalError(answered.reason, field="prompt", fix=fix)
        if answered.outcome == "failed":
            raise TransientError(f"the worker has failed: {answered.reason}")
        return answered

    async def _ensure_stream(self) -> Stream:
        if self._stream is None:
            stream = await self.chain.party.wire.transport.open_stream(self.contract.worker, CONVERSATION)
            await self._sign(stream)
            self._stream = stream
        return self._stream

    async def _sign(self, stream: Stream) -> None:
        units = self.usage.units
        message = acceptance_message(*self.chain.network, self.contract, units)
        signature = self.chain.party.wire.key.sign(message)
        await self._send(stream, AcceptAnswer(job=self.contract.job, units=units, signature=signature))

    async def _send(self, stream: Stream, message: msgspec.Struct) -> None:
        await stream.send(self.chain.party.wire.seal(message))

    async def _next_message(self, stream: Stream) -> Signed[msgspec.Struct]:
        with trio.move_on_after(ANSWER_SILENT_S):
            frame = await stream.receive()
            if frame is None:
                raise ConversationEnded("the worker has ended the conversation")
            signed = open_any(frame, self.chain.party.wire.genesis, max_bytes=FRAME_MAX_BYTES)
            if signed.sender != self.contract.worker:
                raise RemoteError("a response chunk is not signed by the worker", peer=self.contract.worker)
            return signed
        raise TransientError(f"the worker timed out: no data for {ANSWER_SILENT_S:.0f} s")

    async def _reset_stream(self) -> None:
        stream = self._stream
        self._stream = None
        if stream is not None:
            with trio.CancelScope(shield=True):
                await stream.reset()


def _cleanup_scope() -> trio.CancelScope:
    """Return a shielded scope with a short deadline, for sending a final message even during cancellation."""
    return trio.CancelScope(shield=True, deadline=trio.current_time() + CLEANUP_TIMEOUT_S)


def open_conversation(chain: ContractWatcher, contract: Contract, order: ConversationOrder) -> Conversation:
    """Return a Conversation for an open contract. It connects to the worker on first use."""
    return Conversation(chain, contract, UsageMeter(order, contract.terms.units))
