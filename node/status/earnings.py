"""Brings a key's earnings record up to date from the chain's transaction history.

The history is the only source, so a payment that arrived while the node was down counts like any other. The amounts
are those of `cyxnode wallet history`. Solana's endpoints forget old transactions; then the program's lifetime counter
still tells what work was paid, and the record says that it is incomplete.
"""

from __future__ import annotations

import math
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

import structlog
import trio
from solders.pubkey import Pubkey

from ...ledger.client.past_transaction import PastTransaction, read_transaction, signatures_and_slots
from ...ledger.client.rpc import HistoryRpc
from ...ledger.contracts.layout import purse_address
from ...ledger.limits import SIGNATURES_PAGE_MAX
from ...ledger.wallet.movements import ContractHistory, Movement, movements
from ...protocol.contract.accounts import NO_DIGEST, Contract, Purse
from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.errors import RemoteError
from ...protocol.job_kinds import kind_of_pool
from ...protocol.ports.ledger import Ledger
from ...protocol.units import NodeId, base58
from .limits import FULL_SYNC_INTERVAL_S, HISTORY_LAG_S, SIGNATURE_PAGES_MAX, SYNC_BATCH
from .record import Booking, EarningsRecord, ListedTransaction
from .status import Balances, Earnings, JobRow

T = TypeVar("T")
FIRST_PAGES = (25, 50, 200)  # Most passes find few new transactions, and an idle node finds its 60 renewals.
log = structlog.get_logger()


def now_ms() -> int:
    return time.time_ns() // 1_000_000


async def run_in_thread(call: Callable[..., T], *arguments: object, **keywords: object) -> T:
    """Run `call` in a thread, so that waiting for the disk or another process does not stall the event loop."""
    return await trio.to_thread.run_sync(partial(call, *arguments, **keywords))


@dataclass(slots=True)
class EarningsSync:
    """Copies the transactions of the key `owner` from the chain into its earnings record.

    `ledger` and `rpc` must use the same chain. Methods raise CyxError if the chain or the record fails.
    """

    record: EarningsRecord
    ledger: Ledger
    rpc: HistoryRpc
    owner: NodeId
    _account: int | None = None
    _settled: tuple[float, Purse | None] | None = None  # when a pass last found nothing new, and the account then
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _history: ContractHistory = field(init=False)

    def __post_init__(self) -> None:
        self._history = ContractHistory(self.rpc, self.ledger.program)

    @property
    def is_settled(self) -> bool:
        """Whether the last pass has left nothing for another one."""
        return self._settled is not None and self._settled[0] > -math.inf

    async def account(self) -> int:
        """Return the key's account id in the record, creating the account if necessary."""
        if self._account is None or not self.record.path.exists():
            network = (await self.ledger.config()).genesis, self.ledger.program
            self._account = await run_in_thread(self.record.account, network, self.owner)
            self._settled = None
        return self._account

    async def earnings(self) -> Earnings:
        """Return the earnings recorded so far."""
        return await run_in_thread(self.record.earnings, await self.account())

    async def read_balances(self, purse: Purse | None) -> None:
        wallet = await self.ledger.wallet(self.owner)
        balances = Balances(
            read_at_ms=now_ms(),
            wallet_micro_cyx=wallet.micro_cyx,
            wallet_lamports=wallet.lamports,
            escrow_micro_cyx=purse.balance if purse else 0,
            stake_micro_cyx=purse.stake if purse else 0,
            free_stake_micro_cyx=max(0, purse.free_stake) if purse else 0,
            at_risk_micro_cyx=purse.at_risk if purse else 0,
        )
        paid = purse.done if purse else 0
        await run_in_thread(self.record.update, await self.account(), now_ms(), balances=balances, work_paid=paid)

    async def update(self, full_interval_s: float = FULL_SYNC_INTERVAL_S) -> Purse | None:
        """Record all new transactions and return the escrow account.

        This costs one request while the escrow account is unchanged, except once per `full_interval_s`. If it is
        cancelled, the next call resumes where it stopped.
        """
        async with self._lock:
            account = await self.account()
            purse = await self.ledger.purse(self.owner)
            at_s, last_purse = self._settled or (-math.inf, None)
            if self._settled is not None and last_purse == purse and trio.current_time() < at_s + full_interval_s:
                return purse
            for address in (self._purse_address, self.owner):
                since = await run_in_thread(self.record.cursor, account, address)
                transactions = await self._list_transactions(address, since)
                await run_in_thread(self.record.queue, account, address, transactions, self.ledger.renewal_fees())
            await self.read_balances(purse)
            booked, waiting = await self._book_queued(account)
            if not waiting and purse == await self.ledger.purse(self.owner):
                await run_in_thread(
                    self.record.reconcile, account, purse.balance + purse.stake if purse else 0, now_ms()
                )
            # An endpoint's history may trail its accounts, so every change is followed by one more pass.
            is_routine = at_s > -math.inf
            quiet = (is_routine or not booked) and not waiting and last_purse == purse
            self._settled = trio.current_time() if quiet else -math.inf, purse
            return purse

    @property
    def _purse_address(self) -> bytes:
        return bytes(purse_address(Pubkey.from_bytes(self.ledger.program), self.owner))

    async def _list_transactions(self, address: bytes, since_slot: int) -> list[ListedTransaction]:
        transactions: list[ListedTransaction] = []
        for limit in (*FIRST_PAGES, *[SIGNATURES_PAGE_MAX] * SIGNATURE_PAGES_MAX):
            page = await self.rpc.signatures(address, limit=limit, before=transactions[-1][0] if transactions else None)
            transactions += [
                (*entry, _unix_s(raw.get("blockTime")))
                for entry, raw in zip(signatures_and_slots(page), page, strict=True)
            ]
            if len(page) < limit or transactions[-1][1] < since_slot:
                break
        return transactions

    async def _book_queued(self, account: int) -> tuple[int, int]:
        """Record the queued transactions. Return how many were recorded, and how many are not available yet."""
        booked = waiting = 0
        while batch := await run_in_thread(self.record.queued, account, SYNC_BATCH, waiting):
            bookings = list[Booking]()
            try:
                for signature, _, unix_s in batch:
                    booking = Booking(signature, unix_s)
                    if await self._fill_booking(booking) or time.time() > unix_s + HISTORY_LAG_S:
                        bookings.append(booking)
                    else:
                        waiting += 1
            finally:
                with trio.CancelScope(shield=True):
                    await run_in_thread(self.record.book, account, bookings)
            booked += len(bookings)
        return booked, waiting

    async def _fill_booking(self, booking: Booking) -> bool:
        """Fill in the booking; False if the endpoint lacks a transaction that it needs."""
        transaction = await read_transaction(self._history.cached, booking.signature)
        if transaction is None:
            return False
        config = await self.ledger.config()
        booking.unix_s = booking.unix_s if transaction.unix_s is None else _unix_s(transaction.unix_s)
        booking.add("fee_lamports", transaction.fee if transaction.payer == self.owner else 0)
        try:
            transfers = await movements(self._history, transaction, self.owner, config)
        except (struct.error, ValueError, IndexError, RemoteError) as error:  # an instruction of an older program
            log.info("transaction not understood", tx=booking.signature, cause=str(error))
            return False
        for movement in transfers:
            self._add(booking, transaction, movement)
        return all(movement.known or movement.fine_max for movement in transfers)

    def _add(self, booking: Booking, transaction: PastTransaction, movement: Movement) -> None:
        booking.add("moved", movement.purse + movement.stake)
        booking.add("slashed", movement.lost)
        contract = movement.contract
        gained = max(0, movement.earned)
        if contract is None or contract.requester == self.owner:
            return
        if contract.worker != self.owner:
            booking.add("judging", gained)
            booking.add("fine_max", movement.fine_max)
        else:
            before, after = transaction.lamports.get(self._purse_address, (0, 0))
            booking.amounts["refund_lamports"] = max(0, after - before)
            if movement.price:
                booking.add("inference" if _is_inference(contract) else "work", gained)
                booking.add("shares", movement.price - movement.earned)
            else:
                booking.add("slashed", -gained)  # an upgrade has returned a penalty
        booking.jobs.append(_job_change(contract, self.owner, movement, 1_000 * booking.unix_s))


def _unix_s(block_time: object) -> int:
    """Return a block's Unix time, or the current time if the endpoint does not know it."""
    return block_time if isinstance(block_time, int) and 0 < block_time < 2**33 else int(time.time())


def _is_inference(contract: Contract) -> bool:
    """Return whether a contract is for inference.

    A conversation's contract names the float32 pool like a training job, but has no instalments and is paid without a
    claim.
    """
    if kind_of_pool(contract.terms.pool):
        return False
    is_conversation = not contract.terms.instalment or (contract.paid_units > 0 and contract.result == NO_DIGEST)
    return is_conversation or contract.terms.pool not in PROGRAM_POOLS


def _description(contract: Contract) -> str:
    if kind := kind_of_pool(contract.terms.pool):
        return kind
    return "inference" if _is_inference(contract) else f"job of {contract.terms.units} steps"


def _job_change(contract: Contract, owner: NodeId, movement: Movement, at_ms: int) -> JobRow:
    """Return what one instruction adds to a job's row. Any payment may be the last of a conversation or a juror."""
    is_worker = contract.worker == owner
    is_open = not contract.closed and contract.terms.instalment > 0
    if is_worker and is_open:
        status = "running"
    elif is_worker:
        status = "paid" if contract.paid_units else "not paid"
    elif movement.earned > 0:
        status = "paid"
    else:
        status = "slashed" if movement.lost or movement.fine_max else "not paid"
    return JobRow(
        job_id=base58(contract.job),
        role="worked" if is_worker else "judged",
        what=_description(contract),
        kind=kind_of_pool(contract.terms.pool) or "",
        status=status,
        peer=base58(contract.requester),
        started_at_ms=at_ms,
        ended_at_ms=None if status == "running" else at_ms,
        price_micro_cyx=contract.terms.price,
        earned_micro_cyx=movement.earned if movement.known else None,
        lost_micro_cyx=movement.lost,
        units=contract.terms.units if is_worker else None,
        paid_units=contract.paid_units if is_worker else None,
    )
