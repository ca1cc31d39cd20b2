"""The evidence that a worker provides to a claim's jury: the sampled training states and the expected probes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

import trio
from msgspec.structs import replace

from ...protocol.contract.accounts import OpenClaim
from ...protocol.contract.draw import drawn_units
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.limits.verification import SHOWS_UNTHROTTLED
from ...protocol.order import TrainOrder
from ...protocol.probe import probe_key
from ...protocol.tree import Part, ShownState
from ...protocol.units import NodeId
from ..contract.records import ContractStore, StoredClaim
from .drawn_states import DrawnStates, drawn_parts
from .runner import Instalment, InstalmentRunner


class ClaimEvidence:
    """Serves the evidence for a claim whose jury has been selected.

    States come from the compute session until they are copied to disk. Jurors of prediction and inference jobs need
    only the result.
    """

    def __init__(
        self,
        records: ContractStore,
        runner: InstalmentRunner,
        instalment: Instalment,
        stored_claim: StoredClaim,
        claim: OpenClaim,
    ) -> None:
        self._records = records
        self._runner = runner
        self._instalment = instalment
        self._stored_claim = stored_claim
        self._open_claim = claim
        self._claim = stored_claim.claim
        self.drawn = drawn_units(claim.seed, instalment.job, self._claim.units)
        self._parts = drawn_parts(self.drawn, self._claim.units) if isinstance(instalment.order, TrainOrder) else []
        self._copies = DrawnStates(records.chain.party.journal, records.data.store, instalment.job, claim.digest)
        self._probes: Sequence[bytes] | None = stored_claim.probes if self.was_shown else None
        self._probe_lock = trio.Lock()
        self.is_lost = False  # the device has failed before the states were copied
        self._request_counts = Counter[NodeId]()
        self._throttled_until_s = dict[NodeId, float]()

    @property
    def was_shown(self) -> bool:
        """Whether an earlier process already rechecked this claim and began serving its evidence."""
        return self._stored_claim.number == self._open_claim.number

    async def probes(self) -> Sequence[bytes]:
        """Return each juror's expected probe in jury order, or an empty sequence if the device fails."""
        async with self._probe_lock:
            if self._probes is None:
                keys = [
                    probe_key(self._open_claim.seed, self._open_claim.digest, juror) for juror in self._open_claim.jury
                ]
                unit = self.drawn[0]
                self._probes = ()
                with suppress(ExecutionFailed, LocalError):
                    self._probes = await self._runner.ask(
                        self._instalment, self._claim, lambda session: session.probes(unit, keys)
                    )
                    stored_claim = replace(
                        self._stored_claim, number=self._open_claim.number, approvals=(), probes=tuple(self._probes)
                    )
                    self._records.hold(self._instalment.job, stored_claim)
            return self._probes

    async def save(self) -> None:
        """Copy the sampled states to disk, so that serving the jury no longer needs the device.

        Raises ExecutionFailed, or LocalError if the disk is full.
        """

        async def copy(leaf: int, part: Part) -> ShownState:
            state = await self._runner.ask(self._instalment, self._claim, lambda session: session.copy(leaf, part))
            self.is_lost = False
            return state

        await self.probes()
        try:
            await self._copies.save(self._parts, copy, self._records.kept_until_ms())
        except ExecutionFailed:
            self.is_lost = True
            raise

    async def show_to(self, requester: NodeId, leaf: int, part: Part, slices: bytes) -> ShownState | None:
        """Return part of a sampled state for a juror, or None if that part was not sampled.

        Each request costs a pass over the state, so after SHOWS_UNTHROTTLED requests a peer is limited to a quarter of
        our time.
        """
        if (leaf, part) not in self._parts:
            return None
        await trio.sleep_until(self._throttled_until_s.get(requester, 0.0))
        self._request_counts[requester] += 1
        began_s = trio.current_time()
        try:
            if self._copies.has(leaf, part):
                return await self._copies.show(leaf, part, slices)
            return await self._runner.ask(
                self._instalment, self._claim, lambda session: session.show(leaf, part, slices)
            )
        finally:
            if self._request_counts[requester] > SHOWS_UNTHROTTLED:
                self._throttled_until_s[requester] = trio.current_time() + 3 * (trio.current_time() - began_s)
