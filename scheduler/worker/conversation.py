"""Serves prompts, one conversation for each contract, until its buyer leaves, stays silent, or does not sign.

Then the last signature goes to the chain, and with it the contract ends: nobody else is needed for that.

The last signature is on disk before the next prompt is taken, and nothing else: an answer that a crash has interrupted
is written again when the buyer asks again, and paid when it has signed for it meanwhile.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from hashlib import sha256

import msgspec
import structlog
import trio
from msgspec.structs import replace

from ...protocol import stored
from ...protocol.contract.accounts import Contract
from ...protocol.contract.instructions import Accept, Close, Instruction
from ...protocol.contract.statements import acceptance_message, model_pool
from ...protocol.envelope.envelope import open_any
from ...protocol.envelope.identity import verify
from ...protocol.errors import Refusal
from ...protocol.limits import conversation as limits
from ...protocol.limits.deal import LEAVING_S
from ...protocol.limits.shared import FRAME_MAX_BYTES
from ...protocol.messages.conversation import Prompt, Stop
from ...protocol.messages.deal import AcceptAnswer
from ...protocol.order import ConversationOrder, decode_order, encode_order
from ...protocol.ports.compute import Models
from ...protocol.ports.machine import Journal
from ...protocol.ports.transport import Stream
from ...protocol.units import JobId, base58
from ..contract.usage import UsageMeter
from ..contract.watcher import ContractWatcher, FollowedContract
from ..wire.protocols import CONVERSATION
from ..wire.supervision import plain_nursery, supervised
from .bidding import Bidder
from .response import PendingResponse

_SOLD = b"conversation/sold/"
log = structlog.get_logger()


class _Record(msgspec.Struct, frozen=True):
    """As the journal has it."""

    order: bytes
    units: int = 0
    number: int = 0
    signature: bytes = b""


@dataclass(slots=True)
class ServedConversation:
    """`signature` is the buyer's, for the units of `usage`. `bidder` is where it keeps others out, if it does."""

    chain: ContractWatcher
    models: Models
    contract: Contract
    usage: UsageMeter
    bidder: Bidder | None = None
    signature: bytes = b""
    growing: PendingResponse | None = None
    over: trio.Event = field(default_factory=trio.Event)
    paid: trio.Event = field(default_factory=trio.Event)  # the contract is finished
    leaving: bool = False  # the answer that grows is the last one
    _moved_s: float = field(default_factory=trio.current_time)
    _moved: trio.Event = field(default_factory=trio.Event)

    @property
    def _patience_s(self) -> float:
        """For how long the buyer may let us wait, for a signature or for a prompt; infinite while it is our turn."""
        if self.growing is None:
            return limits.CONVERSATION_IDLE_S
        return limits.SIGNED_WITHIN_S if self.growing.answered is not None else math.inf

    async def lasts(self) -> None:
        """Return when it is over, or nobody waits for its buyer any more. Meanwhile a buyer that pays
        nothing keeps nobody out."""
        while not self.over.is_set():
            due_s = self._moved_s + self._patience_s
            now_s = trio.current_time()
            if now_s >= due_s or (self.leaving and self.growing is None):
                return
            if now_s < self._moved_s + limits.PLACE_HELD_S:
                due_s = min(due_s, self._moved_s + limits.PLACE_HELD_S)
            elif self.bidder is not None and self._patience_s < math.inf:
                self.bidder.leave(self.contract.job)
            with trio.move_on_at(due_s):
                await self._moved.wait()

    def end(self, *, now: bool = True) -> None:
        """Take no further prompt. If not `now`, the answer that grows is still waited for, and its signature."""
        self.leaving = True
        if now:
            self.over.set()
        self._move()

    def _move(self) -> None:
        self._moved_s = trio.current_time()
        self._moved.set()
        self._moved = trio.Event()

    async def attend(self, stream: Stream) -> None:
        """Serve one stream of the buyer, until it says goodbye."""
        wire = self.chain.party.wire
        turn = trio.Semaphore(1)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._hang_up, stream, nursery.cancel_scope)
            while not self.over.is_set() and (frame := await stream.receive()) is not None:
                signed = open_any(frame, wire.genesis, max_bytes=FRAME_MAX_BYTES)
                if signed.sender != stream.peer:
                    raise Refusal("the envelope is not signed by the peer that sent it", peer=stream.peer)
                match signed.message:
                    case AcceptAnswer() as said:
                        self.accept(said)
                    case Stop(number=number) if self.growing is not None and self.growing.prompt.number == number:
                        self.growing.stop()
                    case Prompt() as prompt:
                        await turn.acquire()  # or what is asked, and never read, would fill our memory
                        nursery.start_soon(self._deliver, self._answer(prompt), stream, turn)
            self.end()

    async def _deliver(self, growing: PendingResponse, stream: Stream, turn: trio.Semaphore) -> None:
        await growing.deliver(stream, self.chain.party.wire.seal)
        turn.release()

    async def _hang_up(self, stream: Stream, scope: trio.CancelScope) -> None:
        await self.over.wait()
        await stream.close()
        scope.cancel()

    def accept(self, said: AcceptAnswer) -> None:
        """Take the buyer's signature. One that we have pays for nothing, and a wrong one ends the conversation."""
        message = acceptance_message(*self.chain.network, self.contract, said.units)
        signed = verify(self.contract.requester, message, said.signature)
        if not signed or not (said.units == self.usage.units or self._due <= said.units <= self.usage.units_max):
            log.warning("wrong signature", job=base58(self.contract.job), units=said.units, due=self._due)
            self.end()
        elif said.units != self.usage.units or not self.signature:
            if said.units != self.usage.units:
                self.usage = self.usage.signed(said.units)
                self.growing = None
            self.signature = said.signature
            self._move()
            self.keep()

    @property
    def _due(self) -> float:
        """The least that the next signature is for. While an answer grows there is none. After a crash the buyer may
        have signed for one that we do not know any more."""
        if self.growing is None:
            return self.usage.units
        return self.growing.answered.units if self.growing.answered is not None else math.inf

    def _answer(self, prompt: Prompt) -> PendingResponse:
        """The answer to a prompt, begun now unless it was before. One that is not taken has ended at once."""
        if self.growing is not None and self.growing.prompt.number == prompt.number:
            return self.growing
        growing = PendingResponse(self.usage, self._salted(prompt))
        pool = model_pool(self.usage.order.model)
        if reason := self._against_prompt(prompt):
            growing.end("failed", reason=reason)
        elif self.bidder is not None and not self.bidder.take(self.contract.job, "converse", pool):
            self.end()  # another buyer has our place by now
        else:
            self.growing = growing
            self._move()
            # not in the stream's nursery: an answer is finished also when its buyer has to come back for it
            self.chain.party.nursery.start_soon(supervised, self.contract.job, self._write, growing)
        return growing

    def _salted(self, prompt: Prompt) -> Prompt:
        """With a salt that nobody else can name: the one that a buyer sends is known to all its workers."""
        secret = self.chain.party.wire.key.sign(b"cyx/salt" + self.contract.requester + prompt.task.salt.encode())
        return replace(prompt, task=replace(prompt.task, salt=sha256(secret).hexdigest()))

    def _against_prompt(self, prompt: Prompt) -> str:
        if self.leaving:
            return "the conversation has ended"
        if self.growing is not None:
            return "the buyer has not signed for the previous response"
        if prompt.number != self.usage.number + 1:
            return f"expected prompt number {self.usage.number + 1}"
        covered = self.usage.covers(prompt.task, prompt.reply)
        return "" if covered else "the contract has too few units left for the maximum response length"

    async def _write(self, growing: PendingResponse) -> None:
        """Keep the answer until it is paid, if it costs anything."""
        try:
            await growing.write(self.models)
        finally:
            if growing.answered is None:
                growing.end("failed", reason="the worker has failed")
            if self.growing is growing:
                self._move()
                if self.over.is_set() or self._due == self.usage.units:
                    self.growing = None

    def keep(self) -> None:
        """Write down what is signed for; it is on disk when this returns."""
        record = _Record(encode_order(self.usage.order), self.usage.units, self.usage.number, self.signature)
        self.chain.party.journal.put(_SOLD + self.contract.job, stored.encode(record))

    async def end_at_notice(self, followed: FollowedContract) -> None:
        """A buyer may close the contract ten minutes after its notice, so what it has signed is collected now."""
        async with plain_nursery() as nursery:
            nursery.start_soon(followed.run)
            await followed.until(lambda contract: contract.notice_slot)
            nursery.cancel_scope.cancel()
        self.end()

    async def settle(self, followed: FollowedContract) -> None:
        """Be paid for what is signed, and close. A process that ends before this is done continues it at its start."""
        job = self.contract.job
        units = self.usage.units
        accept: list[Instruction] = [Accept(job, units, self.signature)] if units > followed.contract.paid_units else []
        await followed.commit(*accept, Close(job), done=lambda contract: False)
        self.chain.party.journal.put(_SOLD + job, b"")
        self.paid.set()
        log.info("conversation settled", job=base58(job), units=self.usage.units, answers=self.usage.number)


def stored_conversations(journal: Journal) -> tuple[JobId, ...]:
    """Contracts of conversations that have not ended."""
    return tuple(JobId(key.removeprefix(_SOLD)) for key, _ in journal.items(_SOLD))


@dataclass(slots=True)
class ConversationWorker:
    """All conversations of one node. Get one from `open_worker`."""

    chain: ContractWatcher
    models: Models
    _talks: dict[JobId, ServedConversation] = field(default_factory=dict)

    async def serve(
        self, contract: Contract, order: ConversationOrder | None = None, bidder: Bidder | None = None
    ) -> bool:
        """Answer the buyer of an open contract. Returns when it is closed on the chain, and paid as far as
        the buyer has signed: whether that was for all that it asked. Without `order` it goes on as the journal has it.
        Of a `bidder` it keeps others out only as long as the buyer has us work."""
        if order is not None:
            self.chain.party.journal.put(_SOLD + contract.job, stored.encode(_Record(encode_order(order))))
        what = f"the journal's record of conversation {base58(contract.job)}"
        record = stored.decode(self.chain.party.journal.get(_SOLD + contract.job) or b"", _Record, what)
        known = decode_order(record.order)
        assert isinstance(known, ConversationOrder)
        usage = UsageMeter(known, contract.terms.units, record.units, record.number)
        talk = self._talks[contract.job] = ServedConversation(
            self.chain, self.models, contract, usage, bidder, record.signature
        )
        self.models.prepare(known.model)
        followed = FollowedContract(self.chain, contract)
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(talk.end_at_notice, followed)
                await talk.lasts()
                nursery.cancel_scope.cancel()
            is_fair = talk.growing is None
        finally:
            talk.end()
            if talk.growing is not None:
                talk.growing.stop()
            del self._talks[contract.job]
        await talk.settle(followed)
        return is_fair

    async def resume(self) -> None:
        """After a start: go on with what the last process left, in the background."""
        for job in stored_conversations(self.chain.party.journal):
            contract = await self.chain.read(job)
            if contract is None or contract.closed:
                self.chain.party.journal.put(_SOLD + job, b"")
            else:
                self.chain.party.nursery.start_soon(supervised, job, self.serve, contract)

    async def leave(self) -> None:
        """Take no further prompt: each conversation ends once its last answer is signed for, and is paid. What takes
        longer than LEAVING_S can wait until we are back."""
        talks = tuple(self._talks.values())
        for talk in talks:
            talk.end(now=False)
        with trio.move_on_after(LEAVING_S):
            for talk in talks:
                await talk.paid.wait()

    def interrupt(self, reason: str) -> None:
        """As `leave`, but answers that still grow are given up, and nothing is waited for."""
        for talk in self._talks.values():
            if talk.growing is not None:
                talk.growing.abort(reason)
            if not talk.leaving:
                talk.end(now=False)

    async def answer(self, stream: Stream) -> None:
        """Serve one stream of a buyer, which begins with its last signature."""
        first = await self.chain.party.wire.receive(stream, AcceptAnswer, within_s=limits.ATTACHED_WITHIN_S)
        talk = self._talks.get(JobId(first.message.job))
        if talk is None or first.sender != talk.contract.requester:
            raise Refusal("this node has no such conversation", peer=stream.peer)
        talk.accept(first.message)
        await talk.attend(stream)


async def open_worker(chain: ContractWatcher, models: Models) -> ConversationWorker:
    """Begin to answer conversations, and go on with those that a crash has interrupted."""
    worker = ConversationWorker(chain, models)
    chain.party.wire.transport.serve_stream(CONVERSATION, worker.answer)
    await worker.resume()
    return worker
