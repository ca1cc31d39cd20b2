"""The resources that all services of one key share."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

import trio

from ...protocol.network_policy import NetworkPolicy
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Journal, Randomness
from ...protocol.ports.programs import Programs, SingleProgram
from ...protocol.units import NodeId
from .wire import Wire


@dataclass(slots=True)
class Party:
    """One key's network connection, chain client and journal. `nursery` lasts as long as its services run."""

    wire: Wire
    ledger: Ledger
    journal: Journal
    randomness: Randomness
    nursery: trio.Nursery
    counts: Counter[str] = field(default_factory=Counter)  # Event counts since startup, for metrics.
    programs: Programs = field(default_factory=SingleProgram)

    @property
    def policy(self) -> NetworkPolicy:
        return self.wire.policy

    @property
    def me(self) -> NodeId:
        return self.wire.me
