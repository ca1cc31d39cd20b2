"""Stores each contract's order and claims, and serves them to authorized peers.

Jurors can fetch the order from either party, so neither can block verification. Once the chain has paid a claim, the
buyer can fetch it and its result from the worker or from a juror that approved it. A provider stores each buyer's blobs
in a separate namespace, and `retention.py` and `kept_results.py` decide how long they stay.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import msgspec
import trio
from msgspec import UNSET
from msgspec.structs import replace

from ...protocol import stored
from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.early_stopping import Plateau
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import DamagedRecord, LocalError, NotReady, Refusal, RemoteError
from ...protocol.hub import GATED, HubFile
from ...protocol.limits.data import FETCHED_KEPT_S
from ...protocol.limits.deal import CONTRACTS_KNOWN_MAX, RESULTS_KEPT_S, UNFETCHED_KEPT_MS
from ...protocol.limits.scripts import SNAPSHOTS_MAX
from ...protocol.messages.deal import (
    Approval,
    ApprovedClaim,
    Claimed,
    ClaimFile,
    ClaimRequest,
    Computed,
    ComputedRequest,
    OrderAnswer,
    OrderRequest,
)
from ...protocol.order import TrainOrder, decode_order
from ...protocol.ports.compute import ComputeMode
from ...protocol.ports.machine import Blobs, Journal
from ...protocol.tree import PartHashes
from ...protocol.units import Buffer, JobId, NodeId, base58
from ..data.service import DataService
from ..wire.protocols import CLAIM_FILE, COMPUTED, JUDGED_ORDER
from .instalments import digest_of, read_claim
from .record_keys import CONTRACTS_PREFIX
from .stored_script import StoredScript
from .watcher import ContractWatcher, log

PREFIX = CONTRACTS_PREFIX
_DAMAGED = b"damaged/"
HOLDS_INPUTS = b"inputs/"  # Marks the jobs whose inputs this worker has not released yet.
UNDELIVERED = b"undelivered/"  # The results that this worker keeps for their buyers.
IN_USE_S = 5 * 86_400.0
"""How long a record counts as in use after an access, in running time."""


class StoredClaim(msgspec.Struct, frozen=True, kw_only=True):
    """A claim whose blobs are in our store. A worker also stores claims that it has not submitted yet."""

    file: bytes
    history: str = ""  # the CID of the claims before it
    number: int = 0  # The on-chain claim number that `approvals` and `probes` belong to.
    approvals: tuple[Approval, ...] = ()
    probes: tuple[bytes, ...] = ()
    """A juror stores its own probe. The worker stores the expected probe of each juror, in jury order."""
    acceptance: bytes = b""  # The buyer's signature, if it pays the claim in place of approvals.
    mode: ComputeMode = ComputeMode.TUNED  # Worker only: the mode in which a replay gives the same bits.
    total_units: int = 0  # Worker only: the contract's units up to the end of this claim; 0 before release 0.6.0.

    @property
    def digest(self) -> bytes:
        return digest_of(self.file)

    @property
    def claim(self) -> ClaimFile:
        return read_claim(self.file)

    @property
    def approved(self) -> ApprovedClaim:
        return ApprovedClaim(self.file, self.number, self.approvals, self.acceptance or UNSET)

    @property
    def blobs(self) -> tuple[str, ...]:
        claim = self.claim
        return tuple(cid for cid in (claim.result, claim.state, self.history) if cid)


class Undelivered(msgspec.Struct, frozen=True):
    """The blobs of a kept result that its buyer has yet to fetch."""

    cids: tuple[str, ...]


class StoredState(msgspec.Struct, frozen=True):
    """The Merkle proof of a claim's final state, as stored before release 0.4.0."""

    cids: tuple[str, ...]
    hashes: PartHashes
    proof: tuple[bytes, ...]


class StoredContract(msgspec.Struct, frozen=True, kw_only=True):
    """One contract in the journal."""

    requester: bytes
    worker: bytes
    until_ms: int  # When the record expires.
    order: bytes = b""
    blobs: tuple[str, ...] = ()  # Additional blobs that the parties and jurors may fetch.
    claims: tuple[StoredClaim, ...] = ()  # The last paid claim and any later ones.
    saved: tuple[str, ...] = ()
    """The checkpoints of all claims so far, or a script's result with its files. No later claim supersedes them."""
    script: StoredScript | None = None  # Worker only.
    is_result_handled: bool = False  # Worker only: whether `KeptResults` has kept the result, or decided not to.
    # Worker only: the latest instalment's validation results (see `ClaimFile`).
    evaluations: tuple[tuple[int, ...], ...] = ()
    plateau: Plateau | None = None  # Worker only: what `patience` has counted so far.
    fingerprint: bytes = b""  # Worker only: the hardware fingerprint of the job's device slot.
    slot_count: int = 1  # The number of slots that compute the job together.
    mode: ComputeMode = ComputeMode.TUNED  # Worker only: the mode in which the job continues.
    contract: Contract | None = None  # Buyer only: the last state read from the chain.
    closed: bool = False  # Whether the buyer has processed the contract's outcome.
    inherited_blobs: tuple[str, ...] | None = None
    """The blobs that were stored before release 0.5.0, outside the buyer's namespace. None means all of them."""

    # Before release 0.4.0 a contract had a single claim, which these fields describe.
    file: bytes = b""
    fault: bool = False
    withheld: bool = False  # The claim was not known to be approved.
    accepted: bool = False
    opinions: tuple[bytes, ...] = ()
    first_proof: tuple[bytes, ...] = ()
    last_state: StoredState | None = None
    state: str = ""  # Buyer only: the CID of the claim's final state.

    @property
    def all_claims(self) -> tuple[StoredClaim, ...]:
        """All stored claims, including one in the format from before release 0.4.0."""
        return self.claims or ((StoredClaim(file=self.file),) if self.file else ())

    @property
    def script_result(self) -> str:
        """The CID of a script's result, or an empty string until its files are collected."""
        return "" if self.script is None else self.script.result

    @property
    def newest_claim(self) -> StoredClaim | None:
        """The furthest instalment that this worker has computed, paid or not."""
        counted_claims = (entry for entry in self.claims if entry.total_units)
        return max(counted_claims, key=lambda entry: entry.total_units, default=None)

    def find(self, digest: bytes) -> StoredClaim | None:
        return next((entry for entry in self.all_claims if entry.digest == digest), None)

    def claims_after(self, digest: bytes) -> list[StoredClaim]:
        """Return the claims that continue the one with this digest, directly or not, the oldest first."""
        successors = {entry.claim.previous or NO_DIGEST: entry for entry in self.claims}
        claims = []
        while digest in successors:
            claims.append(successors[digest])
            digest = claims[-1].digest
        return claims

    @property
    def hub_files(self) -> tuple[HubFile, ...]:
        return decode_order(self.order).hub_files if self.order else ()

    @property
    def frozen_weights(self) -> tuple[str, ...]:
        """The names of the order's hub files, and the CID of the frozen weights that its buyer has uploaded."""
        uploaded_cid = getattr(decode_order(self.order), "fixed", None) if self.order else None
        return *(file.cid for file in self.hub_files), *([uploaded_cid] if uploaded_cid else [])

    @property
    def order_blobs(self) -> tuple[str, ...]:
        order = decode_order(self.order) if self.order else None
        referenced = (*order.blobs, *(file.cid for file in order.hub_files)) if order is not None else ()
        legacy_blobs = self.all_claims[0].blobs if self.file else ()
        return *referenced, *(cid for cid in self.blobs if cid not in legacy_blobs)

    @property
    def result_blobs(self) -> frozenset[str]:
        """The blobs that the buyer fetches. Reading a checkpoint also takes the order's captured graph."""
        cids = {*self.saved, *(cid for entry in self.all_claims for cid in entry.blobs)}
        if self.saved and self.order and isinstance(order := decode_order(self.order), TrainOrder):
            cids.add(order.program)
        return frozenset(cids)

    @property
    def blobs_outside_namespace(self) -> tuple[str, ...]:
        if self.inherited_blobs is None:
            return tuple(sorted(self.needed_blobs | self.result_blobs))
        return self.inherited_blobs

    @property
    def needed_blobs(self) -> frozenset[str]:
        return frozenset((*self.order_blobs, *self.saved, *(cid for entry in self.claims for cid in entry.blobs)))


@dataclass(slots=True)
class ContractStore:
    """The records of all contracts in which this key is the buyer, the worker or a juror."""

    chain: ContractWatcher
    journal: Journal
    data: DataService
    start_pruning: Callable[[ContractStore], None] = lambda records: None  # see `retention.py`
    is_same_party: Callable[[NodeId, NodeId], bool] = operator.eq  # In a group, all keys of a home count as one.
    may_preview: Callable[[NodeId, NodeId], bool] = lambda node, buyer: False
    """Whether a key may fetch a buyer's newest result before it is paid."""
    expected_jurors: dict[JobId, set[NodeId]] = field(default_factory=dict)
    """The jurors that may fetch a job's order and frozen weights before its claim (`claims/prefetch.py`)."""
    snapshots: BoundedDict[JobId, frozenset[str]] = field(default_factory=lambda: BoundedDict(SNAPSHOTS_MAX))
    """The blobs of the files that each running script had written when its buyer last asked."""
    _last_used_s: BoundedDict[JobId, float] = field(default_factory=lambda: BoundedDict(CONTRACTS_KNOWN_MAX))
    _needed_blobs: BoundedDict[JobId, frozenset[str]] = field(default_factory=lambda: BoundedDict(CONTRACTS_KNOWN_MAX))
    _delivered: BoundedDict[tuple[JobId, str], None] = field(default_factory=lambda: BoundedDict(CONTRACTS_KNOWN_MAX))
    """The outputs that were not in the store before their own job delivered them."""
    release_listeners: list[Callable[[JobId], None]] = field(default_factory=list)  # see `KeptResults.release`

    def start(self) -> None:
        """Start serving orders, claims and blobs, including those stored before a restart."""
        self._reserve_weights()
        self._restore_pins()
        self.prune()
        self.data.by_contract = self._blobs_to_serve
        self.data.is_unpaid_output = self._is_unpaid_output
        wire = self.chain.party.wire
        wire.serve(JUDGED_ORDER, OrderRequest, self._serve_order)
        wire.serve(CLAIM_FILE, ClaimRequest, self._serve_claim)
        wire.serve(COMPUTED, ComputedRequest, self._serve_computed)

    def _reserve_weights(self) -> None:
        """Protect the hub files of open contracts after a restart. The most complete models get their space first."""
        weights = self.data.weights
        models = list[tuple[float, JobId, tuple[HubFile, ...]]]()
        for job in self.open_jobs():
            with suppress(DamagedRecord, RemoteError):  # The contract's own task reports a damaged record.
                if (record := self.get(job)) is not None and (files := record.hub_files):
                    models.append((weights.missing_bytes(files) / sum(file.size for file in files), job, files))
        for _, job, files in sorted(models):
            weights.reserve(job, files)

    def _restore_pins(self) -> None:
        for job in self.open_jobs():
            with suppress(DamagedRecord, RemoteError):  # The contract's own task reports a damaged record.
                if (record := self.get(job)) is not None:
                    self.data_for(record).blobs.pin(job, record.needed_blobs)
        for job, record, cids in self.undelivered():
            self.data_for(record).blobs.pin(UNDELIVERED + job, cids)

    def undelivered(
        self, among: frozenset[str] | None = None
    ) -> Iterator[tuple[JobId, StoredContract, tuple[str, ...]]]:
        """Yield each kept result's job, record and blobs, or only those with a blob `among` the given ones."""
        for key, value in list(self.journal.items(UNDELIVERED)):
            job = JobId(key.removeprefix(UNDELIVERED))
            with suppress(DamagedRecord):
                cids = stored.decode(value, Undelivered, "a kept result").cids
                if (among is None or not among.isdisjoint(cids)) and (record := self.get(job)) is not None:
                    yield job, record, cids

    def kept_until_ms(self) -> int:
        """Return the expiry time for data that is stored now, one week ahead."""
        return self.chain.party.wire.clock.unix_ms() + round(1_000 * RESULTS_KEPT_S)

    # reading and writing --------------------------------------------------------------------------------------------

    def get(self, job: JobId) -> StoredContract | None:
        value = self.journal.get(PREFIX + job)
        if not value:
            return None
        record = self.decode(job, value)
        return replace(record, inherited_blobs=record.blobs_outside_namespace)

    @staticmethod
    def decode(job: JobId, value: bytes) -> StoredContract:
        return stored.decode(value, StoredContract, f"the journal's record of contract {base58(job)}")

    def items(self) -> Iterator[tuple[JobId, StoredContract]]:
        for key, value in self.journal.items(PREFIX):
            job = JobId(key.removeprefix(PREFIX))
            yield job, self.decode(job, value)

    def set_damaged_aside(self) -> None:
        """Move unreadable records to other keys, so that their contracts count as having no record."""
        for key, value in list(self.journal.items(PREFIX)):
            try:
                self.decode(JobId(key.removeprefix(PREFIX)), value)
            except DamagedRecord as error:
                log.warning("a damaged record is set aside", cause=error.message)
                self.journal.put(_DAMAGED + key, value)
                self.journal.put(key, b"")

    def of(self, job: JobId) -> StoredContract:
        """Return the record of an active contract, which must exist, and mark it as in use."""
        record = self.get(job)
        assert record is not None, "a contract's record is stored before the contract is used"
        self._last_used_s[job] = trio.current_time()
        return record

    def open(self, job: JobId, requester: NodeId, worker: NodeId, **fields: Any) -> None:
        """Create or update a record with these fields, and keep it and its blobs for a week."""
        record = self.get(job) or StoredContract(requester=requester, worker=worker, until_ms=0, inherited_blobs=())
        if worker == self.chain.party.me and "order" in fields:
            self.journal.note(HOLDS_INPUTS + job, b"1")
            self.data.weights.reserve(job, replace(record, **fields).hub_files)
        self._save(job, replace(record, **fields))
        self.prune()

    def update(self, job: JobId, **fields: Any) -> None:
        """Change fields of a record durably. Raise LocalError if the disk is full."""
        self.journal.put(PREFIX + job, stored.encode(replace(self.of(job), **fields)))

    def mark_result_handled(self, job: JobId) -> None:
        """Set `is_result_handled`, without marking the record as in use. Raise LocalError if the disk is full."""
        if (record := self.get(job)) is not None and not record.is_result_handled:
            self.journal.put(PREFIX + job, stored.encode(replace(record, is_result_handled=True)))

    def hold(self, job: JobId, stored_claim: StoredClaim) -> None:
        """Add a claim, or replace the one with the same file, and keep everything for another week."""
        record = self.of(job)
        claims = (*(entry for entry in record.claims if entry.file != stored_claim.file), stored_claim)
        saved = tuple(dict.fromkeys((*record.saved, *stored_claim.claim.saved)))
        self._save(job, replace(record, claims=claims, saved=saved))

    def drop_superseded(self, job: JobId, *digests: bytes) -> None:
        """Delete all claims and their blobs, except the claims with these digests and their successors.

        A blob is kept if another recent contract needs it, since identical work produces identical blobs and a
        checkpoint can be the start of another job.
        """
        record = self.of(job)
        digests += tuple(entry.digest for digest in digests for entry in record.claims_after(digest))
        remaining = list[StoredClaim]()
        for entry in record.claims:
            if entry.digest in digests or (entry.claim.previous or NO_DIGEST) in digests:
                remaining.append(entry)
        self._needed_blobs[job] = replace(record, claims=tuple(remaining)).needed_blobs
        if len(remaining) < len(record.claims):
            self.update(job, claims=tuple(remaining))
            self._drop_unneeded(record)

    def _drop_unneeded(self, record: StoredContract) -> None:
        blobs = self.data_for(record).blobs
        kept_results = self.undelivered(among=record.needed_blobs)
        kept_cids = {cid for _, other, cids in kept_results if other.requester == record.requester for cid in cids}
        for cid in record.needed_blobs - kept_cids:
            if not any(other.requester == record.requester for _, other in self._recent_users(cid)):
                blobs.drop(cid)

    def _recent_users(self, cid: str) -> Iterator[tuple[JobId, StoredContract]]:
        """Yield the recently used contracts that need a blob."""
        for job in [job for job, cids in self._needed_blobs.items() if cid in cids]:
            if (record := self.get(job)) is not None:
                yield job, record

    def _save(self, job: JobId, record: StoredContract) -> None:
        until_ms = max(record.until_ms, self.kept_until_ms())
        data = self.data_for(record)
        self.journal.put(PREFIX + job, stored.encode(replace(record, until_ms=until_ms)))
        self._needed_blobs[job] = record.needed_blobs
        if self.holds_inputs(job):
            data.blobs.pin(job, self._needed_blobs[job])
        for cid in self._needed_blobs[job]:
            self.data.revoke(cid, job)  # The auction's other winners no longer need access.
        for cid in self._needed_blobs[job].difference(record.saved if record.script else ()):
            data.keep(cid, until_ms)
        if record.requester != self.chain.party.me and record.script is None:
            for cid in record.result_blobs:  # Deleting the record ends this.
                data.blobs.spare(cid, until_ms + UNFETCHED_KEPT_MS)

    def prune(self) -> None:
        """Start removing expired records in the background, at most once an hour."""
        self.start_pruning(self)

    def is_in_use(self, job: JobId) -> bool:
        return job in self._last_used_s and trio.current_time() - self._last_used_s[job] < IN_USE_S

    # blobs ----------------------------------------------------------------------------------------------------------

    def data_for(self, record: StoredContract) -> DataService:
        """Return the download client that sees only the blobs of a record's buyer."""
        return self.data.of_buyer(record.requester, record.blobs_outside_namespace)

    def data_of(self, job: JobId, buyer: NodeId) -> DataService:
        """Return the download client for a contract, which need not have a record yet."""
        record = self.get(job)
        return self.data.of_buyer(buyer) if record is None else self.data_for(record)

    async def view_output(self, contract: Contract, cid: str, sources: Sequence[NodeId], max_bytes: int) -> Buffer:
        """Download a blob that a claim names, and return it.

        A copy from another job does not count. A worker could otherwise claim that job's weights by their CID, and
        then fetch them as its own result.
        """
        job = contract.job
        data = self.data_of(job, contract.requester)
        if (job, cid) not in self._delivered and not self._was_delivered(job, cid):
            await data.require_delivery(cid, sources, job=job, max_bytes=max_bytes)
            self._delivered[job, cid] = None
        return await data.view(cid, sources, job=job, max_bytes=max_bytes)

    def _was_delivered(self, job: JobId, cid: str) -> bool:
        """Return whether a job's record shows that the job has supplied a blob. A buyer stores `saved` unchecked."""
        if (record := self.get(job)) is None:
            return False
        return (
            cid == record.state or cid in record.order_blobs or any(cid in entry.blobs for entry in record.all_claims)
        )

    async def _is_unpaid_output(self, cid: str, job: JobId) -> bool:
        if cid in self._needed_blobs.get(job, ()):
            return False
        for other_job, record in self._recent_users(cid):
            is_output = cid in record.result_blobs and cid not in record.order_blobs
            is_on_chain = is_output and await self.chain.recent(other_job) is not None
            if is_on_chain and not await self._may_fetch_blob(cid, other_job, NodeId(record.requester)):
                return True
        return False

    def drop_unpaid_outputs(self, contract: Contract) -> None:
        """Delete a closed contract's unpaid results and states, which its buyer could otherwise name in an order."""
        record = self.of(contract.job)
        unpaid_claims = record.claims_after(contract.result)
        paid_claims = tuple(entry for entry in record.claims if entry not in unpaid_claims)
        self._needed_blobs[contract.job] = replace(record, claims=paid_claims).needed_blobs
        self._drop_unneeded(record)

    def open_jobs(self) -> list[JobId]:
        """Return the contracts that this node works on, including those that it has not resumed since its start."""
        return [JobId(key.removeprefix(HOLDS_INPUTS)) for key, _ in self.journal.items(HOLDS_INPUTS)]

    def holds_inputs(self, job: JobId) -> bool:
        """Return whether this node works on a contract, so that neither its record nor its blobs may expire."""
        return bool(self.journal.get(HOLDS_INPUTS + job))

    def hold_inputs(self, job: JobId) -> None:
        """Protect an open contract of this worker from expiry, which releases before 0.5.0 did not do."""
        record = self.of(job)
        if not self.holds_inputs(job):
            with suppress(LocalError):  # a full disk
                self.open(job, NodeId(record.requester), NodeId(record.worker), order=record.order)

    def release_inputs(self, is_over: Callable[[JobId], bool]) -> None:
        """Let the inputs of this worker's finished contracts expire, unless the buyer's other contracts need them.

        They stay for FETCHED_KEPT_S, since the job may continue in another contract.
        """
        jobs = self.open_jobs()
        records = {job: record for job in jobs if (record := self.get(job)) is not None}
        needed = {
            (record.requester, cid) for job, record in records.items() if not is_over(job) for cid in record.order_blobs
        }
        expiry_ms = self.chain.party.wire.clock.unix_ms() + round(1_000 * FETCHED_KEPT_S)
        for job in filter(is_over, jobs):
            if (record := records.get(job)) is not None:
                for cid in record.order_blobs:
                    if (record.requester, cid) not in needed and cid not in record.blobs_outside_namespace:
                        self.data_for(record).blobs.expire(cid, expiry_ms)
            self.data.weights.release(job)
            self.data.store.pin(job, ())
            self.journal.note(HOLDS_INPUTS + job, b"")

    # serving --------------------------------------------------------------------------------------------------------

    async def is_juror(self, job: JobId, node: NodeId) -> bool:
        """Return whether a node is on the jury of the contract's open claim."""
        contract = await self.chain.recent(job)
        return contract is not None and contract.claim is not None and node in contract.claim.jury

    async def _is_participant(self, job: JobId, record: StoredContract, node: NodeId) -> bool:
        return node in (record.requester, record.worker) or await self.is_juror(job, node)

    async def _may_fetch_claim(
        self, job: JobId, record: StoredContract, stored_claim: StoredClaim, node: NodeId
    ) -> bool:
        """Return whether `node` may fetch a claim.

        Until a claim is paid, its jurors may fetch it but its buyer may not.
        """
        if stored_claim.file == record.file and not record.withheld:
            return True
        if (contract := await self.chain.recent(job)) is None:
            return False
        is_open = contract.claim is not None and contract.claim.digest == stored_claim.digest
        return stored_claim.digest == contract.result or (is_open and node != record.requester)

    async def _is_unpaid(self, job: JobId, record: StoredContract, checkpoint: str) -> bool:
        """Return whether a checkpoint belongs to a claim after the last paid one."""
        if (contract := await self.chain.recent(job)) is None:
            return False
        digests = {contract.result, *(entry.digest for entry in record.claims_after(contract.result))}
        unpaid = (entry for entry in record.claims if (entry.claim.previous or NO_DIGEST) in digests)
        return any(checkpoint in entry.claim.saved for entry in unpaid)

    async def _blobs_to_serve(self, cid: str, job: JobId, node: NodeId) -> Blobs | None:
        """Return the blobs from which `node` may fetch `cid` for a job, or None if it may not."""
        if not await self._may_fetch_blob(cid, job, node) or (record := self.get(job)) is None:
            return None
        return self.data.store if self.data.store.is_hub_file(cid) else self.data_for(record).blobs

    async def _may_fetch_blob(self, cid: str, job: JobId, node: NodeId) -> bool:
        """Return whether `node` may fetch a blob of a job.

        The decision is read from the journal, so finished jobs use no memory. Unrelated peers are refused before the
        order is decoded.
        """
        record = self.get(job)
        if record is not None and node in self.expected_jurors.get(job, ()) and cid in record.frozen_weights:
            return not cid.startswith(GATED) or any(cid == file.cid for file in record.hub_files)
        if record is not None and record.script is not None:  # No claim of a script can fail, so nothing is withheld.
            self._last_used_s[job] = trio.current_time()  # Its files are fetched after its account is released.
            is_output = cid in record.saved or cid in self.snapshots.get(job, ())
            return is_output and self.is_same_party(node, NodeId(record.requester))
        if (newest_claim := self._claim_to_preview(record, node)) is not None and cid == newest_claim.claim.result:
            return True
        if record is None or not await self._is_participant(job, record, node):
            return False
        if cid.startswith(GATED):
            # only the worker has seen the buyer's proof of access, and only for the files of the order
            # A queued job's proof is checked after the download, so the buyer itself is never served.
            is_worker = bool(record.order) and record.worker == self.chain.party.me and node != record.requester
            return is_worker and any(cid == file.cid for file in decode_order(record.order).gated_files)
        if cid in record.order_blobs:
            return True
        if record.requester == self.chain.party.me:  # The worker chose a claim's CIDs, and could name any of our blobs.
            return False
        if cid in record.saved:
            return node != record.requester or not await self._is_unpaid(job, record, cid)
        for stored_claim in record.all_claims:
            if cid in stored_claim.blobs and await self._may_fetch_claim(job, record, stored_claim, node):
                return True
        return False

    def _claim_to_preview(self, record: StoredContract | None, node: NodeId) -> StoredClaim | None:
        """Return the claim whose result the buyer's home may fetch in a group, without a payment or the chain."""
        if record is None or not self.may_preview(node, NodeId(record.requester)):
            return None
        return record.newest_claim

    async def _serve_computed(self, signed: Signed[ComputedRequest]) -> Computed:
        job = JobId(signed.message.job)
        if (stored_claim := self._claim_to_preview(self.get(job), signed.sender)) is None:
            raise Refusal("this node has no computed instalment of this job for you", peer=signed.sender)
        return Computed(job, stored_claim.total_units, stored_claim.claim.result, stored_claim.claim.result_bytes)

    async def _serve_order(self, signed: Signed[OrderRequest]) -> OrderAnswer:
        job = JobId(signed.message.job)
        record = self.get(job)
        is_expected = signed.sender in self.expected_jurors.get(job, ())
        if (
            record is None
            or not record.order
            or not (is_expected or await self._is_participant(job, record, signed.sender))
        ):
            raise NotReady("only the worker and the selected jurors may fetch the order")
        return OrderAnswer(order=record.order)

    async def _serve_claim(self, signed: Signed[ClaimRequest]) -> Claimed:
        job = JobId(signed.message.job)
        record = self.get(job)
        stored_claim = record.find(signed.message.digest) if record and record.requester == signed.sender else None
        if record is None or stored_claim is None:
            raise Refusal("this node holds no such claim", peer=signed.sender)
        if not await self._may_fetch_claim(job, record, stored_claim, signed.sender):
            raise NotReady("the chain does not show that the claim is paid", peer=signed.sender)
        return Claimed(
            job=job, claim=stored_claim.approved, history=stored_claim.history or UNSET, former_opinions=record.opinions
        )
