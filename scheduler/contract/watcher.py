"""Reads contracts from the chain and sends their transactions, for all roles.

Each party's next step follows from the chain's state, so it can resume after any absence. Reads from an unreachable
chain are retried indefinitely. Deadlines are measured in slots, so they do not advance while the chain is halted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Config, Contract
from ...protocol.contract.instructions import Close, Instruction
from ...protocol.contract.restores import restore_that_lost
from ...protocol.errors import ChainRejected, ChainReset, NetworkReplaced, TransactionUnknown, TransientError
from ...protocol.limits import deal as limits
from ...protocol.messages.deal import Progress
from ...protocol.units import JobId, base58
from ..wire.party import Party
from .events import JobEvent, Reached, Sent, Troubled, clipped, stage_of

T = TypeVar("T")
_Reading = tuple[float, Contract | None]  # The time of a read, and its result.
EventCallback = Callable[[JobId, JobEvent | Progress], None]  # Receives every event of a contract.

LAST_SLOT_POLL_S = (0.1, 0.4)
"""The backoff range for polling during the last slot of a wait."""
LONG_WAIT_S = 20.0
"""A longer wait for a slot sleeps for half of the estimated time, and then reads the slot again."""
NO_JOB = JobId(b"")

log = structlog.get_logger()


def backoff(delay_range: tuple[float, float]) -> Iterator[float]:
    """Yield retry delays in seconds, growing by a factor of 1.5 from the first value of the range up to the second."""
    delay, max_delay = delay_range
    while True:
        yield delay
        delay = min(max_delay, 1.5 * delay)


@dataclass(slots=True)
class ContractWatcher:
    """One key's access to contracts on the chain, with retries and a short-lived cache.

    `emit` receives an event for each transaction and outage. `released` returns the final state of a contract whose
    account the buyer has already released, possibly from another process.
    """

    party: Party
    config: Config
    emit: EventCallback
    released: Callable[[JobId], Contract | None] = lambda job: None
    is_unreachable: bool = False  # Whether the latest request has failed.
    _jobs_in_outage: BoundedDict[JobId, bool] = field(default_factory=lambda: BoundedDict(limits.CONTRACTS_KNOWN_MAX))
    """The jobs that have been warned of the outage, and whether the warning was of another network."""
    _readings: BoundedDict[JobId, _Reading] = field(default_factory=lambda: BoundedDict(limits.CONTRACTS_KNOWN_MAX))

    @property
    def network(self) -> tuple[bytes, bytes]:
        """The genesis hash and the program id, with which every signed statement begins."""
        return self.config.genesis, self.party.ledger.program

    @property
    def outage(self) -> str:
        """Says that the chain does not answer, and whose PC runs it if it is a private one."""
        return self.party.policy.chain_outage

    @property
    def slot_s(self) -> float:
        """The measured duration of a slot, in seconds."""
        return self.party.ledger.slot_ms / 1_000

    def reached(self, job: JobId, stage: str, detail: str = "") -> None:
        self.emit(job, Reached(stage, clipped(detail)))

    def warn(self, job: JobId, detail: str) -> None:
        self.emit(job, Troubled(clipped(detail)))

    async def read(self, job: JobId) -> Contract | None:
        """Read a contract's current state.

        Once its account is released, the result is None for everyone but its buyer. Raises ChainReset if the genesis
        hash has changed.
        """
        contract = await self.ask(self.party.ledger.contract, job, job=job)
        if contract is None and await self.ask(self.party.ledger.genesis, job=job) != self.config.genesis:
            raise ChainReset
        contract = contract or self.released(job)
        self._readings[job] = trio.current_time(), contract
        return contract

    async def was_undone(self, old: Contract, new: Contract | None) -> bool:
        """Return whether a restore of the chain has removed a contract, or some of its claims, between two reads."""
        ledger = self.party.ledger
        if new is None:  # `read` has just updated the restores.
            return restore_that_lost(ledger.restores, old.started_slot) is not None
        if new.claims >= old.claims and new.paid_units >= old.paid_units:
            return False
        await self.ask(ledger.genesis, job=old.job)
        return bool(ledger.restores)

    async def recent(self, job: JobId) -> Contract | None:
        """Return a contract's state from a short-lived cache, so that requests from peers cannot flood the chain."""
        read_at, contract = self._readings.get(job, (-limits.CONTRACT_CACHE_S, None))
        return contract if trio.current_time() - read_at < limits.CONTRACT_CACHE_S else await self.read(job)

    async def ask(self, method: Callable[..., Awaitable[T]], *arguments: Any, job: JobId = NO_JOB) -> T:
        """Call a ledger method and return its result, retrying transient errors indefinitely."""
        for delay_s in backoff(limits.CHAIN_BACKOFF_S):
            try:
                result = await method(*arguments)
            except TransientError as error:
                self.is_unreachable = True
                is_replaced = isinstance(error, NetworkReplaced)
                if job not in self._jobs_in_outage or (is_replaced and not self._jobs_in_outage[job]):
                    self._jobs_in_outage[job] = is_replaced
                    self.warn(job, f"{self.outage}: {error.cause if isinstance(error, NetworkReplaced) else error}")
                await trio.sleep(delay_s)
            else:
                self.is_unreachable = False
                if job in self._jobs_in_outage:
                    del self._jobs_in_outage[job]
                    self.reached(job, "chain back", "the chain is reachable again")
                return result
        raise AssertionError("unreachable")

    async def recheck_outage(self) -> None:
        """Try once more if the latest request has failed, since an idle process would not notice the chain's return."""
        if self.is_unreachable:
            with suppress(TransientError):
                await self.party.ledger.slot()
                self.is_unreachable = False

    def unless_unreachable(self) -> AbstractContextManager[trio.CancelScope]:
        """Return a scope that gives up on optional reads, instead of waiting for the end of an outage."""
        return trio.move_on_after(limits.CHAIN_BACKOFF_S[0] if self.is_unreachable else limits.CLAIM_RETRY_S)

    async def slot(self, job: JobId = NO_JOB) -> int:
        return await self.ask(self.party.ledger.slot, job=job)

    async def wait_for_slot(self, job: JobId, slot: int) -> None:
        """Wait until the chain reaches `slot`.

        The current slot may be almost over, so polling starts with a short delay. A halted chain is polled about once
        per slot time. Long waits are split, because slots may become shorter in the meantime.
        """
        for poll_delay_s in backoff(LAST_SLOT_POLL_S):
            remaining_slots = slot - await self.slot(job)
            if remaining_slots <= 0:
                return
            wait_s = max((remaining_slots - 1) * self.slot_s + poll_delay_s, self.party.ledger.poll_s)
            await trio.sleep(wait_s / 2 if wait_s > LONG_WAIT_S else wait_s)

    async def send(
        self, job: JobId, *instructions: Instruction, on_rejected: Callable[[ChainRejected], None] | None = None
    ) -> bool:
        """Submit one transaction, and return whether it was confirmed."""
        name = " and ".join(type(instruction).__name__.lower() for instruction in instructions)
        try:
            transaction = await self.party.ledger.submit(*instructions)
        except (ChainRejected, TransientError) as error:
            outcome = "not confirmed" if isinstance(error, TransactionUnknown) else "not sent"
            self.warn(job, f"{outcome}: {name}: {error}")
            if on_rejected is not None and isinstance(error, ChainRejected):
                on_rejected(error)
            return False
        self.emit(job, Sent(name, transaction))
        return True


class FollowedContract:
    """Tracks one of our contracts by polling. `on_change` is called with the old and the new state.

    `undone` is set if a restore of the chain has removed or rewound the contract. With `freezes_if_undone`, its state
    then stays as it was.
    """

    def __init__(
        self,
        chain: ContractWatcher,
        contract: Contract,
        on_change: Callable[[Contract, Contract], None] = lambda old, new: None,
        *,
        freezes_if_undone: bool = False,
    ) -> None:
        self.contract = contract
        self._chain = chain
        self._on_change = on_change
        self._changed = trio.Event()
        self._hinted = trio.Event()
        self._read_lock = trio.Lock()
        self._freezes_if_undone = freezes_if_undone
        self.undone = trio.Event()

    @property
    def _is_frozen(self) -> bool:
        return self._freezes_if_undone and self.undone.is_set()

    async def run(self) -> None:
        """Poll until the contract is closed, with a backoff that `hint` resets. May raise ChainReset."""
        delays = backoff(limits.CONTRACT_READ_S)
        while not self.contract.closed:
            with trio.move_on_after(next(delays)):
                await self._hinted.wait()
                delays = backoff(limits.CONTRACT_READ_S)
            self._hinted = trio.Event()
            await self.refresh()
            await trio.sleep(0 if self.contract.closed else self._chain.party.ledger.poll_s)

    def hint(self) -> None:
        """Trigger a poll, because the other party reports that it has changed the contract."""
        self._hinted.set()

    async def refresh(self) -> Contract:
        """Read the contract now and return it.

        A missing account counts as closed: it was either released, or finished under an older release.
        """
        async with self._read_lock:
            chain = self._chain
            old = self.contract
            new = old if old.closed else await chain.read(old.job)
            if await chain.was_undone(old, new):
                self.undone.set()
            if self._is_frozen:
                return old
            if new is None and old.requester == chain.party.me:
                new = await chain.ask(chain.party.ledger.former_contract, old.job, job=old.job)
            self.contract = new = new or replace(old, claim=None, closed=True)
            if new != old:
                self._changed.set()
                self._changed = trio.Event()
                self._on_change(old, new)
            return new

    async def until(self, predicate: Callable[[Contract], object]) -> Contract:
        """Wait until `predicate` is true of the contract, or it is closed."""
        while not (self.contract.closed or predicate(self.contract)):
            await self._changed.wait()
        return self.contract

    async def commit(self, *instructions: Instruction, done: Callable[[Contract], object]) -> Contract:
        """Resend a transaction until `done` is true of the contract, or the contract is closed."""
        for delay_s in backoff(limits.CHAIN_BACKOFF_S):
            if self.contract.closed or self._is_frozen or done(self.contract):
                break
            await self._chain.send(self.contract.job, *instructions)
            if not ((await self.refresh()).closed or done(self.contract)):
                await trio.sleep(delay_s)
                await self.refresh()
        return self.contract

    async def close(self, *first: Instruction) -> None:
        await self.commit(*first, Close(self.contract.job), done=lambda contract: False)


def log_event(job: JobId, event: JobEvent | Progress) -> None:
    """Write a contract's event to the process log. Nodes use this callback, since they keep no job log."""
    if isinstance(event, Progress):
        return
    stage, detail = stage_of(event)
    if stage:
        log.info("contract", job=base58(job), stage=stage, detail=detail)


async def open_watcher(party: Party, on_event: EventCallback = log_event) -> ContractWatcher:
    """Read the program's configuration and return a watcher. Raise ChainUnreachable if the read fails."""
    return ContractWatcher(party, await party.ledger.config(), on_event)
