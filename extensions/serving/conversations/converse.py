"""Buys a conversation, which is auctioned like any job but paid per response."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from ....protocol.contract.accounts import Contract
from ....protocol.contract.money import earned
from ....protocol.errors import LocalError
from ....protocol.order import ConversationOrder, encode_order
from ....scheduler.buyer.auction.effects import Unsold
from ....scheduler.buyer.job_run import JobRun
from ....scheduler.buyer.request import JobRequest
from ....scheduler.buyer.service import BuyerService, discard_result
from ....scheduler.contract.events import Kept, ending
from ....scheduler.wire.supervision import plain_nursery
from .busy import busy_error
from .buyer import Conversation, open_conversation


@asynccontextmanager
async def converse(
    buyer: BuyerService, request: JobRequest, *, is_in_server: bool = False, withdrawn: trio.Event | None = None
) -> AsyncIterator[Conversation]:
    """Buy a conversation that lasts while the context is open. Setting `withdrawn` ends its auction.

    Raises the errors of `BuyerService.submit`, NodesBusy, and LocalError if no worker accepts it for another reason.
    """
    order = request.order
    chain = buyer.purchases.chain
    assert isinstance(order, ConversationOrder)
    with buyer.running(discard_result) as run:
        run.is_in_server = is_in_server
        outcome = await _auction(buyer, run, request, trio.Event() if withdrawn is None else withdrawn)
        if isinstance(outcome, Unsold):
            if outcome.busy_declines:
                raise busy_error(request.model, outcome.busy_declines, buyer.party.wire.clock.unix_ms())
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
            run.recorder.stage("completed", f"received {count} response{'s' * (count != 1)}")


async def _auction(buyer: BuyerService, run: JobRun, request: JobRequest, withdrawn: trio.Event) -> Contract | Unsold:
    async def stop_when_withdrawn() -> None:
        await withdrawn.wait()
        run.job.request_stop()

    async with plain_nursery() as nursery:
        nursery.start_soon(stop_when_withdrawn)
        quote = None
        with run.job.unless_stopped():
            if not buyer.offers(request):  # The nodes' records expire while a model loads or a user thinks.
                await buyer.presence.exchange.survey()
            quote = await buyer.priced(request)
        outcome = Unsold("cancelled") if quote is None else await run.sell(quote)
        nursery.cancel_scope.cancel()
    return outcome
