"""Decides how long the local chain keeps a transaction, and finds it wherever it is kept.

Recent transactions are in memory. Jurors' registrations are frequent and soon worthless, so they have a window of their
own and displace nothing else. When a contract's transaction leaves memory, it moves to an archive on disk, so that its
receipt can be checked for as long as the chain exists.

A local or private chain archives a contract's transactions when they leave memory, indexed by contract alone. Old
chains need no migration, and no query reads more than one contract from disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import merge
from operator import itemgetter

import msgspec
from solders.account import Account
from solders.compute_budget import ID as COMPUTE_BUDGET_PROGRAM
from solders.pubkey import Pubkey
from solders.transaction import VersionedTransaction

from ...protocol.errors import DamagedRecord, DiskFull
from ...protocol.ports.machine import Journal
from ..contracts.instructions import CHECK_IN, CONTRACT_AT
from ..contracts.layout import FIRST_LOCAL_PROGRAM_ID, config_address
from ..legacy.former import FORMER_CONTRACT_AT
from ..limits import CHAIN_HISTORY_MAX, REGISTRATIONS_KEPT
from .history import Entry, TransactionHistory, TransactionRecord

_BY_SIGNATURE = b"kept/"
_BY_CONTRACT = b"kept-of/"
_CONTRACT_POSITIONS = CONTRACT_AT | FORMER_CONTRACT_AT


class RetainedTransactions:
    """All transactions that a chain still has. `read_account` reads the chain's current state."""

    def __init__(self, archive: Journal, read_account: Callable[[bytes], Account | None]) -> None:
        self._archive = archive
        self._read_account = read_account
        self._recent = TransactionHistory(CHAIN_HISTORY_MAX)
        self._registrations = TransactionHistory(REGISTRATIONS_KEPT)
        self._unarchived = TransactionHistory(CHAIN_HISTORY_MAX)  # those that left their window while the disk was full

    def __iter__(self) -> Iterator[TransactionRecord]:
        """Iterate over the transactions in memory, oldest first."""
        return (record for _, record in merge(self._recent, self._registrations, key=itemgetter(0)))

    def add(self, sequence: int, record: TransactionRecord) -> int | None:
        """Add a transaction, and return the sequence number of the one that leaves memory for it, if any.

        The caller deletes that one's stored record afterwards, so a crash in between only archives it twice.
        """
        window = self._registrations if self._is_registration(record) else self._recent
        if (evicted := window.add(sequence, record)) is None:
            return None
        try:
            self._archive_if_needed(*evicted)
        except DiskFull:  # Its stored record stays, so the next start archives it.
            self._unarchived.add(*evicted)
            return None
        return evicted[0]

    def get(self, signature: str) -> TransactionRecord | None:
        entry = self._entry(signature)
        return None if entry is None else entry[1]

    def of_address(self, address: bytes, before: str | None = None) -> list[TransactionRecord]:
        """Return the transactions that mention `address` and precede the signature `before`, newest first.

        An archived transaction is listed only under its contract's address.
        """
        records = dict((*self._recent.of_address(address), *self._registrations.of_address(address)))
        records.update(self._unarchived.of_address(address))
        for _, signature in self._archive.items(_BY_CONTRACT + address):
            if (entry := self._entry(signature.decode())) is not None:
                records[entry[0]] = entry[1]
        sequences = sorted(records, reverse=True)
        if before is not None:
            boundary = self._entry(before)
            sequences = [sequence for sequence in sequences if boundary is not None and sequence < boundary[0]]
        return [records[sequence] for sequence in sequences]

    def _entry(self, signature: str) -> Entry | None:
        if (
            entry := self._recent.get(signature)
            or self._registrations.get(signature)
            or self._unarchived.get(signature)
        ):
            return entry
        if (data := self._archive.get(_BY_SIGNATURE + signature.encode(errors="replace"))) is None:
            return None
        try:
            return msgspec.msgpack.decode(data, type=tuple[int, TransactionRecord])
        except msgspec.DecodeError as error:
            raise DamagedRecord(f"the archived transaction {signature}", error) from None

    def _archive_if_needed(self, sequence: int, record: TransactionRecord) -> None:
        if record.error or not (contracts := self._contracts_of(record)):
            return
        signature = record.signature.encode()
        self._archive.note(_BY_SIGNATURE + signature, msgspec.msgpack.encode((sequence, record)))
        for contract in contracts:
            self._archive.note(_BY_CONTRACT + contract + sequence.to_bytes(8, "big"), signature)

    def _contracts_of(self, record: TransactionRecord) -> set[bytes]:
        contracts = set[bytes]()
        for program, tag, accounts in _calls(record):
            if program == FIRST_LOCAL_PROGRAM_ID:  # It is retired, so all its transactions are few enough to keep.
                contracts.update(accounts)
            elif tag in _CONTRACT_POSITIONS and self._is_contracts_program(program):
                position = _CONTRACT_POSITIONS[tag]
                contracts.update(accounts[position : position + 1])
        return contracts

    def _is_registration(self, record: TransactionRecord) -> bool:
        calls = list(_calls(record))
        return bool(calls) and all(tag == CHECK_IN and self._is_contracts_program(program) for program, tag, _ in calls)

    def _is_contracts_program(self, program: bytes) -> bool:
        """Recognise the program by its settings account, since each private network has its own program address."""
        config = self._read_account(bytes(config_address(Pubkey.from_bytes(program))))
        return program != FIRST_LOCAL_PROGRAM_ID and config is not None and bool(config.data)


def _calls(record: TransactionRecord) -> Iterator[tuple[bytes, int | None, list[bytes]]]:
    """Yield the program, the first data byte and the accounts of each instruction that is not a compute budget."""
    for instruction in VersionedTransaction.from_bytes(record.raw).message.instructions:
        program = record.addresses[instruction.program_id_index]
        if program != bytes(COMPUTE_BUDGET_PROGRAM):
            tag = instruction.data[0] if instruction.data else None
            yield program, tag, [record.addresses[index] for index in instruction.accounts]
