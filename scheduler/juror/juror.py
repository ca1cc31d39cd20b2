"""Handles workers' requests to verify their claims.

A juror acts only if the request comes from the worker of an open claim, and the chain lists this node in the jury. Any
other request costs only a read of the chain, and every verification is backed by the worker's deposit. Each worker's
claims are verified one at a time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from weakref import WeakValueDictionary

import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.contract.pricing import min_fee
from ...protocol.errors import Refusal, RemoteError
from ...protocol.limits import deal as limits
from ...protocol.limits.shared import REQUEST_TIMEOUT_S
from ...protocol.limits.trade import REFERENCE_MICRO_PER_S
from ...protocol.limits.verification import PASSED_ON_S
from ...protocol.messages.deal import JurorKeepalive, Opinion, Summons
from ...protocol.ports.compute import Compute
from ...protocol.ports.transport import Stream
from ...protocol.units import JobId, NodeId, base58, format_cyx
from ..contract.instalments import digest_of
from ..contract.jury_times import JuryTimes
from ..contract.records import ContractStore
from ..contract.state_transfer import StateLookup, serve_states
from ..contract.watcher import ContractWatcher, log
from ..data.preload import Preloader
from ..wire.protocols import SHOW_AGAIN, SUMMONS
from ..wire.supervision import plain_nursery, supervised
from .capacity import JudgingCapacity
from .postponement import Postponement
from .prefetch import Prefetcher
from .verification import Verification

CHAIN_LAG_TIMEOUT_S = 5.0
"""How long to wait for our RPC endpoint to show the jury, since it may lag behind the worker's."""
ClaimId = tuple[JobId, int]


@dataclass(slots=True)
class Juror:
    """The verification service of a node. `verifications` holds those that are queued or running."""

    chain: ContractWatcher
    records: ContractStore
    compute: Compute
    capacity: JudgingCapacity
    preloader: Preloader
    times: JuryTimes
    rate_micro_per_s: int = REFERENCE_MICRO_PER_S  # The price of one second on this node.
    verifications: dict[ClaimId, Verification] = field(default_factory=dict)
    _opinions: BoundedDict[ClaimId, tuple[Opinion, int]] = field(
        default_factory=lambda: BoundedDict(limits.VERIFICATIONS_MAX)
    )
    """The opinion on each claim, and how often it was verified."""
    _shared_verifications: BoundedDict[JobId, Verification] = field(
        default_factory=lambda: BoundedDict(2 * limits.CONCURRENT_VERIFICATIONS)
    )
    _worker_locks: WeakValueDictionary[NodeId, trio.Lock] = field(default_factory=WeakValueDictionary)  # by worker
    _limiter: trio.CapacityLimiter = field(
        default_factory=lambda: trio.CapacityLimiter(limits.CONCURRENT_VERIFICATIONS)
    )

    def start(self) -> None:
        wire = self.chain.party.wire
        wire.transport.serve_stream(SUMMONS, self._handle_summons)
        serve_states(wire, SHOW_AGAIN, self._state_lookup_for)
        Prefetcher(self.records, self.compute, self.preloader).start()

    def active_verifications(self) -> list[Verification]:
        """Return the open verifications, except those that wait for the owner or for other programs."""
        return [verification for verification in self.verifications.values() if not verification.postponement.obstacle]

    def needs_device(self) -> bool:
        """Return whether the node's next job should wait for a verification."""
        return any(verification.needs_device for verification in self.active_verifications())

    def _why_postponed(self, worker: NodeId) -> str:
        """Return why a worker's claims wait, or an empty string. One postponed claim holds up its others."""
        verifications = (entry for entry in self.verifications.values() if entry.contract.worker == worker)
        return max((verification.postponement.reason for verification in verifications), default="")

    async def _handle_summons(self, stream: Stream) -> None:
        """Handle a Summons: send keepalives while the claim is verified, and then the opinion."""
        wire = self.chain.party.wire
        signed = await wire.receive(stream, Summons, within_s=REQUEST_TIMEOUT_S)
        summons = signed.message
        contract = await self._validate_summons(signed.message, signed.sender)
        if (opinion := self._known_opinion(contract, summons)) is None:
            verification = self._ensure_verification(contract, summons)
            while not (reason := self._why_postponed(contract.worker)) and not verification.done.is_set():
                await stream.send(wire.seal(JurorKeepalive(job=contract.job)))
                with trio.move_on_after(limits.JUROR_KEEPALIVE_S):
                    await verification.done.wait()
            opinion = verification.opinion
            if opinion is None and reason:  # The worker asks other jurors now, and us again later.
                opinion = Opinion(job=contract.job, number=summons.number, status="postponed", reason=shortened(reason))
        if opinion is not None:
            await stream.send(wire.seal(opinion))
        await stream.close()

    async def _validate_summons(self, summons: Summons, sender: NodeId) -> Contract:
        """Return the contract, after checking that its worker sent the summons and that this node is on the jury."""
        with trio.move_on_after(CHAIN_LAG_TIMEOUT_S):
            while True:
                contract = await self.chain.recent(JobId(summons.job))
                claim = contract.claim if contract is not None else None
                if contract is not None and claim is not None and claim.number == summons.number and claim.jury:
                    if sender != contract.worker or digest_of(summons.file) != claim.digest:
                        raise RemoteError("only the worker may ask, with the claim on the chain", peer=sender)
                    if self.chain.party.me not in claim.jury:
                        break
                    return contract
                await trio.sleep(CHAIN_LAG_TIMEOUT_S / 5)
        raise Refusal("this node was not selected as a juror for this claim")

    def _known_opinion(self, contract: Contract, summons: Summons) -> Opinion | None:
        """Return the opinion on a claim if it needs no further verification, or else None."""
        job = contract.job
        number = summons.number
        terms = contract.terms
        if terms.fee < min_fee(terms):
            reason = f"the fee is below the {format_cyx(min_fee(terms))} CYX that the terms call for"
            return Opinion(job=job, number=number, status="invalid", reason=reason)
        record = self.records.get(job)
        stored_claim = record.find(digest_of(summons.file)) if record is not None else None
        if (
            stored_claim is not None
            and stored_claim.number == number
            and stored_claim.approvals
            and stored_claim.probes
        ):
            signature = stored_claim.approvals[0].signature
            return Opinion(job=job, number=number, status="valid", signature=signature, probe=stored_claim.probes[0])
        opinion, tries = self._opinions.get((job, number), (None, 0))
        may_differ = opinion is not None and opinion.status == "unavailable" and tries < limits.VERIFICATION_TRIES
        # A full disk would fail every try, and none would be left once there is room again.
        return None if may_differ and self.records.data.store.room() >= limits.JUROR_DISK_MIN_BYTES else opinion

    def _ensure_verification(self, contract: Contract, summons: Summons) -> Verification:
        """Return the running verification of a claim, starting one if necessary."""
        claim_id = contract.job, summons.number
        if claim_id not in self.verifications:
            worker_count = sum(other.contract.worker == contract.worker for other in self.verifications.values())
            if (
                worker_count >= limits.VERIFICATIONS_PER_WORKER_MAX
                or len(self.verifications) >= limits.VERIFICATIONS_MAX
            ):
                raise Refusal("this juror has too many open verifications: ask other jurors")
            postponement = Postponement(self.capacity, contract.terms)
            verification = Verification(
                self.records,
                self.compute,
                self._limiter,
                contract,
                summons,
                self.rate_micro_per_s,
                postponement,
                self.times,
            )
            self.verifications[claim_id] = verification
            self.chain.party.nursery.start_soon(supervised, contract.job, self._run, claim_id, verification)
        return self.verifications[claim_id]

    async def _run(self, claim_id: ClaimId, verification: Verification) -> None:
        job, number = claim_id
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._cancel_when_obsolete, claim_id, nursery.cancel_scope)
                async with self._worker_locks.setdefault(verification.contract.worker, trio.Lock()):
                    self._shared_verifications[job] = verification
                    await verification.run()
                nursery.cancel_scope.cancel()
        finally:
            del self.verifications[claim_id]
            verification.done.set()
        if (opinion := verification.opinion) is not None:
            self._opinions[claim_id] = opinion, 1 + self._opinions.get(claim_id, (None, 0))[1]
            log.info("claim judged", job=base58(job), claim=number, status=opinion.status, cause=opinion.reason)
        if verification.states is not None and verification.states.shared:
            await trio.sleep(PASSED_ON_S)  # slower jurors may still ask for its states
        if self._shared_verifications.get(job) is verification:
            del self._shared_verifications[job]

    async def _cancel_when_obsolete(self, claim_id: ClaimId, scope: trio.CancelScope) -> None:
        """Cancel `scope` once the claim is paid or repeated, since an approval then earns nothing."""
        while True:
            await trio.sleep(limits.CONTRACT_READ_S[1])
            contract = await self.chain.recent(claim_id[0])
            if contract is None or contract.claim is None or contract.claim.number != claim_id[1]:
                return scope.cancel()

    async def _state_lookup_for(self, requester: NodeId, job: JobId) -> StateLookup | None:
        """Let other jurors fetch the large states that we have verified, which spares the worker's uplink."""
        verification = self._shared_verifications.get(job)
        states = verification.states if verification is not None else None
        if states is None or not states.shared or not await self.records.is_juror(job, requester):
            return None
        return lambda leaf, part, slices: states.pass_on(requester, leaf, part, slices)
