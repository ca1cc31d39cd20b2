"""Estimates the throughput of a node's slots, which determines its prices.

A node that overestimates its throughput wins jobs that it cannot finish, and one that underestimates it is too
expensive. An order can be crafted to run slowly, so observations from jobs are clamped and expire after an hour. This
keeps a competitor from driving a node's prices up.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from ....protocol import stored
from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.footprint import launches_ms
from ....protocol.contract.pools import precision_of
from ....protocol.errors import DiskFull
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Announce
from ....protocol.ports.machine import Clock, Journal
from ....protocol.precision import PRECISIONS
from ....protocol.slots import DeviceSlot, SlotKind
from ....protocol.units import Precision
from ...contract.step_timer import STALL_FACTOR, STALL_MIN_MS

THROUGHPUT_KEY = b"sale/pace"
MIN_OBSERVATION_MS = 10  # Shorter timings are too coarse to use.


def serial_slowdown(slots: Iterable[DeviceSlot]) -> float:
    """Return how much slower than its bid a job may be if its operators are too small to use all CPU threads.

    Throughput is measured with large operators. The square root is a rough estimate of what threads gain there.
    """
    return math.sqrt(max((slot.threads for slot in slots if slot.kind == "cpu"), default=1))


class ThroughputRecord(msgspec.Struct, frozen=True):
    """A stored throughput in MFLOP/s.

    `measured` comes from the benchmark. `shown` is corrected by recent jobs, and valid until the Unix time `until_ms`.
    """

    measured: int
    shown: int
    until_ms: int = 0


@dataclass(slots=True)
class Throughput:
    """A slot's throughput in each precision, stored in the journal by kind of `device`.

    `assumed` applies until the first measurement. A precision that was not measured uses the float32 figure.
    """

    journal: Journal
    clock: Clock
    assumed: int
    device: SlotKind = "cpu"
    model: str = ""  # Distinguishes slots whose hardware differs from the main slot's.
    _records: dict[Precision, ThroughputRecord] = field(init=False)
    _trials: BoundedDict[bytes, tuple[int, int]] = field(default_factory=lambda: BoundedDict(limits.QUEUED_JOBS_MAX))

    def __post_init__(self) -> None:
        raw_records = {precision: self.journal.get(self._key(precision)) for precision in PRECISIONS}
        self._records = {
            precision: stored.decode(raw, ThroughputRecord, "measured throughput")
            for precision, raw in raw_records.items()
            if raw
        }

    @property
    def mflop_per_s(self) -> int:
        """The current float32 throughput."""
        return self.current("float32")

    def current(self, precision: Precision) -> int:
        """Return the throughput that bids use: the measurement, corrected by recent jobs."""
        record = self._records.get(precision)
        return (
            record.shown if record is not None and self.clock.unix_ms() < record.until_ms else self.baseline(precision)
        )

    def baseline(self, precision: Precision) -> int:
        """Return the uncorrected measurement. Pool membership uses this, so that no order can influence it."""
        record = self._records.get(precision) or self._records.get("float32")
        return self.assumed if record is None else record.measured

    def is_measured(self, precision: Precision) -> bool:
        return precision in self._records

    def measured(self, mflop_per_s: int, precision: Precision = "float32") -> None:
        self._save(precision, ThroughputRecord(mflop_per_s, mflop_per_s))

    def observe_job(self, announce: Announce, units: int, took_ms: int, work_mflop: int = 0) -> None:
        """Move the estimate halfway towards the rate of a training job whose `units` took `took_ms` of wall time.

        A trial gives the `work_mflop` that it has counted. A job that is far slower than its trial has slept.
        """
        precision = precision_of(announce.pool)
        if work_mflop:
            self._trials[announce.spec_hash] = work_mflop, took_ms
        work_mflop, trial_ms = self._trials.get(announce.spec_hash, (announce.work_mflop, took_ms))
        is_usable = MIN_OBSERVATION_MS <= took_ms <= STALL_MIN_MS + STALL_FACTOR * trial_ms * units
        if precision is None or announce.kind != "train" or not units or not is_usable:
            return
        measured = self.baseline(precision)
        if launches_ms(work_mflop, announce.units, self.device, announce.host_launches) * measured > 1_000 * work_mflop:
            return  # a GPU that waits for kernel launches shows nothing of its throughput
        observed = 1_000 * work_mflop * units // (announce.units * took_ms)
        observed = max(measured // limits.SPEED_CORRECTION_MAX, min(measured * limits.SPEED_CORRECTION_MAX, observed))
        until_ms = self.clock.unix_ms() + round(1_000 * limits.SPEED_CORRECTION_TTL_S)
        self._save(precision, ThroughputRecord(measured, max(1, (self.current(precision) + observed) // 2), until_ms))

    def _save(self, precision: Precision, record: ThroughputRecord) -> None:
        self._records[precision] = record
        with suppress(DiskFull):  # It can be measured again after a restart.
            self.journal.note(self._key(precision), stored.encode(record))

    def _key(self, precision: Precision) -> bytes:
        is_default = (self.device, self.model, precision) == ("cpu", "", "float32")
        return THROUGHPUT_KEY if is_default else THROUGHPUT_KEY + f"/{self.device}{self.model}/{precision}".encode()
