"""Remembers which members may have a buyer's secrets, since any of them who allows its scripts can win a job."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ....protocol.ports.machine import Journal
from ....protocol.ports.members import Members
from ....protocol.units import NodeId

PREFIX = b"secret-home/"  # Keys follow it, and not names, which a later member can take.


@dataclass(frozen=True, slots=True)
class SecretHomes:
    """The buyer's own home, those that its user has accepted, and those that have had a secret."""

    journal: Journal
    members: Members
    me: NodeId

    def known(self) -> frozenset[str]:
        keys = (self.me, *(NodeId(key.removeprefix(PREFIX)) for key, _ in self.journal.items(PREFIX)))
        return self._homes_of(keys)

    def new_among(self, nodes: Iterable[NodeId]) -> list[str]:
        """Return the homes of `nodes` that are not known. Without a node, any member may take the job."""
        return sorted((self._homes_of(nodes) or frozenset(self.members.names())) - self.known())

    def add(self, home: str) -> None:
        for key in sorted(self.members.keys_of(home)):
            self.journal.note(PREFIX + key, b"1")

    def add_home_of(self, node: NodeId) -> None:
        for home in self._homes_of([node]):
            self.add(home)

    def _homes_of(self, nodes: Iterable[NodeId]) -> frozenset[str]:
        return frozenset(home for node in nodes if (home := self.members.home_of(node)) is not None)
