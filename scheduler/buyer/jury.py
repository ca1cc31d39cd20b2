"""Chooses the least jury that a buyer signs, on networks that allow fewer jurors than usual.

The buyer reads the juror registry from the chain and asks each capable juror itself. So no worker's word makes a job
unverified, and a node that was switched off a second ago does not count. Such a node is still drawn until its
registration ends, so for a job whose first claim comes sooner, the buyer may sign a smaller quorum.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field, replace

import trio

from ...protocol.contract.draw import JURORS_MIN, capable_jurors, majority, surely_drawn
from ...protocol.errors import LocalError
from ...protocol.limits.job import JURORS_ASKED_MAX, JURORS_ASKED_S
from ...protocol.limits.trade import LOOK_AGAIN_S
from ...protocol.messages.presence import Capability
from ...protocol.order import ProgramOrder
from ...protocol.units import NodeId
from ..peers.service import PresenceService
from ..wire.party import Party
from ..wire.supervision import plain_nursery
from .auction.sellers import Sellers
from .request import JobRequest


@dataclass(frozen=True, slots=True)
class JuryChoice:
    """The least jury of a job's next contract. `online` and `registered` count capable jurors other than its worker."""

    min_jury: int
    online: int
    registered: int
    workers: frozenset[NodeId] = frozenset()  # if any, only these may work unverified: they could judge anybody else
    needs_majority: bool = False  # of the registered: the network allows no smaller quorum

    @property
    def missing(self) -> int:
        """How many more must be online. Absent jurors are drawn too."""
        least = max(1, self.min_jury)
        for_majority = max(least, majority(self.registered)) - self.online
        for_quorum = least - surely_drawn(self.online, self.registered)
        return max(0, for_majority if self.needs_majority else min(for_majority, for_quorum))

    @property
    def quorum(self) -> int:
        """The approvals to sign for, if too few are online for a majority of the registered; otherwise 0."""
        if self.missing or self.online >= majority(self.registered):
            return 0
        return majority(surely_drawn(self.online, self.registered))

    @property
    def cause(self) -> str:
        """Why there is no jury, or a small one."""
        if self.online in (0, self.registered):
            online = f"only {self.online}" if self.online else "no"
            return f"{online} capable juror{'s are' if self.online > 1 else ' is'} online besides the worker"
        online = f"only {self.online} of {self.registered} capable jurors {'are' if self.online > 1 else 'is'} online"
        return online + ", and a majority must approve" * self.needs_majority

    @property
    def warning(self) -> str:
        """For the buyer of an unverified job, or of one with a `quorum`."""
        if quorum := self.quorum:
            return f"{self.cause}, so {f'{quorum} approvals pay' if quorum > 1 else 'one approval pays'} a claim"
        return f"{self.cause}, so nobody checks the work and no juror fee is charged (--min-jurors 1 refuses this)"

    def refusal(self) -> LocalError | None:
        """Why the least jury cannot be had."""
        if not (self.min_jury and self.missing):
            return None
        more = f"{self.missing} more provider{'s' * (self.missing > 1)}"
        text = f"{self.missing} missing for a jury of at least {self.min_jury}: {self.cause}"
        return LocalError(text, field="min_jurors", fix=f"start {more} that can run this job, or lower min_jurors")

    def restrict(self, sellers: Sellers) -> Sellers:
        """Whom the contract may be awarded to."""
        return replace(sellers, only=self.workers) if self.workers else sellers


def choose_jury(
    least: int, registered: Set[NodeId], online: Set[NodeId], workers: Set[NodeId], *, needs_majority: bool = False
) -> JuryChoice:
    """A jury if one can approve, or if `least` demands it. `workers` are the known nodes that fit the job.

    It signs no more than it must: every capable juror is drawn anyway, and a higher number would stall a long job once
    one of them has left."""
    working = workers & online
    is_juror = bool(working or (online and not workers))
    jury = JuryChoice(max(1, least), len(online) - is_juror, len(registered) - is_juror, needs_majority=needs_majority)
    if least or not jury.missing:
        return jury
    could_judge_others = not JuryChoice(1, len(online), len(registered)).missing
    return replace(jury, min_jury=0, workers=frozenset((working or online) if could_judge_others else ()))


def _earliest_claim_ms(request: JobRequest, workers: Mapping[NodeId, Capability]) -> int:
    """A quarter less than the fastest worker says, so that it counts no juror whom the buyer has left out."""
    if not isinstance(request.order, ProgramOrder):
        return 0
    work_ms = min((request.times_ms(offer)[0] for offer in workers.values()), default=0)
    return 3 * min(work_ms, 1_000 * request.terms.instalment_s) // 4


@dataclass(slots=True)
class JuryFinder:
    """`network_min` is the network's least jury, which a job can only raise."""

    party: Party
    presence: PresenceService
    network_min: int = JURORS_MIN
    _silent_until_s: dict[NodeId, float] = field(default_factory=dict)  # an estimate and its order wait only once

    def least(self, request: JobRequest) -> int:
        """The smallest jury with which a job may be sold."""
        return max(self.network_min, request.terms.min_jurors)

    async def find(self, request: JobRequest, workers: Mapping[NodeId, Capability]) -> JuryChoice | None:
        """None where there is nothing to choose: for a conversation, and with the usual least jury."""
        if request.kind == "converse" or (self.network_min >= JURORS_MIN and not request.terms.min_jurors):
            return None
        ledger = self.party.ledger
        least = self.least(request)
        slot = await ledger.slot()
        roll = await ledger.roll(request.pool)
        capable = capable_jurors(roll, slot + 1, request.juror_memory_mb, self.party.me)
        asked = set(self.presence.exchange.rotated(sorted(capable))[:JURORS_ASKED_MAX])
        online = set[NodeId]()
        now_s = trio.current_time()
        fetch_mb = request.billed_size.fetch_mb(1)
        self._silent_until_s = {node: end_s for node, end_s in self._silent_until_s.items() if end_s > now_s}
        silent = asked - self._silent_until_s.keys()

        async def ask(node: NodeId, scope: trio.CancelScope) -> None:
            await self._wait_for_answer(node)
            silent.discard(node)
            offer = self.presence.alive().get(node)
            if offer is None or offer.disk_mb >= fetch_mb:  # as the worker counts
                online.add(node)
            if not JuryChoice(least, len(online) - 1, len(asked) - 1, needs_majority=True).missing:
                scope.cancel()

        with trio.move_on_after(JURORS_ASKED_S):
            async with plain_nursery() as nursery:
                for node in sorted(silent):
                    nursery.start_soon(ask, node, nursery.cancel_scope)
        claim_slot = slot + 1 + _earliest_claim_ms(request, workers) // ledger.slot_ms
        drawn = asked & capable_jurors(roll, claim_slot, request.juror_memory_mb, self.party.me)
        registered = drawn | (asked - silent - self._silent_until_s.keys())
        choice = choose_jury(least, registered, online, workers.keys(), needs_majority=self.network_min > 0)
        if choice.missing or choice.quorum:
            self._silent_until_s |= dict.fromkeys(silent, trio.current_time() + JURORS_ASKED_S)
        return choice

    async def _wait_for_answer(self, node: NodeId) -> None:
        exchange = self.presence.exchange
        if not exchange.knows(node):
            await exchange.join_bootstrap_nodes()
            await self.party.wire.find(node)
        while not await exchange.ask(node, within_s=JURORS_ASKED_S / 2):
            await self.party.wire.find(node)  # it may have another address by now
            await trio.sleep(LOOK_AGAIN_S)
