"""Signs, sends and confirms a list of instructions, so that it lands at most once.

The same signed bytes are resent for as long as they can land. A new transaction is signed only after the old blockhash
has expired and, after that, a server that has seen the expiry slot reports no status for the old signature. Only then
is it certain that the old transaction never lands, even with several servers behind one URL. Until then, any failure
after sending is reported as TransactionUnknown.

Two identical payments on one blockhash have identical bytes, and the cluster would drop the second as a duplicate. The
second therefore waits for a new blockhash. This works only within one client; across processes, callers add a memo.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import trio
from solders.hash import Hash
from solders.instruction import Instruction
from solders.keypair import Keypair
from solders.message import Message
from solders.transaction import VersionedTransaction

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import ChainRejected, ChainUnreachable, LocalError, RpcRefused, TransactionUnknown
from ..limits import (
    CHAIN_RETRY_MAX_S,
    CONFIRM_POLL_MAX_S,
    CONFIRM_POLL_S,
    CONFIRM_TIMEOUT_S,
    EXPIRY_CHECK_DELAY_S,
    LIMITED_POLL_S,
    LIMITED_RESEND_POLLS,
    RESEND_POLLS,
    SEND_TIMEOUT_S,
    SUBMIT_ATTEMPTS_MAX,
    TRANSACTION_MAX_BYTES,
)
from .compute_budget import LAMPORTS_PER_SIGNATURE as LAMPORTS_PER_SIGNATURE
from .compute_budget import budget_instructions, escalate_price, fee_of, market_price, out_of_units, without_budget
from .rpc import Blockhash, Rpc, RpcBehind, TransactionFault, TransactionStatus


def sign(instructions: Sequence[Instruction], signers: Sequence[Keypair], blockhash: bytes) -> bytes:
    """Return a signed legacy transaction, paid by the first signer. Raises LocalError if it is too large."""
    message = Message.new_with_blockhash(list(instructions), signers[0].pubkey(), Hash(blockhash))
    raw = bytes(VersionedTransaction(message, list(signers)))
    if len(raw) > TRANSACTION_MAX_BYTES:
        raise LocalError(f"needs {len(raw)} bytes of {TRANSACTION_MAX_BYTES}", field="transaction")
    return raw


def signature_of(raw: bytes) -> str:
    """Return a transaction's first signature in base58, which is its id on the chain."""
    return str(VersionedTransaction.from_bytes(raw).signatures[0])


@dataclass(frozen=True, slots=True)
class _SignedTransaction:
    raw: bytes
    signature: str
    blockhash: Blockhash
    budget_count: int  # number of compute budget instructions before the caller's
    fee: int


async def send_and_confirm(
    rpc: Rpc,
    instructions: Sequence[Instruction],
    signers: Sequence[Keypair],
    sent_fees: BoundedDict[str, int] | None = None,
    *,
    with_budget: bool = True,
) -> str:
    """Send a transaction, wait until it is `confirmed`, and return its signature.

    `sent_fees` maps the signatures of earlier transactions to their fees in lamports. The new transaction is guaranteed
    to differ from them, and is added. Without `with_budget`, the first attempt is not simulated and offers no priority
    fee, which saves two calls.

    Raises TransactionFault when it was executed, or simulated, and failed; TransactionUnknown when it may have landed
    or may still land; any other ChainUnreachable only when it is certain that nothing lands.
    """
    deadline = trio.current_time() + SEND_TIMEOUT_S
    misses = 0
    headroom = 1
    while misses < SUBMIT_ATTEMPTS_MAX and trio.current_time() < deadline:
        transaction = await _prepare(rpc, instructions, signers, misses, headroom, with_budget or misses > 0)
        if sent_fees is not None:
            if transaction.signature in sent_fees:
                await trio.sleep(max(CONFIRM_POLL_S, rpc.poll_s))
                continue
            sent_fees[transaction.signature] = transaction.fee
        try:
            if await _Submission(rpc, transaction, deadline).run():
                return transaction.signature
            misses += 1
        except TransactionFault as fault:
            if not (transaction.budget_count and headroom == 1 and out_of_units(fault.error)):
                raise
            headroom = 4  # the accounts have changed since the simulation
    raise ChainUnreachable(f"{misses} blockhashes expired before the transaction landed; nothing was paid")


async def _prepare(
    rpc: Rpc,
    instructions: Sequence[Instruction],
    signers: Sequence[Keypair],
    misses: int,
    headroom: int,
    with_budget: bool,
) -> _SignedTransaction:
    """Sign with a new blockhash, adding as many compute budget instructions as fit into the transaction."""
    blockhash = await rpc.latest_blockhash()
    raw = sign(instructions, signers, blockhash.value)
    budget = await _budget(rpc, instructions, raw, misses, headroom) if with_budget else []
    while budget:
        try:
            raw = sign([*budget, *instructions], signers, blockhash.value)
            break
        except LocalError:  # too large: drop the price first, then the limit
            budget.pop()
    return _SignedTransaction(
        raw, signature_of(raw), blockhash, len(budget), fee_of([*budget, *instructions], len(signers))
    )


async def _budget(
    rpc: Rpc, instructions: Sequence[Instruction], plain: bytes, misses: int, headroom: int
) -> list[Instruction]:
    if not rpc.policy.compute_limit:
        return []
    try:
        simulation = await rpc.simulate(plain)
    except RpcRefused:
        return []
    if simulation.error not in (None, "BlockhashNotFound", "AlreadyProcessed"):
        raise TransactionFault(simulation.error, logs=simulation.logs)
    if simulation.error is not None or not simulation.units:
        return []
    price = escalate_price(await market_price(rpc, instructions), misses)
    return budget_instructions(headroom * simulation.units, price, rpc.policy.priority_fee_max_lamports)


class _Submission:
    """Resends one signed transaction until it is confirmed or has expired. Failed RPC calls are retried."""

    def __init__(self, rpc: Rpc, transaction: _SignedTransaction, deadline: float) -> None:
        self._rpc = rpc
        self._transaction = transaction
        self._deadline = deadline
        self._timeout_scope = trio.CancelScope()
        self._may_land = False  # whether a copy may have been forwarded
        self._refusal: ChainRejected | None = None  # raised only once no earlier copy can land
        self._last_error = ""
        self._silent_endpoint = ""
        self._began_s = trio.current_time()
        self._processed = False  # whether the last poll found a status, so that resending is unnecessary

    async def run(self) -> bool:
        """Return True once the transaction has landed, or False once it cannot. See `send_and_confirm` for errors."""
        retry_s = CONFIRM_POLL_S
        self._extend_timeout()
        with self._timeout_scope:
            while True:
                try:
                    if (has_landed := await self._send_and_poll()) is not None:
                        return has_landed
                    retry_s = CONFIRM_POLL_S
                except ChainUnreachable as error:
                    if isinstance(error, RpcRefused) and not self._may_land:
                        raise
                    self._last_error = str(error)
                    self._silent_endpoint = error.endpoint
                    await trio.sleep(retry_s)
                    retry_s = min(2 * retry_s, CHAIN_RETRY_MAX_S)
        if not self._may_land:
            raise ChainUnreachable(f"{self._last_error}; nothing was sent", endpoint=self._silent_endpoint)
        raise TransactionUnknown(self._transaction.signature, self._last_error or "it was not confirmed in time")

    @property
    def _polls(self) -> int:
        return LIMITED_RESEND_POLLS if self._rpc.poll_s else RESEND_POLLS

    async def _send_and_poll(self) -> bool | None:
        """Send the transaction and poll its status. Returns whether it landed, or None while it still may."""
        rpc = self._rpc
        transaction = self._transaction
        status = await self._poll_status(self._polls if self._processed else await self._send())
        self._processed = status is not None
        if status is None:
            is_young = rpc.poll_s and trio.current_time() - self._began_s < EXPIRY_CHECK_DELAY_S
            expiry_slot = None if is_young else await rpc.blockhash_expired(transaction.blockhash)
            if expiry_slot is None:
                self._extend_timeout()
                return None
            status = await rpc.status(
                transaction.signature, since_slot=expiry_slot, signed_slot=transaction.blockhash.slot
            )
            if status is None:
                if self._refusal is not None:
                    raise self._refusal
                return False
        self._extend_timeout()
        if not status.confirmed:
            return None
        if status.error is not None:
            raise TransactionFault(without_budget(status.error, transaction.budget_count))
        return True

    async def _send(self) -> int:
        """Send the transaction to the endpoint, and return how many times to poll its status."""
        was_sent = self._may_land
        self._may_land = True
        try:
            await self._rpc.send(self._transaction.raw, since_slot=self._transaction.blockhash.slot)
        except ChainUnreachable as error:
            if isinstance(error, RpcBehind | RpcRefused):
                self._may_land = was_sent
            if not was_sent:
                raise
            self._last_error = str(error)  # an earlier copy may have landed, so poll anyway
        except TransactionFault as fault:
            if fault.error == "BlockhashNotFound":
                return 1
            if fault.error != "AlreadyProcessed":
                self._refusal = TransactionFault(
                    without_budget(fault.error, self._transaction.budget_count), logs=fault.logs
                )
                if not was_sent:
                    raise self._refusal from fault
        except ChainRejected as refusal:  # not a preflight failure, so it may still have been forwarded
            self._refusal = refusal
            self._last_error = str(refusal)
        return self._polls

    async def _poll_status(self, polls: int) -> TransactionStatus | None:
        """Poll up to `polls` times until the transaction is confirmed, and return its last status."""
        pause_s = CONFIRM_POLL_S
        status = None
        if self._rpc.poll_s:
            await trio.sleep(LIMITED_POLL_S)  # nothing confirms sooner; the client paces later polls
        for _ in range(polls):
            status = await self._rpc.status(self._transaction.signature)
            if status is not None and status.confirmed:
                break
            await trio.sleep(pause_s)
            pause_s = min(1.25 * pause_s, CONFIRM_POLL_MAX_S)
        return status

    def _extend_timeout(self) -> None:
        self._timeout_scope.deadline = min(self._deadline, trio.current_time() + CONFIRM_TIMEOUT_S)
