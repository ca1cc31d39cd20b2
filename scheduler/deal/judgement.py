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

import trio

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.money import judging_most_s
from ...protocol.contract.statements import Kind, verdict_message
from ...protocol.errors import CyxError, ExecutionFailed, PeerUnreachable, Refusal, RemoteError, TransientError
from ...protocol.evidence.replies import charged
from ...protocol.latest import Latest
from ...protocol.limits.deal import CHAIN_AGAIN_S, LAST_SHARE, SHOW_TRIES, SHOWN_AGAIN_LEAVES
from ...protocol.limits.shared import SLOT_MS, STATE_MAX_BYTES, TEXT_MAX_CHARS
from ...protocol.messages.deal import ClaimFile, Opinion, ShowRequest
from ...protocol.order import decode_order
from ...protocol.ports.compute import Compute, Finding, Order
from ...protocol.tree import Part, ShownState
from ...protocol.units import JobId, NodeId, base58
from ..data.service import ask_order, gather_order
from ..wire.protocols import SHOW, SHOW_AGAIN
from .cases import Cases, is_withheld, look
from .office import Office, log

SIGNED = b"juror/"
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
    shown: Latest[int, ShownState] = field(default_factory=lambda: Latest(SHOWN_AGAIN_LEAVES))
    """The latest states that we have seen, by leaf."""
    opinion: bytes = b""
    signed: bool = False
    done: trio.Event = field(default_factory=trio.Event)
    cleared: set[int] = field(default_factory=set)  # of the accused units, those that are right
    borderline: set[int] = field(default_factory=set)  # and those that are inconclusive
    unpaid: bool = False  # it took longer than the fee pays, and would again
    since_s: float = 0.0  # when we began to ask for what this claim should show; 0 before
    rate_micro_per_s: int = 0  # the juror's, by which the fee pays for its time

    @property
    def job(self) -> JobId:
        return self.contract.job

    async def run(self) -> Finding:
        self.since_s = self.since_s or trio.current_time()
        try:
            finding = await self._find()
            if finding.kind is None and await self._stays_hidden():
                finding = Finding(Kind.FALSE, self.contract.step, f"not shown for 12 h: {finding.reason}")
            self.opinion = await self._sign(finding)
            self.signed = finding.kind is not None
            return finding
        finally:
            self.done.set()

    async def _find(self) -> Finding:
        contract, claim = self.contract, self.claim
        parties = contract.requester, contract.worker
        try:
            encoded = await ask_order(self.office.party.wire, self.job, contract.terms.spec_hash, parties)
            patience = trio.CancelScope()
            order = await gather_order(self.office.data, self.job, encoded, parties, juror=patience)
            holders = contract.worker, *contract.right, *self.accused
            most_bytes = min(claim.result_bytes, STATE_MAX_BYTES)
            result = await self.office.data.fetch(claim.result, holders, job=self.job, most_bytes=most_bytes)
            # a buyer that is gone may have it from us, too
            self.cases.open(contract, claim.result, file=self.file, withheld=is_withheld(encoded))
            # after an objection silence pays the worker, so nobody may be tired out
            objected = contract.state is State.OBJECTED
            paid_s = judging_most_s(contract.terms.fee, self.rate_micro_per_s)
            patience.deadline = trio.current_time() + (math.inf if objected else paid_s)
            with patience:
                return await self._judge(order, result)
            self.unpaid = True
            return Finding(None, 0, "judging it takes longer than the fee pays")
        except ExecutionFailed as error:
            self.since_s = trio.current_time()  # our own failure is no evidence that the worker withholds anything
            return Finding(None, 0, str(error))
        except CyxError as error:
            return Finding(None, 0, str(error))

    async def _judge(self, order: Order, result: bytes) -> Finding:
        claim, contract = self.claim, self.contract
        with suppress(RemoteError):  # a result that cannot be read is condemned below
            if claim.charged != charged(decode_order(order.encoded), claim.units, result):
                return Finding(Kind.FALSE, claim.charged, "something else is charged than was done")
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

    async def _show(self, leaf: int, parts: Collection[Part]) -> ShownState | None:
        kept = self.shown.get(leaf)
        missing = [part for part in parts if kept is None or part not in kept.parts]
        if missing:
            asked = ShowRequest(job=self.job, leaf=leaf, parts=tuple(part.value for part in missing))
            found = await self._ask(SHOW, self.contract.worker, asked)
            for accuser in tuple(self.accused):
                found = found or await self._ask(SHOW_AGAIN, accuser, asked)
            if found is None:
                return None
            kept = found if kept is None else replace(kept, parts={**kept.parts, **found.parts})
            self.shown[leaf] = kept
        return kept

    async def _ask(self, protocol: str, node: NodeId, asked: ShowRequest) -> ShownState | None:
        """One broken connection convicts nobody."""
        for _ in range(SHOW_TRIES):
            try:
                return await look(self.office.party.wire, node, protocol, asked, self.claim)
            except (PeerUnreachable, TransientError) as error:
                log.info("state not shown", job=base58(self.job), peer=base58(node), cause=str(error))
                await trio.sleep(CHAIN_AGAIN_S[0])
            except RemoteError as error:
                log.warning("something else was shown", job=base58(self.job), peer=base58(node), cause=str(error))
                return None
        return None

    async def _stays_hidden(self) -> bool:
        """After an objection the worker has twelve hours to come back and show the unit."""
        contract, verdict = self.contract, self.office.config.waits.verdict
        last, waited_ms = contract.since + verdict, 1_000 * (trio.current_time() - self.since_s)
        waited = contract.state is State.OBJECTED and waited_ms >= verdict * SLOT_MS / LAST_SHARE
        return waited and await self.office.slot(self.job) >= last

    async def _sign(self, finding: Finding) -> bytes:
        wire, kind = self.office.party.wire, finding.kind
        contract = await self.office.read(self.job)
        if contract is None or (contract.draw, contract.jury) != (self.contract.draw, self.contract.jury):
            raise Refusal("other jurors are drawn by now, or the contract has ended")
        signature = b"" if kind is None else wire.key.sign(verdict_message(*self.office.network, contract, kind))
        opinion = Opinion(
            job=self.job, draw=contract.draw, kind=KINDS[kind], unit=finding.unit,
            signature=signature, reason=finding.reason[:TEXT_MAX_CHARS],
        )  # fmt: skip
        raw = wire.seal(opinion)
        if kind is not None:
            self.office.party.journal.put(signed_key(contract), raw)
        return raw


def signed_key(contract: Contract) -> bytes:
    """Where the journal has what we signed in this draw."""
    return SIGNED + contract.job + bytes([contract.draw])
