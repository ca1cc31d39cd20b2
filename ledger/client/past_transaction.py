"""Decodes the base64 responses of getTransaction.

A response is untrusted: anything other than a transaction with its balances raises RemoteError.
"""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as Base64Error
from dataclasses import dataclass
from typing import Any

import msgspec
from solders.transaction import VersionedTransaction

from ...protocol.errors import CyxError, RemoteError
from ...protocol.units import parse_id
from ..runtime.calls import PastInstruction
from .rpc import HistoryRpc
from .transaction import parse_transaction


@dataclass(frozen=True, slots=True)
class TokenChange:
    """A token account's balance before and after a transaction, in base units."""

    mint: bytes
    owner: bytes
    before: int
    after: int


@dataclass(frozen=True, slots=True)
class PastTransaction:
    """A transaction that landed. `error` is Solana's error as JSON, None when it succeeded; `unix_s` may be unknown.

    `lamports` maps each address that it names to its balance before and after, `tokens` each token account.
    """

    signature: str
    slot: int
    unix_s: int | None
    error: Any
    fee: int
    payer: bytes
    instructions: tuple[PastInstruction, ...]
    lamports: dict[bytes, tuple[int, int]]
    tokens: dict[bytes, TokenChange]


class _Amount(msgspec.Struct):
    amount: str


class _TokenBalance(msgspec.Struct, rename="camel"):
    account_index: int
    mint: str
    ui_token_amount: _Amount
    owner: str = ""


class _Loaded(msgspec.Struct):
    writable: list[str]
    readonly: list[str]


class _Meta(msgspec.Struct, rename="camel"):
    fee: int
    pre_balances: list[int]
    post_balances: list[int]
    err: Any = None
    pre_token_balances: list[_TokenBalance] | None = None
    post_token_balances: list[_TokenBalance] | None = None
    loaded_addresses: _Loaded | None = None


class _TransactionResponse(msgspec.Struct, rename="camel"):
    slot: int
    transaction: tuple[str, str]
    meta: _Meta
    block_time: int | None = None


async def read_transaction(rpc: HistoryRpc, signature: str) -> PastTransaction | None:
    """Fetch and decode a transaction. Returns None if the server does not have it."""
    response = await rpc.transaction(signature)
    return decode_transaction(signature, response) if response is not None else None


def signatures_and_slots(answers: list[dict[str, object]]) -> list[tuple[str, int]]:
    """Extract (signature, slot) pairs from the response of `HistoryRpc.signatures`."""
    pairs = []
    for response in answers:
        signature = response.get("signature")
        slot = response.get("slot")
        if not isinstance(signature, str) or not isinstance(slot, int):
            raise RemoteError("the RPC server lists a transaction without signature or slot")
        pairs.append((signature, slot))
    return pairs


def decode_transaction(signature: str, response: dict[str, Any]) -> PastTransaction:
    """Decode a getTransaction response. Raises RemoteError if it is malformed or has another signature."""
    try:
        return _decode(signature, msgspec.convert(response, _TransactionResponse))
    except (msgspec.ValidationError, CyxError, Base64Error, ValueError, IndexError) as error:
        raise RemoteError(f"the RPC server returned a malformed transaction {signature}: {error}") from None


def _decode(signature: str, response: _TransactionResponse) -> PastTransaction:
    payload, encoding = response.transaction
    if encoding != "base64":
        raise RemoteError(f"encoded as {encoding}")
    transaction = parse_transaction(b64decode(payload, validate=True))
    meta = response.meta
    if str(transaction.signatures[0]) != signature:
        raise RemoteError("its signature does not match")
    keys = [bytes(key) for key in transaction.message.account_keys]
    if meta.loaded_addresses is not None:
        lookup_addresses = meta.loaded_addresses.writable + meta.loaded_addresses.readonly
        keys += [parse_id(text, field="loadedAddresses") for text in lookup_addresses]
    return PastTransaction(
        signature=signature,
        slot=response.slot,
        unix_s=response.block_time,
        error=meta.err,
        fee=meta.fee,
        payer=keys[0],
        instructions=_instructions(transaction, keys),
        lamports=dict(zip(keys, zip(meta.pre_balances, meta.post_balances, strict=True), strict=True)),
        tokens=_tokens(keys, meta),
    )


def _instructions(transaction: VersionedTransaction, keys: list[bytes]) -> tuple[PastInstruction, ...]:
    return tuple(
        PastInstruction(
            keys[instruction.program_id_index],
            tuple(keys[index] for index in bytes(instruction.accounts)),
            bytes(instruction.data),
        )
        for instruction in transaction.message.instructions
    )


def _tokens(keys: list[bytes], meta: _Meta) -> dict[bytes, TokenChange]:
    before = {entry.account_index: entry for entry in meta.pre_token_balances or ()}
    after = {entry.account_index: entry for entry in meta.post_token_balances or ()}
    changes = {}
    for index in before.keys() | after.keys():
        balance = after.get(index) or before[index]
        amounts = [int(side[index].ui_token_amount.amount) if index in side else 0 for side in (before, after)]
        owner = parse_id(balance.owner, field="owner") if balance.owner else b""
        changes[keys[index]] = TokenChange(parse_id(balance.mint, field="mint"), owner, amounts[0], amounts[1])
    return changes
