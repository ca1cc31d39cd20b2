"""Persists the local chain, so that a crash loses no accepted transaction.

The store is a LevelDB where plyvel is installed. Elsewhere it is, or becomes, an SQLite database, and then stays one.

A transaction's record and all accounts that it could write go into one batch, synchronously, before the sender gets
its signature; while `deferring`, several transactions share one batch (`group_commit`). Slot hashes are written without
a sync: the next synced batch carries them, and a slot that a power loss takes away held no transaction. Recent
blockhashes are deliberately not kept: after a restart nothing that was signed before it can land, so nothing can be
replayed.
"""

from __future__ import annotations

import shlex
import struct
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TypeVar

import msgspec
from solders.account import Account
from solders.pubkey import Pubkey

from ...protocol.errors import LocalError
from ...protocol.ports.machine import Journal
from ..journal import JournalInUse, LevelJournal, has_plyvel, unusable_store
from ..locks import FileLock
from ..sqlite_conversion import move_to_sqlite
from ..sqlite_journal import SqliteJournal, has_sqlite
from ..store_format import StoreFormat, records_unchanged
from .history import TransactionRecord

_ACCOUNT = b"a"
_SLOT = b"s"
_TRANSACTION = b"t"
_GENESIS = b"genesis"
_ORIGIN = b"origin"
T = TypeVar("T")
Batch = dict[bytes, bytes | None]  # keys and their new values; None deletes

_HEADER = struct.Struct("<QQ?32s")
CHAIN_FORMAT = StoreFormat("local chain", (records_unchanged, records_unchanged, records_unchanged))
"""The format version of the chain's folder.

It increases with each release that changes the Solana program, so that an older release never installs its program over
contracts that it cannot read. Accounts are converted by transactions when the chain starts. From version 4 on, the
folder may hold an SQLite database.
"""
_LOCK_FILE = "owner.lock"


class ChainStore:
    """Accounts, slots and transactions of one local chain in one directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = _lock_folder(path)
        try:
            self._database = _open_database(path)
        except BaseException:
            self._lock.release()
            raise
        self._pending: Batch = {}
        self.deferring = False
        """Whether transactions wait for `take_pending` instead of being written one by one."""
        self.accepted = 0
        """Transactions stored, or waiting, since this store was opened."""

    @property
    def archive(self) -> Journal:
        """The database, for the records of `retention.py`."""
        return self._database

    def genesis(self) -> bytes | None:
        """Return the genesis hash, or None for a new directory."""
        return self._database.get(_GENESIS)

    def origin(self) -> bytes | None:
        """Return the value by which a private chain tells its own folder from a copy."""
        return self._database.get(_ORIGIN)

    def set_origin(self, origin: bytes) -> None:
        self.write({_ORIGIN: origin})

    def begin(self, genesis: bytes, accounts: Mapping[Pubkey, Account | None]) -> None:
        """Store the genesis hash and the first accounts of a new chain."""
        self.write({_GENESIS: genesis, **_account_records(accounts)})

    def put_transaction(
        self, sequence: int, record: TransactionRecord, accounts: Mapping[Pubkey, Account | None]
    ) -> None:
        """Store an accepted transaction and the accounts after it; on disk when this returns, unless deferring."""
        key = _TRANSACTION + struct.pack(">Q", sequence)
        self._put({key: msgspec.msgpack.encode(record), **_account_records(accounts)})
        self.accepted += 1

    def replace_accounts(self, accounts: Mapping[Pubkey, Account | None], *, backup: bytes) -> None:
        """Replace accounts atomically for a migration, saving each old record under the key prefix `backup`."""
        records = _account_records(accounts)
        self.write({backup + key: self._database.get(key) for key in records} | records)

    def put_slot(self, slot: int, digest: bytes, unix_s: int, expired: int) -> None:
        """Store the hash and time of a finished slot, and forget slot `expired`."""
        batch: Batch = {_SLOT + struct.pack(">Q", slot): digest + struct.pack("<q", unix_s)}
        batch[_SLOT + struct.pack(">Q", max(0, expired))] = None
        self._database.write_batch(batch, sync=False)

    def forget_transaction(self, sequence: int) -> None:
        """Drop the oldest record of a bounded history."""
        key = _TRANSACTION + struct.pack(">Q", sequence)
        if self.deferring:
            self._pending[key] = None
        else:
            self._database.write_batch({key: None}, sync=False)

    def take_pending(self) -> Batch:
        """Remove and return the deferred changes. The caller must pass them to `write`."""
        pending = self._pending
        self._pending = {}
        return pending

    def put_back(self, batch: Batch) -> None:
        """Defer a batch again that could not be written. Changes that were deferred since then take precedence."""
        self._pending = batch | self._pending

    def write(self, batch: Batch) -> None:
        """Write a batch atomically and sync it. This may run in a thread. Raises LocalError if the write fails."""
        self._database.write_batch(batch, sync=True)

    def accounts(self) -> Iterator[tuple[Pubkey, Account]]:
        """Yield all stored accounts with their addresses."""
        for key, value in self._items(_ACCOUNT):
            yield Pubkey.from_bytes(key), self._decode(_decode_account, value)

    def slots(self) -> Iterator[tuple[int, bytes, int]]:
        """Yield (slot, hash, Unix seconds) for each stored slot, oldest first."""
        for key, value in self._items(_SLOT):
            yield int.from_bytes(key, "big"), value[:32], int.from_bytes(value[32:40], "little", signed=True)

    def transactions(self) -> Iterator[tuple[int, TransactionRecord]]:
        """Yield (sequence number, record) for each stored transaction, oldest first."""
        for key, value in self._items(_TRANSACTION):
            yield int.from_bytes(key, "big"), self._decode(_decode_record, value)

    def close(self) -> None:
        """Write any deferred changes, and release the directory."""
        try:
            if self._pending:
                self.write(self.take_pending())
        finally:
            self._database.close()
            self._lock.release()

    def _put(self, batch: Batch) -> None:
        if self.deferring:
            self._pending.update(batch)
        else:
            self.write(batch)

    def _items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key, value in self._database.items(prefix):
            yield key[len(prefix) :], value

    def _decode(self, decode: Callable[[bytes], T], value: bytes) -> T:
        try:
            return decode(value)
        except (struct.error, ValueError, msgspec.DecodeError) as error:
            raise self._damage_error(error) from error

    def _damage_error(self, error: Exception) -> LocalError:
        command = shlex.join(["mv", str(self._path), f"{self._path}.damaged"])
        fix = f"restore it from a backup, or start a new chain: {command}"
        return LocalError(f"{self._path} is damaged: {error}", field="data dir", fix=fix)


def _lock_folder(path: Path) -> FileLock:
    """Make this process the only owner of the chain. SQLite by itself would let a second chain write to it."""
    CHAIN_FORMAT.check(path)
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise unusable_store(path, str(error.strerror)) from error
    lock = FileLock(path / _LOCK_FILE)
    if not lock.acquire():
        raise JournalInUse(path, "end that process, or use another --home")
    return lock


def _open_database(path: Path) -> LevelJournal | SqliteJournal:
    if not has_sqlite(path):
        if has_plyvel():
            return LevelJournal(path, store_format=CHAIN_FORMAT)
        move_to_sqlite(path, CHAIN_FORMAT)
    CHAIN_FORMAT.mark(path)
    return SqliteJournal(path, store_format=CHAIN_FORMAT)


def _account_records(accounts: Mapping[Pubkey, Account | None]) -> Batch:
    return {
        _ACCOUNT + bytes(address): None if account is None else _encode_account(account)
        for address, account in accounts.items()
    }


def _encode_account(account: Account) -> bytes:
    header = _HEADER.pack(account.lamports, account.rent_epoch, account.executable, bytes(account.owner))
    return header + bytes(account.data)


def _decode_account(value: bytes) -> Account:
    lamports, rent_epoch, executable, owner = _HEADER.unpack_from(value)
    return Account(lamports, value[_HEADER.size :], Pubkey.from_bytes(owner), executable, rent_epoch)


def _decode_record(value: bytes) -> TransactionRecord:
    return msgspec.msgpack.decode(value, type=TransactionRecord)
