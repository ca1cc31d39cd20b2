"""Keeps enough in a buyer's escrow account for its sales, and applies a job's limits to its next contract.

Several orders of one buyer may be for sale at a time. Each takes its price and its contract's rent out of the purse
when its worker starts, so what all of them will take has to be there.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace

import trio

from ...protocol.errors import CyxError, LocalError, NotFinalYet, TransientError
from ...protocol.limits.job import ACCOUNTED_WITHIN_S, CONTRACT_LAMPORTS
from ...protocol.ports.ledger import Faucet, Ledger
from ...protocol.ports.programs import FundsReservation, Programs, SingleProgram
from ...protocol.units import MicroCyx
from ..contract.funding import fill_purse
from .bookkeeper import Bookkeeper
from .quote import Quote
from .recorder import JobRecorder
from .request import JobResult
from .spending import exhausted, likely_price


@dataclass(slots=True)
class Funds:
    ledger: Ledger
    books: Bookkeeper
    programs: Programs = field(default_factory=SingleProgram)
    faucet: Faucet | None = None
    _for_sale: dict[int, int] = field(default_factory=dict)  # what each order may cost, by its number
    _filling: trio.Lock = field(default_factory=trio.Lock)

    async def cover(self, number: int, quote: Quote) -> str:
        """Have enough in our purse for one more contract beside those that are for sale; returns the transaction, or
        nothing if there was enough. LocalError when the wallet does not have it."""
        async with self._filling:
            self._for_sale[number] = quote.cost_limit
            try:
                total = self._reserve()
                balance = total.micro_cyx
                rent = total.sales * CONTRACT_LAMPORTS
                transaction = await fill_purse(
                    self.ledger, "budget", "budget and fees can total", balance=balance, rent=rent, faucet=self.faucet
                )
            except BaseException:
                self.release(number)
                raise
            if transaction:
                self.books.sent(number, transaction)
            return transaction

    async def afford(self, record: JobRecorder, rest: Quote) -> Quote:
        """`rest` with the highest price that the job's limits leave for its next contract. LocalError when nothing is
        left."""
        told = record.told
        with suppress(TransientError):  # what is not known to have ended counts in full
            await self.books.update(told.number)
        told.read_costs()
        account = told.account
        limits = told.limits
        allowance = account.allowance(limits, rest.fee)
        likely = likely_price(rest, account)
        if not allowance.price:
            raise exhausted(account, limits, allowance, likely)
        if allowance.price < likely:  # a cheap node may still take it
            record.trouble(str(exhausted(account, limits, allowance, likely)))
        highest = min(allowance.price, rest.price_limit) if rest.default_budget else allowance.price
        return replace(rest, price_limit=MicroCyx(max(1, highest)), cost_left=allowance.cost)

    async def accounted(self, record: JobRecorder, result: JobResult) -> JobResult:
        """`result` with the job's money as the chain has it now, once that is as final as the user asks."""
        with trio.move_on_after(ACCOUNTED_WITHIN_S):
            try:
                await self.books.update(record.told.number)
            except CyxError as error:
                record.trouble(f"could not refresh the cost, so it is the last value read from the chain: {error}")
        try:
            await self.ledger.finalized(lambda: record.stage("not final yet", "its transactions are confirmed"))
        except NotFinalYet as error:
            record.trouble(str(error))
        record.told.read_costs()
        return replace(result, money=record.told.account.money)

    def release(self, number: int) -> None:
        """The order is for sale no more: its contract has the money, or nobody wanted it."""
        if self._for_sale.pop(number, None) is not None:
            with suppress(LocalError):  # other programs then deposit more than they need
                self._reserve()

    def _reserve(self) -> FundsReservation:
        """Tell the wallet's other programs what this one needs. Returns what all of them need."""
        own = FundsReservation(sum(self._for_sale.values()), len(self._for_sale))
        return self.programs.reserve(own)
