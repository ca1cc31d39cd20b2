"""Fetches what a contract has paid for: the last paid claim, its evidence, its result, and the state to continue from.

Only paid claims count. A worker that only says how far it is could hand over anything, at no risk to itself.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from msgspec.structs import replace

from ....protocol.contract.accounts import NO_DIGEST, Contract
from ....protocol.errors import CyxError, LocalError, RemoteError, TransientError
from ....protocol.limits.deal import HISTORY_MAX_BYTES, REPORT_S
from ....protocol.messages.deal import ApprovedClaim, Claimed, ClaimFile, ClaimRequest
from ....protocol.order import TrainOrder, decode_order
from ....protocol.units import Buffer, JobId, NodeId, base58
from ...contract import instalments
from ...contract.records import ContractStore, HeldClaim, StoredContract
from ...contract.state_transfer import state_most_bytes
from ...wire.protocols import CLAIM_FILE
from .saved_states import PaidClaims

Save = Callable[[Buffer], Awaitable[None]]
"""Puts a result where the user wants it. LocalError when that is impossible."""


class ResultUnavailable(LocalError):
    """A contract has ended, and some of those who hold its result are offline."""

    def __init__(self, message: str, job: JobId) -> None:
        fix = f"run cyxnode job result {base58(job)} when its worker or a juror is online"
        super().__init__(message, field="job", fix=fix)


class ResultLost(CyxError):
    """A paid result is held by nobody any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PaidWork:
    """All that one contract has brought so far. `units` are those of its order."""

    contract: Contract
    stored: StoredContract
    claims: tuple[ApprovedClaim, ...]  # the oldest first
    claim: ClaimFile  # the last one
    units: int
    result: Buffer
    state: str  # the blob in our store from which the order continues; empty if it cannot
    is_last: bool  # the order is done, or its next unit fails

    @property
    def order(self) -> bytes:
        return self.stored.order

    @property
    def paid_claims(self) -> PaidClaims | None:
        """Of a training that evaluates or saves by steps."""
        order = decode_order(self.order)
        if isinstance(order, TrainOrder) and order.has_intervals:
            return PaidClaims(self.contract.job, self.contract.worker, order, self.claims)
        return None

    @property
    def former_opinions(self) -> tuple[bytes, ...]:
        """The jurors' envelopes, unchecked, of a claim from before release 0.4.0."""
        return self.stored.opinions


def holders(contract: Contract) -> tuple[NodeId, ...]:
    """Who has to hold the last paid claim."""
    return contract.worker, *contract.signers


async def fetch_paid_work(records: ContractStore, contract: Contract) -> PaidWork:
    """Of a contract that has a paid claim and a record. Raises TransientError, RemoteError, or LocalError when the disk
    is full."""
    job = contract.job
    data = records.data
    most = state_most_bytes(contract.terms)
    held, earlier = await _fetch_claim(records, contract)
    claim = held.claim
    order = instalments.claimed_order(decode_order(records.of(job).order))
    result = await data.view(claim.result, holders(contract), job=job, most_bytes=min(claim.result_bytes, most))
    if len(result) != claim.result_bytes:
        raise RemoteError(f"the result has {len(result)} bytes, but the claim declares {claim.result_bytes}")
    done_before = sum(instalments.read_claim(one.file).units for one in earlier)
    is_last = instalments.is_last(order, done_before, claim) or records.of(job).fault
    state = "" if is_last else instalments.checkpoint_of(order, claim) or records.of(job).state
    if state:  # jurors first: the worker's uplink is busy with the next claim
        await data.view(state, holders(contract)[::-1], job=job, most_bytes=most)
    records.hold(job, held)
    records.drop_superseded(job, held.digest)
    return PaidWork(
        contract=contract, stored=records.of(job), claims=(*earlier, held.approved), claim=claim,
        units=done_before + claim.units, result=result, state=state, is_last=is_last,
    )  # fmt: skip


async def _fetch_claim(records: ContractStore, contract: Contract) -> tuple[HeldClaim, tuple[ApprovedClaim, ...]]:
    """The last paid claim and those before it. Holders are asked until the receipt has every signer's approval."""
    job = contract.job
    wire = records.chain.party.wire
    cause = "nobody holds it"
    held = records.of(job).find(contract.result)
    earlier = None
    if held is not None:
        try:
            earlier = await _fetch_history(records, contract, held)
        except (RemoteError, TransientError) as error:
            cause = str(error)
    for holder in holders(contract):
        signed = 0 if held is None else len(held.approvals) or len(records.of(job).opinions)
        if earlier is not None and signed >= len(contract.signers):
            break
        try:
            asked = ClaimRequest(job=job, digest=contract.result)
            claimed = (await wire.ask(holder, CLAIM_FILE, asked, Claimed, within_s=REPORT_S)).message
            offered = _checked(records, contract, claimed)
            if held is None or earlier is None:
                held, earlier = offered, await _fetch_history(records, contract, offered)
            elif offered.approvals:
                approvals = {one.juror: one for one in (*held.approvals, *offered.approvals)}
                held = replace(held, number=offered.number, approvals=tuple(approvals.values()))
        except (RemoteError, TransientError) as error:
            cause = str(error)
    if held is None or earlier is None:
        raise TransientError(f"the paid claim is unavailable: {cause}")
    return held, earlier


def _checked(records: ContractStore, contract: Contract, claimed: Claimed) -> HeldClaim:
    """With the approvals of its signers alone. Raises RemoteError."""
    claim = claimed.claim
    if instalments.digest_of(claim.file) != contract.result:
        raise RemoteError("the claim file does not match the claim on the chain")
    if instalments.read_claim(claim.file).spec_hash != contract.terms.spec_hash:
        raise RemoteError("the claim is for a different order", peer=contract.worker)
    if claimed.former_opinions:
        known = records.of(contract.job).opinions
        records.update(contract.job, opinions=tuple(dict.fromkeys((*known, *claimed.former_opinions)))[:32])
    valid = instalments.valid_approvals(records.chain.network, contract, claim)
    approvals = tuple(one for one in valid if one.juror in contract.signers)
    return HeldClaim(file=claim.file, history=claimed.history or "", number=claim.number, approvals=approvals)


async def _fetch_history(records: ContractStore, contract: Contract, held: HeldClaim) -> tuple[ApprovedClaim, ...]:
    blob: Buffer = b""
    if held.history:
        blob = await records.data.view(held.history, holders(contract), job=contract.job, most_bytes=HISTORY_MAX_BYTES)
    return instalments.read_history(blob, held.claim.previous or NO_DIGEST)
