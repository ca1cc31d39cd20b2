"""Turns an award into a contract on the chain."""

from __future__ import annotations

from contextlib import suppress

import structlog
import trio

from ....protocol.contract.accounts import Contract
from ....protocol.contract.instructions import Start
from ....protocol.errors import (
    ChainRejected,
    TransientError,
)
from ....protocol.evidence.ranking import (
    AwardAudit,
)
from ....protocol.limits.trade import (
    CHAIN_REREAD_S,
    START_RESEND_S,
    VOID_SLOTS,
)
from ....protocol.messages.deal import Started
from ....protocol.messages.trade import Reason
from ....protocol.units import base58
from ...wire.party import Party
from ...wire.protocols import STARTED
from ...wire.supervision import supervised
from ..bidding.quoting import Unfit

log = structlog.get_logger()


async def start_contract(party: Party, award: AwardAudit) -> Contract:
    """Start the contract on the chain and return it.

    The RPC response may be late or lost, so success is determined by reading the contract.
    """
    job = award.job
    transaction = ""
    start = Start(award.requester, award.terms, award.award.signature)
    try:
        transaction = await party.ledger.submit(start)
    except ChainRejected as error:
        raise Unfit(Reason.CHAIN, f"the chain rejected the start transaction: {error}") from None
    except TransientError as error:
        log.warning("start unconfirmed", job=base58(job), cause=str(error))
    # Notify the buyer, so that it reads the chain now instead of at its next poll.
    notification = party.wire.seal(Started(job=job, transaction=transaction))
    party.nursery.start_soon(supervised, job, party.wire.deliver, award.requester, STARTED, notification)
    is_void = False
    resend_at_s = trio.current_time() + START_RESEND_S
    while True:
        with suppress(TransientError):
            contract = await party.ledger.contract(job)
            if contract is not None and contract.worker == party.me:
                log.info("started", job=base58(job), peer=base58(award.requester), tx=transaction)
                return contract
            if contract is not None:
                raise Unfit(Reason.CHAIN, "another worker has started the job")
            if is_void:  # The award had expired even before this read.
                raise Unfit(Reason.CHAIN, "the start transaction was never confirmed")
            is_void = await party.ledger.slot() > award.terms.last_slot + VOID_SLOTS
            if not is_void and trio.current_time() >= resend_at_s:  # A queued job's award is valid for many hours.
                resend_at_s = trio.current_time() + START_RESEND_S
                try:
                    transaction = await party.ledger.submit(start)
                except ChainRejected:
                    is_void = True
        await trio.sleep(CHAIN_REREAD_S / 4)
