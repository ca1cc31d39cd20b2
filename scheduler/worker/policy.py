"""The rules of a worker that depend on its network and its owner."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...protocol.limits import deal as limits
from ...protocol.ports.members import Members
from ...protocol.units import NodeId
from .cooldown import BuyerCooldown


@dataclass(slots=True)
class WorkerPolicy:
    """Decides how much a worker risks while jurors are missing, and what it does after a refusal."""

    cooldown: BuyerCooldown
    has_faucet: bool
    members: Members
    is_outdated: Callable[[NodeId], bool]  # Whether a node runs release 0.4.0, which cannot read an accepted claim.
    checkpoints_bytes: int  # The owner's disk limit for the checkpoints of all slots, or 0 for no limit.

    @property
    def max_repeats(self) -> int:
        """How often a claim may be repeated for absent jurors. Each repeat costs a deposit."""
        return limits.FAUCET_CLAIM_REPEATS_MAX if self.has_faucet else limits.CLAIM_REPEATS_MAX

    @property
    def refused_open_s(self) -> int:
        """How long a refused claim stays open, so that its buyer can accept it."""
        return limits.REFUSED_OPEN_S if self.members.has_list else 0
