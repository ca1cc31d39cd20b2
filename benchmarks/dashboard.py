"""How long the dashboard's status takes for a node that has been paid for many jobs, and how large its record is.

python benchmarks/dashboard.py [JOBS]
"""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path

import msgspec
import trio

from cyxnode.dashboard.home import HomeReader
from cyxnode.dashboard.record import Booking, EarningsRecord
from cyxnode.dashboard.status import JobRow

BATCH = 1_000
SPAN_S = 3 * 365 * 86_400
CURVE = tuple((step, 10**6 // step, None) for step in range(1, 101))


def fill(record: EarningsRecord, jobs: int) -> None:
    """Over three years; every fourth job was worked on, and the others were judged."""
    account = record.account((bytes(32), bytes(32)), bytes(32))
    first_s = int(time.time()) - SPAN_S
    record.update(account, 0, is_node=True)
    for start in range(0, jobs, BATCH):
        listed = [(f"{n:088}", n, first_s + SPAN_S * n // jobs) for n in range(start, min(jobs, start + BATCH))]
        bookings = []
        for signature, number, at_s in listed:
            job = JobRow(job_id=signature[44:], role="judged", started_at_ms=1_000 * at_s, earned_micro_cyx=1)
            if worked := number % 4 == 0:
                job = msgspec.structs.replace(job, role="worked", curve=CURVE)
            bookings.append(Booking(signature, at_s, {"work" if worked else "judging": 1, "moved": 1}, [job]))
        record.queue(account, b"escrow", listed)
        record.book(account, bookings)
        record.reconcile(account, start + len(listed), 0)


async def main(jobs: int) -> None:
    with tempfile.TemporaryDirectory() as home:
        (folder := Path(home) / "node").mkdir()
        fill(record := EarningsRecord(folder), jobs)
        reader = HomeReader(Path(home))
        took = []
        for _ in range(11):
            began = time.perf_counter()
            status = await reader.status()
            body = msgspec.json.encode(status)
            took.append(time.perf_counter() - began)
        assert status.earnings.lifetime.earned_micro_cyx == jobs
        size = record.path.stat().st_size / 1e6
        print(f"{jobs} jobs: status in {1e3 * sorted(took)[5]:.1f} ms, {len(body) / 1e3:.0f} kB; record {size:.0f} MB")


if __name__ == "__main__":
    trio.run(main, int(sys.argv[1]) if sys.argv[1:] else 100_000)
