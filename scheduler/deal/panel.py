"""Which jurors a party asks, and when enough of them have signed the same.

The worker needs RIGHT: it asks as many as that takes, in the order of the draw, and another one for each that gives no
sign of life. The buyer asks once somebody condemns the claim: as many as could clear it, since whoever looks beside the
three that are paid does it for nothing, and in the end all, if they do not. After an objection nearly all must sign, so
it asks them at once. Who has signed says nothing else in this draw; who has not, since it was silent or not shown
enough, is asked again later.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.contract.accounts import Contract, Terms
from ...protocol.contract.draw import DRAWS, needed
from ...protocol.contract.statements import Kind
from ...protocol.evidence.ranking import bid_s
from ...protocol.limits.deal import JUROR_AGAIN_S, JUROR_SILENT_S, JUROR_SLOW_S
from ...protocol.limits.trade import REFERENCE_MICRO_PER_S, TRANSFERS_MAX_S
from ...protocol.units import NodeId

SLOW_TIMES = 3
PAID_TIMES = 2  # a juror may be so much slower than the CPU core that its fee would pay


def judging_allowance_s(terms: Terms, slot_ms: int) -> float:
    """How long the first juror may take to answer. The time that was bid includes the worker's upload, so twice that
    time covers it. Asking more jurors earlier would only put more of them on the same uplink."""
    return max(JUROR_SLOW_S, min(TRANSFERS_MAX_S, 2 * bid_s(terms, slot_ms)))


@dataclass(slots=True)
class Asked:
    """Where we are with one juror."""

    since_ms: int = 0
    seen_ms: int = 0
    times: int = 0
    answered: bool = False  # it has, or cannot be reached
    kind: Kind | None = None  # that it has signed
    fetching_ms: int = 0  # when it last asked the worker for a state


@dataclass(slots=True)
class Panel:
    """The jurors of one draw, as whoever needs their verdict sees them."""

    jury: tuple[NodeId, ...]
    draw: int
    wanted: Kind
    asked: dict[NodeId, Asked] = field(default_factory=dict)
    hears_all: bool = False  # each juror is asked, whatever the others say
    slow_s: float = JUROR_SLOW_S  # see `judging_allowance_s`
    paid_s: float = 0.0  # for which no juror is replaced because another was faster

    @classmethod
    def of(cls, contract: Contract, wanted: Kind, slot_ms: int) -> Panel:
        """For the present draw. A GPU, or a juror that has the frozen weights already, answers many times sooner than
        the others. Those still get the time that the fee pays for, or they would have worked for nothing."""
        slow_s = judging_allowance_s(contract.terms, slot_ms)
        paid_s = min(slow_s, PAID_TIMES * contract.terms.fee / REFERENCE_MICRO_PER_S)
        return cls(contract.jury, contract.draw, wanted, slow_s=slow_s, paid_s=paid_s)

    def signers(self, kind: Kind) -> tuple[NodeId, ...]:
        return tuple(juror for juror in self.jury if juror in self.asked and self.asked[juror].kind is kind)

    def needed(self, kind: Kind) -> int:
        return needed(len(self.jury), self.draw, right=kind is Kind.RIGHT)

    def verdict(self, kind: Kind) -> tuple[NodeId, ...]:
        """Exactly as many signers as the program wants; nobody before there are enough."""
        signers = self.signers(kind)
        return signers[: self.needed(kind)] if len(signers) >= self.needed(kind) else ()

    def inconclusive(self) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """Who has signed INCONCLUSIVE, and who RIGHT, together exactly as many as the inconclusive verdict takes.
        Nobody before there are enough, or when RIGHT has enough of its own."""
        count, right = self.needed(Kind.RIGHT), self.signers(Kind.RIGHT)
        doubting = self.signers(Kind.INCONCLUSIVE)[:count]
        return (doubting, right[: count - len(doubting)]) if len(right) < count <= len(right + doubting) else ((), ())

    def out_of_reach(self, kind: Kind) -> bool:
        """Whether too many have signed something else, whatever the others will say."""
        others = sum(one.kind not in (None, kind) for one in self.asked.values())
        return len(self.jury) - others < self.needed(kind)

    def awaited(self, now_ms: int) -> tuple[NodeId, ...]:
        """Who may still sign soon: jurors at work, and those who were not asked yet."""
        return tuple(juror for juror in self.jury if juror not in self.asked or self.at_work(juror, now_ms))

    def at_work(self, juror: NodeId, now_ms: int) -> bool:
        """Whether a juror is worth waiting for. Signs of life alone are not: who takes much longer than the fastest
        keeps nobody from asking others."""
        asked = self.asked[juror]
        took = [one.seen_ms - one.since_ms for one in self.asked.values() if one.kind is not None and one.times]
        least_ms = 1_000 * max(JUROR_SILENT_S, self.paid_s)
        # an uplink may be slower than was bid: until one juror answers, the time for fetching states does not count
        first_ms = min(1_000 * TRANSFERS_MAX_S, 1_000 * self.slow_s + max(0, asked.fetching_ms - asked.since_ms))
        patience_ms = max(least_ms, SLOW_TIMES * min(took)) if took else first_ms
        silent = now_ms - asked.seen_ms >= 1_000 * JUROR_SILENT_S
        return not asked.answered and not silent and now_ms - asked.since_ms < patience_ms

    def to_clear(self, now_ms: int) -> int:
        """How many more must find the claim right, until those who condemn it cannot be as many any more; 0: they
        cannot."""
        right, awaited = len(self.signers(Kind.RIGHT) + self.signers(Kind.INCONCLUSIVE)), len(self.awaited(now_ms))
        condemn = sum(one.kind in (Kind.FALSE, Kind.OVERLOOKED) for one in self.asked.values())
        return max(0, (condemn + awaited - right) // 2 + 1)

    def hopeless(self, now_ms: int) -> bool:
        """Whether this draw leads to nothing unless silent jurors come back."""
        return len(self.signers(self.wanted)) + len(self.awaited(now_ms)) < self.needed(self.wanted)

    def needs_redraw(self, now_ms: int) -> bool:
        """A worker that can have the inconclusive verdict does not risk its stake on another draw."""
        return self.hopeless(now_ms) and not (self.wanted is Kind.RIGHT and any(self.inconclusive()))

    def does_without(self, juror: NodeId, now_ms: int) -> bool:
        """Whether this juror was not asked, and those who were can still sign enough."""
        at_work = sum(self.at_work(one, now_ms) for one in self.asked)
        return juror not in self.asked and len(self.signers(self.wanted)) + at_work >= self.needed(self.wanted)

    def seen(self, juror: NodeId, now_ms: int) -> None:
        asked = self.asked.get(juror)
        if asked is not None and not asked.answered:
            asked.seen_ms = now_ms

    def fetches(self, juror: NodeId, now_ms: int) -> None:
        """It asks the worker for another state."""
        if juror in self.asked:
            self.asked[juror].fetching_ms = now_ms

    def hear(self, juror: NodeId, kind: Kind | None, now_ms: int) -> None:
        """It has answered, or cannot be reached. Without a kind it has signed nothing."""
        if juror in self.jury:
            asked = self.asked.setdefault(juror, Asked())
            if asked.kind is None:
                asked.answered, asked.seen_ms, asked.kind = True, now_ms, kind

    def interrupt(self) -> None:
        """Nobody is at work any more: who has not answered is asked anew."""
        self.asked = {juror: asked for juror, asked in self.asked.items() if asked.answered}

    def summon(self, now_ms: int) -> tuple[NodeId, ...]:
        at_work = sum(self.at_work(juror, now_ms) for juror in self.asked)
        if self.wanted is Kind.RIGHT:
            places = self.needed(Kind.RIGHT) - len(self.signers(Kind.RIGHT)) - at_work
        elif self.draw <= DRAWS and not self.hears_all:
            places = self.to_clear(now_ms) - at_work
        else:
            places = len(self.jury)
        fresh = [juror for juror in self.jury if juror not in self.asked]
        again = [
            juror
            for juror, one in self.asked.items()
            if one.kind is None
            and not self.at_work(juror, now_ms)
            and now_ms - one.seen_ms >= 1_000 * JUROR_AGAIN_S * one.times
        ]
        summoned = tuple([*fresh, *again][: max(0, places)])
        for juror in summoned:
            self.asked[juror] = Asked(now_ms, now_ms, self.asked.get(juror, Asked()).times + 1)
        return summoned
