"""What a party or a juror keeps of a contract: to go on after a crash, and to give it to those who need it.

A juror gets the order from either party, so neither can keep it from being judged. A buyer that was away gets claim and
result from the worker or a juror, up to a week after the contract has ended.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256

import msgspec
import trio

from ...protocol import stored
from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.money import PAYING
from ...protocol.envelope import codec
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import LocalError, Refusal, RemoteError
from ...protocol.hub import GATED
from ...protocol.latest import Latest
from ...protocol.limits.deal import (
    CLAIM_MAX_BYTES,
    CONTRACT_READ_S,
    CONTRACTS_KNOWN_MAX,
)
from ...protocol.limits.shared import SLOT_MS
from ...protocol.messages.deal import Claimed, ClaimFile, ClaimRequest, OrderAnswer, OrderRequest
from ...protocol.order import AnyOrder, TrainOrder, decode_order
from ...protocol.tree import PartHashes
from ...protocol.units import JobId, NodeId, base58
from ..wire.protocols import CLAIM_FILE, JUDGED_ORDER
from ..wire.supervision import supervised
from ..wire.wire import NOT_YET
from . import retention
from .office import NO_JOB, Office

PREFIX = retention.CASES
UNFETCHED_KEPT_MS = 365 * 86_400_000
IN_USE_S = 5 * 86_400.0  # of running time, which is longer than any contract waits for its next step


class StoredState(msgspec.Struct, frozen=True):
    """A state in the store: the CID of each part (none of an empty one), and what proves it against the claim."""

    cids: tuple[str, ...]
    hashes: PartHashes
    proof: tuple[bytes, ...]


class Case(msgspec.Struct, frozen=True, kw_only=True):
    requester: bytes
    worker: bytes
    until_ms: int  # when it may be forgotten
    order: bytes = b""
    file: bytes = b""  # the encoded ClaimFile
    fault: bool = False  # the claim says that the order's next unit cannot be computed
    leaf: int = 0
    state: str = ""  # the last state of an unfinished claim, at its buyer
    accepted: bool = False  # the buyer has signed
    cancelled: bool = False
    closed: bool = False  # the buyer knows what has come of it
    seen: Contract | None = None  # as the buyer saw it last; for others, as it was when the case was opened
    withheld: bool = False  # the buyer gets neither result nor states before jurors have carried the claim
    fingerprint: bytes = b""  # of the device slot on which its worker computed the claim
    slot_count: int = 1  # of the slots that computed it together
    opinions: tuple[bytes, ...] = ()  # envelopes of jurors who found the claim right
    first_proof: tuple[bytes, ...] = ()  # of the claim's first leaf, where it goes on from an earlier stage
    last_state: StoredState | None = None  # of an unfinished training; at its buyer without CIDs, see `state`
    stage_asked: bool = False  # the buyer has told the worker to end a stage
    blobs: tuple[str, ...] = ()  # that parties and jurors may fetch, beside the order's and the result

    def offers(self, cid: str) -> bool:
        """Whether a blob belongs to the contract."""
        if cid in self.blobs or ((claim := self.claim) is not None and cid == claim.result):
            return True
        order = decode_order(self.order) if self.order else None
        return order is not None and cid in (*order.blobs, *(file.cid for file in order.hub_files))

    @property
    def claim(self) -> ClaimFile | None:
        return codec.decode(self.file, ClaimFile, max_bytes=CLAIM_MAX_BYTES) if self.file else None


def is_outdated(order: AnyOrder, claim: ClaimFile) -> bool:
    """Whether a training was claimed under protocol version 2. No node can show or judge its leaves any more."""
    return isinstance(order, TrainOrder) and claim.reference_entries is msgspec.UNSET


@dataclass(slots=True)
class Cases:
    """All that this key has a part in."""

    office: Office
    has_enough_jurors: Callable[[JobId, NodeId], bool] = lambda job, juror: False
    """Whether our own claim does without this juror for now, which would only share our uplink."""
    buyer_asked: Callable[[JobId], None] = lambda job: None
    """Told when a buyer asks for our claim: it is back, and may sign."""
    _history_read_s: Latest[JobId, float] = field(default_factory=lambda: Latest(CONTRACTS_KNOWN_MAX))
    _used_s: Latest[JobId, float] = field(default_factory=lambda: Latest(CONTRACTS_KNOWN_MAX))

    def start(self) -> None:
        """Begin to answer, also for what is left from before a crash."""
        self.forget()
        self.office.data.by_contract = self._entitles
        self.office.party.wire.serve(JUDGED_ORDER, OrderRequest, self._give_order)
        self.office.party.wire.serve(CLAIM_FILE, ClaimRequest, self._give_claim)

    def forget(self) -> None:
        """Have expired records removed in the background, once an hour at most."""
        party, now_ms = self.office.party, self.office.party.wire.clock.unix_ms()
        with suppress(LocalError):  # a full disk
            if retention.is_due(party.journal, now_ms):
                has_expired = partial(self._has_expired, now_ms)
                party.nursery.start_soon(supervised, NO_JOB, retention.prune, party.journal, now_ms, has_expired)

    def _has_expired(self, now_ms: int, job: JobId, value: bytes) -> bool:
        """A buyer keeps the record of a job that it has yet to fetch. After a long suspend, a contract that is still
        being followed may be past its time."""
        case = _read_case(job, value)
        if case.requester == self.office.party.me and not case.closed:
            return case.until_ms + UNFETCHED_KEPT_MS < now_ms
        in_use = job in self._used_s and trio.current_time() - self._used_s[job] < IN_USE_S
        return case.until_ms < now_ms and not in_use

    def get(self, job: JobId) -> Case | None:
        value = self.office.party.journal.get(PREFIX + job)
        return _read_case(job, value) if value else None

    def items(self) -> Iterator[tuple[JobId, Case]]:
        for key, value in self.office.party.journal.items(PREFIX):
            job = JobId(key.removeprefix(PREFIX))
            yield job, _read_case(job, value)

    def of(self, job: JobId) -> Case:
        """The case of a contract that is being dealt with."""
        case = self.get(job)
        assert case is not None, "nothing is dealt with before its case is on disk"
        self._used_s[job] = trio.current_time()
        return case

    def open(
        self, contract: Contract, *cids: str, order: bytes = b"", file: bytes = b"", seen: Contract | None = None
    ) -> None:
        """Keep what is known of a contract, and let its parties and jurors fetch blobs of ours.

        A claim that lapses or is inconclusive refunds its buyer, who could bring that about with an order that jurors
        cannot judge. So the result is withheld from the buyer until jurors have approved it.
        """
        work_ms = contract.terms.slots * SLOT_MS if contract.state is State.WORKING else 0
        case = Case(
            requester=contract.requester, worker=contract.worker, until_ms=self.office.kept_until_ms() + work_ms,
            order=order, file=file, seen=seen or contract, withheld=True, blobs=cids,
        )  # fmt: skip
        self.put(contract.job, case)
        self.grant(contract.job, *cids)
        self.forget()

    def put(self, job: JobId, case: Case) -> None:
        """On disk when this returns. LocalError when the disk is full."""
        self.office.party.journal.put(PREFIX + job, stored.encode(case))

    def grant(self, job: JobId, *cids: str) -> None:
        """Let parties and jurors of a job fetch these blobs of ours."""
        case, data = self.of(job), self.office.data
        if new := tuple(cid for cid in cids if not case.offers(cid)):
            self.put(job, msgspec.structs.replace(case, blobs=case.blobs + new))
        for cid in cids:
            data.revoke(cid, job)  # of the sale, whose other winners need it no more
            data.store.keep(data.store.resolve(cid), max(case.until_ms, self.office.kept_until_ms()))

    async def _entitles(self, cid: str, job: JobId, node: NodeId) -> bool:
        """From the journal, so that finished jobs take no memory. A stranger is refused before an order is decoded."""
        case = self.get(job)
        if case is None or not await self.admits(job, node) or not case.offers(cid):
            return False
        if not cid.startswith(GATED):
            return True
        # only the worker has seen the buyer's proof of access, and only for the files of the order
        proved = decode_order(case.order).gated_files if case.order and case.worker == self.office.party.me else ()
        return any(cid == file.cid for file in proved)

    async def admits(self, job: JobId, node: NodeId) -> bool:
        """Whether a node is a party of a contract, or drawn to judge it. A buyer waits while the result is withheld."""
        case = self.get(job)
        if case is not None and case.withheld and node == case.requester:
            return await self._is_carried(job, case)
        if case is not None and node in (case.requester, case.worker):
            return True
        contract = await self.office.recent(job)
        return contract is not None and node in (contract.requester, contract.worker, *contract.jury)

    def release(self, job: JobId) -> None:
        """Jurors have carried the claim, so the buyer may have its result."""
        if (case := self.get(job)) is not None and case.withheld:
            self.put(job, msgspec.structs.replace(case, withheld=False))

    async def _is_carried(self, job: JobId, case: Case) -> bool:
        """Whether the chain shows that the contract pays, or has paid. Reading its history takes many requests, so a
        buyer cannot have that done at will."""
        contract, now_s = await self.office.recent(job), trio.current_time()
        due = job not in self._history_read_s or now_s - self._history_read_s[job] >= CONTRACT_READ_S[1]
        if contract is None and case.seen is not None and due:
            self._history_read_s[job] = now_s
            contract = await self.office.ask(self.office.party.ledger.ended, case.seen, job=job)
        if contract is None or contract.state not in PAYING:
            return False
        self.release(job)
        return True

    async def _give_order(self, signed: Signed[OrderRequest]) -> OrderAnswer:
        job = JobId(signed.message.job)
        case = self.get(job)
        if case is None or not case.order or not await self.admits(job, signed.sender):
            raise Refusal(f"{NOT_YET}only the worker and the selected jurors may fetch the order")
        return OrderAnswer(order=case.order)

    async def _give_claim(self, signed: Signed[ClaimRequest]) -> Claimed:
        job, case = JobId(signed.message.job), self.get(JobId(signed.message.job))
        if case is not None and case.file and case.requester == signed.sender:
            self.buyer_asked(job)
            return Claimed(job=job, file=case.file, opinions=case.opinions, first_proof=case.first_proof)
        if case is None or not case.file or not await self.admits(job, signed.sender):
            raise Refusal("this node has no claim for this buyer's job", peer=signed.sender)
        if self.has_enough_jurors(job, signed.sender):
            raise Refusal("enough other jurors are already verifying the claim", peer=signed.sender)
        return Claimed(job=job, file=case.file)


def _read_case(job: JobId, value: bytes) -> Case:
    return stored.decode(value, Case, f"the journal's record of contract {base58(job)}")


def claim_of(file: bytes, contract: Contract) -> ClaimFile:
    """The claim that the chain has the digest of. Raises RemoteError."""
    if sha256(file).digest() != contract.digest:
        raise RemoteError("the claim file does not match the claim on the chain")
    claim = codec.decode(file, ClaimFile, max_bytes=CLAIM_MAX_BYTES)
    if claim.charged != contract.units:
        raise RemoteError(
            f"the claim file charges for {claim.charged} units, but {contract.units} were claimed on the chain"
        )
    return claim
