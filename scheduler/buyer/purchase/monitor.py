"""Notices that a worker is silent or late, and keeps a connection to it.

Only time counts in which the buyer itself was awake and online.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import trio

from ....protocol.contract.accounts import NO_DIGEST, Contract
from ....protocol.contract.money import instalment_slots
from ....protocol.errors import CyxError, Refusal
from ....protocol.limits import deal as limits
from ....protocol.messages.deal import Cancel, ClaimRequest
from ....protocol.units import JobId, NodeId
from ...contract.watcher import ContractWatcher
from ...wire.protocols import CANCEL, CLAIM_FILE
from .awake import AwakeClock

WITNESSES = 4  # peers that are asked whether it is the buyer that is offline


@dataclass(slots=True)
class WorkerMonitor:
    """Of one contract's worker."""

    chain: ContractWatcher
    job: JobId
    worker: NodeId
    awake: AwakeClock
    _heard_s: float = -math.inf

    def hear(self) -> None:
        """It says every few seconds that it is there."""
        self._heard_s = trio.current_time()

    async def ask_to_stop(self) -> None:
        """Quicker than a notice, which the worker sees when it next reads the chain."""
        wire = self.chain.party.wire
        with suppress(CyxError):
            await wire.deliver(self.worker, CANCEL, wire.seal(Cancel(job=self.job)), within_s=limits.REPORT_S)

    async def watch(self, read: Callable[[], Contract], silent_s: float, complain: Callable[[str, bool], None]) -> None:
        """Until cancelled. `complain` is called again and again while the worker is silent or late, and told whether
        it is online. By default a longer job allows a longer silence. Only half an instalment of paid units counts as
        progress."""
        terms = read().terms
        slot_s = self.chain.slot_s
        began_s = trio.current_time()
        share_s = min(terms.work_slots * slot_s / limits.SILENT_SHARE, limits.SILENT_MOST_S)
        silent_s = silent_s or max(limits.WORKER_SILENT_S, share_s)
        working_slots = limits.LATE_TIMES * instalment_slots(terms) + self.chain.config.waits.notice
        mark = read()
        marked_s = began_s
        while True:
            await trio.sleep(limits.ALIVE_INTERVAL_S)
            contract = read()
            if 2 * (contract.paid_units - mark.paid_units) >= terms.instalment:
                mark = contract
                marked_s = trio.current_time()
            if trio.current_time() - self._heard_s <= limits.REDIAL_S or await self.redial() or await self.is_online():
                claims = min(limits.FAILED_CLAIMS_MAX, contract.claims - mark.claims + (mark.claim is not None))
                late_s = (working_slots + claims * terms.judging_slots) * slot_s
                now_s = trio.current_time()
                watched_s = min(self.awake.awake_s, now_s - began_s)
                if min(watched_s, now_s - self._heard_s) > silent_s:
                    complain(f"the worker timed out: no message for {silent_s:.0f} s", False)
                elif min(watched_s, now_s - marked_s) > late_s:
                    complain(f"the worker is late: no instalment was approved for {late_s:.0f} s", True)

    async def redial(self) -> bool:
        """Connect to the worker, wherever it is by now; whether it has answered. Its reports then come over that
        connection, so it need not know our address after a restart of either side."""
        return await self.reaches(self.worker)

    async def reaches(self, node: NodeId) -> bool:
        """Whether a node answers, if need be at a new address."""
        if await self._answers(node):
            return True
        await self.chain.party.wire.find(node)
        return await self._answers(node)

    async def is_online(self) -> bool:
        """Whether the chain and another peer answer. If not, the awake clock starts over."""
        others = sorted(self.chain.party.wire.transport.connected() - {self.worker})
        first = self.chain.party.randomness.bytes(1)[0] % max(1, len(others))
        for node in (others[first:] + others[:first])[:WITNESSES]:
            if await self._answers(node):
                with trio.move_on_after(limits.REDIAL_S), suppress(CyxError):
                    await self.chain.party.ledger.slot()
                    return True
                break
        self.awake.interrupt()
        return False

    async def _answers(self, node: NodeId) -> bool:
        """Every node answers this request, if only with a refusal."""
        wire = self.chain.party.wire
        try:
            asked = wire.seal(ClaimRequest(job=self.job, digest=NO_DIGEST))
            await wire.transport.request(node, CLAIM_FILE, asked, timeout_s=limits.REPORT_S)
        except CyxError as error:
            return isinstance(error, Refusal)
        return True
