"""Asks a worker which computed instalments are unpaid and why, and signs for them if the buyer says so.

Nothing here needs the process that follows the job.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from contextlib import suppress
from dataclasses import dataclass

from ....protocol.contract.accounts import Contract
from ....protocol.contract.money import claim_price
from ....protocol.contract.statements import acceptance_message
from ....protocol.envelope.envelope import open_as
from ....protocol.errors import LocalError, RemoteError
from ....protocol.limits.job import UNPAID_ASKED_S
from ....protocol.messages.deal import Acceptance, AcceptRequest, Opinion, Unpaid, UnpaidRequest
from ....protocol.units import JobId, NodeId, base58
from ...contract.watcher import ContractWatcher
from ...wire.protocols import ACCEPT, UNPAID
from ...wire.wire import Wire
from ..log.accepted import write_accepted
from ..log.blocker import Blocker, BlockerCause


@dataclass(frozen=True, slots=True)
class AcceptedWork:
    """The work for which a buyer has signed, so that it is paid without the jurors' approval."""

    job_id: str
    instalments: int
    units: int
    """The steps, batches or billable tokens in those instalments."""
    cost_micro_cyx: int
    remaining_units: int
    """The units of the contract after them, which still need jurors or another signature."""


async def ask_unpaid(wire: Wire, contract: Contract) -> Unpaid:
    """Ask a contract's worker for its unpaid instalments. Raises RemoteError or TransientError."""
    request = UnpaidRequest(job=contract.job)
    return (await wire.ask(contract.worker, UNPAID, request, Unpaid, within_s=UNPAID_ASKED_S)).message


def signed_opinions(
    envelopes: Iterable[bytes], genesis: bytes, job: JobId, jury: Container[NodeId]
) -> dict[NodeId, Opinion]:
    """Return those of the opinions that a worker has forwarded which members of the jury have signed for this job."""
    opinions = {}
    for envelope in envelopes:
        with suppress(RemoteError):
            signed = open_as(envelope, genesis, Opinion)
            if signed.sender in jury and signed.message.job == job:
                opinions[signed.sender] = signed.message
    return opinions


def payment_blocker(unpaid: Unpaid, contract: Contract, genesis: bytes) -> Blocker | None:
    """Return what holds up computed work. A refusal is given in a juror's own words, if the worker shows them."""
    count = sum(not instalment.accepted for instalment in unpaid.instalments)
    if not count:
        return None
    if unpaid.state == "no jurors":
        instalments = "1 computed instalment waits" if count == 1 else f"{count} computed instalments wait"
        return Blocker.of(BlockerCause.NO_JURORS, f"{instalments} (as reported: {unpaid.reason})")
    if unpaid.state != "refused" or (claim := contract.claim) is None:
        return None
    for juror, opinion in signed_opinions(unpaid.opinions, genesis, contract.job, claim.jury).items():
        if opinion.number == claim.number and opinion.status in ("invalid", "inconclusive"):
            verdict = f"juror {base58(juror)[:8]} found it {opinion.status}: {opinion.reason}"
            return Blocker.of(
                BlockerCause.REFUSED, f"{verdict}; worker's device: {unpaid.device}" if unpaid.device else verdict
            )
    return Blocker.of(BlockerCause.REFUSED, f"the worker reports: {unpaid.reason}")


def totals_to_sign(unpaid: Unpaid, contract: Contract) -> list[int]:
    """Return the contract's paid units after each unpaid instalment. Raises RemoteError if they break its terms."""
    totals = [instalment.units for instalment in unpaid.instalments if instalment.units > contract.paid_units]
    for before, after in zip([contract.paid_units, *totals], totals, strict=False):
        if not before < after <= min(before + contract.terms.instalment, contract.terms.units):
            raise RemoteError(f"units {before} to {after} are not an instalment of this contract", peer=contract.worker)
    return totals


async def accept_unpaid(chain: ContractWatcher, contract: Contract, unpaid: Unpaid) -> AcceptedWork:
    """Sign for each instalment that waits for jurors or was refused, and return once the worker has the signatures."""
    name = base58(contract.job)
    wire = chain.party.wire
    contract = await chain.read(contract.job) or contract
    totals = totals_to_sign(unpaid, contract)
    if contract.closed or not totals or unpaid.state not in ("no jurors", "refused"):
        message = "has no computed instalment that waits for missing jurors or was refused"
        raise LocalError(message, field="job", fix=f"wait for one: see cyxnode job explain {name}")
    write_accepted(chain.party.journal, contract.job, totals)
    acceptances = tuple(Acceptance(units=units, signature=sign_acceptance(chain, contract, units)) for units in totals)
    request = AcceptRequest(job=contract.job, acceptances=acceptances)
    await wire.ask(contract.worker, ACCEPT, request, Unpaid, within_s=UNPAID_ASKED_S)
    units = totals[-1] - contract.paid_units
    cost = claim_price(contract.terms, contract.paid_units, units)
    return AcceptedWork(name, len(totals), units, cost, contract.terms.units - totals[-1])


def sign_acceptance(chain: ContractWatcher, contract: Contract, units: int) -> bytes:
    return chain.party.wire.key.sign(acceptance_message(*chain.network, contract, units))
