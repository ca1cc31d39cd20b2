"""Serves prompts under conversation contracts.

A conversation ends when its buyer leaves, goes idle or fails to sign. The worker then submits the buyer's last
signature to the chain, which pays and closes the contract without a jury.

The latest signature is stored before the next prompt is accepted. Responses are not stored: after a crash, a response
is generated again if the buyer repeats the prompt, or paid if the buyer has already signed for it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import sha256

import msgspec
import structlog
import trio
from msgspec import UNSET
from msgspec.structs import replace

from ....protocol import stored
from ....protocol.contract.accounts import Contract
from ....protocol.contract.instructions import Accept, Instruction
from ....protocol.contract.statements import acceptance_message
from ....protocol.envelope.envelope import open_any
from ....protocol.envelope.identity import verify
from ....protocol.errors import Refusal
from ....protocol.evidence.responses import ResponseOutput
from ....protocol.inference import InferTask
from ....protocol.limits import conversation as limits
from ....protocol.limits.deal import LEAVING_S
from ....protocol.limits.shared import FRAME_MAX_BYTES
from ....protocol.messages.conversation import Answered, Prompt, PromptPart, Replay, Stop
from ....protocol.messages.deal import AcceptAnswer
from ....protocol.order import AnyOrder, ConversationOrder, decode_order, encode_order
from ....protocol.pool_ids import model_pool
from ....protocol.ports.compute import Models
from ....protocol.ports.machine import Journal
from ....protocol.ports.transport import Stream
from ....protocol.units import JobId, base58
from ....scheduler.contract.record_keys import INTERACTIVE_PREFIX
from ....scheduler.contract.watcher import ContractWatcher, FollowedContract
from ....scheduler.wire.protocols import CONVERSATION
from ....scheduler.wire.supervision import plain_nursery, supervised
from ....scheduler.wire.wire import Wire
from ....scheduler.worker.extension import InteractiveSelling, SlotLeases
from .batch import PendingBatch, stop_grace_s
from .prompt_parts import PromptAssembler
from .response import PendingResponse
from .usage import UsageMeter

Pending = PendingResponse | PendingBatch
log = structlog.get_logger()


class _Record(msgspec.Struct, frozen=True):
    """A conversation's journal record: its order and the buyer's latest signed total."""

    order: bytes
    units: int = 0
    number: int = 0
    signature: bytes = b""


@dataclass(slots=True)
class ServedConversation:
    """The worker's side of one conversation.

    `signature` is the buyer's signature for the total in `usage`. `response` is the response that is being generated or
    awaits a signature. If there is a `leaser`, the conversation leases a slot from it.
    """

    chain: ContractWatcher
    wire: Wire
    journal: Journal
    models: Models
    contract: Contract
    usage: UsageMeter
    leaser: SlotLeases | None = None
    signature: bytes = b""
    response: Pending | None = None
    ended: trio.Event = field(default_factory=trio.Event)
    paid: trio.Event = field(default_factory=trio.Event)  # the contract is finished
    leaving: bool = False  # The current response is the last one.
    stopped_batch: PendingBatch | None = None
    node_held_bytes: Callable[[], int] = lambda: 0  # The sum of `held_bytes` over the node's conversations.
    _assembler: PromptAssembler = field(default_factory=PromptAssembler)
    _upload: Stream | None = None  # The stream whose parts `_assembler` collects.
    _prompt_bytes: int = 0  # The size of the prompt of `response`, if it came in parts.
    _last_activity_s: float = field(default_factory=trio.current_time)
    _activity: trio.Event = field(default_factory=trio.Event)

    @property
    def held_bytes(self) -> int:
        """The size of the prompts that arrived in parts and are still in memory."""
        return self._assembler.size + (self._prompt_bytes if self.response is not None else 0)

    @property
    def _buyer_timeout_s(self) -> float:
        """How long to wait for the buyer's next signature or prompt.

        It is infinite while a response is being generated.
        """
        if self.response is None:
            return limits.CONVERSATION_IDLE_S
        return limits.SIGNING_TIMEOUT_S if self.response.answered is not None else math.inf

    async def wait_until_ended(self) -> None:
        """Wait until the conversation ends or the buyer times out. The slot is released while the buyer is idle."""
        while not self.ended.is_set():
            deadline = self._last_activity_s + self._buyer_timeout_s
            now_s = trio.current_time()
            if now_s >= deadline or (self.leaving and self.response is None):
                return
            if now_s < self._last_activity_s + limits.IDLE_RESERVATION_S:
                deadline = min(deadline, self._last_activity_s + limits.IDLE_RESERVATION_S)
            elif self.leaser is not None and self._buyer_timeout_s < math.inf:
                self.leaser.leave(self.contract.job)
            with trio.move_on_at(deadline):
                await self._activity.wait()

    def end(self, *, now: bool = True) -> None:
        """Stop accepting prompts. With `now=False`, the current response may still finish and be signed for."""
        self.leaving = True
        if now:
            self.ended.set()
        self._note_activity()

    def _note_activity(self) -> None:
        self._last_activity_s = trio.current_time()
        self._activity.set()
        self._activity = trio.Event()

    async def serve_stream(self, stream: Stream) -> None:
        """Serve one stream from the buyer, until the buyer closes it or the conversation ends."""
        delivery_slot = trio.Semaphore(1)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._close_when_ended, stream, nursery.cancel_scope)
            while not self.ended.is_set() and (frame := await stream.receive()) is not None:
                signed = open_any(frame, self.wire.genesis, max_bytes=FRAME_MAX_BYTES)
                if signed.sender != stream.peer:
                    raise Refusal("the envelope is not signed by the peer that sent it", peer=stream.peer)
                match signed.message:
                    case AcceptAnswer() as acceptance:
                        self.accept(acceptance)
                    case Stop(number=number) if self.response is not None and self.response.prompt.number == number:
                        self._stop(self.response)
                    case PromptPart() as part if not part.is_last:
                        self._add_part(part, stream)
                    case Prompt() | PromptPart() | Replay() as request:
                        # Deliver one response at a time, or unread responses could fill our memory.
                        await delivery_slot.acquire()
                        response = self._find_response(request, stream)
                        nursery.start_soon(self._deliver, response, stream, delivery_slot)
            self.end()

    def _stop(self, response: Pending) -> None:
        """Stop a response. A stopped batch ends the conversation, so that free work cannot be ordered repeatedly."""
        if not isinstance(response, PendingBatch):
            response.stop()
        elif response.answered is None:
            response.stop(stop_grace_s(self.chain.party))
            self.stopped_batch = response
            self.end(now=False)

    def _add_part(self, part: PromptPart, stream: Stream) -> Prompt | None:
        """Collect a part, and return the prompt once it is complete.

        A prompt is discarded if another stream begins one, or if the node has no memory left for it.
        """
        if not part.offset:
            self._upload = stream
        if part.offset and self.node_held_bytes() + len(part.data) > limits.REQUESTS_HELD_MAX_BYTES:
            self._upload = None
            self._assembler.clear()
        return self._assembler.add(part) if self._upload is stream else None

    def _find_response(self, request: Prompt | PromptPart | Replay, stream: Stream) -> Pending | Answered:
        """Return the response to a complete request, starting it unless it exists, or else the failure."""
        prompt = self._add_part(request, stream) if isinstance(request, PromptPart) else request
        if self.response is not None and self.response.prompt.number == request.number:
            return self.response
        if prompt is None:
            return self._failure(request, "the node is busy with other large prompts: retry later")
        if isinstance(prompt, Replay):
            return self._failure(request, "the node has no response to this prompt")
        if reason := self._rejection_reason(prompt):
            return self._failure(request, reason)
        self._prompt_bytes = request.size if isinstance(request, PromptPart) else 0
        return self._start_response(prompt)

    def _failure(self, request: Prompt | PromptPart | Replay, reason: str) -> Answered:
        return Answered(
            job=request.job,
            number=request.number,
            outcome="failed",
            prompt_tokens=0,
            generated_tokens=0,
            units=self.usage.units,
            digest=ResponseOutput("").digest,
            excess_ppm=0,
            reason=reason,
        )

    async def _deliver(self, response: Pending | Answered, stream: Stream, delivery_slot: trio.Semaphore) -> None:
        seal = self.wire.seal
        await (stream.send(seal(response)) if isinstance(response, Answered) else response.deliver(stream, seal))
        delivery_slot.release()

    async def _close_when_ended(self, stream: Stream, scope: trio.CancelScope) -> None:
        await self.ended.wait()
        await stream.close()
        scope.cancel()

    def accept(self, acceptance: AcceptAnswer) -> None:
        """Record the buyer's signature.

        A repeated signature changes nothing, and an invalid one ends the conversation.
        """
        message = acceptance_message(*self.chain.network, self.contract, acceptance.units)
        is_valid = verify(self.contract.requester, message, acceptance.signature)
        if not is_valid or not (
            acceptance.units == self.usage.units or self._units_due <= acceptance.units <= self.usage.units_max
        ):
            log.warning("wrong signature", job=base58(self.contract.job), units=acceptance.units, due=self._units_due)
            self.end()
        elif acceptance.units != self.usage.units or not self.signature:
            if acceptance.units != self.usage.units:
                self.usage = self.usage.signed(acceptance.units)
                self.response = None
            self.signature = acceptance.signature
            self._note_activity()
            self.save()

    @property
    def _units_due(self) -> float:
        """The minimum total that the next signature must cover, which is infinite during generation.

        The total may be higher, because the buyer may have signed for a response that we lost in a crash.
        """
        if self.response is None:
            return self.usage.units
        return self.response.answered.units if self.response.answered is not None else math.inf

    def _start_response(self, prompt: Prompt) -> Pending:
        """Start generating the response to a valid prompt."""
        prompt = replace(prompt, task=self._salted(prompt.task))
        response: Pending
        if prompt.batch is UNSET:
            response = PendingResponse(self.usage, prompt)
        else:
            response = PendingBatch(self.usage, replace(prompt, batch=tuple(map(self._salted, prompt.batch))))
        pool = model_pool(self.usage.order.model)
        if self.leaser is not None and not self.leaser.take_for_prompt(self.contract.job, "converse", pool):
            self.end()  # Another buyer has taken the slot in the meantime.
        else:
            self.response = response
            self._note_activity()
            # Use the node's nursery, so that generation continues while the buyer reconnects.
            self.chain.party.nursery.start_soon(supervised, self.contract.job, self._generate, response)
        return response

    def _salted(self, task: InferTask) -> InferTask:
        """Return the task with a secret prefix-cache salt, since the buyer's own salt is known to all its workers."""
        secret = self.wire.key.sign(b"cyx/salt" + self.contract.requester + task.salt.encode())
        return replace(task, salt=sha256(secret).hexdigest())

    def _rejection_reason(self, prompt: Prompt) -> str:
        if self.leaving:
            return "the conversation has ended"
        if self.response is not None:
            return "the buyer has not signed for the previous response"
        if prompt.number != self.usage.number + 1:
            return f"expected prompt number {self.usage.number + 1}"
        covered = self.usage.covers_prompt(prompt)
        return "" if covered else "the contract has too few units left for the maximum response length"

    async def _generate(self, response: Pending) -> None:
        """Generate a response and, unless it is free, keep it until the buyer signs for it."""
        try:
            await response.write(self.models)
        finally:
            if response.answered is None:
                response.end("failed", reason="the worker has failed")
            if self.response is response:
                self._note_activity()
                if self.ended.is_set() or self._units_due == self.usage.units:
                    self.response = None

    def save(self) -> None:
        """Write the signed total to the journal durably."""
        record = _Record(encode_order(self.usage.order), self.usage.units, self.usage.number, self.signature)
        self.journal.put(INTERACTIVE_PREFIX + self.contract.job, stored.encode(record))

    async def end_at_notice(self, followed: FollowedContract) -> None:
        """End the conversation when the buyer gives notice, to be paid before it can close ten minutes later."""
        async with plain_nursery() as nursery:
            nursery.start_soon(followed.run)
            await followed.until(lambda contract: contract.notice_slot)
            nursery.cancel_scope.cancel()
        self.end()

    async def settle(self, followed: FollowedContract) -> None:
        """Collect the signed amount and close the contract. If the process stops first, its next start resumes this."""
        job = self.contract.job
        units = self.usage.units
        accept: list[Instruction] = [Accept(job, units, self.signature)] if units > followed.contract.paid_units else []
        await followed.close(*accept)
        self.journal.put(INTERACTIVE_PREFIX + job, b"")
        self.paid.set()
        log.info("conversation settled", job=base58(job), units=self.usage.units, answers=self.usage.number)


@dataclass(slots=True)
class ConversationWorker:
    """Serves all conversations of one node. `ConversationSelling` starts it."""

    chain: ContractWatcher
    wire: Wire
    journal: Journal
    models: Models
    _conversations: dict[JobId, ServedConversation] = field(default_factory=dict)

    async def serve(self, contract: Contract, order: AnyOrder | None = None, leaser: SlotLeases | None = None) -> bool:
        """Serve a conversation until its contract is closed, and return whether the buyer signed for every response.

        Without `order`, the conversation resumes from the journal. A slot of `leaser` is held only while the buyer is
        active.
        """
        if order is not None:
            self.journal.put(INTERACTIVE_PREFIX + contract.job, stored.encode(_Record(encode_order(order))))
        description = f"the journal's record of conversation {base58(contract.job)}"
        record = stored.decode(self.journal.get(INTERACTIVE_PREFIX + contract.job) or b"", _Record, description)
        stored_order = decode_order(record.order)
        assert isinstance(stored_order, ConversationOrder)
        usage = UsageMeter(stored_order, contract.terms.units, record.units, record.number)
        conversation = self._conversations[contract.job] = ServedConversation(
            self.chain,
            self.wire,
            self.journal,
            self.models,
            contract,
            usage,
            leaser,
            record.signature,
            node_held_bytes=self._held_bytes,
        )
        self.models.prepare(stored_order.model)
        followed = FollowedContract(self.chain, contract)
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(conversation.end_at_notice, followed)
                await conversation.wait_until_ended()
                nursery.cancel_scope.cancel()
            batch = conversation.stopped_batch
            is_fully_signed = conversation.response is None and (batch is None or not batch.has_unpaid_work)
        finally:
            conversation.end()
            if conversation.response is not None:
                conversation.response.stop()
            del self._conversations[contract.job]
        await conversation.settle(followed)
        return is_fully_signed

    def _held_bytes(self) -> int:
        return sum(conversation.held_bytes for conversation in self._conversations.values())

    async def resume(self) -> None:
        """Resume the previous process's open conversations in the background."""
        for key, _ in list(self.journal.items(INTERACTIVE_PREFIX)):
            job = JobId(key.removeprefix(INTERACTIVE_PREFIX))
            contract = await self.chain.read(job)
            if contract is None or contract.closed:
                self.journal.put(INTERACTIVE_PREFIX + job, b"")
            else:
                self.chain.party.nursery.start_soon(supervised, job, self.serve, contract)

    async def leave(self) -> None:
        """Stop accepting prompts, and wait up to LEAVING_S for the last responses to be signed for and paid.

        Conversations that take longer are settled after the next start.
        """
        conversations = tuple(self._conversations.values())
        for conversation in conversations:
            conversation.end(now=False)
        with trio.move_on_after(LEAVING_S):
            for conversation in conversations:
                await conversation.paid.wait()

    def give_way(self, job: JobId, is_overdue: bool) -> bool:
        """Return whether a conversation can do without its slot. If it `is_overdue`, its response is aborted."""
        if (conversation := self._conversations.get(job)) is None:
            return False
        if (response := conversation.response) is None or response.answered is not None:
            return True
        if is_overdue:
            response.abort("a queued job needs the device")
            conversation.end(now=False)
        return is_overdue

    def interrupt(self, reason: str) -> None:
        """Stop accepting prompts and abort unfinished responses, without waiting."""
        for conversation in self._conversations.values():
            if conversation.response is not None:
                conversation.response.abort(reason)
            if not conversation.leaving:
                conversation.end(now=False)

    async def answer(self, stream: Stream) -> None:
        """Handle a stream from a buyer, whose first message is the buyer's latest signature."""
        opening = await self.wire.receive(stream, AcceptAnswer, within_s=limits.STREAM_ATTACH_TIMEOUT_S)
        conversation = self._conversations.get(JobId(opening.message.job))
        if conversation is None or opening.sender != conversation.contract.requester:
            raise Refusal("this node has no such conversation", peer=stream.peer)
        conversation.accept(opening.message)
        await conversation.serve_stream(stream)


class ConversationSelling(InteractiveSelling):
    async def start(self, chain: ContractWatcher, models: Models) -> ConversationWorker:
        """Start serving conversations, and resume those that a crash interrupted."""
        wire = chain.party.wire
        worker = ConversationWorker(chain, wire, chain.party.journal, models)
        wire.transport.serve_stream(CONVERSATION, worker.answer)
        await worker.resume()
        return worker
