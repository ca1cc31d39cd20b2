"""Stores what a party or a juror knows of a contract, and serves it to those who are entitled to it.

A juror gets the order from either party, so neither can keep it from being judged. The buyer gets a claim and its
result once the chain has paid it, from the worker or a signer, for a week.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec
import trio
from msgspec import UNSET
from msgspec.structs import replace

from ...protocol import stored
from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import LocalError, NotReady, Refusal
from ...protocol.hub import GATED
from ...protocol.limits.deal import CONTRACTS_KNOWN_MAX, RESULTS_KEPT_S
from ...protocol.messages.deal import (
    Approval,
    ApprovedClaim,
    Claimed,
    ClaimFile,
    ClaimRequest,
    OrderAnswer,
    OrderRequest,
)
from ...protocol.order import decode_order
from ...protocol.tree import PartHashes
from ...protocol.units import JobId, NodeId, base58
from ..data.service import DataService
from ..wire.protocols import CLAIM_FILE, JUDGED_ORDER
from ..wire.supervision import supervised
from . import retention
from .instalments import digest_of, read_claim
from .watcher import NO_JOB, ContractWatcher

PREFIX = retention.RECORDS
UNFETCHED_KEPT_MS = 365 * 86_400_000
IN_USE_S = 5 * 86_400.0  # of running time, which is longer than any contract waits for its next step


class HeldClaim(msgspec.Struct, frozen=True, kw_only=True):
    """A claim whose blobs are in our store. A worker also holds one that it has not submitted yet."""

    file: bytes
    history: str = ""  # the CID of the claims before it
    number: int = 0  # under which `approvals` and `probes` were made
    approvals: tuple[Approval, ...] = ()
    probes: tuple[bytes, ...] = ()  # a juror's own; the worker's for each juror, in the order of the draw

    @property
    def digest(self) -> bytes:
        return digest_of(self.file)

    @property
    def claim(self) -> ClaimFile:
        return read_claim(self.file)

    @property
    def approved(self) -> ApprovedClaim:
        return ApprovedClaim(self.file, self.number, self.approvals)

    @property
    def blobs(self) -> tuple[str, ...]:
        claim = self.claim
        return tuple(cid for cid in (claim.result, claim.state, self.history) if cid)


class StoredState(msgspec.Struct, frozen=True):
    """What proves the last state of a claim from before release 0.4.0."""

    cids: tuple[str, ...]
    hashes: PartHashes
    proof: tuple[bytes, ...]


class StoredContract(msgspec.Struct, frozen=True, kw_only=True):
    """One contract in the journal."""

    requester: bytes
    worker: bytes
    until_ms: int  # when it may be forgotten
    order: bytes = b""
    blobs: tuple[str, ...] = ()  # that parties and jurors may fetch, beside the order's and the claims'
    claims: tuple[HeldClaim, ...] = ()  # the last paid one, and those after it
    saved: tuple[str, ...] = ()  # the checkpoints of all claims that it has held: no later claim supersedes them
    evaluations: tuple[tuple[int, ...], ...] = ()  # the worker's, of its latest instalment: see `ClaimFile`
    fingerprint: bytes = b""  # the worker's: of the device slot that computes it
    slot_count: int = 1  # of the slots that compute it together
    contract: Contract | None = None  # the buyer's: as it was last seen
    cancelled: bool = False
    closed: bool = False  # the buyer knows what has come of it

    # The one claim of a contract from before release 0.4.0.
    file: bytes = b""
    fault: bool = False
    withheld: bool = False  # it was not known to be approved
    accepted: bool = False
    opinions: tuple[bytes, ...] = ()
    first_proof: tuple[bytes, ...] = ()
    last_state: StoredState | None = None
    state: str = ""  # its last state, at its buyer

    @property
    def held(self) -> tuple[HeldClaim, ...]:
        """All claims, of whatever release."""
        return self.claims or ((HeldClaim(file=self.file),) if self.file else ())

    def find(self, digest: bytes) -> HeldClaim | None:
        return next((one for one in self.held if one.digest == digest), None)

    @property
    def order_blobs(self) -> tuple[str, ...]:
        order = decode_order(self.order) if self.order else None
        named = (*order.blobs, *(file.cid for file in order.hub_files)) if order is not None else ()
        former = self.held[0].blobs if self.file else ()
        return *named, *(cid for cid in self.blobs if cid not in former)

    @property
    def needed_blobs(self) -> frozenset[str]:
        return frozenset((*self.order_blobs, *self.saved, *(cid for one in self.claims for cid in one.blobs)))


@dataclass(slots=True)
class ContractStore:
    """The records of all contracts that this key has a part in."""

    chain: ContractWatcher
    data: DataService
    _used_s: BoundedDict[JobId, float] = field(default_factory=lambda: BoundedDict(CONTRACTS_KNOWN_MAX))
    _needed: BoundedDict[JobId, frozenset[str]] = field(default_factory=lambda: BoundedDict(CONTRACTS_KNOWN_MAX))

    def start(self) -> None:
        """Begin to answer, also for what is left from before a restart."""
        self.prune()
        self.data.by_contract = self._entitles
        self.chain.party.wire.serve(JUDGED_ORDER, OrderRequest, self._give_order)
        self.chain.party.wire.serve(CLAIM_FILE, ClaimRequest, self._give_claim)

    def kept_until_ms(self) -> int:
        """A week from now."""
        return self.chain.party.wire.clock.unix_ms() + round(1_000 * RESULTS_KEPT_S)

    # reading and writing --------------------------------------------------------------------------------------------

    def get(self, job: JobId) -> StoredContract | None:
        value = self.chain.party.journal.get(PREFIX + job)
        return _read(job, value) if value else None

    def items(self) -> Iterator[tuple[JobId, StoredContract]]:
        for key, value in self.chain.party.journal.items(PREFIX):
            job = JobId(key.removeprefix(PREFIX))
            yield job, _read(job, value)

    def of(self, job: JobId) -> StoredContract:
        """The record of a contract that is being dealt with."""
        record = self.get(job)
        assert record is not None, "nothing is dealt with before its record is on disk"
        self._used_s[job] = trio.current_time()
        return record

    def open(self, job: JobId, requester: NodeId, worker: NodeId, **fields: Any) -> None:
        """Make sure that there is a record with these fields, and keep it with its blobs for a week."""
        record = self.get(job) or StoredContract(requester=requester, worker=worker, until_ms=0)
        self._keep(job, replace(record, **fields))
        self.prune()

    def update(self, job: JobId, **fields: Any) -> None:
        """On disk when this returns. LocalError when the disk is full."""
        self.chain.party.journal.put(PREFIX + job, stored.encode(replace(self.of(job), **fields)))

    def hold(self, job: JobId, held: HeldClaim) -> None:
        """Add a claim, or replace the one with the same file, and keep everything for another week."""
        record = self.of(job)
        claims = (*(one for one in record.claims if one.file != held.file), held)
        saved = tuple(dict.fromkeys((*record.saved, *held.claim.saved)))
        self._keep(job, replace(record, claims=claims, saved=saved))

    def drop_superseded(self, job: JobId, *wanted: bytes) -> None:
        """Delete all claims, with their blobs, but those with these digests and those that continue them. A blob
        stays if another recent contract needs it: equal work gives equal blobs, and a checkpoint can start a job."""
        record = self.of(job)
        kept = list[HeldClaim]()
        for one in record.claims:
            if one.digest in wanted or (one.claim.previous or NO_DIGEST) in wanted:
                kept.append(one)
        self._needed[job] = replace(record, claims=tuple(kept)).needed_blobs
        if len(kept) < len(record.claims):
            self.update(job, claims=tuple(kept))
            for cid in record.needed_blobs.difference(*self._needed.values()):
                self.data.store.drop(cid)

    def _keep(self, job: JobId, record: StoredContract) -> None:
        until_ms = max(record.until_ms, self.kept_until_ms())
        store = self.data.store
        self.chain.party.journal.put(PREFIX + job, stored.encode(replace(record, until_ms=until_ms)))
        self._needed[job] = record.needed_blobs
        for cid in self._needed[job]:
            self.data.revoke(cid, job)  # of the sale, whose other winners need it no more
            store.keep(store.resolve(cid), until_ms)

    def prune(self) -> None:
        """Have expired records removed in the background, once an hour at most."""
        party = self.chain.party
        now_ms = self.chain.party.wire.clock.unix_ms()
        with suppress(LocalError):  # a full disk
            if retention.is_due(party.journal, now_ms):
                has_expired = partial(self._has_expired, now_ms)
                party.nursery.start_soon(supervised, NO_JOB, retention.prune, party.journal, has_expired)

    def _has_expired(self, now_ms: int, job: JobId, value: bytes) -> bool:
        """A buyer keeps the record of a job that it has yet to fetch. After a long suspend, a contract that is still
        being followed may be past its time."""
        record = _read(job, value)
        if record.requester == self.chain.party.me and not record.closed:
            return record.until_ms + UNFETCHED_KEPT_MS < now_ms
        in_use = job in self._used_s and trio.current_time() - self._used_s[job] < IN_USE_S
        return record.until_ms < now_ms and not in_use

    # serving --------------------------------------------------------------------------------------------------------

    async def is_juror(self, job: JobId, node: NodeId) -> bool:
        """Whether a node is drawn for the contract's open claim."""
        contract = await self.chain.recent(job)
        return contract is not None and contract.claim is not None and node in contract.claim.jury

    async def _admits(self, job: JobId, record: StoredContract, node: NodeId) -> bool:
        return node in (record.requester, record.worker) or await self.is_juror(job, node)

    async def _may_have(self, job: JobId, record: StoredContract, held: HeldClaim, node: NodeId) -> bool:
        """An unpaid claim costs its buyer nothing, so only its jurors get it."""
        if held.file == record.file and not record.withheld:
            return True
        if (contract := await self.chain.recent(job)) is None:
            return False
        is_open = contract.claim is not None and contract.claim.digest == held.digest
        return held.digest == contract.result or (is_open and node != record.requester)

    async def _is_unpaid(self, job: JobId, record: StoredContract, checkpoint: str) -> bool:
        """Whether it is of the claim after the last paid one, or of the next."""
        if (contract := await self.chain.recent(job)) is None:
            return False
        previous = {held.digest: held.claim.previous or NO_DIGEST for held in record.claims}
        unpaid = (
            one
            for one in record.claims
            if contract.result in (previous[one.digest], previous.get(previous[one.digest]))
        )
        return any(checkpoint in one.claim.saved for one in unpaid)

    async def _entitles(self, cid: str, job: JobId, node: NodeId) -> bool:
        """From the journal, so that finished jobs take no memory. Outsiders are refused before an order is decoded."""
        record = self.get(job)
        if record is None or not await self._admits(job, record, node):
            return False
        if cid.startswith(GATED):
            # only the worker has seen the buyer's proof of access, and only for the files of the order
            is_worker = bool(record.order) and record.worker == self.chain.party.me
            return is_worker and any(cid == file.cid for file in decode_order(record.order).gated_files)
        if cid in record.order_blobs:
            return True
        if cid in record.saved:
            return node != record.requester or not await self._is_unpaid(job, record, cid)
        for held in record.held:
            if cid in held.blobs and await self._may_have(job, record, held, node):
                return True
        return False

    async def _give_order(self, signed: Signed[OrderRequest]) -> OrderAnswer:
        job = JobId(signed.message.job)
        record = self.get(job)
        if record is None or not record.order or not await self._admits(job, record, signed.sender):
            raise NotReady("only the worker and the selected jurors may fetch the order")
        return OrderAnswer(order=record.order)

    async def _give_claim(self, signed: Signed[ClaimRequest]) -> Claimed:
        job = JobId(signed.message.job)
        record = self.get(job)
        held = record.find(signed.message.digest) if record and record.requester == signed.sender else None
        if record is None or held is None:
            raise Refusal("this node holds no such claim", peer=signed.sender)
        if not await self._may_have(job, record, held, signed.sender):
            raise NotReady("the chain does not show that the claim is paid", peer=signed.sender)
        return Claimed(job=job, claim=held.approved, history=held.history or UNSET, former_opinions=record.opinions)


def _read(job: JobId, value: bytes) -> StoredContract:
    return stored.decode(value, StoredContract, f"the journal's record of contract {base58(job)}")
