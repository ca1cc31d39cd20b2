"""The instructions that succeeded for one contract, read from the transaction history."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.units import NodeId
from ..limits import CONTRACT_PAGES_MAX, SIGNATURES_PAGE_MAX
from ..runtime.addresses import ED25519_PRECOMPILE
from ..runtime.calls import ProgramCall
from ..runtime.precompile import statements_in
from .past_transaction import PastTransaction, read_transaction, signatures_and_slots
from .rpc import HistoryRpc


def calls_in(past: PastTransaction, program: bytes) -> list[ProgramCall]:
    """None if the transaction failed."""
    calls = []
    signers = tuple[NodeId, ...]()
    for index, one in enumerate(past.instructions if past.error is None else ()):
        if one.program == program and one.data:
            calls.append(ProgramCall(past.signature, index, past.slot, one, signers))
        checked = statements_in(one.data) if one.program == bytes(ED25519_PRECOMPILE) else ()
        signers = tuple(NodeId(statement.signer) for statement in checked)
    return calls


@dataclass(slots=True)
class ContractCalls:
    """Reads a contract's transactions in their order, each once, and no further than it is asked to. Its methods raise
    RemoteError when the server answers nonsense."""

    rpc: HistoryRpc
    program: bytes
    account: bytes
    _calls: list[ProgramCall] = field(default_factory=list)
    _read: set[str] = field(default_factory=set)

    async def first(self) -> ProgramCall | None:
        """The oldest call that the server knows of."""
        for signature in () if self._calls else await self._unread():
            if not await self._take(signature) or self._calls:
                break
        return self._calls[0] if self._calls else None

    async def all(self) -> list[ProgramCall]:
        """Oldest first, up to the first transaction that the server lacks."""
        for signature in await self._unread():
            if not await self._take(signature):
                break
        return list(self._calls)

    async def up_to(self, call: ProgramCall) -> list[ProgramCall] | None:
        """Oldest first, and `call` last. None if the server lacks one of them."""
        for signature in () if call.transaction in self._read else await self._unread():
            if not await self._take(signature) or signature == call.transaction:
                break
        return self._calls[: self._calls.index(call) + 1] if call in self._calls else None

    async def _take(self, signature: str) -> bool:
        past = await read_transaction(self.rpc, signature)
        if past is not None and signature not in self._read:
            self._calls += [one for one in calls_in(past, self.program) if self.account in one.instruction.accounts]
            self._read.add(signature)
        return past is not None

    async def _unread(self) -> list[str]:
        """Oldest first, without those that failed. Empty if there are too many to find the oldest."""
        found = list[str]()
        before = None
        for _ in range(CONTRACT_PAGES_MAX):
            page = await self.rpc.signatures(self.account, limit=SIGNATURES_PAGE_MAX, before=before)
            for (before, _), answer in zip(signatures_and_slots(page), page, strict=True):
                if before in self._read:
                    return found[::-1]
                if answer.get("err") is None:
                    found.append(before)
            if len(page) < SIGNATURES_PAGE_MAX:
                return found[::-1]
        return []
