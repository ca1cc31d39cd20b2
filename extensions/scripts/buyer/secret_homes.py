"""Remembers which members may have a buyer's secrets, since any of them who allows its scripts can win a job."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ....protocol.ports.machine import Journal
from ....protocol.ports.members import Members
from ....protocol.units import NodeId

PREFIX = b"accepted-home/"  # Keys follow it, and not names, which a later member can take.


@dataclass(frozen=True, slots=True)
class SecretHomes:
    """The buyer's own home, and those that its user has accepted."""

    journal: Journal
    members: Members
    me: NodeId

    def known(self) -> frozenset[str]:
        keys = (self.me, *(NodeId(key.removeprefix(PREFIX)) for key, _ in self.journal.items(PREFIX)))
        return self.homes_of(keys)

    def add(self, home: str) -> None:
        for key in sorted(self.members.keys_of(home)):
            self.journal.note(PREFIX + key, b"1")

    def homes_of(self, nodes: Iterable[NodeId]) -> frozenset[str]:
        return frozenset(home for node in nodes if (home := self.members.home_of(node)) is not None)
