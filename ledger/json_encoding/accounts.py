"""Parses the RPC options for accounts: their encoding, a data slice, and filters.

All methods and subscriptions that return accounts share this code.
"""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as Base64Error
from dataclasses import dataclass
from typing import Any

from solders.account import Account

from ..limits import ACCOUNT_FILTERS_MAX
from ..local.state import ChainState
from ..runtime.addresses import TOKEN_PROGRAM
from ..runtime.token import read_mint, read_token_account
from .params import INVALID_PARAMS, RpcFault, base58_bytes
from .values import ENCODINGS, Decimals, account_json


@dataclass(frozen=True, slots=True)
class AccountFormat:
    """The requested encoding of an account. `part` is a slice of its data as (offset, length), or None for all."""

    encoding: str
    part: tuple[int, int] | None

    @classmethod
    def of(cls, options: dict[str, Any]) -> AccountFormat:
        """Read `encoding` and `dataSlice`; without an encoding Solana writes bare base58, called binary."""
        encoding = options.get("encoding") or "binary"
        if encoding == "base64+zstd":
            raise RpcFault(INVALID_PARAMS, "Invalid params: encoding: base64+zstd is not served; use base64")
        if encoding not in ENCODINGS:
            choices = ", ".join(ENCODINGS)
            raise RpcFault(INVALID_PARAMS, f"Invalid params: encoding: {str(encoding)[:32]!r} is not one of {choices}")
        return cls(encoding, _data_slice(options))

    def write(self, account: Account | None, decimals: Decimals) -> Any:
        """Encode an account as Solana's UiAccount, or None as None. Raises RpcFault if it is too large for base58."""
        return account_json(account, self.encoding, self.part, decimals)


@dataclass(frozen=True, slots=True)
class Filters:
    """Conditions on the data of an account, all of which must hold."""

    sizes: tuple[int, ...]
    contents: tuple[tuple[int, bytes], ...]
    token_accounts: bool

    @classmethod
    def of(cls, options: dict[str, Any]) -> Filters:
        """Read `filters`: dataSize, memcmp and tokenAccountState, at most ACCOUNT_FILTERS_MAX together."""
        filters = options.get("filters") or []
        if not isinstance(filters, list) or len(filters) > ACCOUNT_FILTERS_MAX:
            raise RpcFault(INVALID_PARAMS, f"Too many filters provided; max {ACCOUNT_FILTERS_MAX}")
        sizes: list[int] = []
        contents: list[tuple[int, bytes]] = []
        token_accounts = False
        for option in filters:
            if isinstance(option, dict) and isinstance(option.get("dataSize"), int):
                sizes.append(option["dataSize"])
            elif isinstance(option, dict) and isinstance(option.get("memcmp"), dict):
                contents.append(_memcmp(option["memcmp"]))
            elif option == "tokenAccountState" or (isinstance(option, dict) and "tokenAccountState" in option):
                token_accounts = True
            else:
                raise RpcFault(
                    INVALID_PARAMS, "Invalid params: filters: one is not dataSize, memcmp, tokenAccountState"
                )
        return cls(tuple(sizes), tuple(contents), token_accounts)

    def admit(self, account: Account) -> bool:
        """Return whether `account` passes all filters."""
        data = bytes(account.data)
        if self.token_accounts and (account.owner != TOKEN_PROGRAM or read_token_account(data) is None):
            return False
        return all(len(data) == size for size in self.sizes) and all(
            data[offset : offset + len(pattern)] == pattern for offset, pattern in self.contents
        )


def decimals_of(cluster: ChainState) -> Decimals:
    """Return a function that looks up a mint's decimals on `cluster`."""

    def look_up(mint: bytes) -> int:
        account = cluster.account(mint)
        mint_info = read_mint(bytes(account.data)) if account and account.owner == TOKEN_PROGRAM else None
        return mint_info[1] if mint_info else 0

    return look_up


def _data_slice(options: dict[str, Any]) -> tuple[int, int] | None:
    option = options.get("dataSlice")
    if option is None:
        return None
    try:
        offset = option["offset"]
        length = option["length"]
    except (TypeError, KeyError):
        raise RpcFault(INVALID_PARAMS, "Invalid params: dataSlice needs offset and length") from None
    if not all(isinstance(value, int) and 0 <= value < 2**32 for value in (offset, length)):
        raise RpcFault(INVALID_PARAMS, "Invalid params: dataSlice needs unsigned integers")
    return offset, length


def _memcmp(option: dict[str, Any]) -> tuple[int, bytes]:
    offset = option.get("offset")
    text = option.get("bytes")
    if not isinstance(offset, int) or not 0 <= offset < 2**32:
        raise RpcFault(INVALID_PARAMS, "Invalid params: memcmp needs an offset")
    if isinstance(text, list) and len(text) <= 128 and all(isinstance(b, int) and 0 <= b < 256 for b in text):
        return offset, bytes(text)
    if not isinstance(text, str) or len(text) > 256:
        raise RpcFault(INVALID_PARAMS, "Invalid params: memcmp needs at most 128 encoded bytes")
    if option.get("encoding") == "base64":
        try:
            return offset, b64decode(text, validate=True)
        except Base64Error as error:
            raise RpcFault(INVALID_PARAMS, f"invalid base64 encoding: {error}") from error
    return offset, base58_bytes(text)
