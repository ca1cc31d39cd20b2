"""One juror's look at one claim in one draw: fetch, judge, sign once.

The signature is on disk before anybody sees it, and what is on disk is all that is ever said in this draw. A unit that
another juror condemns is looked at, too, before anything is found right. That juror also has its states, so a worker
that then hides them gains nothing.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal

import msgspec
import trio

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.money import judging_most_s
from ...protocol.contract.statements import Kind, verdict_message
from ...protocol.envelope.envelope import open_as, seal_again
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, Refusal, RemoteError
from ...protocol.evidence.replies import charged
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.limits.deal import LAST_SHARE
from ...protocol.limits.shared import MICRO, TEXT_MAX_CHARS
from ...protocol.messages.deal import ClaimFile, Opinion
from ...protocol.order import ConversationOrder, decode_order
from ...protocol.ports.compute import Compute, Finding, Order
from ...protocol.ports.hub import HubFailed
from ...protocol.tree import Part, ShownState
from ...protocol.units import Buffer, JobId, NodeId
from ..data.service import ask_order, gather_order
from ..data.source import SlowSource, slow_source
from .cases import Cases, is_outdated
from .office import Office
from .retention import SIGNED
from .showing import state_most_bytes, waiting_s
from .states import ClaimStates
from .upload import Request, UploadProgress, upload_most_s

KINDS: dict[Kind | None, Literal[0, 2, 3, 4, 5]] = {
    None: 0, Kind.RIGHT: 2, Kind.FALSE: 3, Kind.OVERLOOKED: 4, Kind.INCONCLUSIVE: 5,
}  # fmt: skip
NOT_FALSE = (Kind.RIGHT, Kind.INCONCLUSIVE)


@dataclass(slots=True)
class Judgement:
    """`accused` are the units that other jurors condemn; `opinion` is the envelope, once there is one."""

    office: Office
    cases: Cases
    compute: Compute
    contract: Contract
    file: bytes
    claim: ClaimFile  # what the file says
    accused: Mapping[NodeId, int]
    opinion: bytes = b""
    signed: bool = False
    done: trio.Event = field(default_factory=trio.Event)
    cleared: set[int] = field(default_factory=set)  # of the accused units, those that are right
    borderline: set[int] = field(default_factory=set)  # and those that are inconclusive
    unpaid: bool = False  # it took longer than the fee pays, and would again
    since_s: float = 0.0  # when we began to ask for what this claim should show; 0 before
    rate_micro_per_s: int = 0  # the juror's, by which the fee pays for its time
    upload: UploadProgress = field(default_factory=UploadProgress)
    states: ClaimStates = field(init=False)
    _patience: trio.CancelScope = field(default_factory=trio.CancelScope)  # ends with the computing that the fee pays

    def __post_init__(self) -> None:
        self.states = ClaimStates(self.office, self.contract, self.claim, self.accused, self.upload)

    @property
    def job(self) -> JobId:
        return self.contract.job

    async def run(self) -> Finding:
        self.since_s = self.since_s or trio.current_time()
        self.office.party.counts["verifications_started"] += 1
        try:
            finding = await self._find_in_time()
            self.upload.missed = finding.kind is None and (finding.withheld or self.states.missed)
            if self.upload.missed and await self._stays_hidden():
                finding = Finding(Kind.FALSE, self.contract.step, f"not provided to jurors for 12 h: {finding.reason}")
            self.opinion = await self._sign(finding)
            self.signed = finding.kind is not None
            if finding.kind is not None:
                self.office.party.counts[f"verdicts/{finding.kind.name}"] += 1
            return finding
        finally:
            self.done.set()

    async def _find_in_time(self) -> Finding:
        """A worker may upload slowly, but only as many bytes as the fee pays for."""
        terms = self.contract.terms
        most_s = 3 * waiting_s(terms) + upload_most_s(terms) + judging_most_s(terms.fee, self.rate_micro_per_s)
        slow_source.set(SlowSource(self.contract.worker, self.upload.advance))
        with trio.move_on_after(math.inf if self.contract.state is State.OBJECTED else most_s):
            # what was refused last time comes first: a worker that still hides it costs us no computing
            if (refused := self.upload.refused) is not None and await self._is_refused(refused):
                return Finding(
                    None,
                    0,
                    f"the worker has still not provided the checkpoint at Merkle leaf {refused[0]}",
                    withheld=True,
                )
            return await self._find()
        return Finding(None, 0, f"timeout: the worker did not provide the claim within {most_s:.0f} s", withheld=True)

    async def _is_refused(self, request: Request) -> bool:
        try:
            return await self.states.get(*request) is None
        except ExecutionFailed:  # our own disk
            return False

    async def _find(self) -> Finding:
        contract, claim = self.contract, self.claim
        parties = contract.worker, contract.requester
        try:
            encoded = await ask_order(self.office.party.wire, self.job, contract.terms.spec_hash, parties)
            asked, patience = decode_order(encoded), self._patience
            if isinstance(asked, ConversationOrder):
                return Finding(Kind.FALSE, 1, "a conversation is paid by its buyer's signature, never by a claim")
            if is_outdated(asked, claim):  # not withheld: its worker may be honest, and it is never paid
                return Finding(None, 0, "the claim was made by an earlier release, and cannot be verified any more")
            if asked.hub_bytes > HUB_BYTES_PER_MEMORY_BYTE * contract.terms.memory_mb * MICRO:
                return Finding(None, 0, "the order references more bytes on a hub than the contract's memory allows")
            holders = contract.worker, *contract.right, *self.accused
            order = await gather_order(self.office.data, self.job, encoded, parties, juror=patience, holders=holders)
            most_bytes = min(claim.result_bytes, state_most_bytes(contract.terms))
            result = await self.office.data.view(claim.result, holders, job=self.job, most_bytes=most_bytes)
            # a buyer that is gone may have it from us, too
            kept = claim.result, *(file.cid for file in asked.hub_files)
            self.cases.open(contract, *kept, file=self.file)
            # after an objection silence pays the worker, so nobody may be tired out
            objected = contract.state is State.OBJECTED
            paid_s = judging_most_s(contract.terms.fee, self.rate_micro_per_s)
            patience.deadline = trio.current_time() + (math.inf if objected else paid_s)
            with patience:
                return await self._judge(order, result)
            self.unpaid = True
            return Finding(None, 0, "verification would take longer than the fee pays for")
        except (ExecutionFailed, HubFailed) as error:
            self.since_s = trio.current_time()  # our own failure is no evidence that the worker withholds anything
            return Finding(None, 0, str(error))
        except CyxError as error:  # a local one is our disk, or an order that we cannot load
            return Finding(None, 0, str(error), withheld=not isinstance(error, LocalError))

    async def _judge(self, order: Order, result: Buffer) -> Finding:
        claim, contract = self.claim, self.contract
        with suppress(RemoteError):  # a result that cannot be read is condemned below
            if claim.charged != charged(decode_order(order.encoded), claim.units, result):
                return Finding(Kind.FALSE, claim.charged, "the units charged do not match the work done")
        finding = await self.compute.judge(order, claim, result, contract, self._show)
        while finding.kind in NOT_FALSE and (open_units := {*self.accused.values()} - self.cleared - self.borderline):
            # the question that an objection asks, before anybody has objected
            unit = min(open_units)
            asked = replace(contract, state=State.OBJECTED, step=unit)
            found = await self.compute.judge(order, claim, result, asked, self._show)
            if found.kind is Kind.RIGHT:
                self.cleared.add(unit)
            elif found.kind is Kind.INCONCLUSIVE:  # changes nothing: the accuser may have picked the worst of all units
                self.borderline.add(unit)
            else:
                finding = found
        if finding.kind is Kind.OVERLOOKED and contract.state is not State.OBJECTED:
            return replace(finding, kind=Kind.FALSE)
        return finding

    async def _show(self, leaf: int, parts: Collection[Part], slices: bytes = b"") -> ShownState | None:
        """Waiting is no computing: it has a bound of its own."""
        patience = self._patience
        left_s, patience.deadline = patience.deadline - trio.current_time(), math.inf
        try:
            return await self.states.get(leaf, parts, slices)
        finally:
            patience.deadline = trio.current_time() + left_s

    async def _stays_hidden(self) -> bool:
        """After an objection the worker has twelve hours to come back and show the unit."""
        contract, verdict = self.contract, self.office.config.waits.verdict
        last, waited_ms = contract.since + verdict, 1_000 * (trio.current_time() - self.since_s)
        waited = (
            contract.state is State.OBJECTED and waited_ms >= verdict * self.office.party.ledger.slot_ms / LAST_SHARE
        )
        return waited and await self.office.slot(self.job) >= last

    async def _sign(self, finding: Finding) -> bytes:
        wire, kind = self.office.party.wire, finding.kind
        contract = await self.office.read(self.job)
        if contract is None or (contract.draw, contract.jury) != (self.contract.draw, self.contract.jury):
            raise Refusal("other jurors have been selected, or the contract has ended")
        signature = b"" if kind is None else wire.key.sign(verdict_message(*self.office.network, contract, kind))
        opinion = Opinion(
            job=self.job, draw=contract.draw, kind=KINDS[kind], unit=finding.unit,
            signature=signature, reason=finding.reason[:TEXT_MAX_CHARS],
        )  # fmt: skip
        raw = wire.seal(opinion)
        if kind is not None:
            self.office.party.journal.put(signed_key(contract), raw)
        if kind is Kind.RIGHT and (case := self.cases.get(self.job)) is not None:
            self.cases.put(self.job, msgspec.structs.replace(case, opinions=(raw,)))  # for a buyer that is away
        return raw


def signed_kind(office: Office, contract: Contract) -> Kind | None:
    """What we have signed in this draw."""
    wire, kept = office.party.wire, office.party.journal.get(signed_key(contract))
    if not kept:
        return None
    return Kind(open_as(seal_again(wire.key, wire.genesis, kept, Opinion), wire.genesis, Opinion).message.kind)


def signed_key(contract: Contract) -> bytes:
    """Where the journal has what we signed in this draw."""
    return SIGNED + contract.job + bytes([contract.draw])
