"""The instructions that succeeded for one contract, read from the transaction history."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.contract.accounts import Contract, Payment
from ...protocol.units import NodeId
from ..contracts.instructions import ACCEPT, CLAIM, JUDGE
from ..limits import CONTRACT_PAGES_MAX, SIGNATURES_PAGE_MAX
from ..runtime.addresses import ED25519_PRECOMPILE
from ..runtime.calls import ProgramCall
from ..runtime.precompile import statements_in
from .past_transaction import PastTransaction, read_transaction, signatures_and_slots
from .rpc import HistoryRpc

PAYMENT_SEARCH_MAX = 16  # How many of a contract's newest transactions are searched for its last payment.


def calls_in(transaction: PastTransaction, program: bytes) -> list[ProgramCall]:
    """Return a transaction's calls to `program`, or an empty list if the transaction failed."""
    calls = []
    signers = tuple[NodeId, ...]()
    for index, instruction in enumerate(transaction.instructions if transaction.error is None else ()):
        if instruction.program == program and instruction.data:
            calls.append(ProgramCall(transaction.signature, index, transaction.slot, instruction, signers))
        statements = statements_in(instruction.data) if instruction.program == bytes(ED25519_PRECOMPILE) else ()
        signers = tuple(NodeId(statement.signer) for statement in statements)
    return calls


@dataclass(slots=True)
class ContractCalls:
    """Reads a contract's transactions lazily, oldest first, and caches them.

    Its methods raise RemoteError if the server's response is malformed.
    """

    rpc: HistoryRpc
    program: bytes
    account: bytes
    _calls: list[ProgramCall] = field(default_factory=list)
    _loaded_signatures: set[str] = field(default_factory=set)

    async def first(self) -> ProgramCall | None:
        """Return the oldest call that the server has, or None."""
        for signature in () if self._calls else await self._unread():
            if not await self._load(signature) or self._calls:
                break
        return self._calls[0] if self._calls else None

    async def all(self) -> list[ProgramCall]:
        """Return the calls, oldest first, stopping at the first transaction that the server lacks."""
        for signature in await self._unread():
            if not await self._load(signature):
                break
        return list(self._calls)

    async def up_to(self, call: ProgramCall) -> list[ProgramCall] | None:
        """Return the calls up to and including `call`, oldest first, or None if the server lacks any of them."""
        for signature in () if call.transaction in self._loaded_signatures else await self._unread():
            if not await self._load(signature) or signature == call.transaction:
                break
        return self._calls[: self._calls.index(call) + 1] if call in self._calls else None

    async def last_payment(self, contract: Contract) -> Payment | None:
        """Find a contract's last payment. The account gives its slot, unless the contract is a conversation."""
        tags = (ACCEPT, JUDGE if contract.terms.min_jury else CLAIM)
        for signature, slot in signatures_and_slots(await self.rpc.signatures(self.account, limit=PAYMENT_SEARCH_MAX)):
            if contract.paid_slot in (0, slot) and (transaction := await read_transaction(self.rpc, signature)):
                calls = calls_in(transaction, self.program)
                if any(call.tag in tags and self.account in call.instruction.accounts for call in calls):
                    return Payment(signature, transaction.slot, transaction.unix_s)
        return None

    async def _load(self, signature: str) -> bool:
        transaction = await read_transaction(self.rpc, signature)
        if transaction is not None and signature not in self._loaded_signatures:
            self._calls += [
                call for call in calls_in(transaction, self.program) if self.account in call.instruction.accounts
            ]
            self._loaded_signatures.add(signature)
        return transaction is not None

    async def _unread(self) -> list[str]:
        """Return the signatures of unread successful transactions, oldest first.

        The list is empty if the history is too long to page back to its start.
        """
        signatures = list[str]()
        before = None
        for _ in range(CONTRACT_PAGES_MAX):
            page = await self.rpc.signatures(self.account, limit=SIGNATURES_PAGE_MAX, before=before)
            for (before, _), entry in zip(signatures_and_slots(page), page, strict=True):
                if before in self._loaded_signatures:
                    return signatures[::-1]
                if entry.get("err") is None:
                    signatures.append(before)
            if len(page) < SIGNATURES_PAGE_MAX:
                return signatures[::-1]
        return []
