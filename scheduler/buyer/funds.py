"""Keeps a buyer's escrow account funded, and applies a job's spending limits to its next contract.

A buyer can run several auctions at once. Each contract takes its price and rent from the escrow account when it starts,
so the account must cover all of them together.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace

import trio

from ...protocol.errors import CyxError, LocalError, NotFinalYet, TransientError
from ...protocol.limits.job import ACCOUNTING_TIMEOUT_S, CONTRACT_LAMPORTS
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
    """Reserves and deposits the funds for a buyer's open auctions."""

    ledger: Ledger
    bookkeeper: Bookkeeper
    programs: Programs = field(default_factory=SingleProgram)
    faucet: Faucet | None = None
    _for_sale: dict[int, int] = field(default_factory=dict)  # The reserved amount, by job number.
    _deposit_lock: trio.Lock = field(default_factory=trio.Lock)

    async def cover(self, number: int, quote: Quote) -> str:
        """Reserve funds for one more auction, depositing from the wallet if necessary.

        Returns the deposit's transaction, or an empty string if none was needed. Raises LocalError if the wallet has
        too little.
        """
        async with self._deposit_lock:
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
                self.bookkeeper.sent(number, transaction)
            return transaction

    async def open_escrow(self) -> None:
        """Make the escrow balance positive. On an open network, nodes prepare models only for such buyers."""
        async with self._deposit_lock:
            prefix = "an escrow account needs"
            await fill_purse(self.ledger, "budget", prefix, balance=1, rent=CONTRACT_LAMPORTS, faucet=self.faucet)

    async def afford(self, recorder: JobRecorder, rest: Quote) -> Quote:
        """Return `rest` with the highest price that the job's limits still allow.

        Raise LocalError if they allow none.
        """
        job_log = recorder.job_log
        with suppress(TransientError):  # If the chain is unreachable, open contracts count at their full price.
            await self.bookkeeper.update(job_log.number)
        job_log.read_costs()
        account = job_log.account
        limits = job_log.limits
        allowance = account.allowance(limits, rest.fee)
        expected_price = likely_price(rest, account)
        if not allowance.price:
            raise exhausted(account, limits, allowance, expected_price)
        if allowance.price < expected_price:  # a cheap node may still take it
            recorder.warn(str(exhausted(account, limits, allowance, expected_price)))
        price_limit = min(allowance.price, rest.price_limit) if rest.default_budget else allowance.price
        return replace(rest, price_limit=MicroCyx(max(1, price_limit)), cost_left=allowance.cost)

    async def accounted(self, recorder: JobRecorder, result: JobResult) -> JobResult:
        """Return `result` with the job's current costs, after waiting for the finality that the user configured."""
        with trio.move_on_after(ACCOUNTING_TIMEOUT_S):
            try:
                await self.bookkeeper.update(recorder.job_log.number)
            except CyxError as error:
                recorder.warn(f"could not refresh the cost, so it is the last value read from the chain: {error}")
        try:
            await self.ledger.finalized(lambda: recorder.stage("not final yet", "its transactions are confirmed"))
        except NotFinalYet as error:
            recorder.warn(str(error))
        recorder.job_log.read_costs()
        return replace(result, money=recorder.job_log.account.money, verification=recorder.job_log.verification)

    def release(self, number: int) -> None:
        """Release a job's reservation, because its contract has started or its auction has failed."""
        if self._for_sale.pop(number, None) is not None:
            with suppress(LocalError):  # At worst, other processes deposit more than they need.
                self._reserve()

    def _reserve(self) -> FundsReservation:
        """Publish this process's reservation, and return the total of all processes that share the wallet."""
        reservation = FundsReservation(sum(self._for_sale.values()), len(self._for_sale))
        return self.programs.reserve(reservation)
