"""The invariant that a queued or paused job ends without its buyer."""

from __future__ import annotations

from collections.abc import Iterator

from ..protocol.contract.accounts import Contract
from .world.market_job import UnattendedContract
from .world.world import World

ENDS_UNATTENDED = 16  # The number of this check in `invariants.INVARIANTS`.


def unattended_faults(
    world: World, absence: UnattendedContract, contract: Contract, *, has_failed_claim: bool
) -> Iterator[str]:
    """Yield a description if an honest worker did not finish a contract while its buyer was away.

    An evicted contract only has to close. A hostile or removed juror excuses only a wait or a failed claim.
    """
    unreliable_keys = {peer.node_id for peer in world.peers if peer.cheat or world.is_removed(peer)}
    if contract.worker in unreliable_keys:
        return
    if contract.terms.min_jury and unreliable_keys and (has_failed_claim or not absence.has_ended):
        return
    if not absence.has_ended:
        yield "it stalled while its buyer was away and all providers were available"
    elif contract.paid_units < contract.terms.units and not absence.is_evicted:
        yield f"it was closed after {contract.paid_units} of {contract.terms.units} units, with its buyer away"
