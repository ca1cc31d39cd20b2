"""What a worker does differently in each kind of network. `worker_rules` chooses once, when the node starts.

Two things decide. With a member list, jobs wait in a queue, and slow peers are waited for. With a faucet, money is
free, so a deposit matters less than the work. A group has both, and its worker guards against nobody.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from ...protocol.contract.accounts import Contract
from ...protocol.limits import deal as limits
from ...protocol.network_policy import NetworkPolicy
from ..contract.jury_times import JuryTimes, MemberJuryTimes
from ..contract.records import ContractStore
from .claims.claims import ClaimSender
from .claims.group_claims import GroupClaimSender
from .claims.policy import ClaimLimits
from .claims.prefetch import request_no_prefetches, request_prefetches
from .training.computation import Computation
from .training.device_turn import DeviceTurn, QueuedTurn
from .training.limits import ComputeLimits

FAUCET_STAKE_FIX = "raise --stake, or wait until the network's faucet gives more"


@dataclass(frozen=True, slots=True)
class WorkerRules:
    """The parts and the limits with which a node carries out its contracts."""

    turn_type: type[DeviceTurn]
    claims_type: type[ClaimSender]
    claim_limits: ClaimLimits
    compute_limits: ComputeLimits
    on_overrun: Callable[[Computation, str], None]  # Is told why the steps take far longer than their price covers.
    prefetch: Callable[[ContractStore, Contract], Awaitable[None]]


OPEN_MARKET = WorkerRules(
    turn_type=DeviceTurn,
    claims_type=ClaimSender,
    claim_limits=ClaimLimits(JuryTimes(), limits.CLAIM_REPEATS_MAX, guards_deposit=True),
    compute_limits=ComputeLimits(),
    on_overrun=Computation.stop_for_overrun,
    prefetch=request_no_prefetches,
)
FAUCET_MARKET = replace(
    OPEN_MARKET,
    claim_limits=ClaimLimits(
        JuryTimes(), limits.FAUCET_CLAIM_REPEATS_MAX, stake_fix=FAUCET_STAKE_FIX, computes_while_held_up=True
    ),
)
MEMBER_MARKET = replace(
    OPEN_MARKET,
    turn_type=QueuedTurn,
    claim_limits=ClaimLimits(MemberJuryTimes(), limits.CLAIM_REPEATS_MAX, limits.REFUSED_OPEN_S),
    on_overrun=Computation.warn_of_overrun,
    prefetch=request_prefetches,
)
GROUP = replace(
    MEMBER_MARKET,
    claims_type=GroupClaimSender,
    claim_limits=ClaimLimits(
        MemberJuryTimes(), limits.FAUCET_CLAIM_REPEATS_MAX, limits.REFUSED_OPEN_S, stake_fix=FAUCET_STAKE_FIX
    ),
    compute_limits=ComputeLimits(limits.GROUP_RETRY_DELAYS_S, limits_speed=False, perturbed_runs_max=1),
)


def worker_rules(policy: NetworkPolicy) -> WorkerRules:
    if policy.members.has_list:
        return GROUP if policy.has_faucet else MEMBER_MARKET
    return FAUCET_MARKET if policy.has_faucet else OPEN_MARKET
