"""Detects that a worker is silent or late, and keeps a connection to it.

Only time during which the buyer itself was running and online counts against the worker.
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
from ....protocol.limits.job import CLAIMS_AWAITED_MAX
from ....protocol.messages.deal import Cancel, ClaimRequest
from ....protocol.units import JobId, NodeId
from ...contract.watcher import ContractWatcher
from ...wire.protocols import CANCEL, CLAIM_FILE
from .awake import AwakeClock

CONNECTIVITY_PEERS = 4  # How many other peers are tried to check whether the buyer itself is offline.


@dataclass(slots=True)
class WorkerMonitor:
    """Monitors the worker of one contract."""

    chain: ContractWatcher
    job: JobId
    worker: NodeId
    awake: AwakeClock
    _last_message_s: float = -math.inf
    _excused_s: float = -math.inf

    def excuse(self) -> None:
        """Start the worker's time for its instalment again."""
        self._excused_s = trio.current_time()

    def record_message(self) -> None:
        """Record a message from the worker, which reports every few seconds."""
        self._last_message_s = trio.current_time()

    async def ask_to_stop(self) -> bool:
        """Ask the worker directly to stop, and return whether it has confirmed that."""
        wire = self.chain.party.wire
        with suppress(CyxError):
            await wire.deliver(self.worker, CANCEL, wire.seal(Cancel(job=self.job)), within_s=limits.REPORT_S)
            return True
        return False

    async def watch(
        self, get_contract: Callable[[], Contract], silent_s: float, on_timeout: Callable[[str, bool], None]
    ) -> None:
        """Check the worker periodically, until cancelled.

        While the worker is silent or late, `on_timeout` is called repeatedly with the cause and whether the worker is
        online. If `silent_s` is 0, the allowed silence grows with the job's length. Only payments that add up to half
        an instalment count as progress.
        """
        terms = get_contract().terms
        slot_s = self.chain.slot_s
        began_s = trio.current_time()
        share_s = min(terms.work_slots * slot_s / limits.SILENCE_DIVISOR, limits.WORKER_SILENT_MAX_S)
        silent_s = silent_s or max(limits.WORKER_SILENT_S, share_s)
        working_slots = limits.LATENESS_FACTOR * instalment_slots(terms) + self.chain.config.waits.notice
        last_progress = get_contract()
        last_progress_s = began_s
        while True:
            await trio.sleep(limits.ALIVE_INTERVAL_S)
            contract = get_contract()
            if 2 * (contract.paid_units - last_progress.paid_units) >= terms.instalment:
                last_progress = contract
                last_progress_s = trio.current_time()
            if not self.chain.party.wire.members.admits(self.worker) and not await self.redial():
                on_timeout("the worker is no longer a member of the network", False)
            elif (
                trio.current_time() - self._last_message_s <= limits.REDIAL_S
                or await self.redial()
                or await self.is_online()
            ):
                claims = min(
                    CLAIMS_AWAITED_MAX, contract.claims - last_progress.claims + (last_progress.claim is not None)
                )
                late_s = (working_slots + claims * terms.judging_slots) * slot_s
                now_s = trio.current_time()
                watched_s = min(self.awake.awake_s, now_s - began_s)
                if min(watched_s, now_s - self._last_message_s) > silent_s:
                    on_timeout(f"the worker timed out: no message for {silent_s:.0f} s", False)
                elif min(watched_s, now_s - last_progress_s, now_s - self._excused_s) > late_s:
                    on_timeout(f"the worker is late: no instalment was approved for {late_s:.0f} s", True)

    async def redial(self) -> bool:
        """Reconnect to the worker, and return whether it responded.

        Its reports then use this connection, so it does not need our address after either side has restarted.
        """
        return await self.reaches(self.worker)

    async def reaches(self, node: NodeId) -> bool:
        """Return whether a node responds, looking up its current address if necessary."""
        if await self._ping(node):
            return True
        await self.chain.party.wire.find(node)
        return await self._ping(node)

    async def is_online(self) -> bool:
        """Return whether the chain and another peer respond. If they do not, restart the awake clock."""
        peers = sorted(self.chain.party.wire.transport.connected() - {self.worker})
        offset = self.chain.party.randomness.bytes(1)[0] % max(1, len(peers))
        for node in (peers[offset:] + peers[:offset])[:CONNECTIVITY_PEERS]:
            if await self._ping(node):
                with trio.move_on_after(limits.REDIAL_S), suppress(CyxError):
                    await self.chain.party.ledger.slot()
                    return True
                break
        self.awake.interrupt()
        return False

    async def _ping(self, node: NodeId) -> bool:
        """Return whether a node responds to a dummy request. A refusal counts as a response."""
        wire = self.chain.party.wire
        try:
            request = wire.seal(ClaimRequest(job=self.job, digest=NO_DIGEST))
            await wire.transport.request(node, CLAIM_FILE, request, timeout_s=limits.REPORT_S)
        except CyxError as error:
            return isinstance(error, Refusal)
        return True
