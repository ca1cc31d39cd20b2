"""What a selling node answers to announces: a bid, or once the reason why not.

Bids hold no room. Gossip may lose one, and a buyer that still announces has none to hope for: then it is said again,
ever more seldom. What strangers can make a node hold by announces: PURSES_READ_AT_ONCE looks at the chain at a time,
and JOBS_HEARD_MAX names of jobs (200 KB) for each node. Who is in a hurry asks again a second later.

The price follows from the pace at which this machine trains in the job's precision. Who thinks too well of itself wins
what it cannot keep, and who thinks too little of itself is too dear for everybody. An order can be built to be slower
than its price tag says, so what jobs show is believed within bounds and for an hour: nobody prices a competitor out.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec
import structlog
import trio

from ...protocol import stored
from ...protocol.contract.accounts import Purse, Roll
from ...protocol.contract.footprint import launches_ms
from ...protocol.contract.pools import PROGRAM_POOLS, pools_for, precision_of
from ...protocol.contract.statements import job_id
from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.gossip import trade_topic
from ...protocol.evidence.ranking import asked
from ...protocol.latest import Latest
from ...protocol.limits import trade as limits
from ...protocol.limits.conversation import TALKS_MAX
from ...protocol.messages.trade import Announce, Bid, NoBid, Reason
from ...protocol.ports.compute import Compute
from ...protocol.ports.machine import Clock, Journal
from ...protocol.precision import PRECISIONS
from ...protocol.slots import SlotKind
from ...protocol.units import JobId, JobKind, NodeId, Precision, base58
from ..wire.party import Party
from ..wire.supervision import supervised
from .ignored import Ignored
from .quoting import Offer, Situation, judges, quote

ROLL_FRESH_S = 60.0  # for which a Roll that was long enough is not read again
PURSES_KEPT_MAX = 64
OPERATORS = (Reason.DISK, Reason.STAKE)  # reasons that only the node's operator can mend
PACE = b"sale/pace"
SHOWN_LEAST_MS = 10  # what took less is told too roughly to say anything
log = structlog.get_logger()


class Known(msgspec.Struct, frozen=True):
    """In 10^6 operations a second; `shown` by jobs until `until_ms`, Unix time."""

    measured: int
    shown: int
    until_ms: int = 0


@dataclass(slots=True)
class Pace:
    """The throughput of a node's slot in each precision. `assumed` counts until the machine has measured itself, and a
    precision that is not measured goes by float32. A journal remembers the figures for each kind of `device`."""

    journal: Journal
    clock: Clock
    assumed: int
    device: SlotKind = "cpu"
    _known: dict[Precision, Known] = field(init=False)

    def __post_init__(self) -> None:
        kept = {precision: self.journal.get(self._key(precision)) for precision in PRECISIONS}
        self._known = {
            precision: stored.decode(raw, Known, "measured throughput") for precision, raw in kept.items() if raw
        }

    @property
    def mflop_per_s(self) -> int:
        """What bids in float32 go by."""
        return self.current("float32")

    def current(self, precision: Precision) -> int:
        """What bids go by: the measurement, corrected by recent jobs."""
        known = self._known.get(precision)
        return known.shown if known is not None and self.clock.unix_ms() < known.until_ms else self.baseline(precision)

    def baseline(self, precision: Precision) -> int:
        """The measurement alone. Pools go by it, so that no order can push a node into one or out of it."""
        known = self._known.get(precision) or self._known.get("float32")
        return self.assumed if known is None else known.measured

    def is_measured(self, precision: Precision) -> bool:
        return precision in self._known

    def measured(self, mflop_per_s: int, precision: Precision = "float32") -> None:
        self._keep(precision, Known(mflop_per_s, mflop_per_s))

    def show(self, announce: Announce, units: int, took_ms: int, work_mflop: int = 0) -> None:
        """So many units of a job took so long, whatever else this machine did meanwhile. `work_mflop` is that of all
        units where it is known better than announced. Half of the way to what a training shows is believed."""
        precision = precision_of(announce.pool)
        if precision is not None and announce.kind == "train" and units and took_ms >= SHOWN_LEAST_MS:
            seen = 1_000 * (work_mflop or announce.work_mflop) * units // (announce.units * took_ms)
            measured = self.baseline(precision)
            if launches_ms(announce.work_mflop, announce.units, self.device) * measured > 1_000 * announce.work_mflop:
                return  # a GPU that waits for kernel launches shows nothing of its throughput
            seen = max(measured // limits.PACE_WRONG_MOST, min(measured * limits.PACE_WRONG_MOST, seen))
            until_ms = self.clock.unix_ms() + round(1_000 * limits.PACE_SHOWN_S)
            self._keep(precision, Known(measured, max(1, (self.current(precision) + seen) // 2), until_ms))

    def _keep(self, precision: Precision, known: Known) -> None:
        self._known[precision] = known
        self.journal.note(self._key(precision), stored.encode(known))

    def _key(self, precision: Precision) -> bytes:
        usual = (self.device, precision) == ("cpu", "float32")
        return PACE if usual else PACE + f"/{self.device}/{precision}".encode()


@dataclass(slots=True)
class _Heard:
    first_ms: int
    refused: bool = False
    again: int = 0  # the repetition of the announce from which on we bid


@dataclass(slots=True)
class Shop:
    """`offer` says for a pool what is sold there now. Test networks ask for fewer judges."""

    party: Party
    compute: Compute
    offer: Callable[[bytes], Offer]
    pace: Pace
    judges_least: int
    ignored: defaultdict[JobKind, Ignored] = field(default_factory=lambda: defaultdict(Ignored))
    """For each kind apart: behind a gateway's key are many people, and one bad job must not end all their talks."""
    """Buyers whose orders were not what they announced, or whose awards came to nothing."""
    holders: dict[JobId, int] = field(default_factory=dict)
    """Jobs that are tried or worked at, each with how many there may be while it is one of them."""
    work: tuple[Announce, int] | None = None  # what we have bound ourselves to was announced so, and began then
    free_at_ms: int = 0  # when that should end, Unix time, if it takes LONG_WORK_MS
    heard: Latest[JobId, _Heard] = field(default_factory=lambda: Latest(limits.JOBS_HEARD_MAX))
    refused: str = ""  # why we did not bid for the latest job; empty when we did
    _answering: set[JobId] = field(default_factory=set)
    _rolls: dict[bytes, tuple[float, int, Roll]] = field(default_factory=dict)
    _purses: Latest[NodeId, tuple[float, Purse]] = field(default_factory=lambda: Latest(PURSES_KEPT_MAX))

    @property
    def busy(self) -> bool:
        return bool(self.holders)

    @property
    def pools(self) -> tuple[bytes, ...]:
        """All in which this node can work now: float32, then its models, then those that its slot qualifies for."""
        own = self.compute.pools
        if PROGRAM_POOLS.keys().isdisjoint(own):
            return own
        supported = self.compute.slots[0].precisions
        qualified = pools_for(
            {precision: self.pace.baseline(precision) for precision in PRECISIONS if precision in supported}
        )
        return tuple(dict.fromkeys((*own, *qualified)))

    def has_room(self, kind: str, pool: bytes) -> bool:
        """For one more job. Conversations alone bear others beside them, as many as their model has at once."""
        return len(self.holders) < min(self._most(kind, pool), *self.holders.values(), TALKS_MAX)

    def take(self, job: JobId, kind: str, pool: bytes) -> bool:
        """Whether there is room for a job. Who has left may come back while there is."""
        if self.has_room(kind, pool):
            self.holders[job] = self._most(kind, pool)
        return job in self.holders

    def _most(self, kind: str, pool: bytes) -> int:
        model = self.offer(pool).model
        return model.at_once if kind == "converse" and model is not None else 1

    def leave(self, job: JobId, units: int = 0) -> None:
        """So many of its units are done, and another job may come."""
        if self.holders.pop(job, None) and self.work is not None:
            announce, began_ms = self.work
            self.pace.show(announce, units, self.now_ms() - began_ms)
            self.work, self.free_at_ms = None, 0

    def begin(self, announce: Announce, work_ms: int) -> None:
        """We are bound to do this, which should take so long."""
        self.work = announce, self.now_ms()
        if work_ms >= limits.LONG_WORK_MS and announce.kind != "converse":  # whose end its buyer decides
            self.free_at_ms = self.party.wire.clock.unix_ms() + work_ms

    def now_ms(self) -> int:
        return self.party.wire.clock.monotonic_ms()

    def hear(self, announce: Signed[Announce]) -> None:
        """Answer it in the background, unless we have just bid or are at too many others."""
        job, party = job_id(announce.sender, announce.message.number), self.party
        known = self.heard.setdefault(job, _Heard(self.now_ms()))
        # A buyer that begins with a late repetition would have the whole pool answer it at once.
        heard_s = (self.now_ms() - known.first_ms) / 1_000
        repetition = min(announce.message.repetition, round(heard_s / limits.ANNOUNCE_INTERVAL_S))
        has_room = len(self._answering) < limits.PURSES_READ_AT_ONCE
        if repetition >= known.again and job not in self._answering and has_room:
            self._answering.add(job)
            party.nursery.start_soon(supervised, job, self._answer, job, announce, known, repetition)

    async def _answer(self, job: JobId, announce: Signed[Announce], known: _Heard, repetition: int) -> None:
        try:
            await self._say(job, announce, known, repetition)
        finally:
            self._answering.discard(job)

    async def _say(self, job: JobId, signed: Signed[Announce], known: _Heard, repetition: int) -> None:
        party, announce = self.party, signed.message
        _, roll = await self._roll(announce.pool, ROLL_FRESH_S)
        if not asked(job, party.me, repetition, len(roll.places)):
            return
        said = await self.quote(job, announce, signed.sender, busy=not self.has_room(announce.kind, announce.pool))
        if said is None:
            log.info("no answer", job=base58(job), peer=base58(signed.sender), cause="the chain shows no purse of it")
            return
        if isinstance(said, Bid):
            known.again, self.refused = 2 * (repetition + 1), ""
            self.compute.prepare()
            log.info("bid", job=base58(job), peer=base58(signed.sender), price=said.price, work_ms=said.work_ms)
        elif known.refused or known.again:  # whoever has bid would seem to decline an award
            return
        else:
            known.refused, cause = True, f"{Reason(said.reason).name}: {said.hint}"
            self.refused = cause
            told = log.warning if said.reason in OPERATORS else log.info
            told("no bid", job=base58(job), peer=base58(signed.sender), cause=cause)
            if not asked(job, party.me, limits.REASONS_REPETITION, len(roll.places)):
                return
        await party.wire.publish(trade_topic(announce.pool), said)

    # what decides ---------------------------------------------------------------------------------------------------

    async def _roll(self, pool: bytes, fresh_s: float) -> tuple[int, Roll]:
        """With the slot in which it was read."""
        known = self._rolls.get(pool)
        if known is None or trio.current_time() - known[0] >= fresh_s:
            slot = await self.party.ledger.slot()
            known = self._rolls[pool] = trio.current_time(), slot, await self.party.ledger.roll(pool)
        return known[1], known[2]

    async def quote(self, job: JobId, announce: Announce, buyer: NodeId, *, busy: bool) -> Bid | NoBid | None:
        """What we say to an announce. None: the chain shows no purse of the buyer, at least not yet."""
        offer = self.offer(announce.pool)  # at once: after an award the job's own data is about to take disk space
        purse = await self._purse(buyer)
        if purse is None:
            return None
        for fresh_s in ROLL_FRESH_S, limits.LOOK_AGAIN_S:  # somebody may have checked in by now
            slot, roll = await self._roll(announce.pool, fresh_s)
            able = judges(roll, slot, announce.memory_mb, buyer, self.party.me)
            if able >= self.judges_least:
                break
        own, ignored_s = await self._purse(self.party.me), self.ignored[announce.kind].left_s(buyer, self.now_ms())
        free_in_s = max(0, self.free_at_ms - self.party.wire.clock.unix_ms()) // 1_000
        situation = Situation(purse, own, able, self.judges_least, busy, ignored_s, free_in_s)
        return quote(job, announce, offer, situation)

    async def _purse(self, owner: NodeId) -> Purse | None:
        """One that is there is read once a second, however many jobs its owner announces; one that is not, always."""
        known = self._purses.get(owner)
        if known is None or trio.current_time() - known[0] >= limits.LOOK_AGAIN_S:
            purse = await self.party.ledger.purse(owner)
            if purse is None:
                return None
            known = self._purses[owner] = trio.current_time(), purse
        return known[1]
