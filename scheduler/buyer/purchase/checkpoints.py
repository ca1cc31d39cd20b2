"""Downloads a contract's last paid claim with its evidence, its result and the state to resume from.

Only paid claims are used. Unclaimed progress is unverified, and a worker could fake it at no risk.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import pairwise, starmap

from msgspec.structs import replace

from ....protocol.contract.accounts import NO_DIGEST, Contract
from ....protocol.errors import CyxError, LocalError, RemoteError, TransientError
from ....protocol.evidence.verification import Basis, PaidUnits
from ....protocol.limits.deal import HISTORY_MAX_BYTES, REPORT_S
from ....protocol.messages.deal import ApprovedClaim, Claimed, ClaimFile, ClaimRequest
from ....protocol.order import TrainOrder, decode_order
from ....protocol.units import Buffer, JobId, NodeId, base58
from ...contract import instalments
from ...contract.records import ContractStore, StoredClaim, StoredContract
from ...contract.state_transfer import max_state_bytes
from ...wire.protocols import CLAIM_FILE
from ..log.accepted import read_accepted
from .saved_states import PaidClaims
from .unpaid import sign_acceptance

Save = Callable[[Buffer], Awaitable[None]]
"""Saves a result where the user wants it, or raises LocalError."""


class ResultUnavailable(LocalError):
    """A paid result cannot be downloaded now, because some of the nodes that store it are offline."""

    def __init__(self, message: str, job: JobId) -> None:
        fix = f"run cyxnode job result {base58(job)} when its worker or a juror is online"
        super().__init__(message, field="job", fix=fix)


class ResultLost(CyxError):
    """No node stores a paid result any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PaidWork:
    """Everything that one contract has delivered so far. `units` counts the completed units of its order."""

    contract: Contract
    stored: StoredContract
    claims: tuple[ApprovedClaim, ...]  # the oldest first
    claim: ClaimFile  # the last one
    units: int
    result: Buffer
    state: str  # The CID of the state to resume from, or empty if the order cannot resume.
    is_last: bool  # the order is done, has stopped early, or its next unit fails

    @property
    def order(self) -> bytes:
        return self.stored.order

    @property
    def has_stopped_early(self) -> bool:
        """Whether the order's `patience` has ended the job."""
        return instalments.stops_early(decode_order(self.order), self.units, self.claim.plateau)

    @property
    def has_miscounted(self) -> bool:
        """Whether the claims count more for `patience` than the order allows. Jurors refuse such claims."""
        if not isinstance(order := decode_order(self.order), TrainOrder):
            return False
        plateaus = (order.plateau, *(instalments.read_claim(claim.file).plateau for claim in self.claims))
        return not all(starmap(order.can_count, pairwise(plateaus)))

    @property
    def paid_claims(self) -> PaidClaims | None:
        """The claims of a training job with `eval_steps` or `save_steps`, or None for any other job."""
        order = decode_order(self.order)
        if isinstance(order, TrainOrder) and order.has_intervals:
            return PaidClaims(self.contract.job, self.contract.worker, order, self.claims)
        return None

    def payments(self, name_jury: Callable[[ApprovedClaim], Basis] = lambda claim: "jurors") -> tuple[PaidUnits, ...]:
        """The ranges of the job's units that this contract has paid, each with what released its payment."""
        first_unit = decode_order(self.order).before
        ranges = list[PaidUnits]()
        for claim in self.claims:
            basis: Basis = "jurors" if claim.approvals or self.stored.opinions else "unknown"
            if claim.acceptance:
                basis = "buyer"
            elif not self.contract.terms.min_jury:
                basis = "no jury"
            elif claim is self.claims[-1] and self.contract.signers:
                basis = "jurors"
            basis = name_jury(claim) if basis == "jurors" else basis
            start = ranges.pop().first_unit if ranges and ranges[-1].basis == basis else first_unit
            first_unit += instalments.read_claim(claim.file).units
            ranges.append(PaidUnits(basis, start, first_unit - start))
        return tuple(ranges)


def holders(contract: Contract) -> tuple[NodeId, ...]:
    """Return the nodes that must store the last paid claim: the worker and the jurors that approved it."""
    return contract.worker, *contract.signers


async def fetch_paid_work(records: ContractStore, contract: Contract) -> PaidWork:
    """Download the paid work of a contract, which must have a paid claim and a stored record.

    Raises TransientError or RemoteError if the download fails, and LocalError if the disk is full.
    """
    job = contract.job
    max_bytes = max_state_bytes(contract.terms)
    stored_claim, history = await _fetch_claim(records, contract)
    claim = stored_claim.claim
    order = instalments.claimed_order(decode_order(records.of(job).order))
    result = await records.view_output(contract, claim.result, holders(contract), min(claim.result_bytes, max_bytes))
    if len(result) != claim.result_bytes:
        raise RemoteError(f"the result has {len(result)} bytes, but the claim declares {claim.result_bytes}")
    done_before = sum(instalments.read_claim(entry.file).units for entry in history)
    is_last = instalments.is_last(order, done_before, claim) or records.of(job).fault
    state = "" if is_last else instalments.checkpoint_of(order, claim) or records.of(job).state
    if state:  # jurors first: the worker's uplink is busy with the next claim
        await records.view_output(contract, state, holders(contract)[::-1], max_bytes)
    records.hold(job, stored_claim)
    records.drop_superseded(job, stored_claim.digest)
    return PaidWork(
        contract=contract,
        stored=records.of(job),
        claims=_with_own_acceptances(records, contract, (*history, stored_claim.approved)),
        claim=claim,
        units=done_before + claim.units,
        result=result,
        state=state,
        is_last=is_last,
    )


def _with_own_acceptances(
    records: ContractStore, contract: Contract, claims: tuple[ApprovedClaim, ...]
) -> tuple[ApprovedClaim, ...]:
    """Return the claims with the buyer's signature on each one that it accepted, whatever the worker has attached.

    The chain names the signers of the last claim only, so a worker could add false approvals to earlier ones.
    """
    accepted = read_accepted(records.chain.party.journal, contract.job)
    marked_claims = list(claims)
    units = 0
    for index, claim in enumerate(claims if accepted else ()):
        units += instalments.read_claim(claim.file).charged
        if units in accepted and not (index == len(claims) - 1 and contract.signers):
            signature = sign_acceptance(records.chain, contract, units)
            marked_claims[index] = replace(claim, approvals=(), acceptance=signature)
    return tuple(marked_claims)


async def _fetch_claim(records: ContractStore, contract: Contract) -> tuple[StoredClaim, tuple[ApprovedClaim, ...]]:
    """Return the last paid claim and its history, querying holders until every signer's approval is collected."""
    job = contract.job
    wire = records.chain.party.wire
    cause = "nobody holds it"
    stored_claim = records.of(job).find(contract.result)
    history = None
    if stored_claim is not None:
        try:
            history = await _fetch_history(records, contract, stored_claim)
        except (RemoteError, TransientError) as error:
            cause = str(error)
    for holder in holders(contract):
        approval_count = 0 if stored_claim is None else len(stored_claim.approvals) or len(records.of(job).opinions)
        if history is not None and approval_count >= len(contract.signers):
            break
        try:
            request = ClaimRequest(job=job, digest=contract.result)
            response = (await wire.ask(holder, CLAIM_FILE, request, Claimed, within_s=REPORT_S)).message
            received_claim = _validate_claim(records, contract, response)
            if stored_claim is None or history is None:
                history = await _fetch_history(records, contract, received_claim)
                stored_claim = received_claim
            elif received_claim.approvals:
                approvals = {
                    approval.juror: approval for approval in (*stored_claim.approvals, *received_claim.approvals)
                }
                stored_claim = replace(stored_claim, number=received_claim.number, approvals=tuple(approvals.values()))
        except (RemoteError, TransientError) as error:
            cause = str(error)
    if stored_claim is None or history is None:
        raise TransientError(f"the paid claim is unavailable: {cause}")
    return stored_claim, history


def _validate_claim(records: ContractStore, contract: Contract, response: Claimed) -> StoredClaim:
    """Validate a received claim and return it with only its signers' approvals. Raise RemoteError if it is invalid."""
    claim = response.claim
    if instalments.digest_of(claim.file) != contract.result:
        raise RemoteError("the claim file does not match the claim on the chain")
    if instalments.read_claim(claim.file).spec_hash != contract.terms.spec_hash:
        raise RemoteError("the claim is for a different order", peer=contract.worker)
    if response.former_opinions:
        stored_opinions = records.of(contract.job).opinions
        records.update(contract.job, opinions=tuple(dict.fromkeys((*stored_opinions, *response.former_opinions)))[:32])
    valid = instalments.valid_approvals(records.chain.network, contract, claim)
    approvals = tuple(approval for approval in valid if approval.juror in contract.signers)
    is_accepted = not contract.signers and instalments.is_accepted(
        records.chain.network, contract, claim, contract.paid_units
    )
    acceptance = claim.acceptance if is_accepted and claim.acceptance else b""
    return StoredClaim(
        file=claim.file, history=response.history or "", number=claim.number, approvals=approvals, acceptance=acceptance
    )


async def _fetch_history(
    records: ContractStore, contract: Contract, stored_claim: StoredClaim
) -> tuple[ApprovedClaim, ...]:
    blob: Buffer = b""
    if stored_claim.history:
        blob = await records.data.view(
            stored_claim.history, holders(contract), job=contract.job, max_bytes=HISTORY_MAX_BYTES
        )
    return instalments.read_history(blob, stored_claim.claim.previous or NO_DIGEST)
