"""The JSON-RPC methods that search accounts: by program with filters, and SPL Token accounts by owner or mint."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from solders.account import Account
from solders.pubkey import Pubkey

from ..json_encoding.accounts import AccountFormat, Filters, decimals_of
from ..json_encoding.params import INVALID_PARAMS, Params, RpcFault, address
from ..json_encoding.values import Json, token_amount
from ..limits import LARGEST_ACCOUNTS_MAX
from ..local.state import ChainState
from ..runtime.addresses import TOKEN_PROGRAM
from ..runtime.token import TokenAccount, read_mint, read_token_account


class TokenMethods:
    """Handlers for `RpcMethods`."""

    def __init__(self, cluster: ChainState) -> None:
        self._cluster = cluster
        self._decimals = decimals_of(cluster)

    def program_accounts(self, params: Params) -> Any:
        """Answer getProgramAccounts with the program's accounts that pass every filter."""
        options = params.options(1)
        filters = Filters.of(options)
        account_format = AccountFormat.of(options)
        matches = [
            (key, account)
            for key, account in self._cluster.program_accounts(params.address(0))
            if filters.admit(account)
        ]
        entries = self._keyed_accounts(matches, account_format)
        return self._with_context(entries) if options.get("withContext") else entries

    def accounts_by_owner(self, params: Params) -> Json:
        """Answer getTokenAccountsByOwner, for one mint or for the whole token program."""
        owner = params.address(0)
        choice = params.options(1)
        account_format = AccountFormat.of(params.options(2))
        mint = address(choice["mint"]) if "mint" in choice else None
        if mint is None and address(choice.get("programId")) != bytes(TOKEN_PROGRAM):
            return self._with_context([])
        matches = [
            (key, account)
            for key, account, token_account in self._token_accounts()
            if token_account.owner == owner and mint in (None, token_account.mint)
        ]
        return self._with_context(self._keyed_accounts(matches, account_format))

    def largest_accounts(self, params: Params) -> Json:
        """Answer getTokenLargestAccounts with up to LARGEST_ACCOUNTS_MAX accounts of a mint."""
        mint = params.address(0)
        _, decimals = self._mint(mint)
        balances = [(account.amount, str(key)) for key, _, account in self._token_accounts() if account.mint == mint]
        largest = sorted(balances, key=lambda balance: (-balance[0], balance[1]))[:LARGEST_ACCOUNTS_MAX]
        return self._with_context([{"address": key, **token_amount(amount, decimals)} for amount, key in largest])

    def account_balance(self, params: Params) -> Json:
        """Answer getTokenAccountBalance."""
        account = self._cluster.account(params.address(0))
        token_account = read_token_account(bytes(account.data)) if account and account.owner == TOKEN_PROGRAM else None
        if token_account is None:
            raise RpcFault(INVALID_PARAMS, "Invalid param: could not find account")
        return self._with_context(token_amount(token_account.amount, self._decimals(token_account.mint)))

    def supply(self, params: Params) -> Json:
        """Answer getTokenSupply."""
        return self._with_context(token_amount(*self._mint(params.address(0))))

    def _mint(self, mint: bytes) -> tuple[int, int]:
        account = self._cluster.account(mint)
        mint_info = read_mint(bytes(account.data)) if account and account.owner == TOKEN_PROGRAM else None
        if mint_info is None:
            raise RpcFault(INVALID_PARAMS, "Invalid param: could not find mint")
        return mint_info

    def _token_accounts(self) -> Iterator[tuple[Pubkey, Account, TokenAccount]]:
        for key, account in self._cluster.program_accounts(bytes(TOKEN_PROGRAM)):
            token_account = read_token_account(bytes(account.data))
            if token_account is not None:
                yield key, account, token_account

    def _keyed_accounts(self, accounts: list[tuple[Pubkey, Account]], account_format: AccountFormat) -> list[Json]:
        return [
            {"pubkey": str(key), "account": account_format.write(account, self._decimals)} for key, account in accounts
        ]

    def _with_context(self, value: Any) -> Json:
        return {"context": {"slot": self._cluster.slot}, "value": value}
