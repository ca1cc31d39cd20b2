"""What all services of one purse share: its key on one network, its chain, its journal."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

import trio

from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Journal, Randomness
from ...protocol.ports.programs import Programs, SingleProgram
from ...protocol.units import NodeId
from .wire import Wire


@dataclass(slots=True)
class Party:
    """Somebody who buys, sells or judges. `nursery` lives as long as it does."""

    wire: Wire
    ledger: Ledger
    journal: Journal
    randomness: Randomness
    nursery: trio.Nursery
    counts: Counter[str] = field(default_factory=Counter)  # what happened since the start, for the operator's metrics
    programs: Programs = field(default_factory=SingleProgram)

    @property
    def me(self) -> NodeId:
        return self.wire.me
