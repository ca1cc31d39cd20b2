"""Buys the conversations of one chat, with a served model or one that a node prepares first."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace

import trio
from rich.console import Console

from .....client.limits import FAILED_WORKERS_MAX
from .....common.screen import PHASE_LINES_S, Show, log_line, terminal_bar
from .....protocol.errors import TransientError
from .....protocol.inference import InferTask
from .....protocol.units import MicroCyx, NodeId
from .....scheduler.buyer.auction.sellers import ANYBODY, Sellers
from .....scheduler.buyer.service import BuyerService
from ...conversations.buyer import Conversation, ConversationEnded
from ...conversations.converse import converse
from ...conversations.usage import MeteredResponse
from ...router.hosts import Hosts, LoadProgress, OnProgress
from ...router.output_limit import NO_LIMIT, OutputLimiter, within_units
from ...router.providers import HostedModel, ModelProviders, conversation_request


@dataclass(slots=True)
class ChatConnector:
    """Opens one conversation after another with the same model, and shows its loading on standard error."""

    service: BuyerService
    model: ModelProviders | HostedModel
    sellers: Sellers = ANYBODY
    started_at: float = field(default_factory=trio.current_time)  # The times in the log count from here.
    _limiter: OutputLimiter = field(default_factory=OutputLimiter)

    async def fitted(self, providers: ModelProviders, budget: MicroCyx, task: InferTask) -> InferTask:
        """Fit a task to the model, and to the buyer's funds if it has neither an output limit nor a budget."""
        if budget or task.num_predict != NO_LIMIT:
            return providers.fitted(task)
        return await self._limiter.limited(self.service, providers, providers.fitted(task))

    def record_failure(self, worker: NodeId, error: TransientError) -> None:
        """Prefer other nodes to one that has failed. Closing an idle conversation is no failure."""
        if not isinstance(error, ConversationEnded):
            self.sellers = replace(self.sellers, last=self.sellers.last | {worker})

    @asynccontextmanager
    async def connect(self, budget: MicroCyx, task: InferTask) -> AsyncIterator[tuple[ModelProviders, Conversation]]:
        """Buy a conversation that is large enough for `task`. Raises NodesBusy if no node can take it soon."""
        async with AsyncExitStack() as stack:

            async def buy(providers: ModelProviders) -> tuple[ModelProviders, Conversation]:
                request = conversation_request(providers, budget, await self.fitted(providers, budget, task))
                return providers, await stack.enter_async_context(converse(self.service, request))

            if isinstance(self.model, ModelProviders):
                yield await buy(replace(self.model, sellers=replace(self.model.sellers, last=self.sellers.last)))
                return
            hosts = Hosts(self.service)
            self.model = await hosts.store(self.model)
            with self._showing_progress() as on_progress:
                connection = await hosts.use(self.model, self.sellers, buy, on_progress)
            yield connection

    async def ask_once(
        self, budget: MicroCyx, task: InferTask, on_text: Callable[[str], None]
    ) -> tuple[ModelProviders, Conversation, MeteredResponse]:
        """Buy one response. A worker that fails before any text is not paid, and is replaced."""
        has_text = False
        failures = 0

        def forward_text(text: str) -> None:
            nonlocal has_text
            has_text = has_text or bool(text)
            on_text(text)

        while True:
            async with self.connect(budget, task) as (providers, conversation):
                fitted_task = providers.fitted(task)
                if task.num_predict == NO_LIMIT:
                    fitted_task = within_units(fitted_task, conversation.usage.units_left)
                try:
                    return providers, conversation, await conversation.ask(fitted_task, forward_text)
                except TransientError as error:
                    failures += 1
                    if has_text or conversation.usage.units or failures == FAILED_WORKERS_MAX:
                        raise
                    self.record_failure(conversation.contract.worker, error)

    @contextmanager
    def _showing_progress(self) -> Iterator[OnProgress]:
        """Write a line for each step of the loading, with a bar on a terminal and with further lines in a log."""
        console = Console(stderr=True)
        activity = ""
        line_at = 0.0
        bar: Show | None = None

        def show(progress: LoadProgress) -> None:
            nonlocal activity, line_at, bar
            now = trio.current_time()
            text = ": ".join(filter(None, (progress.activity, progress.amount)))
            if progress.activity != activity or (bar is None and now >= line_at + PHASE_LINES_S):
                bar_context.close()
                activity = progress.activity
                line_at = now
                log_line(now - self.started_at, "preparing", text)
                has_bar = console.is_interactive and progress.total_bytes
                bar = bar_context.enter_context(terminal_bar(console)) if has_bar else None
            if bar is not None:
                bar(progress.fraction, progress.amount)

        with ExitStack() as bar_context:
            yield show
