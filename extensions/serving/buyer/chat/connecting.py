"""Buys the conversations of one chat, with a served model or one that a node prepares first."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace

import trio

from .....protocol.errors import TransientError
from .....protocol.inference import InferTask
from .....protocol.units import MicroCyx, NodeId
from .....scheduler.buyer.auction.sellers import ANYBODY, Sellers
from .....scheduler.buyer.service import BuyerService
from ...conversations.buyer import Conversation, ConversationEnded
from ...conversations.converse import converse
from ...router.hosts import Hosts
from ...router.output_limit import NO_LIMIT, OutputLimiter
from ...router.providers import HostedModel, ModelProviders, conversation_request
from .loading import showing_progress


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
            with showing_progress(self.started_at) as on_progress:
                connection = await buy(await hosts.prepare(self.model, self.sellers, on_progress))
            yield connection
