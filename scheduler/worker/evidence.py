"""What a worker holds ready for the jury of one claim: the drawn states, and its own probes."""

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
from ..contract.records import ContractStore, HeldClaim
from .drawn_states import DrawnStates, drawn_parts
from .runner import Instalment, InstalmentRunner


class ClaimEvidence:
    """For a seated claim. States come from the session until they are copied to disk. Jurors of predictions and answers
    read the result alone."""

    def __init__(
        self,
        records: ContractStore,
        runner: InstalmentRunner,
        instalment: Instalment,
        held: HeldClaim,
        claim: OpenClaim,
    ) -> None:
        self._records = records
        self._runner = runner
        self._instalment = instalment
        self._held = held
        self._open = claim
        self._claim = held.claim
        self.drawn = drawn_units(claim.seed, instalment.job, self._claim.units)
        self._parts = drawn_parts(self.drawn, self._claim.units) if isinstance(instalment.order, TrainOrder) else []
        self._copies = DrawnStates(records.chain.party.journal, records.data.store, instalment.job, claim.digest)
        self._probes: Sequence[bytes] | None = held.probes if self.was_shown else None
        self._probing = trio.Lock()
        self.is_lost = False  # the device has failed before the states were copied
        self._shows = Counter[NodeId]()
        self._next_show_s = dict[NodeId, float]()

    @property
    def was_shown(self) -> bool:
        """Whether an earlier process has rechecked this claim and begun to show it."""
        return self._held.number == self._open.number

    async def probes(self) -> Sequence[bytes]:
        """In the order of the jury; none if the device cannot give them."""
        async with self._probing:
            if self._probes is None:
                keys = [probe_key(self._open.seed, self._open.digest, one) for one in self._open.jury]
                unit = self.drawn[0]
                self._probes = ()
                with suppress(ExecutionFailed, LocalError):
                    self._probes = await self._runner.ask(
                        self._instalment, self._claim, lambda it: it.probes(unit, keys)
                    )
                    held = replace(self._held, number=self._open.number, approvals=(), probes=tuple(self._probes))
                    self._records.hold(self._instalment.job, held)
            return self._probes

    async def save(self) -> None:
        """Afterwards the jury needs no device. Raises ExecutionFailed, or LocalError when the disk is full."""

        async def copy(leaf: int, part: Part) -> ShownState:
            shown = await self._runner.ask(self._instalment, self._claim, lambda it: it.copy(leaf, part))
            self.is_lost = False
            return shown

        await self.probes()
        try:
            await self._copies.save(self._parts, copy, self._records.kept_until_ms())
        except ExecutionFailed:
            self.is_lost = True
            raise

    async def show_to(self, asker: NodeId, leaf: int, part: Part, slices: bytes) -> ShownState | None:
        """Each request costs a pass over a state. So a peer that has had SHOWS_UNTHROTTLED parts gets a quarter of our
        time from then on."""
        if (leaf, part) not in self._parts:
            return None
        await trio.sleep_until(self._next_show_s.get(asker, 0.0))
        self._shows[asker] += 1
        began_s = trio.current_time()
        try:
            if self._copies.has(leaf, part):
                return await self._copies.show(leaf, part, slices)
            return await self._runner.ask(self._instalment, self._claim, lambda it: it.show(leaf, part, slices))
        finally:
            if self._shows[asker] > SHOWS_UNTHROTTLED:
                self._next_show_s[asker] = trio.current_time() + 3 * (trio.current_time() - began_s)
