"""Sign, send, confirm: one instruction list becomes at most one transaction that lands.

The same signed bytes are sent again for as long as they can land. New bytes are signed only when the old blockhash
has expired *and* the old signature has no status, asked in this order and of a server that has seen the slot of the
expiry: only then is it certain that they never land, also when several servers stand behind one URL.

Until then, no error says that the transaction failed: once it may have left, every failure is TransactionUnknown.

Who pays the same twice on one blockhash signs the same bytes, and the cluster takes the second for the first. So the
second waits for the next blockhash.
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
    EXPIRY_ASKED_AFTER_S,
    LIMITED_POLL_S,
    LIMITED_RESEND_POLLS,
    RESEND_POLLS,
    SEND_TIMEOUT_S,
    SUBMIT_ATTEMPTS_MAX,
    TRANSACTION_MAX_BYTES,
)
from .compute_budget import LAMPORTS_PER_SIGNATURE as LAMPORTS_PER_SIGNATURE
from .compute_budget import fee_of, going_price, out_of_units, priced, raised, without_budget
from .rpc import Blockhash, Rpc, RpcBehind, TransactionFault, TransactionStatus


def sign(instructions: Sequence[Instruction], signers: Sequence[Keypair], blockhash: bytes) -> bytes:
    """A signed legacy transaction, paid by the first signer. LocalError when it exceeds TRANSACTION_MAX_BYTES."""
    message = Message.new_with_blockhash(list(instructions), signers[0].pubkey(), Hash(blockhash))
    raw = bytes(VersionedTransaction(message, list(signers)))
    if len(raw) > TRANSACTION_MAX_BYTES:
        raise LocalError(f"needs {len(raw)} bytes of {TRANSACTION_MAX_BYTES}", field="transaction")
    return raw


def signature_of(raw: bytes) -> str:
    """The first signature of a signed transaction, base58: its name on the chain."""
    return str(VersionedTransaction.from_bytes(raw).signatures[0])


@dataclass(frozen=True, slots=True)
class _Signed:
    raw: bytes
    signature: str
    blockhash: Blockhash
    budgeted: int  # instructions of the compute budget, which stand before the wished ones
    fee: int


async def send_and_confirm(
    rpc: Rpc,
    instructions: Sequence[Instruction],
    signers: Sequence[Keypair],
    before: BoundedDict[str, int] | None = None,
) -> str:
    """Land one transaction at `confirmed`; returns its signature. It is another one than those `before`, and joins
    them with its fee in lamports.

    Raises TransactionFault when it was executed, or simulated, and failed; TransactionUnknown when it may have landed
    or may still land; any other ChainUnreachable only when it is certain that nothing lands.
    """
    deadline = trio.current_time() + SEND_TIMEOUT_S
    misses = 0
    headroom = 1
    while misses < SUBMIT_ATTEMPTS_MAX and trio.current_time() < deadline:
        signed = await _prepare(rpc, instructions, signers, misses, headroom)
        if before is not None:
            if signed.signature in before:
                await trio.sleep(max(CONFIRM_POLL_S, rpc.poll_s))
                continue
            before[signed.signature] = signed.fee
        try:
            if await _Landing(rpc, signed, deadline).run():
                return signed.signature
            misses += 1
        except TransactionFault as fault:
            if not (signed.budgeted and headroom == 1 and out_of_units(fault.error)):
                raise
            headroom = 4  # the accounts have changed since the simulation
    raise ChainUnreachable(f"{misses} blockhashes expired before the transaction landed; nothing was paid")


async def _prepare(
    rpc: Rpc, instructions: Sequence[Instruction], signers: Sequence[Keypair], misses: int, headroom: int
) -> _Signed:
    """Sign on a new blockhash, with as much of the compute budget as there is room for."""
    blockhash = await rpc.latest_blockhash()
    raw = sign(instructions, signers, blockhash.value)
    budget = await _budget(rpc, instructions, raw, misses, headroom)
    while budget:
        try:
            raw = sign([*budget, *instructions], signers, blockhash.value)
            break
        except LocalError:  # a large settlement goes without the price, or without the limit too
            budget.pop()
    return _Signed(raw, signature_of(raw), blockhash, len(budget), fee_of([*budget, *instructions], len(signers)))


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
    price = raised(await going_price(rpc, instructions), misses)
    return priced(headroom * simulation.units, price, rpc.policy.priority_fee_max_lamports)


class _Landing:
    """Sends the same bytes until they are confirmed or can never be. Lost answers are asked for again."""

    def __init__(self, rpc: Rpc, signed: _Signed, deadline: float) -> None:
        self._rpc = rpc
        self._signed = signed
        self._deadline = deadline
        self._patience = trio.CancelScope()
        self._may_land = False  # whether a copy may have been forwarded
        self._refusal: ChainRejected | None = None  # counts only once no earlier copy can land
        self._trouble = ""
        self._began_s = trio.current_time()
        self._processed = False  # at the last look, so it need not be offered again

    async def run(self) -> bool:
        """Whether it has landed; False when it never can. Raises as `send_and_confirm`."""
        retry_s = CONFIRM_POLL_S
        self._answered()
        with self._patience:
            while True:
                try:
                    if (landed := await self._round()) is not None:
                        return landed
                    retry_s = CONFIRM_POLL_S
                except ChainUnreachable as error:
                    if isinstance(error, RpcRefused) and not self._may_land:
                        raise
                    self._trouble = str(error)
                    await trio.sleep(retry_s)
                    retry_s = min(2 * retry_s, CHAIN_RETRY_MAX_S)
        if not self._may_land:
            raise ChainUnreachable(f"{self._trouble}; nothing was sent")
        raise TransactionUnknown(self._signed.signature, self._trouble or "it was not confirmed in time")

    @property
    def _polls(self) -> int:
        return LIMITED_RESEND_POLLS if self._rpc.poll_s else RESEND_POLLS

    async def _round(self) -> bool | None:
        """Offer it and watch for a while. None while it may still land."""
        rpc = self._rpc
        signed = self._signed
        status = await self._watch(self._polls if self._processed else await self._offer())
        self._processed = status is not None
        if status is None:
            is_young = rpc.poll_s and trio.current_time() - self._began_s < EXPIRY_ASKED_AFTER_S
            expired = None if is_young else await rpc.blockhash_expired(signed.blockhash)
            if expired is None:
                self._answered()
                return None
            status = await rpc.status(signed.signature, since_slot=expired, signed_slot=signed.blockhash.slot)
            if status is None:
                if self._refusal is not None:
                    raise self._refusal
                return False
        self._answered()
        if not status.confirmed:
            return None
        if status.error is not None:
            raise TransactionFault(without_budget(status.error, signed.budgeted))
        return True

    async def _offer(self) -> int:
        """Hand it to the endpoint; returns how often to look for its status then."""
        earlier = self._may_land
        self._may_land = True
        try:
            await self._rpc.send(self._signed.raw, since_slot=self._signed.blockhash.slot)
        except ChainUnreachable as error:
            if isinstance(error, RpcBehind | RpcRefused):
                self._may_land = earlier
            if not earlier:
                raise
            self._trouble = str(error)  # an earlier copy may have landed, so look all the same
        except TransactionFault as fault:
            if fault.error == "BlockhashNotFound":
                return 1
            if fault.error != "AlreadyProcessed":
                self._refusal = TransactionFault(without_budget(fault.error, self._signed.budgeted), logs=fault.logs)
                if not earlier:
                    raise self._refusal from fault
        except ChainRejected as refusal:  # no failed preflight, so it does not prove that nothing was forwarded
            self._refusal, self._trouble = refusal, str(refusal)
        return self._polls

    async def _watch(self, polls: int) -> TransactionStatus | None:
        """The status after `polls` looks, or as soon as it is confirmed."""
        pause_s = CONFIRM_POLL_S
        status = None
        if self._rpc.poll_s:
            await trio.sleep(LIMITED_POLL_S)  # nothing is confirmed sooner, and the rpc paces the other looks
        for _ in range(polls):
            status = await self._rpc.status(self._signed.signature)
            if status is not None and status.confirmed:
                break
            await trio.sleep(pause_s)
            pause_s = min(1.25 * pause_s, CONFIRM_POLL_MAX_S)
        return status

    def _answered(self) -> None:
        self._patience.deadline = min(self._deadline, trio.current_time() + CONFIRM_TIMEOUT_S)
