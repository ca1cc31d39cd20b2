"""What a buyer does differently in each kind of network. `network_kind` chooses one object when the buyer starts.

`OpenMarket`: anybody can join, so nothing waits for a stranger. The cheapest free node wins, and one that fails is
ignored for a while.

`MemberMarket`: there is a member list, and money is real. Jobs wait in the members' queues, and for members that are
switched off. The cheapest node wins if it is free.

`Group`: there is a member list, and money is free. The node that would finish first wins, however slow or dear it is,
and one that has failed only ranks last.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import median_low

from ...protocol.contract.accounts import JurorRegistry
from ...protocol.errors import LocalError
from ...protocol.evidence.ranking import counterbids_window_ms
from ...protocol.job_kinds import traits
from ...protocol.limits.job import GROUP_RATE_SPREAD, PRICE_SPREAD
from ...protocol.limits.trade import REFERENCE_GPU_MICRO_PER_S, REFERENCE_MICRO_PER_S
from ...protocol.messages.presence import Capability
from ...protocol.messages.trade import Announce
from ...protocol.network_policy import NetworkPolicy
from ...protocol.order import SlotOrder
from ...protocol.units import NodeId
from ..peers.service import PresenceService
from ..wire.party import Party
from .auction.bidding import Bidding, OpenBidding, QueueBidding
from .auction.bids import WinnerRule, earliest_end, lowest_cost, lowest_cost_unless_it_waits
from .auction.reopening import Reopenings
from .auction.sellers import Sellers
from .log.blocker import Blocker, chain_blocker
from .member_providers import MemberProviders
from .providers import Providers
from .request import JobRequest
from .terms import JobTerms


@dataclass(frozen=True)
class OpenMarket:
    """A network without a member list. The other kinds override what differs."""

    policy: NetworkPolicy = NetworkPolicy()  # noqa: RUF009

    # pricing

    def providers(self, party: Party, presence: PresenceService) -> Providers:
        return Providers(party, presence)

    def adapted(self, request: JobRequest) -> JobRequest:
        """Return a request with the terms that this network sets. Raises LocalError if it cannot run the job's kind."""
        if traits(request.kind).runs_buyers_code:
            fix = "use a group with a member list, or a job that is captured and verified"
            raise LocalError("anybody can join this network, so no node of it runs scripts", field="network", fix=fix)
        return request.with_terms(allows_slow_worker=False)

    def highest_price(self, request: JobRequest, offers: Sequence[Capability]) -> int:
        """Return the highest price that a default budget covers. A single node could name any price."""
        prices = [request.price_at(offer) for offer in offers]
        return max(price for price in prices if price <= PRICE_SPREAD * median_low(prices))

    def with_final_jury(self, request: JobRequest) -> JobRequest:
        """Return a request whose jury is chosen. A dead step ends it only where a jury protects real money."""
        return request if request.terms.min_jury else request.allowing_dead_steps()

    # waiting

    def is_patient(self, terms: JobTerms) -> bool:
        """Return whether a job waits for a provider that is offline, or that is busy and cannot queue it."""
        return bool(terms.wait_s)

    def waits_for_faucet(self, terms: JobTerms) -> bool:
        return False

    def waits_for_worker(self, worker: NodeId) -> bool:
        """Return whether a silent or late worker keeps its job unless another can start now and nothing is lost."""
        return False

    def chain_blocker(self) -> Blocker:
        """Return what a job waits for while the chain does not answer."""
        return chain_blocker(self.policy)

    # the auction

    def queues(self, kind: str) -> bool:
        """Return whether a job may wait at a busy node. Strangers could take any number of turns, as keys are free."""
        return False

    def bidding(
        self, announce: Announce, sellers: Sellers, registry: JurorRegistry, awaited: frozenset[NodeId]
    ) -> Bidding:
        """Return an auction's bidding. A person waits for a chat to begin, so that takes no counterbids."""
        counterbids_ms = counterbids_window_ms(len(registry.places))
        if not counterbids_ms or sellers.only or traits(announce.kind).is_interactive:
            return Bidding(awaited)
        registered_nodes = frozenset(registration.key for registration in registry.places)
        return OpenBidding(counterbids_ms=counterbids_ms, reopenings=Reopenings(registered_nodes))

    def winner_rule(self, announce: Announce) -> WinnerRule:
        return lowest_cost

    def after_failures(self, sellers: Sellers, nodes: frozenset[NodeId]) -> tuple[Sellers, frozenset[NodeId]]:
        return sellers, nodes - sellers.last

    def suspects(self, worker: NodeId) -> bool:
        """Return whether the worker of a failed claim may have cheated, and is therefore avoided in later auctions."""
        return True


class MemberMarket(OpenMarket):
    """A network with a member list and real money."""

    def providers(self, party: Party, presence: PresenceService) -> Providers:
        return MemberProviders(party, presence)

    def adapted(self, request: JobRequest) -> JobRequest:
        return request.with_terms(allows_slow_worker=False)

    def is_patient(self, terms: JobTerms) -> bool:
        return bool(terms.wait_s) or terms.waits_for_provider

    def waits_for_worker(self, worker: NodeId) -> bool:
        return self.policy.members.admits(worker)

    def queues(self, kind: str) -> bool:
        return traits(kind).is_queued

    def bidding(
        self, announce: Announce, sellers: Sellers, registry: JurorRegistry, awaited: frozenset[NodeId]
    ) -> Bidding:
        return QueueBidding(awaited) if self.queues(announce.kind) else Bidding(awaited)

    def winner_rule(self, announce: Announce) -> WinnerRule:
        if traits(announce.kind).counts_seconds:  # A script's price is only a limit.
            return earliest_end
        return lowest_cost if announce.worth_micro_per_s else self._default_winner_rule()  # The cost includes time.

    def _default_winner_rule(self) -> WinnerRule:
        return lowest_cost_unless_it_waits


class Group(MemberMarket):
    """A network with a member list and a faucet."""

    def adapted(self, request: JobRequest) -> JobRequest:
        return request.with_terms(allows_slow_worker=True)

    def highest_price(self, request: JobRequest, offers: Sequence[Capability]) -> int:
        prices = [request.price_at(offer) for offer in offers if _has_plausible_rate(offer)]
        if prices and isinstance(request.order, SlotOrder):
            return max(prices)
        return super().highest_price(request, offers)

    def with_final_jury(self, request: JobRequest) -> JobRequest:
        return request.allowing_dead_steps()

    def waits_for_faucet(self, terms: JobTerms) -> bool:
        return self.is_patient(terms) and not terms.is_unattended

    def _default_winner_rule(self) -> WinnerRule:
        return earliest_end

    def after_failures(self, sellers: Sellers, nodes: frozenset[NodeId]) -> tuple[Sellers, frozenset[NodeId]]:
        return replace(sellers, last=sellers.last | nodes, proven_first=False), frozenset()

    def suspects(self, worker: NodeId) -> bool:
        return False


def _has_plausible_rate(offer: Capability) -> bool:
    reference_rate = REFERENCE_GPU_MICRO_PER_S if offer.device == "cuda" else REFERENCE_MICRO_PER_S
    return offer.rate_micro_per_s <= GROUP_RATE_SPREAD * reference_rate


NetworkKind = OpenMarket
"""Any of the three."""


def network_kind(policy: NetworkPolicy) -> NetworkKind:
    if policy.is_group:
        return Group(policy)
    return MemberMarket(policy) if policy.members.has_list else OpenMarket(policy)
