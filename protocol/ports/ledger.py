"""The interface to the chain, for one signer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from ..contract import instructions
from ..contract.accounts import Config, Contract, JurorRegistry, Payment, Purse, Wallet
from ..contract.restores import Restore
from ..units import JobId, NodeId
from .machine import Journal

Faucet = Callable[[int], Awaitable[str]]
"""Tops the signer's wallet up to the given micro-CYX of test money, and adds SOL if necessary. Returns the reason if
the faucet refuses."""


class Ledger(Protocol):
    """Reads the program's accounts and sends transactions. Raises ChainUnreachable if the cluster does not answer.

    Reads are at `confirmed` and never go back in time. To know that something had not happened by a slot, read the
    slot first.
    """

    @property
    def program(self) -> bytes: ...
    @property
    def signer(self) -> NodeId: ...
    @property
    def slot_ms(self) -> int:
        """How long a slot takes, as last measured by `config` or `slot`."""

    @property
    def poll_s(self) -> float:
        """The minimum interval between two polls of the same state. It is 0 unless the endpoint has a rate limit."""

    async def resume(self, journal: Journal) -> None:
        """Persist the signer's open contracts and the latest slot in `journal` from now on.

        This waits until the server has reached the stored slot, so that reads do not go back in time across a restart.
        """

    async def finalized(self, waiting: Callable[[], None] = ...) -> None:
        """Wait until everything read so far has the commitment level that the user chose.

        Only the level `finalized` needs a wait, in which case `waiting` is called once. Raises NotFinalYet.
        """

    async def config(self) -> Config: ...
    @property
    def restores(self) -> tuple[Restore, ...]:
        """The times that the chain was restored from a backup, oldest first, as of the last call of `genesis`."""

    async def genesis(self) -> bytes:
        """Return the current genesis hash of the chain. `config` has the hash that was read at startup."""

    async def unix_ms(self) -> int:
        """Return the time of the chain's clock, which counts whole seconds."""

    async def slot(self) -> int: ...
    async def purse(self, owner: NodeId) -> Purse | None: ...
    async def roll(self, pool: bytes) -> JurorRegistry:
        """Return the juror registry of `pool`, which is empty if no juror has ever registered."""

    async def contract(self, job: JobId) -> Contract | None:
        """Return a job's contract, or None before `Start` and after `Release`."""

    async def contracts(self, party: NodeId) -> tuple[Contract, ...]:
        """Return all contracts on the chain in which `party` works or buys, closed ones too."""

    async def former_contract(self, job: JobId) -> Contract | None:
        """Rebuild a contract that an earlier release's program has deleted, from the transaction history.

        Returns it as a closed contract, or None if it never existed or the cluster no longer has its history.
        """

    async def payment(self, contract: Contract) -> Payment | None:
        """Return the transaction of a contract's last payment, or None if the cluster's history lacks it."""

    async def fee(self, signature: str) -> int | None:
        """Return a transaction's fee in lamports, or None if the cluster no longer has the transaction."""

    def renewal_fees(self) -> dict[str, int]:
        """Return the fees of this client's recent renewals of short registrations, in lamports by signature."""

    async def slot_hash(self, slot: int) -> bytes | None:
        """Return the hash of `slot` from SlotHashes; None when it is too old or still to come."""

    async def lamports_needed(self, transactions: int, signatures: int) -> int:
        """Return the wallet balance that pays for `transactions` with `signatures` in total, at any priority fee.

        It includes the rent-exempt minimum, which a wallet cannot spend on fees.
        """

    async def wallet(self, owner: bytes) -> Wallet: ...
    async def submit(self, *actions: instructions.Instruction) -> str:
        """Sign, send and confirm one atomic transaction, and return its base58 signature.

        Raises ChainRejected if it failed, and TransactionUnknown if it may have landed or may still land. It is retried
        with a new blockhash only once the earlier attempt can no longer land.
        """
