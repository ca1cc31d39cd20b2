"""What a node's contracts need to know of its owner's settings and of the other nodes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ....protocol.ports.compute import ComputeMode
from ...contract.stake import FreeStake
from ..bidding.jurors import IsLive
from .cooldown import BuyerCooldown


@dataclass(slots=True)
class WorkerPolicy:
    cooldown: BuyerCooldown
    free_stake: FreeStake
    is_live: IsLive
    checkpoints_bytes: int  # The owner's disk limit for the checkpoints of all slots, or 0 for no limit.
    compute_mode: ComputeMode
    starts_small: bool  # Whether the first claim is sized to the free stake, and later ones grow with the earnings.
    is_audit: Callable[[bytes], bool] = lambda order: False  # Whether an encoded order is one of the operator's decoys.
