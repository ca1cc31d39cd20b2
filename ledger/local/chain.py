"""The local chain: the real Solana runtime (LiteSVM), with slots, blockhashes, history and persistence added.

LiteSVM has a single blockhash, no slots and no transaction size limit. `LocalChain` adds what clients rely on:

- Slots, which the owner ends by calling `advance`, normally every 400 ms.
- One blockhash per slot, of which the last BLOCKHASHES_MAX are valid. As on Solana, a message that has landed is
  refused as AlreadyProcessed while its blockhash is valid.
- The SlotHashes sysvar. A slot's hash is drawn when the slot ends, so it cannot be predicted during the slot.
- The limit of 1232 bytes per transaction.

Everything is synchronous, and entropy and time are arguments.
"""

from __future__ import annotations

import json
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Protocol

import structlog
from solders.account import Account
from solders.clock import Clock
from solders.hash import Hash
from solders.keypair import Keypair
from solders.litesvm import LiteSVM
from solders.message import to_bytes_versioned
from solders.pubkey import Pubkey
from solders.transaction import VersionedTransaction
from solders.transaction_metadata import FailedTransactionMetadata, SimulatedTransactionInfo

from ...protocol.errors import LocalError
from ...protocol.limits.shared import CLOCK_SKEW_MS, SLOT_HASHES_MAX
from ..client.policy import Level
from ..client.transaction import TransactionRefused, parse_transaction, transaction_addresses
from ..journal import MemoryJournal
from ..limits import BLOCKHASHES_MAX, TRANSACTION_MAX_BYTES
from ..runtime.addresses import SYSTEM_PROGRAM, TOKEN_PROGRAM, local_keypair
from ..runtime.token import read_token_account
from .history import Balances, TokenBalance, TransactionRecord, record_of
from .retention import RetainedTransactions
from .store import ChainStore

LOCAL_SLOT_MS = 400
SLOTS_PER_EPOCH = 432_000
FAUCET_LAMPORTS = 500_000_000 * 10**9
VERSION_1_MAX_BYTES = 4096
_RENT_EXEMPT_EPOCH = 2**64 - 1
_ABSENT = Account(0, b"", SYSTEM_PROGRAM, False, 0)
_log = structlog.get_logger()


class ChainObserver(Protocol):
    """Follows every change of a cluster, synchronously."""

    def before_transaction(self, writable: Sequence[Pubkey]) -> None:
        """Handle a transaction that is about to execute and may write these accounts."""

    def after_transaction(self, record: TransactionRecord) -> None:
        """Handle a transaction that has just been executed."""

    def after_slot(self) -> None:
        """Handle the start of a new slot."""


class LocalChain:
    """An in-process chain. `entropy(n)` returns n random bytes. With a `path`, the state persists there."""

    def __init__(
        self,
        entropy: Callable[[int], bytes],
        *,
        now_unix_s: int,
        path: Path | None = None,
        faucet: Keypair | None = None,
    ) -> None:
        """Create or load a chain.

        `faucet` holds all SOL of a new chain. Its default is a well-known key, which is safe only on loopback.
        """
        self._entropy = entropy
        self._runtime = LiteSVM().with_mainnet_features().with_blockhash_check(False).with_transaction_history(0)
        self._unwritten_clock: Clock | None = None
        self.store = ChainStore(path) if path is not None else None
        self._history = RetainedTransactions(self.store.archive if self.store else MemoryJournal(), self.account)
        self._sequence = 0
        # Not persisted: if old blockhashes were valid after a restart, payments could land twice.
        self._blockhashes: OrderedDict[bytes, set[bytes]] = OrderedDict()
        self._slot_hashes: deque[tuple[int, Hash]] = deque(maxlen=SLOT_HASHES_MAX)
        self._slot_times: deque[tuple[int, int]] = deque(maxlen=SLOT_HASHES_MAX)
        self._slot_signatures: list[bytes] = []
        self._last_digest = bytes(32)
        self._broken = False
        self.slot = 0
        self.slot_ms = LOCAL_SLOT_MS
        """The slot time that it reports, and at which `tick` advances it."""
        self.unix_s = now_unix_s
        self.after_transaction: Callable[[TransactionRecord], None] = lambda record: None
        """Called after each executed transaction."""
        self.after_slot: Callable[[], None] = lambda: None
        """Called when a new slot begins."""
        self.observers: list[ChainObserver] = []
        self.faucet: Keypair = faucet or local_keypair("faucet")
        try:
            self.genesis_hash = self._create_genesis() if self.store is None else self._load(self.store)
            self.advance(now_unix_s)
        except BaseException:
            self.close()
            raise

    @property
    def _svm(self) -> LiteSVM:
        # Writing the sysvars is most of the cost of an empty slot, so it waits until the runtime is used.
        if self._unwritten_clock is not None:
            self._runtime.set_clock(self._unwritten_clock)
            self._runtime.set_slot_hashes(list(self._slot_hashes))
            self._unwritten_clock = None
        return self._runtime

    # time

    def advance(self, now_unix_s: int) -> None:
        """End the slot: draw its hash, publish it in SlotHashes, start the next slot with a new blockhash."""
        seed = b"".join((b"cyx/slot", self._last_digest, self.slot.to_bytes(8, "little"), self._entropy(32)))
        digest = sha256(seed + b"".join(self._slot_signatures)).digest()
        if self.store is not None:  # This comes first, so that a failed write changes nothing.
            self.store.put_slot(self.slot, digest, self.unix_s, self.slot - SLOT_HASHES_MAX)
        self._slot_signatures.clear()
        self._slot_hashes.appendleft((self.slot, Hash(digest)))
        self._slot_times.append((self.slot, self.unix_s))
        self._last_digest = digest
        self._blockhashes[_blockhash(digest)] = set()
        if len(self._blockhashes) > BLOCKHASHES_MAX:
            self._blockhashes.popitem(last=False)
        self.slot += 1
        # Time follows the machine's clock, also backwards: deadlines count slots, and members compare their clocks.
        if 1_000 * (self.unix_s - now_unix_s) > CLOCK_SKEW_MS:
            fix = "if the clock is wrong now, synchronize it: members cannot join until then"
            _log.warning("the clock went back, and the chain follows it", seconds=self.unix_s - now_unix_s, fix=fix)
        self.unix_s = now_unix_s
        self._unwritten_clock = Clock(self.slot, 0, self.epoch, self.epoch, self.unix_s)
        for observer in self.observers:
            observer.after_slot()
        self.after_slot()

    @property
    def epoch(self) -> int:
        """The current epoch. Nothing happens at an epoch boundary on this chain."""
        return self.slot // SLOTS_PER_EPOCH

    def block_time(self, slot: int) -> int | None:
        """Return a slot's Unix time, or None unless it is the current slot or one of the last SLOT_HASHES_MAX."""
        if slot == self.slot:
            return self.unix_s
        return next((unix_s for number, unix_s in reversed(self._slot_times) if number == slot), None)

    @property
    def first_slot(self) -> int:
        """The oldest slot whose hash and time are known."""
        return self._slot_times[0][0]

    def blockhash_of(self, slot: int) -> bytes | None:
        """Return the blockhash of one of the last SLOT_HASHES_MAX finished slots, or None for any other slot."""
        return next((_blockhash(bytes(digest)) for number, digest in self._slot_hashes if number == slot), None)

    def latest_blockhash(self) -> tuple[bytes, int]:
        """Return the newest blockhash, and the last slot in which it is valid."""
        return next(reversed(self._blockhashes)), self.slot + BLOCKHASHES_MAX - 1

    def recent_blockhashes(self) -> dict[bytes, int]:
        """Map each valid blockhash, oldest first, to the slot in which it was the latest."""
        first = self.slot - len(self._blockhashes) + 1
        return {blockhash: slot for slot, blockhash in enumerate(self._blockhashes, first)}

    def finality(self, slot: int) -> tuple[Level, int | None]:
        """Return a slot's commitment level and confirmations (None if finalized). Here every slot is finalized."""
        return "finalized", None

    def is_blockhash_valid(self, blockhash: bytes) -> bool:
        """Return whether a transaction on `blockhash` could land now."""
        return blockhash in self._blockhashes

    # accounts

    def account(self, address: bytes) -> Account | None:
        """Return an account, or None if the address has no lamports."""
        account = self._svm.get_account(Pubkey.from_bytes(address))
        return account if account is not None and account.lamports else None

    def program_accounts(self, program: bytes) -> list[tuple[Pubkey, Account]]:
        """Return all accounts that `program` owns, by address. LiteSVM's own order differs between processes."""
        accounts = self._svm.get_program_accounts(Pubkey.from_bytes(program))
        funded_accounts = ((address, account) for address, account in accounts if account.lamports)
        return sorted(funded_accounts, key=lambda entry: bytes(entry[0]))

    def migrate_account(self, address: Pubkey, data: bytes, *, backup: bytes) -> None:
        """Replace an account's data without a transaction. The store keeps the old record under the prefix `backup`."""
        old = self._svm.get_account(address)
        assert old is not None and len(old.data) == len(data), "the account keeps its rent"
        account = Account(old.lamports, data, old.owner, old.executable, old.rent_epoch)
        if self.store is not None:
            self.store.replace_accounts({address: account}, backup=backup)
        self._svm.set_account(address, account)

    def preset_account(self, address: Pubkey, data: bytes, owner: Pubkey) -> None:
        """Create a rent-exempt account without a transaction, on a chain that is not stored."""
        assert self.store is None, "a restart would lose the account"
        self._svm.set_account(address, Account(self.rent(len(data)), data, owner, False, _RENT_EXEMPT_EPOCH))

    def rent(self, size: int) -> int:
        """Return the lamports that make an account of `size` bytes rent-exempt."""
        return self._svm.minimum_balance_for_rent_exemption(size)

    # transactions

    def simulate(
        self, raw: bytes, *, verify: bool = True, check_blockhash: bool = True
    ) -> SimulatedTransactionInfo | TransactionRefused:
        """Execute a transaction without committing it. A refusal is returned, not raised."""
        try:
            transaction, _ = self._admit(raw, check_blockhash=check_blockhash)
        except TransactionRefused as refusal:
            return refusal
        return self.simulate_on(transaction, {}, verify=verify)

    def simulate_on(
        self, transaction: VersionedTransaction, accounts: Mapping[bytes, Account | None], *, verify: bool = True
    ) -> SimulatedTransactionInfo | TransactionRefused:
        """Simulate with `accounts` in place of the cluster's own, programs excepted. The blockhash is not checked."""
        originals = {address: self.account(address) or _ABSENT for address in accounts}
        originals = {address: account for address, account in originals.items() if not account.executable}
        self._svm.with_sigverify(verify)
        try:
            for address in originals:
                self._svm.set_account(Pubkey.from_bytes(address), accounts[address] or _ABSENT)
            result = self._svm.simulate_transaction(transaction)
        finally:
            for address, account in originals.items():
                self._svm.set_account(Pubkey.from_bytes(address), account)
            self._svm.with_sigverify(True)
        return _refusal(result) if isinstance(result, FailedTransactionMetadata) else result

    def send(self, raw: bytes, *, preflight: bool = True) -> str:
        """Execute and store a transaction, and return its signature in base58.

        Raises TransactionRefused when it is malformed, stale or a duplicate, or when the preflight fails: nothing
        has happened then. Without preflight a failing transaction lands, pays its fee and has a status.
        """
        if self._broken:
            raise LocalError("the last write failed", field="data dir", fix="free some disk space and restart")
        transaction, message_digests = self._admit(raw)
        if preflight:
            simulation = self._svm.simulate_transaction(transaction)
            if isinstance(simulation, FailedTransactionMetadata):
                raise _refusal(simulation)
        addresses, writable = transaction_addresses(transaction, self.account)
        for observer in self.observers:
            observer.before_transaction(writable)
        before = self._balances(addresses)
        result = self._svm.send_transaction(transaction)
        after = self._balances(addresses)
        if isinstance(result, FailedTransactionMetadata) and before[0][0] == after[0][0]:
            raise _refusal(result)
        message_digests.add(_message_digest(transaction))
        index = len(self._slot_signatures)
        self._slot_signatures.append(bytes(transaction.signatures[0]))
        record = record_of(
            raw, transaction, result, addresses, before, after, slot=self.slot, unix_s=self.unix_s, index=index
        )
        self._store_transaction(record, writable)
        for observer in self.observers:
            observer.after_transaction(record)
        self.after_transaction(record)
        return record.signature

    def transaction(self, signature: str) -> TransactionRecord | None:
        """Return an executed transaction, or None if it is no longer kept."""
        return self._history.get(signature)

    def transactions_of(self, address: bytes, *, before: str | None = None) -> list[TransactionRecord]:
        """Return the transactions that mention `address` and precede the signature `before`, newest first.

        `before` need not mention the address. If it is unknown, the list is empty, as on Solana.
        """
        return self._history.of_address(address, before)

    def transactions_in(self, slot: int) -> list[TransactionRecord]:
        """Return a slot's transactions that are still in the history, in execution order."""
        return [record for record in self._history if record.slot == slot]

    def count_transactions_since(self, slot: int) -> int:
        """Count the transactions in the history from `slot` on."""
        return sum(record.slot >= slot for record in self._history)

    @property
    def transaction_count(self) -> int:
        """Transactions executed since genesis."""
        return self._sequence

    def close(self) -> None:
        """Release the data directory."""
        if self.store is not None:
            self.store.close()

    # internals

    def _create_genesis(self) -> bytes:
        genesis = sha256(b"cyx/genesis" + self._entropy(32)).digest()
        endowment = Account(FAUCET_LAMPORTS, b"", SYSTEM_PROGRAM, False, _RENT_EXEMPT_EPOCH)
        self._svm.set_account(self.faucet.pubkey(), endowment)
        self._last_digest = genesis
        if self.store is not None:
            self.store.begin(genesis, {self.faucet.pubkey(): endowment})
        return genesis

    def _load(self, store: ChainStore) -> bytes:
        genesis = store.genesis()
        if genesis is None:
            return self._create_genesis()
        self._last_digest = genesis
        for slot, digest, unix_s in store.slots():
            self._slot_hashes.appendleft((slot, Hash(digest)))
            self._slot_times.append((slot, unix_s))
            self._last_digest = digest
            self.slot = slot + 1
            self.unix_s = unix_s
        self._svm.set_clock(Clock(self.slot, 0, self.epoch, self.epoch, self.unix_s))
        # A program needs its program data first.
        for address, account in sorted(store.accounts(), key=lambda item: item[1].executable):
            self._svm.set_account(address, account)
        for sequence, record in store.transactions():
            if (evicted_sequence := self._history.add(sequence, record)) is not None:
                store.forget_transaction(evicted_sequence)
            self._sequence = sequence + 1
        return genesis

    def _admit(self, raw: bytes, *, check_blockhash: bool = True) -> tuple[VersionedTransaction, set[bytes]]:
        transaction = parse_submitted(raw)
        message_digests = self._blockhashes.get(bytes(transaction.message.recent_blockhash))
        if message_digests is None:
            if check_blockhash:
                raise TransactionRefused("Blockhash not found", "BlockhashNotFound")
            message_digests = set()
        if _message_digest(transaction) in message_digests:
            raise TransactionRefused("This transaction has already been processed", "AlreadyProcessed")
        return transaction, message_digests

    def _balances(self, addresses: list[Pubkey]) -> Balances:
        balances: Balances = []
        for index, address in enumerate(addresses):
            account = self._svm.get_account(address)
            token_account = read_token_account(account.data) if account and account.owner == TOKEN_PROGRAM else None
            token = (
                TokenBalance(index, token_account.mint, token_account.owner, token_account.amount)
                if token_account
                else None
            )
            balances.append((account.lamports if account else 0, token))
        return balances

    def _store_transaction(self, record: TransactionRecord, writable: list[Pubkey]) -> None:
        sequence = self._sequence
        self._sequence = self._sequence + 1
        try:
            evicted_sequence = self._history.add(sequence, record)
            if self.store is None:
                return
            accounts = {address: self.account(bytes(address)) for address in writable}
            self.store.put_transaction(sequence, record, accounts)
            if evicted_sequence is not None:
                self.store.forget_transaction(evicted_sequence)
        except BaseException:
            self._broken = True
            raise


def parse_submitted(raw: bytes) -> VersionedTransaction:
    """Decode a client's bytes. TransactionRefused unless they are one signed transaction within its version's size."""
    size_max = VERSION_1_MAX_BYTES if raw[:1] == b"\x81" else TRANSACTION_MAX_BYTES
    if len(raw) > size_max:
        raise TransactionRefused(f"transaction has {len(raw)} bytes, more than {size_max}", "")
    return parse_transaction(raw)


def _blockhash(digest: bytes) -> bytes:
    return sha256(b"cyx/blockhash" + digest).digest()


def _message_digest(transaction: VersionedTransaction) -> bytes:
    return sha256(to_bytes_versioned(transaction.message)).digest()


def _refusal(result: FailedTransactionMetadata) -> TransactionRefused:
    error = json.loads(result.to_json())["err"]
    return TransactionRefused("", error, tuple(result.meta().logs()), result.meta().compute_units_consumed())
