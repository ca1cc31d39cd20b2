"""A simulation with a deliberate bug: the auditor reports any node crash as an invariant violation.

Run as a module, it executes plans like cyxnode.simulation.sweep.process, with this bug.
"""

from __future__ import annotations

from collections.abc import Iterable

from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.sweep import process
from cyxnode.simulation.world.market_job import MarketJob

PLANTED = 5
_honest = Auditor.final


def _final(self: Auditor, jobs: Iterable[MarketJob]) -> None:
    _honest(self, jobs)
    crashes = [detail for _, kind, detail in self.world.trace.events if kind == "down"]
    if crashes:
        self.record_violation(PLANTED, f"planted: {crashes[0]} went down")


if __name__ == "__main__":
    Auditor.final = _final  # type: ignore[method-assign]
    process.main()
