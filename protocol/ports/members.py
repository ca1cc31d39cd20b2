"""The interface through which services ask who belongs to their network."""

from __future__ import annotations

from typing import Protocol

from ..messages.members import Voucher
from ..units import NodeId


class Members(Protocol):
    """The current members. They change while a process runs, but `has_list` and `has_faucet` never do."""

    @property
    def has_list(self) -> bool:
        """Whether the network has a member list. Only the homes on it may take part."""

    @property
    def has_faucet(self) -> bool:
        """Whether the network's invite promises free test money, even if this process takes none."""

    @property
    def founder(self) -> str | None:
        """The name of the home that runs the network, or None if it is unknown."""

    @property
    def own_voucher(self) -> Voucher | None:
        """The voucher that this process's key presents in its greeting, or None if it has none."""

    def admits(self, node: NodeId) -> bool:
        """Return whether `node` may take part."""

    def was_removed(self, node: NodeId) -> bool:
        """Return whether `node` is a listed key of a home that the founder has removed."""

    def home_of(self, node: NodeId) -> str | None:
        """Return the unique name of the home to which `node` belongs, or None if it is unknown."""

    def keys_of(self, name: str) -> frozenset[NodeId]:
        """Return the keys of the home with this name. An unknown name has none."""

    def names(self) -> tuple[str, ...]:
        """Return the names of all homes."""


class PublicNetwork:
    """A network without a member list, in which every key may take part."""

    has_list = False
    has_faucet = False
    founder = None
    own_voucher = None

    def admits(self, node: NodeId) -> bool:
        return True

    def was_removed(self, node: NodeId) -> bool:
        return False

    def home_of(self, node: NodeId) -> str | None:
        return None

    def keys_of(self, name: str) -> frozenset[NodeId]:
        return frozenset()

    def names(self) -> tuple[str, ...]:
        return ()


PUBLIC: Members = PublicNetwork()
