"""Generates and stores the replies of chats. They run in the gateway, so a closed tab does not end them."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

import structlog
import trio

from ....client.requester.session import JobSession
from ....client.world import SystemClock
from ....extensions.serving.conversations.busy import NodesBusy
from ....extensions.serving.router.hosts import LoadProgress
from ....extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from ....protocol.errors import CyxError, LocalError
from ....protocol.limits.shared import MICRO
from ....protocol.units import JobId, MicroCyx, base58
from ....scheduler.wire.supervision import plain_nursery, supervised
from ...auth.keys import Key, Keys
from ...dialects.sampling import SamplingFields
from ...dialects.tasks import task_of
from ...dialects.thinking import thinking_of
from ...files.record_store import RecordStore
from ...refusals import Refused
from ...routing.market import Market
from ...routing.request import InferenceRequest
from .stored import Chat, ChatHeader, Exchange, Loading, Reply, dialogue

EXCHANGES_MAX = 200  # in one chat
ACTIVE_CHATS_MAX = 8  # of one key
STORED_BYTES_MAX = 256 * 1024**2  # of one key
TITLE_MAX_CHARS = 80
SAVE_INTERVAL_S = 2.0
STOP_GRACE_S = 3.0  # A stopped reply that has no text by then is abandoned, since it may wait long for a worker.
log = structlog.get_logger()


@dataclass(slots=True)
class ActiveChat:
    """A chat whose last exchange is being answered."""

    chat: Chat
    store: RecordStore[Chat]
    stop_requested: trio.Event = field(default_factory=trio.Event)
    ended: trio.Event = field(default_factory=trio.Event)

    def save(self) -> None:
        """Store the chat. A full disk or a removed key must not end a reply that is being paid for."""
        try:
            if self.store.folder.is_dir():
                self.store.put(self.chat)
        except LocalError as error:
            log.warning("a chat is not stored", cause=str(error))

    async def keep_saving(self) -> None:
        while True:
            await trio.sleep(SAVE_INTERVAL_S)
            await trio.to_thread.run_sync(self.save)


@dataclass(frozen=True, slots=True)
class Chats:
    """The chats of all keys. `answer` routes a request and charges it to a key."""

    keys: Keys
    session: JobSession
    market: Market
    answer: Callable[[Key, InferenceRequest, ResponseStream], Awaitable[CompletedResponse]]
    active: dict[str, ActiveChat] = field(default_factory=dict)

    def headers(self, key: Key) -> list[ChatHeader]:
        """Return a key's chats, the most recently used first. This blocks."""
        headers = RecordStore(self._store(key).folder, ChatHeader, "chat_id").all()
        return sorted(headers, key=lambda header: -header.updated_at_ms)

    def get(self, key: Key, chat_id: str) -> Chat:
        """Return one of a key's chats. Raises Refused if it has none with this id."""
        chat = self._store(key).get(chat_id)
        if chat_id in self.active:
            return self.active[chat_id].chat
        _mark_interrupted(chat)
        return chat

    def ask(self, key: Key, chat_id: str | None, exchange: Exchange, *, replaces_last: bool) -> Chat:
        """Add an exchange to a chat or begin a new one, and start its replies. Raises LocalError."""
        now_ms = SystemClock().unix_ms()
        store = self._store(key)
        chat = (
            self.get(key, chat_id) if chat_id else Chat(id=f"chat-{secrets.token_hex(12)}", created_at=now_ms // 1000)
        )
        history = chat.exchanges[:-1] if replaces_last else chat.exchanges
        self._check_limits(store, chat, len(history))
        requests = _requests(history, exchange)
        exchange.seed = requests[0].task.seed
        if chat.exchanges:
            chat.earlier_cost_micro_cyx += sum(reply.cost_micro_cyx for reply in chat.exchanges[-1].replies)
        chat.exchanges = [*history, exchange]
        chat.title = " ".join(chat.exchanges[0].prompt.split())[:TITLE_MAX_CHARS]
        chat.updated_at_ms = now_ms
        if chat_id:
            store.put(chat)
        else:
            store.add(chat)
        active_chat = self.active[chat.id] = ActiveChat(chat, store)
        self.session.nursery.start_soon(supervised, JobId(b""), self._answer_all, key, active_chat, requests)
        return chat

    async def stop(self, key: Key, chat_id: str) -> Chat:
        """End a chat's replies with their text so far, which is paid for."""
        chat = self.get(key, chat_id)
        await self._end_replies(chat_id)
        return chat

    async def _end_replies(self, chat_id: str) -> None:
        while (active_chat := self.active.get(chat_id)) is not None:
            active_chat.stop_requested.set()
            await active_chat.ended.wait()

    async def remove(self, key: Key, chat_id: str) -> None:
        self._store(key).get_for_removal(chat_id)
        await self._end_replies(chat_id)
        self._store(key).remove(chat_id)

    def _store(self, key: Key) -> RecordStore[Chat]:
        return RecordStore(self.keys.folder_of(key) / "chats", Chat, "chat_id", key.has_quota)

    def _check_limits(self, store: RecordStore[Chat], chat: Chat, exchange_count: int) -> None:
        if chat.id in self.active:
            raise Refused(409, "is still being answered", field="chat_id", fix="wait, or stop it")
        if sum(other.store == store for other in self.active.values()) >= ACTIVE_CHATS_MAX:
            raise Refused(429, f"{ACTIVE_CHATS_MAX} chats are being answered", field="prompt", fix="wait, or stop one")
        if exchange_count >= EXCHANGES_MAX:
            raise LocalError(f"this chat has {EXCHANGES_MAX} prompts", field="prompt", fix="start a new chat")
        if sum(path.stat().st_size for path in store.folder.glob("*.json")) >= STORED_BYTES_MAX:
            raise LocalError(f"the chats fill {STORED_BYTES_MAX >> 20} MiB", field="prompt", fix="delete some chats")

    async def _answer_all(self, key: Key, active_chat: ActiveChat, requests: list[InferenceRequest]) -> None:
        try:
            async with plain_nursery() as saving:
                saving.start_soon(active_chat.keep_saving)
                async with plain_nursery() as nursery:
                    for request, reply in zip(requests, active_chat.chat.exchanges[-1].replies, strict=True):
                        nursery.start_soon(self._answer_one, key, request, reply, active_chat.stop_requested)
                saving.cancel_scope.cancel()
        finally:
            _mark_interrupted(active_chat.chat)
            active_chat.save()
            del self.active[active_chat.chat.id]
            active_chat.ended.set()

    async def _answer_one(self, key: Key, request: InferenceRequest, reply: Reply, stop_requested: trio.Event) -> None:
        started_at = trio.current_time()
        stream = _stream_into(reply, started_at)

        async def forward_stop(scope: trio.CancelScope) -> None:
            await stop_requested.wait()
            stream.stop_requested.set()
            await trio.sleep(STOP_GRACE_S)
            if reply.first_token_s is None:
                scope.cancel()

        response = None
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(forward_stop, nursery.cancel_scope)
                response = await self.answer(key, request, stream)
                nursery.cancel_scope.cancel()
        except CyxError as error:
            if not stop_requested.is_set():
                reply.state = "busy" if isinstance(error, NodesBusy) else "failed"
                reply.fix = error.fix
                field_name = error.field if isinstance(error, LocalError) else ""
                reply.error = error.message if field_name in ("", "model") else f"{field_name}: {error.message}"
        if response is not None:  # No await may follow, since the page stops reading when the state changes.
            self._complete(reply, response)
        if stop_requested.is_set() and reply.state != "complete":
            reply.state = "stopped"
        reply.loading = None
        reply.duration_s = trio.current_time() - started_at

    def _complete(self, reply: Reply, response: CompletedResponse) -> None:
        offer = self.session.service.presence.alive().get(response.worker)
        reply.state = "length" if response.ended == "length" else "complete"
        reply.cpu_notice = response.details.cpu_notice
        reply.is_cut_by_budget = 0 < response.details.budget_max_tokens <= response.generated_tokens
        reply.usd = reply.cost_micro_cyx * response.usd_per_cyx / MICRO or None
        reply.prompt_tokens = response.prompt_tokens
        reply.generated_tokens = response.generated_tokens
        reply.worker = base58(response.worker)
        reply.worker_name = "" if offer is None else offer.display_name
        reply.quantisation = response.quantisation
        reply.job = base58(response.job)
        reply.receipt = response.receipt


def _requests(history: list[Exchange], exchange: Exchange) -> list[InferenceRequest]:
    """Return the request of each column. All get the same seed, so that only their models differ."""
    settings = exchange.settings
    sampling = SamplingFields(
        temperature=settings.temperature,
        top_p=settings.top_p,
        top_k=settings.top_k,
        seed=settings.seed,
        repetition_penalty=settings.repetition_penalty or 1,
    ).sampling
    build_task = partial(
        task_of, tokens=settings.max_tokens, sampling=sampling, thinking=thinking_of(settings.thinking)
    )
    return [
        InferenceRequest(reply.model, build_task(dialogue(history, exchange, column)))
        for column, reply in enumerate(exchange.replies)
    ]


def _stream_into(reply: Reply, started_at: float) -> ResponseStream:
    """Return a stream that writes a response's progress, text and cost into `reply`."""

    def append(text: str = "", reasoning: str = "") -> None:
        if reply.first_token_s is None:
            reply.first_token_s = trio.current_time() - started_at
        reply.loading = None
        reply.text += text
        reply.reasoning += reasoning

    def show_progress(progress: LoadProgress) -> None:
        reply.loading = Loading(progress.activity, progress.amount, progress.fraction if progress.total_bytes else None)

    def add_cost(cost: MicroCyx) -> None:
        reply.cost_micro_cyx += cost

    return ResponseStream(append, on_reasoning=partial(append, ""), on_load_progress=show_progress, charge=add_cost)


def _mark_interrupted(chat: Chat) -> None:
    """Mark the replies that a stopped gateway has left unfinished."""
    for reply in chat.exchanges[-1].replies:
        if reply.state == "active":
            reply.state = "interrupted"
            reply.loading = None
