"""Says what kind of network this is, and names some of its rules (docs/reference/network.md, Groups and markets).

A network with a member list and a faucet is a group: its members know each other, and its money is free. Every
other network is a market, whose rules protect money from strangers. A few rules need only a list, or only a faucet.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from .errors import NetworkReplaced
from .ports.members import PUBLIC, Members
from .units import NodeId


@dataclass(frozen=True, slots=True)
class NetworkPolicy:
    """The rules of one network. They never change while a process runs."""

    members: Members = PUBLIC
    has_faucet: bool = False
    is_replaced: Callable[[], bool] = field(default=lambda: False, compare=False)
    """Returns whether the latest request to the chain has met another network."""

    @property
    def is_group(self) -> bool:
        return self.members.has_list and self.has_faucet

    @property
    def is_local(self) -> bool:
        """Whether this is a group of one home, whose worker and jurors share one machine."""
        return self.is_group and len(self.members.names()) == 1

    # groups -----------------------------------------------------------------------------------------------------------

    @property
    def shows_prices(self) -> bool:
        """Whether people see prices without asking for them."""
        return not self.is_group

    @property
    def ranks_by_price(self) -> bool:
        """Whether price and track record choose the worker. Otherwise the earliest expected end does."""
        return not self.is_group

    def is_same_party(self, first: NodeId, second: NodeId) -> bool:
        """Return whether two keys count as one. In a group, all keys of a home do."""
        home = self.members.home_of(first) if self.is_group else None
        return first == second or (home is not None and home == self.members.home_of(second))

    # networks with a member list --------------------------------------------------------------------------------------

    @property
    def knows_members(self) -> bool:
        """Whether homes have names, and buyers remember the providers that are switched off."""
        return self.members.has_list

    @property
    def queues_jobs(self) -> bool:
        """Whether a job may wait for a busy node. Strangers could take any number of turns, since keys are free."""
        return self.members.has_list

    @property
    def waits_for_peers(self) -> bool:
        """Whether slow transfers, slow steps and absent peers are waited for, instead of given up."""
        return self.members.has_list

    @property
    def downloads_on_request(self) -> bool:
        """Whether a node downloads a model because a peer will need it, before anything is paid."""
        return self.members.has_list

    @property
    def runs_scripts(self) -> bool:
        """Whether an owner may allow a member's script jobs."""
        return self.members.has_list

    # networks with a faucet -------------------------------------------------------------------------------------------

    @property
    def cancels_by_notice(self) -> bool:
        """Whether a cancellation goes on the chain. Nothing else keeps a worker from claiming the whole price."""
        return not self.has_faucet

    @property
    def chain_outage(self) -> str:
        """Says that the chain does not answer, and whose PC runs it if it is a private one."""
        if self.is_replaced():
            return f"{NetworkReplaced.TEXT} ({NetworkReplaced.FIX})"
        if self.has_faucet and (founder := self.members.founder):
            return f"{founder}'s PC, which runs the chain, is off or out of reach"
        return "the chain is unreachable"
