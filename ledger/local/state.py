"""What the RPC methods read: the cluster as it is now, or as it was at an earlier slot."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from solders.account import Account
from solders.pubkey import Pubkey
from solders.transaction_metadata import SimulatedTransactionInfo

from ..client.policy import Level
from ..client.transaction import TransactionRefused
from .history import TransactionRecord


class ChainState(Protocol):
    """The part of `LocalChain` that depends on the slot. The methods are documented there."""

    after_transaction: Callable[[TransactionRecord], None]
    after_slot: Callable[[], None]
    slot: int

    def finality(self, slot: int) -> tuple[Level, int | None]: ...

    def latest_blockhash(self) -> tuple[bytes, int]: ...

    def is_blockhash_valid(self, blockhash: bytes) -> bool: ...

    def account(self, address: bytes) -> Account | None: ...

    def program_accounts(self, program: bytes) -> list[tuple[Pubkey, Account]]: ...

    def simulate(
        self, raw: bytes, *, verify: bool = True, check_blockhash: bool = True
    ) -> SimulatedTransactionInfo | TransactionRefused: ...

    def transaction(self, signature: str) -> TransactionRecord | None: ...

    def transactions_of(self, address: bytes, *, before: str | None = None) -> list[TransactionRecord]: ...
