"""The throughput of a node's slots, from which its prices follow.

A node that overestimates itself wins jobs that it cannot finish, and one that underestimates itself is too expensive.
An order can be built to run slower than announced, so what jobs show is believed only within bounds and for an hour:
nobody can price a competitor out.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from ...protocol import stored
from ...protocol.contract.footprint import launches_ms
from ...protocol.contract.pools import precision_of
from ...protocol.limits import trade as limits
from ...protocol.messages.trade import Announce
from ...protocol.ports.machine import Clock, Journal
from ...protocol.precision import PRECISIONS
from ...protocol.slots import DeviceSlot, SlotKind
from ...protocol.units import Precision

PACE = b"sale/pace"
SHOWN_LEAST_MS = 10  # what took less is told too roughly to say anything


def serial_slowdown(slots: Iterable[DeviceSlot]) -> float:
    """The factor by which a job may be slower than bid because its operators are too small to use all CPU threads.

    Throughput is measured with large operators. The square root is a rough estimate of what threads gain there.
    """
    return math.sqrt(max((slot.threads for slot in slots if slot.kind == "cpu"), default=1))


class Known(msgspec.Struct, frozen=True):
    """In 10^6 operations a second; `shown` by jobs until `until_ms`, Unix time."""

    measured: int
    shown: int
    until_ms: int = 0


@dataclass(slots=True)
class Throughput:
    """The throughput of a node's slot in each precision. `assumed` counts until the machine has measured itself, and a
    precision that is not measured goes by float32. A journal remembers the figures for each kind of `device`."""

    journal: Journal
    clock: Clock
    assumed: int
    device: SlotKind = "cpu"
    model: str = ""  # tells apart slots of one kind that differ from the node's first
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
        usual = (self.device, self.model, precision) == ("cpu", "", "float32")
        return PACE if usual else PACE + f"/{self.device}{self.model}/{precision}".encode()
