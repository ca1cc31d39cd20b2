"""Keeps a response for which the user has set no token limit within the buyer's money.

A contract locks the price of the longest possible response, and a long context can cost more than a wallet holds.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass, field
from statistics import median_low

import trio
from msgspec import structs

from ....client.network.funding import FAUCET_MICRO_CYX
from ....protocol.errors import TransientError
from ....protocol.inference import InferTask, max_billable_tokens
from ....protocol.limits.compute import GENERATED_TOKEN_UNITS, PREDICT_MAX
from ....protocol.limits.trade import UNITS_MAX
from ....scheduler.buyer.service import BuyerService
from .providers import CONVERSATION_S, ModelProviders, tokens_per_s

NO_LIMIT = PREDICT_MAX  # the `num_predict` of a task whose response may fill the context
FUNDS_SHARES = 16  # One response may cost one such share, so that other chats and jobs can still be paid.
FUNDS_TTL_S = 30.0
FUNDS_TIMEOUT_S = 5.0


def within_units(task: InferTask, units: int) -> InferTask:
    """Lower a task's output limit until it costs at most `units` billable tokens, but not below one token."""
    spare_tokens = (units - max_billable_tokens(task)) // GENERATED_TOKEN_UNITS
    return structs.replace(task, num_predict=max(1, task.num_predict + min(0, spare_tokens)))


@dataclass(slots=True)
class OutputLimiter:
    """Derives output limits from a buyer's funds, which it reads from the chain only now and then."""

    _funds_micro_cyx: int = 0
    _expires_at: float = -math.inf
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def limited(
        self, service: BuyerService, providers: ModelProviders, task: InferTask, budget: float = math.inf
    ) -> InferTask:
        """Lower a task's output limit to a share of the funds and of `budget`, which is in micro-CYX.

        It may always use half of an ordinary contract, if `budget` covers that.
        """
        token_price = providers.cost(UNITS_MAX) * GENERATED_TOKEN_UNITS / UNITS_MAX
        tokens = CONVERSATION_S / 2 * median_low(map(tokens_per_s, providers.nodes.values()))
        if tokens < task.num_predict:
            tokens = max(tokens, min(budget, await self._funds(service)) / FUNDS_SHARES / token_price)
        return structs.replace(task, num_predict=max(1, int(min(task.num_predict, tokens, budget / token_price))))

    async def _funds(self, service: BuyerService) -> int:
        """Return the free funds. The last value serves while the chain is off, since open contracts still work."""
        ledger = service.party.ledger
        async with self._lock:
            if trio.current_time() >= self._expires_at:
                with trio.move_on_after(FUNDS_TIMEOUT_S), suppress(TransientError):
                    escrow = await ledger.purse(ledger.signer)
                    wallet = await ledger.wallet(ledger.signer)
                    self._funds_micro_cyx = wallet.micro_cyx + (escrow.balance if escrow else 0)
                self._expires_at = trio.current_time() + FUNDS_TTL_S
        return max(self._funds_micro_cyx, FAUCET_MICRO_CYX if service.funds.faucet else 0)
