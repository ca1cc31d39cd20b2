"""The buyer's side of one conversation with one worker, paid answer by answer.

It signs for what came and for nothing else. A worker that charges otherwise, or is gone, raises: whom to ask instead is
the caller's business.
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
from ..contract.usage import Hear, MeteredResponse, UsageMeter, Weigh, overcharged
from ..contract.watcher import ContractWatcher
from ..wire.protocols import CONVERSATION

GOODBYE_S = 2.0
log = structlog.get_logger()


class ConversationEnded(TransientError):
    """Another contract is needed. Before an answer has begun that is nobody's fault: the worker had others to serve."""


@dataclass(slots=True)
class Conversation:
    """One open contract. Prompts go one after another. Get one from `open_conversation`."""

    chain: ContractWatcher
    contract: Contract
    usage: UsageMeter
    unfinished: Prompt | None = None  # a prompt whose answer was not signed for when `ask` was cancelled
    tokens: int = 0  # of the latest answer that have come; 0 from a model server that only tells text
    _stream: Stream | None = None
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def ask(self, task: InferTask, hear: Hear = lambda _: None, weigh: Weigh = lambda _: None) -> MeteredResponse:
        """The answer to the one prompt of `task`, signed for. LocalError for a prompt that cannot be asked, or that the
        contract does not cover; TransientError when the worker is gone, has ended the conversation, or failed;
        RemoteError when it charges for what did not come."""

        def listen(text: str) -> None:
            self.tokens = answer.count or 0
            hear(text)

        answer = MeteredResponse(task, listen, weigh)
        said = await self._ask(task, b"", answer)
        answer.end(said, self.usage.order.units_of(said.prompt_tokens, said.generated_tokens))
        return answer

    async def judge(self, task: InferTask, reply: Reply) -> str:
        """Have this worker judge what another one answered to the same task; why it is false, or ''."""
        said = await self._ask(task, codec.encode(reply), MeteredResponse(task))
        return (said.reason or "the response is invalid") if said.excess_ppm > MICRO else ""

    async def stop(self) -> None:
        """End the answer that is coming: `ask` returns what came."""
        if self._stream is not None and self.unfinished is not None:
            await self._send(self._stream, Stop(job=self.contract.job, number=self.unfinished.number))

    async def close(self) -> None:
        """Say goodbye: the worker takes its pay at once. An answer that was cancelled is paid for as far as it came."""
        with _a_moment():
            try:
                async with self._turn:
                    await self._wind_up()
                    await (await self._attached()).close()
            except (TransientError, RemoteError) as error:
                log.info("no goodbye", job=base58(self.contract.job), cause=str(error))

    async def _ask(self, task: InferTask, reply: bytes, heard: MeteredResponse) -> Answered:
        async with self._turn:
            await self._wind_up()
            if not self.usage.covers(task, reply):
                fix = "open another contract, or lower the output token limit"
                raise LocalError("the contract has too few units left", field="task.num_predict", fix=fix)
            prompt = Prompt(job=self.contract.job, number=self.usage.number + 1, task=task, reply=reply)
            self.unfinished = prompt
            return await self._answered(prompt, heard)

    async def _wind_up(self) -> None:
        """Pay for an answer that nobody waits for any more."""
        if self.unfinished is not None:
            with suppress(LocalError):
                await self._answered(self.unfinished, MeteredResponse(self.unfinished.task), stop=True)

    async def _answered(self, prompt: Prompt, heard: MeteredResponse, *, stop: bool = False) -> Answered:
        cause = ""
        for delay_s in REJOIN_DELAYS_S:
            await trio.sleep(delay_s)
            try:
                return await self._pay(prompt, heard, await self._listen(prompt, heard, stop=stop))
            except PeerUnreachable as error:
                cause = str(error)
        raise TransientError(f"the connection to the worker was lost: {cause}")

    async def _listen(self, prompt: Prompt, heard: MeteredResponse, *, stop: bool) -> Answered:
        """From the prompt to the end of its answer, on one stream."""
        stream = await self._attached()
        heard.again()
        try:
            await self._send(stream, prompt)
            if stop:
                await self._send(stream, Stop(job=prompt.job, number=prompt.number))
            while True:
                signed = await self._next(stream)
                match message := signed.message:
                    case Piece(number=prompt.number):
                        heard.take(message)
                    case Answered(number=prompt.number):
                        heard.signed = signed.raw
                        return message
                    case _:
                        raise RemoteError(
                            f"the worker sent an unexpected {type(message).__name__} message", peer=stream.peer
                        )
        except BaseException as error:
            if isinstance(error, trio.Cancelled):
                with _a_moment(), suppress(PeerUnreachable):
                    await self.stop()
            await self._drop()
            raise

    async def _pay(self, prompt: Prompt, heard: MeteredResponse, said: Answered) -> Answered:
        """Sign for what came, if it costs anything and is what is charged."""
        if reason := overcharged(self.usage, prompt, heard, said):
            await self._drop()
            raise RemoteError(reason, peer=self.contract.worker)
        self.unfinished = None
        if said.units != self.usage.units:
            self.usage = self.usage.signed(said.units)
            try:
                await self._sign(await self._attached())
            except PeerUnreachable:
                await self._drop()  # each stream begins with the last signature
        if said.outcome == "refused":
            fix = "" if "(fix: " in said.reason else "change the prompt, or use another worker"
            raise LocalError(said.reason, field="prompt", fix=fix)
        if said.outcome == "failed":
            raise TransientError(f"the worker has failed: {said.reason}")
        return said

    async def _attached(self) -> Stream:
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

    async def _next(self, stream: Stream) -> Signed[msgspec.Struct]:
        with trio.move_on_after(ANSWER_SILENT_S):
            frame = await stream.receive()
            if frame is None:
                raise ConversationEnded("the worker has ended the conversation")
            signed = open_any(frame, self.chain.party.wire.genesis, max_bytes=FRAME_MAX_BYTES)
            if signed.sender != self.contract.worker:
                raise RemoteError("a response chunk is not signed by the worker", peer=self.contract.worker)
            return signed
        raise TransientError(f"the worker timed out: no data for {ANSWER_SILENT_S:.0f} s")

    async def _drop(self) -> None:
        stream = self._stream
        self._stream = None
        if stream is not None:
            with trio.CancelScope(shield=True):
                await stream.reset()


def _a_moment() -> trio.CancelScope:
    """For a last word, also when we are cancelled."""
    return trio.CancelScope(shield=True, deadline=trio.current_time() + GOODBYE_S)


def open_conversation(chain: ContractWatcher, contract: Contract, order: ConversationOrder) -> Conversation:
    """Begin to ask the worker of an open contract."""
    return Conversation(chain, contract, UsageMeter(order, contract.terms.units))
