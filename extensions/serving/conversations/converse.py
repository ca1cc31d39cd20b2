"""Buys a conversation, which is auctioned like any job but paid per response."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from ....protocol.contract.money import earned
from ....protocol.errors import LocalError
from ....protocol.order import ConversationOrder, encode_order
from ....scheduler.buyer.auction.busy import busy_error
from ....scheduler.buyer.auction.effects import Unsold
from ....scheduler.buyer.request import JobRequest
from ....scheduler.buyer.service import BuyerService, discard_result
from ....scheduler.contract.events import Kept, ending
from .buyer import Conversation, open_conversation


@asynccontextmanager
async def converse(
    buyer: BuyerService, request: JobRequest, *, is_in_server: bool = False, is_standby: bool = False
) -> AsyncIterator[Conversation]:
    """Buy a conversation that lasts while the context is open.

    If no other worker answers, it takes one that the buyer ignores, unless it is only a standby for a failover.
    Raises the errors of `BuyerService.submit`, NodesBusy, and LocalError if no worker accepts it for another reason.
    """
    order = request.order
    chain = buyer.purchases.chain
    assert isinstance(order, ConversationOrder)
    if not buyer.offers(request):  # The nodes' records expire while a model loads or a user thinks.
        await buyer.presence.exchange.survey()
    with buyer.running(discard_result) as run:
        run.is_in_server = is_in_server
        quote = await buyer.priced(request)
        outcome = await run.sell(replace(quote, model_nodes=frozenset(buyer.offers(request)), is_standby=is_standby))
        if isinstance(outcome, Unsold):
            if outcome.long_waits:
                raise busy_error(request.model, outcome.long_waits, buyer.party.wire.clock.unix_ms())
            raise LocalError(f"no worker accepted the job: {outcome.cause}", field="model", fix=outcome.fix)
        run.recorder.emit(Kept("order", encode_order(order)))  # for the receipts of its answers
        conversation = open_conversation(chain, outcome, order)
        try:
            yield conversation
        finally:
            await conversation.close()
            buyer.funds.bookkeeper.closed(outcome.job, conversation.usage.units)
            units = conversation.usage.units
            run.recorder.emit(ending(replace(outcome, paid_units=units, spent=earned(outcome.terms, units))))
            count = conversation.usage.number
            run.recorder.stage("completed", f"the buyer signed for {count} response{'s' * (count != 1)}")
