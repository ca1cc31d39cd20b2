"""Keeps a connection to a contract's worker, and tells its silence from an outage of the buyer's own line."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

import trio

from ....protocol.contract.accounts import NO_DIGEST
from ....protocol.errors import CyxError, Refusal
from ....protocol.limits import deal as limits
from ....protocol.messages.deal import Cancel, ClaimRequest, Stopping
from ....protocol.units import JobId, NodeId
from ...contract.watcher import ContractWatcher
from ...wire.protocols import CANCEL, CLAIM_FILE
from ...wire.wire import Wire
from .awake import AwakeClock

CONNECTIVITY_PEERS = 4  # How many other peers are tried to check whether the buyer itself is offline.


async def request_stop(wire: Wire, worker: NodeId, job: JobId) -> Stopping | None:
    """Send a worker the cancellation of its contract, and return its answer if it gives one."""
    with suppress(CyxError):
        return (await wire.ask(worker, CANCEL, Cancel(job), Stopping, within_s=limits.REPORT_S)).message
    return None


async def ask_to_stop(wire: Wire, worker: NodeId, job: JobId) -> bool:
    """Send a worker the cancellation of its contract, and return whether it has confirmed that."""
    return await request_stop(wire, worker, job) is not None


@dataclass(slots=True)
class WorkerLink:
    """The buyer's direct requests to the worker of one contract."""

    chain: ContractWatcher
    wire: Wire
    job: JobId
    worker: NodeId
    awake: AwakeClock
    stopping: Stopping | None = None  # The worker's latest answer to a cancellation.

    async def ask_to_stop(self) -> bool:
        """Ask the worker directly to stop, and return whether it has confirmed that."""
        answer = await request_stop(self.wire, self.worker, self.job)
        self.stopping = answer or self.stopping
        return answer is not None

    async def redial(self) -> bool:
        """Reconnect to the worker, and return whether it responded.

        Its reports then use this connection, so it does not need our address after either side has restarted.
        """
        return await self.reaches(self.worker)

    async def reaches(self, node: NodeId) -> bool:
        """Return whether a node responds, looking up its current address if necessary."""
        if await self._ping(node):
            return True
        await self.wire.find(node)
        return await self._ping(node)

    async def is_online(self) -> bool:
        """Return whether the chain and another peer respond. If they do not, restart the awake clock."""
        peers = sorted(self.wire.transport.connected() - {self.worker})
        offset = self.chain.party.randomness.bytes(1)[0] % max(1, len(peers))
        for node in (peers[offset:] + peers[:offset])[:CONNECTIVITY_PEERS]:
            if await self._ping(node):
                return await self.reaches_chain()
        self.awake.interrupt()
        return False

    async def reaches_chain(self) -> bool:
        """Return whether the chain responds. If it does not, restart the awake clock."""
        with trio.move_on_after(limits.REDIAL_S), suppress(CyxError):
            await self.chain.party.ledger.slot()
            return True
        self.awake.interrupt()
        return False

    async def _ping(self, node: NodeId) -> bool:
        """Return whether a node responds to a dummy request. A refusal counts as a response."""
        try:
            request = self.wire.seal(ClaimRequest(job=self.job, digest=NO_DIGEST))
            await self.wire.transport.request(node, CLAIM_FILE, request, timeout_s=limits.REPORT_S)
        except CyxError as error:
            return isinstance(error, Refusal)
        return True
