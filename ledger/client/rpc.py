"""The seam between the chain client and a cluster: a small part of Solana's JSON-RPC, as typed calls.

Two adapters: `JsonRpc` speaks to any cluster, `DirectRpc` to a `LocalChain` in this process without any encoding.
Addresses, hashes and owners are 32 raw bytes; signatures are base58 text.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ...protocol.errors import ChainRejected, ChainUnreachable
from ..runtime.sysvars import read_clock
from .policy import Level, SendPolicy
from .transaction import cause_text


@dataclass(frozen=True, slots=True)
class ChainTime:
    """The cluster's slot number and its clock in Unix seconds."""

    slot: int
    unix_s: int


@dataclass(frozen=True, slots=True)
class AccountData:
    """An account as read."""

    data: bytes
    owner: bytes
    lamports: int


def time_of(clock: AccountData | None) -> ChainTime:
    """What the Clock sysvar says."""
    return ChainTime(*read_clock(clock.data if clock is not None else b""))


@dataclass(frozen=True, slots=True)
class TransactionStatus:
    """A transaction that landed. `error` is Solana's error as JSON, None when it succeeded."""

    slot: int
    error: Any
    level: Level = "finalized"

    @property
    def confirmed(self) -> bool:
        """Whether it may be relied on."""
        return self.level != "processed"


@dataclass(frozen=True, slots=True)
class Blockhash:
    """A blockhash (32 bytes) and the slot in which the cluster named it."""

    value: bytes
    slot: int


@dataclass(frozen=True, slots=True)
class Simulation:
    """What a transaction would do now. `error` as in TransactionStatus; `units` of computation."""

    error: Any
    units: int
    logs: tuple[str, ...]


class TransactionFault(ChainRejected):
    """A transaction was refused before it landed, or landed and failed. `error` is Solana's error as JSON."""

    def __init__(self, error: Any, *, message: str = "", logs: tuple[str, ...] = (), code: int | None = None) -> None:
        self.error = error
        super().__init__(message or cause_text(error), code=code, logs=logs)


class RpcBehind(ChainUnreachable):
    """The server has not reached a slot that the request needs, and has done nothing with it."""


class Rpc(Protocol):
    """What the chain client asks of a cluster. Every call raises ChainUnreachable when there is no answer.

    Reads are at `confirmed` and monotonic: none is answered from a slot before `seen_slot`.
    """

    @property
    def poll_s(self) -> float:
        """The shortest pause between two looks at the same thing: 0 unless the endpoint has a rate limit."""

    @property
    def seen_slot(self) -> int:
        """The newest slot of any answer or confirmed transaction."""

    def require_slot(self, slot: int) -> None:
        """The chain is known to have reached `slot`: take no answer from before it."""

    @property
    def policy(self) -> SendPolicy:
        """How transactions are confirmed and priced on this cluster."""

    async def get_account(self, address: bytes) -> AccountData | None:
        """One account; None where there is none."""

    async def get_accounts(self, addresses: Sequence[bytes]) -> list[AccountData | None]:
        """At most RPC_ACCOUNTS_MAX accounts, read in one slot."""

    async def get_finalized_accounts(self, addresses: Sequence[bytes]) -> list[AccountData | None]:
        """The same at `finalized`, which is older than what other reads have shown."""

    async def get_program_accounts(
        self, program: bytes, *, tag: int, size: int, holding: tuple[int, bytes] | None = None
    ) -> list[tuple[bytes, AccountData]]:
        """Accounts of `program` whose first byte is `tag` and whose length is `size` bytes; with `holding` only those
        that hold these bytes from this offset on."""

    async def time(self) -> ChainTime:
        """Slot and Unix seconds of the Clock sysvar, as a program would read them."""

    async def slot(self) -> int:
        """The present slot. Every later read is from this slot or a later one."""

    async def finalized_slot(self) -> int:
        """The newest slot that is final."""

    @property
    def slot_ms_measured(self) -> bool:
        """False while `slot_ms` is only assumed."""

    async def slot_ms(self) -> int:
        """How long a slot takes, as measured lately. Never raises."""

    async def genesis_hash(self) -> bytes:
        """Names the cluster."""

    async def rent(self, size: int) -> int:
        """Lamports that exempt an account of `size` bytes from rent."""

    async def latest_blockhash(self) -> Blockhash:
        """A blockhash to sign on."""

    async def blockhash_expired(self, blockhash: Blockhash) -> int | None:
        """The slot by which no transaction on `blockhash` could land any more; None while one can.

        Raises ChainUnreachable when the server is behind the slot of `blockhash`, and may not know it yet.
        """

    async def send(self, transaction: bytes, *, since_slot: int = 0) -> str:
        """Check and forward; returns the signature. Raises TransactionFault when the preflight fails.

        Raises ChainUnreachable when the server is behind `since_slot`: its preflight would see an old chain.
        """

    async def simulate(self, transaction: bytes) -> Simulation:
        """Execute without keeping anything."""

    async def status(self, signature: str, *, since_slot: int = 0, signed_slot: int = 0) -> TransactionStatus | None:
        """The outcome of a transaction at whatever level; None while it is unknown.

        With `since_slot`, None is certain: the transaction, signed in `signed_slot` or later, had not landed by then.
        Raises ChainUnreachable when the server is behind that slot, or would need a history that it lacks.
        """

    async def prioritization_fees(self, addresses: Sequence[bytes]) -> list[int]:
        """Micro-lamports a compute unit, the least that landed in each recent slot that wrote all `addresses`."""


class HistoryRpc(Rpc, Protocol):
    """A cluster that remembers transactions. Answers are JSON as the server wrote it: hostile until decoded."""

    async def signatures(self, address: bytes, *, limit: int, before: str | None = None) -> list[dict[str, Any]]:
        """At most `limit` transactions that name `address`, newest first, older than `before`."""

    async def transaction(self, signature: str) -> dict[str, Any] | None:
        """A confirmed transaction as getTransaction writes it with encoding `base64`; None where it is not known."""


class FaucetRpc(HistoryRpc, Protocol):
    """A cluster that gives play money away: the local chain. The signature returned has landed or is about to."""

    async def request_airdrop(self, address: bytes, lamports: int) -> str:
        """SOL for fees. Raises ChainRejected when the faucet refuses the amount."""

    async def request_tokens(self, address: bytes, micro_cyx: int) -> str:
        """CYX into the associated account, which is created. Raises ChainRejected when the faucet refuses."""

    async def fund_purse(self, owner: bytes, micro_cyx: int, lamports: int) -> str:
        """CYX and SOL into a key's purse, which is made. Raises ChainRejected when the faucet refuses."""
