"""Chooses a job's minimum jury, on networks that allow fewer jurors than usual.

The buyer reads the juror registry and contacts each capable juror itself. A worker therefore cannot make a job
unverified. Nor can a reboot or a lost connection: a juror counts until JUROR_RETURN_S after its registration has ended,
and a job that needs it waits. The choice becomes final with the job's first award, and a majority of each jury must
approve.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field, replace

import trio

from ...protocol.contract.accounts import JurorRegistry
from ...protocol.contract.draw import JURORS_MIN, capable_jurors, majority
from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ...protocol.limits.job import ABSENT_JURORS_WAIT_S, JUROR_RETURN_S, JURORS_ASKED_MAX, JURORS_ASKED_S
from ...protocol.limits.trade import CHAIN_REREAD_S
from ...protocol.messages.presence import Capability
from ...protocol.order import ProgramOrder
from ...protocol.units import NodeId
from ..peers.service import PresenceService
from ..wire.party import Party
from ..wire.supervision import plain_nursery
from .auction.sellers import Sellers
from .queues import slot_count
from .request import JobRequest


@dataclass(frozen=True, slots=True)
class JuryChoice:
    """The minimum jury of a job. `online` and `registered` count capable jurors besides the worker."""

    min_jury: int
    online: int
    registered: int
    workers: frozenset[NodeId] = frozenset()
    """If not empty, only these nodes may work unverified, because they could verify any other worker."""
    is_waived: bool = False  # Whether the buyer has ordered the job without a jury.
    absent: int = 0  # Further jurors that did not answer, and can be selected until their registrations expire.
    ready_slot: int = 0  # If not 0, a claim of work that starts before this slot could draw too many of those.
    is_decided: bool = False  # Whether an earlier award has fixed the choice, whoever is online now.
    occupied: int = 0  # Live members that could verify the job, but have left the registry for a pause or a game.
    awaits_return: bool = False  # Whether the jury needs a juror that is briefly away, and so is not final yet.
    obstacle: str = ""  # Why jurors that are online cannot verify this job.

    @staticmethod
    def decided(min_jury: int) -> JuryChoice:
        """Return the choice for a job that keeps the minimum jury of an earlier contract."""
        return JuryChoice(min_jury, min_jury, min_jury, is_decided=True)

    @property
    def missing(self) -> int:
        """The number of additional jurors that must be online for the minimum jury and for a majority."""
        return max(0, max(self.min_jury, majority(self.registered)) - self.online)

    @property
    def awaits_expiry(self) -> bool:
        """Whether the online jurors are a majority only once the absent ones have left the registry."""
        return bool(self.min_jury) and self.online < majority(self.registered + self.absent)

    @property
    def cause(self) -> str:
        """A message that explains why the jury is small or absent."""
        if self.is_waived:
            return "the job was ordered without a jury"
        if self.is_decided:
            return "the job continues without a jury"
        if self.obstacle:
            return self.obstacle
        if self.occupied and not self.min_jury:
            providers = "1 provider is" if self.occupied == 1 else f"{self.occupied} providers are"
            return f"no juror is available now, because {providers} paused or short of free memory"
        if self.online in (0, self.registered):
            online = f"only {self.online}" if self.online else "no"
            return f"{online} capable juror{'s are' if self.online > 1 else ' is'} online besides the worker"
        online = f"only {self.online} of {self.registered} capable jurors {'are' if self.online > 1 else 'is'} online"
        return online + ", and a majority must approve"

    @property
    def warning(self) -> str:
        """The warning for the buyer of a job that has no jury."""
        advice = "" if self.is_waived or self.is_decided else " (--min-jurors 1 refuses this)"
        return f"{self.cause}, so nobody checks the work{advice}"

    def refusal(self) -> LocalError | None:
        """Return an error if too few jurors are online for the minimum jury, or else None."""
        if self.awaits_return or not (self.min_jury and self.missing):
            return None
        providers_text = f"{self.missing} more provider{'s' * (self.missing > 1)}"
        text = f"{self.missing} missing for a jury of at least {self.min_jury}: {self.cause}"
        return LocalError(
            text,
            field="min_jurors",
            fix=f"start {providers_text} that can run this job, or lower min_jurors; "
            "a founder lowers the network's with `cyxnode network run --min-jurors 0`",
        )

    def restrict(self, sellers: Sellers) -> Sellers:
        """Return `sellers` restricted to the nodes that may work under this choice. It never admits further nodes."""
        workers = self.workers & sellers.only if sellers.only else self.workers
        return replace(sellers, only=workers) if workers else sellers


def choose_jury(
    min_jury: int, registered: Set[NodeId], online: Set[NodeId], workers: Set[NodeId], *, absent: int = 0
) -> JuryChoice:
    """Require a jury if one could approve claims or if `min_jury` demands one, and otherwise go unverified.

    `workers` are the known nodes that fit the job. The minimum is kept as low as allowed: every capable juror is
    selected anyway, and a higher minimum would stall a long job when one of them leaves.
    """
    online_workers = workers & online
    worker_is_juror = bool(online_workers or (online and not workers))
    jury = JuryChoice(max(1, min_jury), len(online) - worker_is_juror, len(registered) - worker_is_juror, absent=absent)
    if min_jury or not jury.missing:
        return jury
    could_judge_others = not JuryChoice(1, len(online), len(registered)).missing
    return replace(jury, min_jury=0, workers=frozenset((online_workers or online) if could_judge_others else ()))


def _earliest_claim_ms(request: JobRequest, workers: Mapping[NodeId, Capability]) -> int:
    """Return a lower bound on the time until the first claim.

    It is a quarter below the fastest worker's estimate, so that the worker counts no juror that the buyer left out.
    """
    if not isinstance(request.order, ProgramOrder):
        return 0
    work_ms = min((request.times_ms(offer)[0] for offer in workers.values()), default=0)
    return 3 * min(work_ms, 1_000 * request.terms.instalment_s) // 4


@dataclass(slots=True)
class JuryFinder:
    """Finds out which jurors are online. `network_min` is the network's minimum jury, which a job can only raise."""

    party: Party
    presence: PresenceService
    network_min: int = JURORS_MIN
    _silent_until_s: dict[NodeId, float] = field(default_factory=dict)
    """Recently unresponsive jurors, cached so that an estimate and the order after it wait for them only once."""

    def least(self, request: JobRequest) -> int:
        """Return the smallest jury with which a job may be sold."""
        return max(self.network_min, request.terms.min_jurors)

    def check_waiver(self) -> None:
        """Raise LocalError if this network sells no job without a jury."""
        if self.network_min:
            message = f"is not possible on this network, whose minimum jury is {self.network_min}"
            fix = "leave it out, or use a private network that was created with --min-jurors 0"
            raise LocalError(message, field="no_jury", fix=fix)

    async def find(self, request: JobRequest, workers: Mapping[NodeId, Capability]) -> JuryChoice | None:
        """Contact the capable jurors and choose the minimum jury.

        Returns None if there is nothing to choose, as for a conversation or when the usual minimum applies. Raises
        LocalError for a job without a jury on a network that requires one.
        """
        if request.task is not None:  # The network's minimum does not apply to conversations.
            obstacle = "the model's server gives jurors nothing to verify"
            return JuryChoice(request.terms.min_jurors, 0, 0, is_waived=request.terms.no_jury, obstacle=obstacle)
        if request.terms.no_jury:
            self.check_waiver()
            return JuryChoice(0, 0, 0, is_waived=True)
        if traits(request.kind).is_interactive or (self.network_min >= JURORS_MIN and not request.terms.min_jurors):
            return None
        gpus = [offer for offer in workers.values() if offer.device == "cuda"]
        is_crowded = gpus and all(slot_count(gpu) == 1 and gpu.memory_mb < 2 * request.juror_memory_mb for gpu in gpus)
        if is_crowded and self.party.policy.is_local and not self.least(request):
            return JuryChoice(0, 0, 0, obstacle="the job does not fit the GPU twice, for its worker and for a juror")
        possible_workers = workers.keys() or request.terms.sellers.only
        return await self._choose(request, self.least(request), possible_workers, _earliest_claim_ms(request, workers))

    async def keep(self, request: JobRequest, workers: Mapping[NodeId, Capability]) -> JuryChoice:
        """Return the choice for a job whose minimum jury is decided. Only its wait for absent jurors can change."""
        choice = JuryChoice.decided(request.terms.min_jury)
        if self.network_min or not choice.min_jury:
            return choice
        current = await self._choose(request, choice.min_jury, workers.keys(), _earliest_claim_ms(request, workers))
        return replace(choice, ready_slot=current.ready_slot)

    async def can_approve(self, request: JobRequest, worker: NodeId) -> bool:
        """Return whether enough jurors are online to approve a claim that `worker` makes now."""
        if not request.terms.min_jury:
            return True
        choice = await self._choose(request, request.terms.min_jury, {worker}, 0, worker)
        return not (choice.missing or choice.awaits_expiry)

    async def _choose(
        self, request: JobRequest, min_jury: int, workers: Set[NodeId], claim_in_ms: int, *excluded: NodeId
    ) -> JuryChoice:
        ledger = self.party.ledger
        slot = await ledger.slot()
        registry = await ledger.roll(request.pool)
        capable = capable_jurors(registry, slot + 1, request.juror_memory_mb, self.party.me, *excluded)
        candidates = set(self.presence.exchange.rotated(sorted(capable))[:JURORS_ASKED_MAX])
        online = set[NodeId]()
        now_s = trio.current_time()
        fetch_mb = request.billed_size.fetch_mb(1)
        self._silent_until_s = {node: end_s for node, end_s in self._silent_until_s.items() if end_s > now_s}
        silent = candidates - self._silent_until_s.keys()

        async def ask(node: NodeId, scope: trio.CancelScope) -> None:
            await self._wait_for_answer(node)
            silent.discard(node)
            offer = self.presence.alive().get(node)
            if offer is None or offer.disk_mb >= fetch_mb:  # The worker checks that too.
                online.add(node)
            if not JuryChoice(min_jury, len(online) - 1, len(candidates) - 1).missing:
                scope.cancel()

        with trio.move_on_after(JURORS_ASKED_S):
            async with plain_nursery() as nursery:
                for node in sorted(silent):
                    nursery.start_soon(ask, node, nursery.cancel_scope)
        claim_slot = slot + 1 + claim_in_ms // ledger.slot_ms
        eligible_at_claim = candidates & capable_jurors(registry, claim_slot, request.juror_memory_mb, self.party.me)
        answered = candidates - silent - self._silent_until_s.keys()
        registered = set(answered)
        if self.network_min:  # On a cluster, a registration outlasts its node by up to an hour.
            registered |= eligible_at_claim
        choice = choose_jury(min_jury, registered, online, workers, absent=len(eligible_at_claim - registered))
        choice = replace(choice, occupied=self._count_occupied(request, capable))
        if choice.missing or choice.awaits_expiry:
            self._silent_until_s |= dict.fromkeys(silent, trio.current_time() + JURORS_ASKED_S)
        away = self._recent_jurors(registry, slot, request) - answered
        has_worker = bool(workers or online)
        if has_worker and not choice.min_jury and choose_jury(0, answered | away, online | away, workers).min_jury:
            return replace(choice, min_jury=1, workers=frozenset(), awaits_return=True)
        if choice.awaits_expiry and not choice.missing:
            absent_until = max(entry.until for entry in registry.places if entry.key in eligible_at_claim - registered)
            wait_slots = min(absent_until + 2 - claim_slot, int(1_000 * ABSENT_JURORS_WAIT_S) // ledger.slot_ms)
            return replace(choice, ready_slot=slot + wait_slots)
        return choice

    def _recent_jurors(self, registry: JurorRegistry, slot: int, request: JobRequest) -> set[NodeId]:
        """Return the members that can verify a job, or that could until at most JUROR_RETURN_S ago."""
        earliest_slot = slot - 1_000 * JUROR_RETURN_S // self.party.ledger.slot_ms
        return {
            entry.key
            for entry in registry.places
            if entry.until >= earliest_slot
            and entry.memory_mb >= request.juror_memory_mb
            and self.party.wire.members.admits(entry.key)
        } - {self.party.me}

    def _count_occupied(self, request: JobRequest, jurors: Set[NodeId]) -> int:
        """Count the live members that have the hardware for a job, and are missing from a jury that they could form."""
        if not (self.party.policy.knows_members and isinstance(request.order, ProgramOrder)):
            return 0
        request = request.with_terms(allows_slow_worker=False).with_size(offloaded_mb=0, unverified_offloaded_mb=0)
        alive = self.presence.alive().items()
        nodes = {node for node, offer in alive if all(need.is_met(offer) for need in request.requirements)}
        return len(nodes - jurors) if len(nodes) > 1 else 0

    async def _wait_for_answer(self, node: NodeId) -> None:
        exchange = self.presence.exchange
        if not exchange.knows(node):
            await exchange.join_bootstrap_nodes()
            await self.party.wire.find(node)
        while not await exchange.ask(node, within_s=JURORS_ASKED_S / 2):
            await self.party.wire.find(node)  # The juror's address may have changed.
            await trio.sleep(CHAIN_REREAD_S)
