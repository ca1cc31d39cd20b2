"""Cancels a job from a second process while its follower is suspended or killed, and checks that this holds.

Each such job has a buyer of its own, and comes on top of a run's jobs, so that it does not count as incomplete.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import trio

from ..protocol.contract.accounts import Contract
from ..protocol.contract.statements import FLOAT32
from ..protocol.errors import CyxError
from ..protocol.limits.shared import SLOT_MS
from ..protocol.ports.programs import SingleProgram
from ..protocol.units import JobId, NodeId
from ..scheduler.buyer.job_run import JobRun
from ..scheduler.buyer.log.job_log import JobLog, last_number, read_job_log
from ..scheduler.buyer.log.phases import Outcome
from ..scheduler.buyer.log.stops import store_stop
from ..scheduler.buyer.purchase.link import ask_to_stop
from ..scheduler.buyer.request import JobRequest, JobUpdate, Stage
from ..scheduler.buyer.stop_delivery import StopDelivery, is_delivered
from .invariants import CANCELLATIONS_HOLD, Auditor
from .world.interruptions import discard_result
from .world.suspension import suspended
from .world.world import Peer

FOLLOWER_FATES = ("suspended", "killed")
MOMENTS = ("submitted", "named", "announced", "awarded", "started", "started", "started")
CANCELLED_STEPS = 9_600  # eight minutes on reference hardware
GRACE_S = 60.0
"""The work that may be paid beyond a cancellation: a checkpoint lags, and a claim must cover the jurors' fees."""
AWAY_S = 300.0  # how long the follower stays suspended, or no process runs
DELIVERY_S = 120.0  # how long a delivery may take while the chain is on


@dataclass(slots=True)
class CancelledJob:
    """One job of `buyer`, which is cancelled at a random moment. Longer jobs need a larger `time_scale`."""

    auditor: Auditor
    buyer: Peer
    request: JobRequest
    rng: Random
    time_scale: float = 1.0
    _moment: str = ""
    _reached: trio.Event = field(default_factory=trio.Event)
    _ended: trio.Event = field(default_factory=trio.Event)
    _units_max: dict[JobId, int] | None = (
        None  # What each contract may be paid for, once the cancellation is delivered.
    )

    async def run(self) -> None:
        world = self.auditor.world
        fate = self.rng.choice(FOLLOWER_FATES)
        self._moment = self.rng.choice(MOMENTS)
        await world.open_requester(self.buyer, self._on_event)
        service = self.buyer.service
        assert service is not None
        with service.running(discard_result) as run:
            service.party.nursery.start_soon(self._follow, run)
            with trio.move_on_after(AWAY_S * self.time_scale):
                await self._reached.wait()
            await trio.sleep(self.rng.choice((0.0, self.rng.uniform(0, 30 * self.time_scale))))
            await world.wait_for_chain()
            if (job_log := self._log()) is not None and not job_log.ended:
                world.trace.event("cancelled", f"{self.buyer.name} after {self._moment}, its follower {fate}")
                await (self._cancel_beside(run) if fate == "suspended" else self._cancel_after_kill())
        if self.buyer.service is not None:
            world.kill_requester(self.buyer)
        await trio.sleep(1)
        await self._fetch_result()

    def _on_event(self, event: JobUpdate) -> None:
        if isinstance(event, Stage) and event.name == self._moment:
            self._reached.set()

    async def _follow(self, run: JobRun) -> None:
        with suppress(CyxError):  # No provider may be left, or the chain may be off.
            await run.submit(self.request)
        self._reached.set()
        self._ended.set()

    def _log(self) -> JobLog | None:
        return read_job_log(self.buyer.journal, last_number(self.buyer.journal))

    async def _cancel_beside(self, run: JobRun) -> None:
        """Cancel as `job cancel` does beside a process that Ctrl-Z has suspended, and later resume that process."""
        world = self.auditor.world
        journal = self.buyer.journal
        until_s = trio.current_time() + AWAY_S * self.time_scale
        world.network.stall(self.buyer.node_id, AWAY_S * self.time_scale)
        with suspended(run.sales.party.nursery.parent_task):
            store_stop(journal, last_number(journal))
            delivery = StopDelivery(journal, SingleProgram(), world.ports(self.buyer).ledger, self._tell_worker)
            with trio.move_on_after(DELIVERY_S):
                await delivery.deliver(last_number(journal))
            self._note_delivery()
            await trio.sleep_until(until_s)
        await trio.sleep(self.rng.uniform(0, 1))  # The resumed process runs for a moment before its next poll.
        run.job.notice_stop()
        with trio.move_on_after(AWAY_S * self.time_scale):
            await self._ended.wait()

    async def _tell_worker(self, worker: NodeId, job: JobId) -> bool:
        """Ask a worker to stop with a second key of the buyer's home, as `job cancel` does in a group.

        The suspended process holds the libp2p host of the buyer's own key, and a market knows no homes.
        """
        world = self.auditor.world
        if world.founder is None:
            return False
        observer = world.new_peer(f"{self.buyer.name}-observer", home=self.buyer.home)
        async with world.open_presence(observer, world.bootstrap) as presence:
            await presence.exchange.survey(FLOAT32)
            return await ask_to_stop(presence.wire, worker, job)

    async def _cancel_after_kill(self) -> None:
        """Kill the follower, and the canceller as soon as it has stored its record. Then run any command."""
        world = self.auditor.world
        journal = self.buyer.journal
        store_stop(journal, last_number(journal))
        world.kill_requester(self.buyer)
        await trio.sleep(1)
        await world.open_requester(self.buyer, lambda event: None)
        with trio.move_on_after(DELIVERY_S):
            while not is_delivered(journal, last_number(journal)):  # noqa: ASYNC110
                await trio.sleep(1)
        self._note_delivery()
        world.kill_requester(self.buyer)
        await trio.sleep(AWAY_S * self.time_scale)

    def _contracts(self) -> list[Contract]:
        return [contract for contract in self.auditor.contracts.values() if contract.requester == self.buyer.node_id]

    def _note_delivery(self) -> None:
        world = self.auditor.world
        job_log = self._log()
        if job_log is not None and not (job_log.ended or job_log.is_cancelling):
            self._record("it is not shown as cancelled")
        if is_delivered(self.buyer.journal, last_number(self.buyer.journal)):
            self._units_max = {contract.job: self._units_due(contract) for contract in self._contracts()}
        elif not world.is_chain_off and world.rpc is None:
            self._record(f"its cancellation was not delivered within {DELIVERY_S:.0f} s")

    def _units_due(self, contract: Contract) -> int:
        """Return the most units that may be paid. Invariant 10 bounds what a cheating worker can still claim."""
        worker = next(peer for peer in self.auditor.world.peers if peer.node_id == contract.worker)
        if worker.cheat:
            return contract.terms.units
        units_per_s = contract.terms.units / (contract.terms.work_slots * SLOT_MS / 1_000)
        computed_units = max(contract.paid_units, self.auditor.checkpointed_units(contract))
        return computed_units + round(GRACE_S * self.time_scale * units_per_s)

    async def _fetch_result(self) -> None:
        """Run `job result`, and check what the job has cost."""
        world = self.auditor.world
        if (job_log := self._log()) is not None and job_log.job is not None and not job_log.ended:
            await world.open_requester(self.buyer, lambda event: None)
            assert self.buyer.service is not None
            with self.buyer.service.running(discard_result) as run, suppress(CyxError):
                run.is_in_server = True  # It waits for missing jurors.
                await run.resume(job_log)
            world.kill_requester(self.buyer)
        if self._units_max is None:
            return
        for contract in self._contracts():
            if contract.job not in self._units_max:
                self._record("a contract has started after its cancellation")
            elif contract.paid_units > (units_max := self._units_max[contract.job]):
                self._record(f"{contract.paid_units} units are paid, but at most {units_max} were due")
        job_log = self._log()
        is_paid_in_full = sum(contract.paid_units for contract in self._contracts()) == self.request.units
        if job_log is not None and job_log.ended and job_log.outcome is not Outcome.CANCELLED and not is_paid_in_full:
            self._record(f"it is shown as {job_log.outcome}")

    def _record(self, fault: str) -> None:
        self.auditor.record_violation(CANCELLATIONS_HOLD, f"the job of {self.buyer.name} was cancelled, but {fault}")
