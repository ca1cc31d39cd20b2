"""Reads contracts from the chain and sends their transactions, for all roles.

The chain decides what is done next, so a party that was away continues as if it had not been. A chain that does not
answer is asked again for as long as it takes; deadlines are slots, which stand still with it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Config, Contract
from ...protocol.contract.instructions import Instruction
from ...protocol.errors import ChainRejected, ChainReset, TransactionUnknown, TransientError
from ...protocol.limits import deal as limits
from ...protocol.messages.deal import Progress
from ...protocol.units import JobId, base58
from ..wire.party import Party
from .events import JobEvent, Reached, Sent, Troubled, clipped, stage_of

T = TypeVar("T")
_Reading = tuple[float, Contract | None]  # when, and how a contract stood
Tell = Callable[[JobId, JobEvent | Progress], None]  # told of whatever happens to a contract

LAST_SLOT_S = (0.1, 0.4)
HALVED_FROM_S = 20.0  # a longer wait for a slot sleeps half of the time and looks again
NO_JOB = JobId(b"")

log = structlog.get_logger()


def backoff(first_and_last: tuple[float, float]) -> Iterator[float]:
    """Seconds to wait before each further try: half as long again each time."""
    pause, last = first_and_last
    while True:
        yield pause
        pause = min(last, 1.5 * pause)


@dataclass(slots=True)
class ContractWatcher:
    """One key's view of the chain. `tell` hears of each transaction, and of outages. `released` gives a buyer the last
    state of a contract whose rent it has taken back, perhaps by another of its programs."""

    party: Party
    config: Config
    tell: Tell
    released: Callable[[JobId], Contract | None] = lambda job: None
    _unanswered: BoundedDict[JobId, None] = field(default_factory=lambda: BoundedDict(limits.CONTRACTS_KNOWN_MAX))
    _readings: BoundedDict[JobId, _Reading] = field(default_factory=lambda: BoundedDict(limits.CONTRACTS_KNOWN_MAX))

    @property
    def network(self) -> tuple[bytes, bytes]:
        """Genesis and program: what each signed statement begins with."""
        return self.config.genesis, self.party.ledger.program

    @property
    def slot_s(self) -> float:
        """How long a slot takes, as measured."""
        return self.party.ledger.slot_ms / 1_000

    def reached(self, job: JobId, stage: str, detail: str = "") -> None:
        self.tell(job, Reached(stage, clipped(detail)))

    def trouble(self, job: JobId, detail: str) -> None:
        self.tell(job, Troubled(clipped(detail)))

    async def read(self, job: JobId) -> Contract | None:
        """The contract as it stands now; for all but its buyer, None once it is released. Raises ChainReset."""
        contract = await self.ask(self.party.ledger.contract, job, job=job)
        if contract is None and await self.ask(self.party.ledger.genesis, job=job) != self.config.genesis:
            raise ChainReset
        contract = contract or self.released(job)
        self._readings[job] = trio.current_time(), contract
        return contract

    async def recent(self, job: JobId) -> Contract | None:
        """For what peers ask: as it stood a moment ago at the latest."""
        at, contract = self._readings.get(job, (-limits.STRANGERS_READ_S, None))
        return contract if trio.current_time() - at < limits.STRANGERS_READ_S else await self.read(job)

    async def ask(self, question: Callable[..., Awaitable[T]], *about: Any, job: JobId = NO_JOB) -> T:
        """What the ledger answers, however long that takes."""
        for pause_s in backoff(limits.CHAIN_AGAIN_S):
            try:
                answer = await question(*about)
            except TransientError as error:
                if job not in self._unanswered:
                    self._unanswered[job] = None
                    self.trouble(job, f"the chain is unreachable: {error}")
                await trio.sleep(pause_s)
            else:
                if job in self._unanswered:
                    del self._unanswered[job]
                    self.reached(job, "chain back", "the chain is reachable again")
                return answer
        raise AssertionError("unreachable")

    async def slot(self, job: JobId = NO_JOB) -> int:
        return await self.ask(self.party.ledger.slot, job=job)

    async def wait_for_slot(self, job: JobId, slot: int) -> None:
        """Nobody knows how much of the present slot is over, so the last wait begins short. A chain that stands still
        is asked once in the time of a slot. Slots may get shorter during a long wait."""
        for last_s in backoff(LAST_SLOT_S):
            left = slot - await self.slot(job)
            if left <= 0:
                return
            wait_s = max((left - 1) * self.slot_s + last_s, self.party.ledger.poll_s)
            await trio.sleep(wait_s / 2 if wait_s > HALVED_FROM_S else wait_s)

    async def send(self, job: JobId, *instructions: Instruction) -> bool:
        """One transaction; whether it is known to have landed."""
        name = " and ".join(type(one).__name__.lower() for one in instructions)
        try:
            transaction = await self.party.ledger.submit(*instructions)
        except (ChainRejected, TransientError) as error:
            outcome = "not confirmed" if isinstance(error, TransactionUnknown) else "not sent"
            self.trouble(job, f"{outcome}: {name}: {error}")
            return False
        self.tell(job, Sent(name, transaction))
        return True


class FollowedContract:
    """One contract of ours, as it stood at the last read. `on_change` is called with its old and its new state."""

    def __init__(
        self, chain: ContractWatcher, contract: Contract,
        on_change: Callable[[Contract, Contract], None] = lambda old, new: None,
    ) -> None:  # fmt: skip
        self.contract = contract
        self._chain = chain
        self._on_change = on_change
        self._changed = trio.Event()
        self._hinted = trio.Event()
        self._reading = trio.Lock()

    async def run(self) -> None:
        """Poll until the contract is closed, less and less often unless there is a hint. Raises ChainReset."""
        pauses = backoff(limits.CONTRACT_READ_S)
        while not self.contract.closed:
            with trio.move_on_after(next(pauses)):
                await self._hinted.wait()
                pauses = backoff(limits.CONTRACT_READ_S)
            self._hinted = trio.Event()
            await self.refresh()
            await trio.sleep(0 if self.contract.closed else self._chain.party.ledger.poll_s)

    def hint(self) -> None:
        """The other party says that it has changed the contract."""
        self._hinted.set()

    async def refresh(self) -> Contract:
        """Read it now. An account that is gone was closed and released, or finished by an earlier release."""
        async with self._reading:
            chain = self._chain
            old = self.contract
            new = old if old.closed else await chain.read(old.job)
            if new is None and old.requester == chain.party.me:
                new = await chain.ask(chain.party.ledger.former_contract, old.job, job=old.job)
            self.contract = new = new or replace(old, claim=None, closed=True)
            if new != old:
                self._changed.set()
                self._changed = trio.Event()
                self._on_change(old, new)
            return new

    async def until(self, holds: Callable[[Contract], object]) -> Contract:
        """Wait until `holds` is true of the contract, or it is closed."""
        while not (self.contract.closed or holds(self.contract)):
            await self._changed.wait()
        return self.contract

    async def commit(self, *instructions: Instruction, done: Callable[[Contract], object]) -> Contract:
        """Send a transaction again and again, until `done` is true of the contract or it is closed."""
        for pause_s in backoff(limits.CHAIN_AGAIN_S):
            if self.contract.closed or done(self.contract):
                break
            await self._chain.send(self.contract.job, *instructions)
            if not ((await self.refresh()).closed or done(self.contract)):
                await trio.sleep(pause_s)
                await self.refresh()
        return self.contract


def log_event(job: JobId, event: JobEvent | Progress) -> None:
    """The `Tell` of a node, which keeps no job log."""
    if not isinstance(event, Progress) and (said := stage_of(event))[0]:
        log.info("contract", job=base58(job), stage=said[0], detail=said[1])


async def open_watcher(party: Party, tell: Tell = log_event) -> ContractWatcher:
    """Reads the chain's Config. Raises ChainUnreachable."""
    return ContractWatcher(party, await party.ledger.config(), tell)
