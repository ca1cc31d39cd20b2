"""Moves the money of release 0.1.0's program into today's, on a local chain.

Each open escrow is closed as the old program would have closed it. A settlement had paid its worker already, so what is
left goes to the verifiers and back to the buyer. Each node's stake becomes the stake of its purse, and its earnings the
balance. The node's account stays as a record, without money. The old Config is deleted: the old program can then accept
no more money, and the migration does not run twice. Everything is one atomic write.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol

import structlog
from solders.account import Account
from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ...protocol.errors import LocalError
from ...protocol.stored import FIRST_RELEASE
from ..contracts import layout
from ..legacy import first_program
from ..legacy.first_program import LOCAL_PROGRAM, ConfigAccount, JobAccount, NodeAccount
from ..runtime.addresses import LOCAL_MINT, TOKEN_PROGRAM, associated_token_address
from ..runtime.token import TOKEN_ACCOUNT_BYTES

_TOKEN_AMOUNT_AT = 64
_TOKEN_STATE_AT = 108
# Offsets within an escrow account.
_BALANCE_AT = 40
_STAKE_AT = 48
_DONE_AT = 64
_FAILED_AT = 72
_PROGRAM = Pubkey.from_bytes(layout.LOCAL_PROGRAM_ID)
_STAKE_VAULT = first_program.address(LOCAL_PROGRAM, b"stake_vault")
_log = structlog.get_logger()


class _Chain(Protocol):
    """The part of `LocalChain` that the migration reads."""

    faucet: Keypair

    def account(self, address: bytes, /) -> Account | None: ...
    def program_accounts(self, program: bytes, /) -> Sequence[tuple[Pubkey, Account]]: ...
    def rent(self, size: int, /) -> int: ...


class _Store(Protocol):
    """The part of `ChainStore` that the migration writes to."""

    def replace_accounts(self, accounts: dict[Pubkey, Account | None], /, *, backup: bytes) -> None: ...


def migrate_chain(cluster: _Chain, store: _Store) -> None:
    """Migrate a chain on which both programs are initialised. Only `store` changes, so reload the chain afterwards."""
    accounts = _PendingAccounts(cluster)
    config_address = first_program.address(LOCAL_PROGRAM, b"config")
    config = first_program.decode_config(accounts.data(config_address))
    old_accounts = cluster.program_accounts(LOCAL_PROGRAM)
    jobs = {
        address: first_program.decode_job(account.data)
        for address, account in old_accounts
        if account.data.startswith(first_program.JOB)
    }
    nodes = {address: node for address, account in old_accounts if (node := first_program.decode_node(account.data))}
    for address, job in jobs.items():
        _close_escrow(accounts, config, address, job)
    for address, node in nodes.items():
        _move_node(accounts, config, address, node)
    faucet = cluster.faucet.pubkey()
    accounts.pay_wallet(_STAKE_VAULT, config.treasury, accounts.tokens(_STAKE_VAULT))  # tokens that nobody is owed
    accounts.close(_STAKE_VAULT, faucet)
    accounts.close(config_address, faucet)
    store.replace_accounts(accounts.changed, backup=f"release-{FIRST_RELEASE}/".encode())
    _log.info("chain.migrated", release=FIRST_RELEASE, nodes=len(nodes), closed_escrows=len(jobs))


def _close_escrow(accounts: _PendingAccounts, config: ConfigAccount, address: Pubkey, job: JobAccount) -> None:
    vault = first_program.address(LOCAL_PROGRAM, b"vault", job.job)
    requester = Pubkey.from_bytes(job.requester)
    for member, share in zip(job.seats, job.shares, strict=True):
        if share:
            accounts.pay_purse(vault, member, _BALANCE_AT, share)
    accounts.pay_wallet(_STAKE_VAULT, config.treasury, job.slashed)
    accounts.pay_wallet(vault, job.requester, accounts.tokens(vault))
    accounts.close(vault, requester)
    accounts.close(address, requester)


def _move_node(accounts: _PendingAccounts, config: ConfigAccount, address: Pubkey, node: NodeAccount) -> None:
    accounts.pay_purse(_STAKE_VAULT, node.node, _STAKE_AT, node.stake)
    accounts.pay_purse(_STAKE_VAULT, node.node, _BALANCE_AT, node.earned)
    # Today's reputation counts the prices of jobs. The old one counted the treasury's part of them, and failures.
    treasury_part = config.fee_bps * (10_000 - config.share_bps)
    paid_total = node.fees_generated * 10**8 // treasury_part if treasury_part else 0
    accounts.add(accounts.purse(node.node), _DONE_AT, paid_total)
    accounts.add(accounts.purse(node.node), _FAILED_AT, node.failures * paid_total // max(1, node.jobs_ok))
    data = bytearray(accounts.data(address))
    data[first_program.NODE_MONEY] = bytes(16)
    accounts.update(address, data=bytes(data))


@dataclass(slots=True)
class _PendingAccounts:
    """Changes that are not written yet. Each one moves tokens or lamports, so both supplies stay the same."""

    cluster: _Chain
    changed: dict[Pubkey, Account | None] = field(default_factory=dict)

    def get(self, address: Pubkey) -> Account | None:
        return self.changed[address] if address in self.changed else self.cluster.account(bytes(address))

    def data(self, address: Pubkey) -> bytes:
        return account.data if (account := self.get(address)) else b""

    def update(self, address: Pubkey, *, data: bytes | None = None, lamports: int = 0) -> None:
        old = self.get(address) or Account(0, b"", Pubkey.default())
        data = old.data if data is None else data
        self.changed[address] = Account(old.lamports + lamports, data, old.owner, False, old.rent_epoch)

    def add(self, address: Pubkey, offset: int, amount: int) -> None:
        """Add `amount` to the u64 at `offset` in an account's data."""
        data = bytearray(self.data(address))
        total = struct.unpack_from("<Q", data, offset)[0] + amount
        if total < 0:
            text = f"the account {address} of release {FIRST_RELEASE} holds less than it owes; no money was moved"
            raise LocalError(text, field="data dir", fix="restore the chain from a backup")
        struct.pack_into("<Q", data, offset, total)
        self.update(address, data=bytes(data))

    def tokens(self, address: Pubkey) -> int:
        return int.from_bytes(self.data(address)[_TOKEN_AMOUNT_AT : _TOKEN_AMOUNT_AT + 8], "little")

    def close(self, address: Pubkey, recipient: Pubkey) -> None:
        if account := self.get(address):
            self.update(recipient, lamports=account.lamports)
            self.changed[address] = None

    def purse(self, owner: bytes) -> Pubkey:
        data = bytes([layout.PURSE_TAG, layout.LAYOUT_VERSION]).ljust(8, b"\0") + owner
        return self._ensure(layout.purse_address(_PROGRAM, owner), _PROGRAM, data.ljust(layout.PURSE_BYTES, b"\0"))

    def pay_purse(self, source: Pubkey, owner: bytes, offset: int, amount: int) -> None:
        self._transfer(source, layout.vault_address(_PROGRAM), amount)
        self.add(self.purse(owner), offset, amount)

    def pay_wallet(self, source: Pubkey, owner: bytes, amount: int) -> None:
        if amount:
            address = associated_token_address(Pubkey.from_bytes(owner), Pubkey.from_bytes(LOCAL_MINT))
            data = ((LOCAL_MINT + owner).ljust(_TOKEN_STATE_AT, b"\0") + b"\1").ljust(TOKEN_ACCOUNT_BYTES, b"\0")
            self._transfer(source, self._ensure(address, TOKEN_PROGRAM, data), amount)

    def _transfer(self, source: Pubkey, target: Pubkey, amount: int) -> None:
        self.add(source, _TOKEN_AMOUNT_AT, -amount)
        self.add(target, _TOKEN_AMOUNT_AT, amount)

    def _ensure(self, address: Pubkey, owner: Pubkey, data: bytes) -> Pubkey:
        """Create the account if it is missing; the faucet pays its rent."""
        account = self.get(address)
        if account is None or account.owner != owner:
            rent = self.cluster.rent(len(data))
            self.update(self.cluster.faucet.pubkey(), lamports=-rent)
            self.changed[address] = Account(rent + (account.lamports if account else 0), data, owner)
        return address
