"""Validates payments against the chain before they are signed.

Funds sent to an address without a private key are lost. The recipient must therefore be a wallet: an address on the
ed25519 curve that is not a token account, a mint or a program's account.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from solders.pubkey import Pubkey

from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.units import base58, format_cyx, format_sol
from ..client.rpc import AccountData, Rpc
from ..runtime.addresses import SYSTEM_PROGRAM, TOKEN_PROGRAM, associated_token_address
from ..runtime.token import TOKEN_ACCOUNT_BYTES, TokenAccount, read_mint, read_token_account
from .faucet import transfer_lamports, transfer_tokens

FEE_LAMPORTS = 5_000  # base fee of a transaction with one signature; a priority fee may come on top
_TOKEN_2022_PROGRAM = Pubkey.from_string("TokenzQdBNbLqP5VEhdkAS6EPFLC1PHnBqCXEpPxuEb")


@dataclass(frozen=True, slots=True)
class Payment:
    """A checked payment. `amount` is in micro-CYX or lamports; `rent` is what a missing token account costs.

    `unseen` means that the recipient has no account on the chain. Addresses have no checksum, so it may be a typo.
    """

    to: bytes
    unit: Literal["CYX", "SOL"]
    amount: int
    rent: int
    unseen: bool

    @property
    def text(self) -> str:
        """The amount with its unit."""
        return f"{format_cyx(self.amount) if self.unit == 'CYX' else format_sol(self.amount)} {self.unit}"


async def plan_tokens(rpc: Rpc, mint: bytes, sender: bytes, to: bytes, amount: int) -> Payment:
    """Validate a payment of `amount` micro-CYX. Raises LocalError for the field `address`, `amount` or `balance`."""
    _check_amount(amount, sender, to)
    token = Pubkey.from_bytes(mint)
    source, target = (bytes(associated_token_address(Pubkey.from_bytes(owner), token)) for owner in (sender, to))
    wallet, source_account, destination, target_account = await rpc.get_accounts([sender, source, to, target])
    check_wallet(to, destination, field="address")
    recipient_tokens = _tokens(target_account)
    sender_tokens = _tokens(source_account)
    balance = sender_tokens.amount if sender_tokens is not None and sender_tokens.owner == sender else 0
    if amount > balance:
        _raise_insufficient_funds(f"{format_cyx(amount)} CYX", f"{format_cyx(balance)} CYX")
    if recipient_tokens is not None and recipient_tokens.owner != to:
        text = f"the token account of {base58(to)} no longer belongs to it"
        raise LocalError(text, field="address", fix="ask for another wallet")
    rent = 0 if recipient_tokens is not None else await rpc.rent(TOKEN_ACCOUNT_BYTES)
    await check_lamports(
        rpc, wallet, FEE_LAMPORTS + rent, "the fee and the receiver's token account" if rent else "the fee"
    )
    return Payment(to, "CYX", amount, rent, unseen=destination is None and recipient_tokens is None)


async def plan_lamports(rpc: Rpc, sender: bytes, to: bytes, amount: int) -> Payment:
    """Validate a payment of `amount` lamports. Raises LocalError for the field `address`, `amount` or `balance`."""
    _check_amount(amount, sender, to)
    wallet, destination = await rpc.get_accounts([sender, to])
    check_wallet(to, destination, field="address")
    balance = wallet.lamports if wallet else 0
    min_balance = await rpc.rent(0)
    remainder = balance - amount - FEE_LAMPORTS
    if remainder < 0:
        _raise_insufficient_funds(f"{format_sol(amount)} SOL and the fee", f"{format_sol(balance)} SOL")
    if (destination.lamports if destination else 0) + amount < min_balance:
        text = f"{format_sol(amount)} SOL is less than the rent-exempt minimum of a new account"
        raise LocalError(text, field="amount", fix=f"send at least {format_sol(min_balance)} SOL")
    if _drops_below_rent(balance, remainder, min_balance):
        text = f"would leave {format_sol(remainder)} SOL, less than the rent-exempt minimum"
        fix = f"leave at least {format_sol(min_balance)} SOL, or send all: {format_sol(balance - FEE_LAMPORTS)} SOL"
        raise LocalError(text, field="amount", fix=fix)
    return Payment(to, "SOL", amount, rent=0, unseen=destination is None)


async def pay(rpc: Rpc, key: KeyPair, mint: bytes, payment: Payment, *, reference: str) -> str:
    """Send a validated payment and return its signature. The memo `reference` keeps equal payments distinct."""
    if payment.unit == "SOL":
        return await transfer_lamports(rpc, key, payment.to, payment.amount, reference=reference)
    return await transfer_tokens(rpc, key, mint, payment.to, payment.amount, reference=reference)


def check_wallet(address: bytes, account: AccountData | None, *, field: str) -> None:
    """Raise LocalError unless `address`, at which `account` was read, can be a person's wallet."""
    owner = account.owner if account else bytes(SYSTEM_PROGRAM)
    if account and owner in (bytes(TOKEN_PROGRAM), bytes(_TOKEN_2022_PROGRAM)):
        token_account = read_token_account(account.data[:TOKEN_ACCOUNT_BYTES])
        mint_info = read_mint(account.data)
        if token_account is not None and Pubkey.from_bytes(token_account.owner).is_on_curve():
            text = f"this is a token account of {base58(token_account.owner)}"
            raise LocalError(text, field=field, fix="give its owner's address; the token account is derived from it")
        if token_account:
            kind = "a token account of a program"
        elif mint_info:
            kind = "a mint"
        else:
            kind = "an account of the token program"
        raise LocalError(f"this is {kind}, not a wallet", field=field, fix="give a wallet address")
    if owner != bytes(SYSTEM_PROGRAM):
        text = f"this is an account of the program {base58(owner)}, not a wallet: funds sent there would be lost"
        raise LocalError(text, field=field, fix="give a wallet address")
    if not Pubkey.from_bytes(address).is_on_curve():
        text = "no key can belong to this address: funds sent there would be lost"
        raise LocalError(text, field=field, fix="give a wallet address; check that the address was copied whole")


async def check_lamports(rpc: Rpc, wallet: AccountData | None, needed: int, purpose: str) -> None:
    """Raise LocalError when a wallet has too little SOL for `purpose`."""
    balance = wallet.lamports if wallet else 0
    min_balance = await rpc.rent(0)
    if balance < needed or _drops_below_rent(balance, balance - needed, min_balance):
        text = f"{format_sol(balance)} SOL do not cover {format_sol(needed)} SOL for {purpose}"
        fix = f"hold {format_sol(needed + min_balance)} SOL (on the local chain: cyxnode chain airdrop)"
        raise LocalError(text if balance < needed else f"{text} and the rent of the wallet", field="balance", fix=fix)


def _drops_below_rent(balance: int, remainder: int, min_balance: int) -> bool:
    """Return whether a rent-exempt account would keep a nonzero balance below the minimum, which Solana forbids."""
    return balance >= min_balance > remainder > 0


def _tokens(account: AccountData | None) -> TokenAccount | None:
    return read_token_account(account.data) if account and account.owner == bytes(TOKEN_PROGRAM) else None


def _check_amount(amount: int, sender: bytes, to: bytes) -> None:
    if to == sender:
        raise LocalError("this is the sender's own address", field="address", fix="give another wallet address")
    if amount <= 0:
        raise LocalError("is zero", field="amount", fix="send a positive amount")


def _raise_insufficient_funds(amount: str, balance: str) -> None:
    fix = "send less, or add to it (on the local chain: cyxnode chain airdrop)"
    raise LocalError(f"{amount} is more than the balance of {balance}", field="amount", fix=fix)
