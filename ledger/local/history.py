"""The local chain's bounded transaction history, indexed by signature and by address."""

from __future__ import annotations

import json
from collections import OrderedDict, deque
from collections.abc import Iterator

import msgspec
from solders.pubkey import Pubkey
from solders.transaction import VersionedTransaction
from solders.transaction_metadata import FailedTransactionMetadata, TransactionMetadata

from ..limits import CHAIN_HISTORY_MAX, SIGNATURES_PAGE_MAX


class TokenBalance(msgspec.Struct, frozen=True, array_like=True):
    """The balance of a token account. `index` is its position among the transaction's accounts."""

    index: int
    mint: bytes
    owner: bytes
    amount: int


class TransactionRecord(msgspec.Struct, frozen=True, array_like=True):
    """An executed transaction. `error` is Solana's error as JSON text, empty when it succeeded."""

    signature: str
    slot: int
    unix_s: int
    error: str
    fee: int
    units: int
    raw: bytes
    logs: list[str]
    addresses: list[bytes]
    lamports_before: list[int]
    lamports_after: list[int]
    tokens_before: list[TokenBalance]
    tokens_after: list[TokenBalance]
    index: int = 0  # position among the transactions of its slot


Balances = list[tuple[int, TokenBalance | None]]
"""The lamports of each account of a transaction, with its token balance if it is a token account."""


def record_of(
    raw: bytes,
    transaction: VersionedTransaction,
    result: TransactionMetadata | FailedTransactionMetadata,
    addresses: list[Pubkey],
    before: Balances,
    after: Balances,
    *,
    slot: int,
    unix_s: int,
    index: int,
) -> TransactionRecord:
    """Build the history record of an executed transaction."""
    has_failed = isinstance(result, FailedTransactionMetadata)
    meta = result.meta() if isinstance(result, FailedTransactionMetadata) else result
    return TransactionRecord(
        signature=str(transaction.signatures[0]),
        slot=slot,
        unix_s=unix_s,
        error=json.dumps(json.loads(result.to_json())["err"]) if has_failed else "",
        fee=meta.fee(),
        units=meta.compute_units_consumed(),
        raw=raw,
        logs=meta.logs(),
        addresses=[bytes(address) for address in addresses],
        lamports_before=[lamports for lamports, _ in before],
        lamports_after=[lamports for lamports, _ in after],
        tokens_before=[token for _, token in before if token],
        tokens_after=[token for _, token in after if token],
        index=index,
    )


class TransactionHistory:
    """The last CHAIN_HISTORY_MAX transactions."""

    def __init__(self, capacity: int = CHAIN_HISTORY_MAX) -> None:
        self._capacity = capacity
        self._records: OrderedDict[str, tuple[int, TransactionRecord]] = OrderedDict()
        self._by_address: dict[bytes, deque[str]] = {}

    def __len__(self) -> int:
        return len(self._records)

    def __iter__(self) -> Iterator[TransactionRecord]:
        """Iterate over all records, oldest first."""
        return (record for _, record in self._records.values())

    def add(self, sequence: int, record: TransactionRecord) -> int | None:
        """Add a transaction, and return the sequence number of the one that it evicts, if any."""
        self._records[record.signature] = (sequence, record)
        for address in set(record.addresses):
            self._by_address.setdefault(address, deque(maxlen=SIGNATURES_PAGE_MAX)).append(record.signature)
        if len(self._records) <= self._capacity:
            return None
        _, (evicted_sequence, evicted_record) = self._records.popitem(last=False)
        for address in set(evicted_record.addresses):
            self._forget(address, evicted_record.signature)
        return evicted_sequence

    def get(self, signature: str) -> TransactionRecord | None:
        """Return the record with this base58 signature, or None."""
        entry = self._records.get(signature)
        return entry[1] if entry else None

    def sequence_of(self, signature: str) -> int | None:
        """Return a transaction's sequence number, or None if it is not in the history."""
        entry = self._records.get(signature)
        return entry[0] if entry else None

    def of_address(self, address: bytes) -> Iterator[TransactionRecord]:
        """Yield up to SIGNATURES_PAGE_MAX transactions that mention `address`, newest first."""
        for signature in reversed(self._by_address.get(address, ())):
            yield self._records[signature][1]

    def _forget(self, address: bytes, signature: str) -> None:
        signatures = self._by_address[address]
        if signatures and signatures[0] == signature:
            signatures.popleft()
        if not signatures:
            del self._by_address[address]
