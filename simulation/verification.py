"""Checks that "verified" is true, by comparing the chain and the delivered weights with what was really computed.

Jurors check a sample, so false weights alone violate nothing. They do if a drawn step was false, if the steps were
drawn more than once, or if no paid claim explains them. `outcomes` measures how often a cheater is simply lucky.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from ..executor.inprocess.hash_chain import parts_of, states
from ..protocol.contract.accounts import Contract
from ..protocol.contract.draw import drawn_units
from ..protocol.tree import Part
from ..protocol.units import JobId
from .promises import Breach, ContractChange
from .world.market_job import MarketJob
from .world.world import World

# The numbers of these checks in `invariants.INVARIANTS`.
TRUE_WEIGHTS = 12
ONE_DRAW = 13
STAYS_VERIFIED = 14
FAILED_CLAIMS_PER_JOB = 2
"""The promised limit. It is not imported from the buyer's code, so that a change there is detected."""


@dataclass(slots=True)
class ClaimHistory:
    """What happened to the claims of one contract."""

    has_failed_claim: bool = False
    has_paid_false_step: bool = False
    has_approved_false_draw: bool = False  # Jurors approved a claim although a false step was drawn.
    unverified_units: int = 0  # Paid without any juror's approval.


@dataclass(slots=True)
class VerificationAuditor:
    """Follows every claim on the chain, and checks each honest buyer's job at the end."""

    world: World
    histories: defaultdict[JobId, ClaimHistory] = field(default_factory=lambda: defaultdict(ClaimHistory))

    def breaches(self, change: ContractChange) -> Iterator[Breach]:
        """Record one transaction, and yield the invariants that it violates."""
        contract = change.new
        claim = change.old.claim
        history = self.histories[contract.job]
        yield from ((ONE_DRAW, text) for text in redraws(change))
        if not change.paid_units:
            history.has_failed_claim |= contract.closed and contract.claims > change.old.claims - (claim is not None)
            return
        false_units = self._false_units(contract)
        history.has_paid_false_step |= bool(false_units)
        if claim is None or change.is_signed:
            history.unverified_units += change.paid_units
            return
        false_drawn = false_units.intersection(drawn_units(claim.seed, contract.job, claim.units))
        history.has_approved_false_draw |= bool(false_drawn)
        for peer in self.world.peers if false_drawn else ():
            if peer.judges_honestly and peer.node_id in contract.signers:
                yield TRUE_WEIGHTS, f"the honest juror {peer.name} approved the false step {min(false_drawn)}"

    def _false_units(self, contract: Contract) -> frozenset[int]:
        """Return the steps of the contract's last paid claim that its worker did not compute correctly."""
        for peer in self.world.peers:
            if peer.node_id == contract.worker and peer.records is not None:
                record = peer.records.get(contract.job)
                if record is not None and (stored_claim := record.find(contract.result)) is not None:
                    return peer.compute.false_units.get(stored_claim.claim.root, frozenset())
        return frozenset()

    def job_breaches(self, job: MarketJob, contracts: Sequence[Contract]) -> Iterator[Breach]:
        """Yield the invariants that an honest buyer's job violates. `contracts` are its contracts, oldest first."""
        histories = [self.histories[contract.job] for contract in contracts]
        if has_false_weights(job, contracts) and not any(history.has_paid_false_step for history in histories):
            yield TRUE_WEIGHTS, "its weights are false, although every paid step was computed correctly"
        yield from ((ONE_DRAW, text) for text in self._forbidden_sales(contracts))
        if len({bool(contract.terms.min_jury) for contract in contracts}) > 1:
            yield STAYS_VERIFIED, "only some of its contracts have a jury"
        unverified_units = sum(history.unverified_units for history in histories)
        if unverified_units and job.is_called_verified:
            yield STAYS_VERIFIED, f"it is called verified, but no juror approved {unverified_units} of its units"
        if contracts and contracts[0].terms.min_jury and unverified_units > job.accepted_units:
            yield STAYS_VERIFIED, f"{unverified_units} units were paid unverified, and {job.accepted_units} accepted"

    def _forbidden_sales(self, contracts: Sequence[Contract]) -> Iterator[str]:
        homes = {peer.node_id: peer.home for peer in self.world.peers}
        failed_homes = list[str]()
        for contract in contracts:
            home = homes[contract.worker]
            if home in failed_homes:
                yield f"it was sold to {home} again after a claim of that home had failed"
            if len(failed_homes) >= FAILED_CLAIMS_PER_JOB:
                yield f"it was sold again after {len(failed_homes)} failed claims"
            if self.histories[contract.job].has_failed_claim:
                failed_homes.append(home)


def redraws(change: ContractChange) -> Iterator[str]:
    """Yield a description if a transaction gave an unpaid claim a second draw of its steps."""
    old = change.old.claim
    new = change.new.claim
    if old is None or new is None or change.paid_units:
        return
    if (old.digest, old.units) != (new.digest, new.units):
        yield f"claim {old.number} was replaced by other work"
    elif old.seed and new.seed != old.seed:
        yield f"the steps of claim {old.number} are drawn again"
    elif not old.seed and new.number != old.number:
        yield f"claim {old.number} was replaced before its draw was recorded"


def has_false_weights(job: MarketJob, contracts: Sequence[Contract]) -> bool:
    """Return whether a training job delivered other weights than its paid steps lead to."""
    if not job.units or job.result is None or job.result.result is None:
        return False
    paid_units = sum(contract.paid_units for contract in contracts)
    return job.result.result != parts_of(states(job.order, paid_units)[-1])[Part.WEIGHTS]
