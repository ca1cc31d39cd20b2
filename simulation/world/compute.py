"""A simulated compute adapter that also models decoys, trap data and colluding jurors."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import trio

from ...executor.inprocess.costs import Workload
from ...executor.inprocess.hash_chain import HONEST, Misbehavior, next_weights
from ...executor.inprocess.simulated import SimulatedCompute, SimulatedWork, fixed_verdict
from ...protocol.envelope.cid import cid_of
from ...protocol.ports.compute import ClaimStatus, Finding, JudgingTask, Order, RevealState, WorkDone
from ...protocol.units import Buffer

TRAP = b"data whose steps depend on the last bits of a sum"
"""Training data for the worst case: no juror can reproduce its steps, yet the worker's self-check passes."""
_TRAP_CID = cid_of(TRAP)


class _RecordedWork(SimulatedWork):
    compute: WorldCompute

    def _finish(self, units: int, stop_reason: str, *, fault: bool = False) -> WorkDone:
        """Finish the work, and record its false steps for the auditor."""
        work_done = super()._finish(units, stop_reason, fault=fault)
        if self.compute.lies is not HONEST:
            self.compute.false_units[work_done.root] = frozenset(
                unit for unit in range(1, units + 1) if next_weights(self.weights[unit - 1]) != self.weights[unit]
            )
        return work_done


class _UntimedUploads(_RecordedWork):
    async def _upload(self) -> None:
        """Do nothing, because UplinkTransport simulates the upload time."""


@dataclass
class WorldCompute(SimulatedCompute):
    """The simulated machine of one node.

    It fabricates the work for the encoded orders in `decoys`, which its own operator placed. As a juror it approves a
    claim without verification if `is_ally` returns True.
    """

    decoys: set[bytes] = field(default_factory=set)
    times_uploads: bool = True  # False if an UplinkTransport simulates the upload time instead.
    times_results: bool = True  # False if the download of a result takes its own time.
    workloads: dict[bytes, Workload | None] = field(default_factory=dict)  # by contract
    false_units: dict[bytes, frozenset[int]] = field(default_factory=dict)  # by the Merkle root of the work
    opened_at_s: dict[bytes, float] = field(default_factory=dict)  # when each contract first got the device
    is_ally: Callable[[JudgingTask], Awaitable[bool]] | None = None

    def _new_session(self, order: Order) -> SimulatedWork:
        self.opened_at_s.setdefault(order.job[:32], trio.current_time())
        session = _RecordedWork(self, order)
        if session.workload is not None and not self.times_uploads:
            session = _UntimedUploads(self, order)
            self.workloads[order.job[:32]] = session.workload
        if order.encoded in self.decoys:
            session.compute = replace(self, lies=Misbehavior(false_share=1.0, costs=0.0))
        return session

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        if self.is_ally is not None and await self.is_ally(task):
            return await fixed_verdict(ClaimStatus.VALID)(task)
        finding = await super().judge(order, task, result, show)
        if _TRAP_CID in order.blobs and self.says is None:
            return Finding(ClaimStatus.INVALID, f"unit {task.drawn[0]} is invalid")
        return finding
