"""The JSON-RPC methods of a private chain: the local chain's reads and transactions, with a limited faucet."""

from __future__ import annotations

from functools import partial
from typing import Any

from solders.account import Account
from solders.pubkey import Pubkey

from ...protocol.errors import Refusal
from ...protocol.units import NodeId
from ..client.sender import sign
from ..client.transaction import TransactionRefused
from ..contracts.layout import ROLL_TAG, decode_registry
from ..deployment.grant import grant_instructions
from ..json_encoding.params import INVALID_PARAMS, METHOD_NOT_FOUND, Params, RpcFault
from ..local.chain import LocalChain
from ..server.methods import RpcMethods
from .access import INVITEE
from .quotas import Currency, FaucetQuota, JurorQuota

ACCOUNT_DATA_MAX_BYTES = 2 * 1024**2  # per getMultipleAccounts call, which may name one large account 100 times
SERVED = frozenset({
    "getAccountInfo", "getBalance", "getBlockHeight", "getBlockTime", "getEpochInfo", "getFeeForMessage",
    "getFirstAvailableBlock", "getGenesisHash", "getHealth", "getLatestBlockhash", "getMinimumBalanceForRentExemption",
    "getMultipleAccounts", "getProgramAccounts", "getRecentPerformanceSamples", "getRecentPrioritizationFees",
    "getSignatureStatuses", "getSignaturesForAddress", "getSlot", "getTokenAccountBalance", "getTokenAccountsByOwner",
    "getTokenSupply", "getTransaction", "getVersion", "isBlockhashValid", "sendTransaction", "simulateTransaction",
})  # fmt: skip
"""An explicit allowlist, so that a method added to the local chain does not reach other machines by accident."""
_SERVED_TO_INVITEES = frozenset({"getGenesisHash", "getAccountInfo", "getMultipleAccounts"})
_FAUCETS: dict[str, Currency] = {"requestAirdrop": "SOL", "cyx_requestTokens": "CYX"}


class PrivateMethods:
    """Answers calls on behalf of a caller, which `ChainAccess` has identified."""

    def __init__(
        self, cluster: LocalChain, program: Pubkey, mint: Pubkey, faucet: FaucetQuota, jurors: JurorQuota
    ) -> None:
        self._cluster = cluster
        self._program = program
        self._mint = mint
        self._faucet = faucet
        self._jurors = jurors
        self._plain = RpcMethods(cluster)

    def call(self, caller: str, method: str, params: Any) -> Any:
        """Return the result of one call, or raise the RpcFault to send to the client."""
        if method not in SERVED and method not in _FAUCETS:
            raise RpcFault(METHOD_NOT_FOUND, f"Method not found: a private chain does not serve {method[:64]}")
        if caller == INVITEE and method not in _SERVED_TO_INVITEES:
            raise RpcFault(METHOD_NOT_FOUND, "an invite only enrols: run `cyxnode network join INVITE` first")
        if method in _FAUCETS:
            try:
                return self._grant(caller, _FAUCETS[method], Params(params))
            except Refusal as refusal:
                raise RpcFault(INVALID_PARAMS, str(refusal)) from None
        if method == "sendTransaction":
            return RpcMethods(self._cluster, submit=partial(self._submit, caller)).call(method, params)
        self._refuse_large_answers(method, Params(params))
        return self._plain.call(method, params)

    def _refuse_large_answers(self, method: str, params: Params) -> None:
        # An unsigned simulation can spend anyone's SOL on 10 MB accounts, and then ask for them.
        if method == "simulateTransaction" and params.options(1).get("accounts") is not None:
            raise RpcFault(INVALID_PARAMS, "Invalid params: a private chain returns no accounts from a simulation")
        if method == "getMultipleAccounts":
            size = 0
            for address in params.addresses(0):
                size += len(account.data) if (account := self._cluster.account(address)) else 0
                if size > ACCOUNT_DATA_MAX_BYTES:
                    raise RpcFault(INVALID_PARAMS, f"the accounts hold more than {ACCOUNT_DATA_MAX_BYTES} bytes")

    def _grant(self, caller: str, currency: Currency, params: Params) -> str:
        cluster = self._cluster
        receiver = params.address(0)
        amount = params.natural(1)
        if not amount:
            raise Refusal("the amount is zero")
        lamports, micro_cyx = (amount, 0) if currency == "SOL" else (0, amount)
        instructions = grant_instructions(
            cluster.faucet.pubkey(), self._mint, Pubkey.from_bytes(receiver), micro_cyx=micro_cyx, lamports=lamports
        )
        self._faucet.take(currency, amount, receiver, caller, cluster.unix_s)
        try:
            return cluster.send(sign(instructions, [cluster.faucet], cluster.latest_blockhash()[0]))
        except TransactionRefused as refusal:
            raise Refusal(f"the grant failed: {refusal}") from None

    def _submit(self, caller: str, raw: bytes, preflight: bool) -> str:
        """Enforce the juror quota, then execute the transaction.

        New jurors are detected in a simulation's result, because a call through another program could hide the
        instruction.
        """
        simulation = self._cluster.simulate(raw) if caller else None
        new_jurors: set[NodeId] = set()
        if simulation is not None and not isinstance(simulation, TransactionRefused):
            for key, account in simulation.post_accounts():
                if after := self._jurors_in(account):
                    before = self._jurors_in(self._cluster.account(bytes(key)))
                    try:
                        self._jurors.check(before, after, caller)
                    except Refusal as refusal:  # as a failed preflight, so that the sender knows it cannot land
                        raise TransactionRefused(str(refusal), str(refusal)) from None
                    new_jurors |= after - before
        self._jurors.record(new_jurors, caller)
        return self._cluster.send(raw, preflight=preflight)

    def _jurors_in(self, account: Account | None) -> set[NodeId]:
        """Return the currently selectable jurors if the account is a juror registry, and an empty set otherwise."""
        if account is None or account.owner != self._program or account.data[:1] != bytes([ROLL_TAG]):
            return set()
        return {entry.key for entry in decode_registry(account.data).places if entry.until >= self._cluster.slot}
