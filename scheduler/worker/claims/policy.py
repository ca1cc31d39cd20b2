"""What a node's contracts need to know of its owner's settings and of the other nodes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ....protocol.ports.compute import ComputeMode
from ...contract.jury_times import JuryTimes
from ...contract.stake import FreeStake
from ..bidding.jurors import IsLive
from .cooldown import BuyerCooldown


@dataclass(frozen=True, slots=True)
class ClaimLimits:
    """How far a worker goes for a claim on its kind of network (`network_kinds.py`)."""

    jury_times: JuryTimes
    repeats_max: int  # How often a claim may be repeated for absent jurors. Each repeat costs a deposit.
    refused_open_s: int = 0  # How long a refused claim stays open, so that its buyer can accept it.
    guards_deposit: bool = False  # Whether a deposit is worth more than a quick shutdown or the rest of the job.
    computes_while_held_up: bool = False  # Whether the work goes on while jurors or the chain are missing.
    stake_fix: str = "raise --stake"


@dataclass(slots=True)
class WorkerPolicy:
    cooldown: BuyerCooldown
    free_stake: FreeStake
    is_live: IsLive
    checkpoints_bytes: int  # The owner's disk limit for the checkpoints of all slots, or 0 for no limit.
    compute_mode: ComputeMode
    starts_small: bool  # Whether the first claim is sized to the free stake, and later ones grow with the earnings.
    is_audit: Callable[[bytes], bool] = lambda order: False  # Whether an encoded order is one of the operator's decoys.
