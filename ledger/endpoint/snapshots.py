"""The cluster as it was at the end of an earlier slot.

LiteSVM holds only the newest state. `SlotArchive` keeps what each recent slot overwrote, and `SlotSnapshot` reads the
cluster through it, so accounts, sysvars, blockhashes, history and simulation all agree on one slot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from solders.account import Account
from solders.pubkey import Pubkey
from solders.transaction_metadata import SimulatedTransactionInfo

from ..client.policy import Level
from ..client.transaction import TransactionRefused, transaction_addresses
from ..limits import BLOCKHASHES_MAX
from ..local.chain import LocalChain, parse_submitted
from ..local.history import TransactionRecord
from ..runtime.addresses import CLOCK_SYSVAR, SLOT_HASHES_SYSVAR

FINALIZED_AFTER_SLOTS = 32
ARCHIVED_SLOTS_MAX = 256
_CLOCK = bytes(CLOCK_SYSVAR)
_SLOT_HASHES = bytes(SLOT_HASHES_SYSVAR)
_SLOT_HASH_BYTES = 40


@dataclass(slots=True)
class ArchivedSlot:
    """One slot. `confirmed` and `finalized` are the newest slots that had reached those levels during it."""

    blockhash: bytes
    clock: Account | None
    confirmed: int
    finalized: int
    overwritten: dict[bytes, Account | None] = field(default_factory=dict)
    """The accounts that its transactions could write, as they were when it began."""


class SlotArchive:
    """The last ARCHIVED_SLOTS_MAX slots of a cluster. The owner calls `add_slot` whenever a slot begins."""

    def __init__(self, cluster: LocalChain) -> None:
        self.cluster = cluster
        self.first = cluster.slot
        self.slots: dict[int, ArchivedSlot] = {}
        self.blockhash_slots: dict[bytes, int] = cluster.recent_blockhashes()
        """The slot in which each blockhash was the latest, oldest first."""
        self._writes: dict[bytes, deque[int]] = {}
        self.add_slot(cluster.slot, cluster.slot)

    def add_slot(self, confirmed: int, finalized: int) -> None:
        """Record the slot that has just begun, and forget the oldest."""
        slot = self.cluster.slot
        blockhash = self.cluster.latest_blockhash()[0]
        self.slots[slot] = ArchivedSlot(blockhash, self.cluster.account(_CLOCK), confirmed, finalized)
        self.blockhash_slots[blockhash] = slot
        if len(self.blockhash_slots) > ARCHIVED_SLOTS_MAX + BLOCKHASHES_MAX:
            del self.blockhash_slots[next(iter(self.blockhash_slots))]
        self.forget_before(slot - ARCHIVED_SLOTS_MAX + 1)

    def forget_before(self, slot: int) -> None:
        """Make `slot` the oldest that can be read."""
        while self.first < slot:
            for address in self.slots.pop(self.first).overwritten:
                self._writes[address].popleft()
                if not self._writes[address]:
                    del self._writes[address]
            self.first += 1

    def save(self, addresses: Sequence[Pubkey]) -> None:
        """Keep the accounts that a transaction is about to write."""
        slot = self.cluster.slot
        overwritten = self.slots[slot].overwritten
        for address in map(bytes, addresses):
            if address not in overwritten:
                overwritten[address] = self.cluster.account(address)
                self._writes.setdefault(address, deque()).append(slot)

    def written_after(self, slot: int) -> set[bytes]:
        """Return the addresses whose accounts may have changed since `slot` ended."""
        return {address for address, slots in self._writes.items() if slots[-1] > slot}

    def account(self, address: bytes, slot: int) -> Account | None:
        """Return an account as it was when `slot` ended."""
        if address == _CLOCK:
            return self.slots[slot].clock
        if address == _SLOT_HASHES:
            return self._slot_hashes(self.cluster.slot - slot)
        for write_slot in self._writes.get(address, ()):
            if write_slot > slot:
                return self.slots[write_slot].overwritten[address]
        return self.cluster.account(address)

    def _slot_hashes(self, newer: int) -> Account | None:
        """Return the SlotHashes sysvar without its `newer` most recent entries."""
        sysvar = self.cluster.account(_SLOT_HASHES)
        if sysvar is None or not newer:
            return sysvar
        data = sysvar.data
        count = max(0, int.from_bytes(data[:8], "little") - newer)
        older = count.to_bytes(8, "little") + data[8 + _SLOT_HASH_BYTES * newer :]
        return Account(sysvar.lamports, older.ljust(len(data), b"\0"), sysvar.owner, False, sysvar.rent_epoch)


class SlotSnapshot:
    """A `ChainState` at `slot`, as seen by an RPC node that has processed the slots up to `node_slot`."""

    def __init__(self, archive: SlotArchive) -> None:
        self._archive = archive
        self._cluster = archive.cluster
        self.slot = self.node_slot = self._cluster.slot
        self.after_transaction: Callable[[TransactionRecord], None] = lambda record: None
        self.after_slot: Callable[[], None] = lambda: None

    def move_to(self, node_slot: int, level: Level) -> None:
        """Show what a node at `node_slot` answers at a commitment level."""
        self.node_slot = max(self._archive.first, node_slot)
        node = self._archive.slots[self.node_slot]
        slot = {"processed": self.node_slot, "confirmed": node.confirmed, "finalized": node.finalized}[level]
        self.slot = max(self._archive.first, slot)

    def finality(self, slot: int) -> tuple[Level, int | None]:
        node = self._archive.slots[self.node_slot]
        if slot <= node.finalized:
            return "finalized", None
        return "confirmed" if slot <= node.confirmed else "processed", max(1, self.node_slot - slot)

    def latest_blockhash(self) -> tuple[bytes, int]:
        return self._archive.slots[self.slot].blockhash, self.slot + BLOCKHASHES_MAX - 1

    def is_blockhash_valid(self, blockhash: bytes) -> bool:
        """Return whether a blockhash is valid in this slot. One from a later slot is not known yet."""
        since = self._archive.blockhash_slots.get(blockhash)
        return since is not None and since <= self.slot < since + BLOCKHASHES_MAX

    def account(self, address: bytes) -> Account | None:
        return self._archive.account(address, self.slot)

    def program_accounts(self, program: bytes) -> list[tuple[Pubkey, Account]]:
        changed_addresses = self._archive.written_after(self.slot)
        accounts = [
            entry for entry in self._cluster.program_accounts(program) if bytes(entry[0]) not in changed_addresses
        ]
        for address in sorted(changed_addresses):
            account = self.account(address)
            if account is not None and bytes(account.owner) == program:
                accounts.append((Pubkey.from_bytes(address), account))
        return accounts

    def simulate(
        self, raw: bytes, *, verify: bool = True, check_blockhash: bool = True
    ) -> SimulatedTransactionInfo | TransactionRefused:
        """Simulate a transaction on this slot's accounts. A program that was upgraded since runs with its new code."""
        try:
            transaction = parse_submitted(raw)
        except TransactionRefused as refusal:
            return refusal
        message = transaction.message
        if check_blockhash and not self.is_blockhash_valid(bytes(message.recent_blockhash)):
            return TransactionRefused("", "BlockhashNotFound")
        if self.transaction(str(transaction.signatures[0])) is not None:
            return TransactionRefused("", "AlreadyProcessed")
        if self.slot == self._cluster.slot:
            return self._cluster.simulate_on(transaction, {}, verify=verify)
        changed_addresses = self._archive.written_after(self.slot)
        programs = {bytes(message.account_keys[instruction.program_id_index]) for instruction in message.instructions}
        if any(self.account(program) is None for program in programs & changed_addresses):
            return TransactionRefused("", "ProgramAccountNotFound")
        stale_addresses = changed_addresses.intersection(
            map(bytes, transaction_addresses(transaction, self.account)[0])
        )
        old_accounts = {address: self.account(address) for address in (*sorted(stale_addresses), _CLOCK, _SLOT_HASHES)}
        return self._cluster.simulate_on(transaction, old_accounts, verify=verify)

    def transaction(self, signature: str) -> TransactionRecord | None:
        record = self._cluster.transaction(signature)
        return record if record is not None and record.slot <= self.slot else None

    def transactions_of(self, address: bytes, *, before: str | None = None) -> list[TransactionRecord]:
        if before is not None and self.transaction(before) is None:
            return []
        return [record for record in self._cluster.transactions_of(address, before=before) if record.slot <= self.slot]
