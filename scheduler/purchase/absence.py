"""What a buyer finds out after it was away: whether its sale led to a contract, and which jurors carried the claim."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import fields, replace
from hashlib import sha256

import trio

from ...protocol.contract.accounts import Contract, State, Terms
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.contract.statements import NO_DIGEST, Kind, verdict_message
from ...protocol.envelope import codec
from ...protocol.envelope.envelope import Signed, open_opinion
from ...protocol.envelope.identity import verify
from ...protocol.errors import RemoteError
from ...protocol.evidence.receipt import NEWEST
from ...protocol.limits.deal import CLAIM_MAX_BYTES, CONTRACT_READ_S
from ...protocol.limits.trade import VOID_SLOTS
from ...protocol.messages.deal import Claimed, ClaimFile, Opinion
from ...protocol.units import JobId, MicroCyx, NodeId
from ..deal.office import Office


async def awarded_contract(office: Office, job: JobId, award: bytes) -> Contract | None:
    """The contract that a sale has led to, open or ended; None once it is certain that nobody has started or can start.
    `award` is the last one of the sale, if there was any."""
    if not award:
        return await office.read(job)
    ledger, awarded = office.party.ledger, _contract_of(office, award)
    while True:
        slot = await office.slot(job)  # first, so that what is not there afterwards was not there by this slot
        if (contract := await office.read(job)) is not None:
            return contract
        purse = await office.ask(ledger.purse, office.party.me, job=job)
        if purse is not None and purse.has_used(awarded.terms.number) is not False:
            return await office.ask(ledger.started, job, job=job) or awarded
        if slot > awarded.terms.last_slot + VOID_SLOTS:
            return None
        await trio.sleep(CONTRACT_READ_S[0])


def _contract_of(office: Office, award: bytes) -> Contract:
    """As the award's worker would have started it. The award may be of an earlier protocol version."""
    audited = NEWEST.rules_of(award).audit(award, *office.network)
    terms = Terms(**{field.name: getattr(audited.terms, field.name) for field in fields(Terms)})
    return Contract(
        job=JobId(audited.job), requester=office.party.me, worker=NodeId(audited.worker), terms=terms,
        state=State.WORKING, since=terms.last_slot + terms.slots, units=0, fault=False, digest=NO_DIGEST, draw=0,
        noted_slot=0, roll_length=0, seed=NO_DIGEST, step=0, bond=MicroCyx(0), jury=(), right=(), decided=(),
    )  # fmt: skip


def approvals(office: Office, contract: Contract, envelopes: Iterable[bytes]) -> dict[NodeId, Signed[Opinion]]:
    """Those of the opinions that find this claim right, by juror. An ended contract does not tell its last draw, so
    each is checked for the draw that it names."""
    found = {}
    for raw in envelopes:
        with suppress(RemoteError):
            signed = open_opinion(raw, office.config.genesis)
            message = verdict_message(*office.network, replace(contract, draw=signed.message.draw), Kind.RIGHT)
            if signed.message.kind == Kind.RIGHT.value and verify(signed.sender, message, signed.message.signature):
                found[signed.sender] = signed
    return found


def may_have_paid(seen: Contract, slot: int, verdict_slots: int) -> bool:
    """Whether a contract that stood so can have paid by `slot` without its buyer's signature."""
    if seen.state is State.WORKING:
        return slot >= min(seen.since - seen.terms.slots, seen.terms.last_slot) + verdict_slots
    return seen.state is State.CLAIMED and slot >= seen.since + verdict_slots


async def carried_by_opinions(office: Office, seen: Contract, claimed: Claimed) -> Contract | None:
    """For a chain without history: the contract as carried, if enough registered jurors have signed this claim. That
    they were the ones who were drawn cannot be checked then, unless the buyer saw the draw. Raises RemoteError."""
    claim, digest = codec.decode(claimed.file, ClaimFile, max_bytes=CLAIM_MAX_BYTES), sha256(claimed.file).digest()
    if claim.charged > seen.terms.units or seen.digest not in (NO_DIGEST, digest):
        return None
    roll = await office.ask(office.party.ledger.roll, seen.terms.pool, job=seen.job)
    registered = {place.key for place in roll.places} - {seen.worker}
    for fault in (False, True):
        contract = replace(seen, state=State.CARRIED, units=claim.charged, digest=digest, fault=fault)
        right = tuple(juror for juror in approvals(office, contract, claimed.opinions) if juror in registered)
        # two approve a claim only where its jury had three
        if len(right) >= min(JURORS_MIN, max(JURORS_MIN, len(seen.jury or registered - {seen.requester})) // 2 + 1):
            return replace(contract, right=right, seed=seen.seed if any(seen.seed) else digest)
    return None
