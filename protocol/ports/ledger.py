"""The chain, as one signer sees it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from ..contract import instructions
from ..contract.accounts import Config, Contract, JurorRegistry, Purse, Wallet
from ..units import JobId, NodeId
from .machine import Journal

Faucet = Callable[[int], Awaitable[str]]
"""Brings the signer's wallet up to so many micro-CYX of test money, and adds SOL if that is short. Returns why not, if
it is refused."""


class Ledger(Protocol):
    """Purses, Rolls and contracts. Raises ChainUnreachable when the cluster does not answer.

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
        """The shortest pause between two looks at the same thing: 0 unless the endpoint has a rate limit."""

    async def resume(self, journal: Journal) -> None:
        """Keep the signer's open contracts and the newest slot in `journal`, and wait until the server has reached the
        slot that is there: then reads do not go back in time across a restart either."""

    async def finalized(self, waiting: Callable[[], None] = ...) -> None:
        """Return when all that was seen so far is as final as the user asks: at once, unless that is `finalized`.
        `waiting` is called once if it takes time. Raises NotFinalYet."""

    async def config(self) -> Config: ...
    async def genesis(self) -> bytes:
        """Of the chain that answers now; `config` is that of the start."""

    async def slot(self) -> int: ...
    async def purse(self, owner: NodeId) -> Purse | None: ...
    async def roll(self, pool: bytes) -> JurorRegistry:
        """Who may be drawn as a juror of `pool`; without places when nobody ever checked in."""

    async def contract(self, job: JobId) -> Contract | None:
        """None before `Start` and after `Release`."""

    async def contracts(self, party: NodeId) -> tuple[Contract, ...]:
        """All contracts on the chain in which `party` works or buys, closed ones too."""

    async def former_contract(self, job: JobId) -> Contract | None:
        """A contract that the program of an earlier release has finished and deleted, as a closed one of today, from
        the transaction history. None if there was none, or the cluster has forgotten it."""

    async def fee(self, signature: str) -> int | None:
        """What a transaction cost, in lamports; None when the cluster has forgotten it."""

    async def slot_hash(self, slot: int) -> bytes | None:
        """The hash of `slot` from SlotHashes; None when it is too old or still to come."""

    async def wallet(self, owner: bytes) -> Wallet: ...
    async def submit(self, *actions: instructions.Instruction) -> str:
        """Sign, send and confirm one transaction, in which all happen or none; returns its signature (base58). Raises
        ChainRejected when it failed, and TransactionUnknown when it may have landed or may still land. Tries again with
        a new blockhash only when the earlier one can no longer land."""
