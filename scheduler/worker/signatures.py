"""Asks the jurors of an open claim to verify it, and collects a majority's approvals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio
from msgspec import UNSET

from ...protocol.contract.accounts import Contract
from ...protocol.contract.statements import approval_message
from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.identity import verify
from ...protocol.errors import CyxError, RemoteError
from ...protocol.limits.deal import JUROR_AGAIN_S, JUROR_SILENT_S
from ...protocol.limits.trade import REFERENCE_MICRO_PER_S
from ...protocol.messages.deal import Approval, Looking, Opinion, Summons
from ...protocol.messages.fields import Message
from ...protocol.probe import probe_matches
from ...protocol.units import NodeId, base58
from ..contract.records import HeldClaim
from ..contract.watcher import ContractWatcher
from ..wire.protocols import SUMMONS
from ..wire.supervision import plain_nursery
from .quorum import Answer, QuorumTracker

BUSY_POLL_S = 2.0  # between two checks whether a juror has fallen silent
PAID_TIMES = 2  # a juror may be so much slower than the CPU core that its fee would pay


class SignatureCollector:
    """For a contract whose open claim is seated. `probes` returns the worker's own, in the order of the jury.
    `opinions` has the latest answer of each juror."""

    def __init__(
        self, chain: ContractWatcher, contract: Contract, held: HeldClaim,
        probes: Callable[[], Awaitable[Sequence[bytes]]], *, asks_all: bool = False,
    ) -> None:  # fmt: skip
        assert contract.claim is not None
        self._chain = chain
        self._contract = contract
        self._claim = contract.claim
        self._probes = probes
        self._summons = Summons(contract.job, contract.claim.number, held.file, held.history or UNSET)
        # Until one of a majority approves, the others could not replace it: they would only share our uplink.
        slow_s = contract.terms.judging_slots * chain.slot_s
        paid_s = min(slow_s / 2, PAID_TIMES * contract.terms.fee / REFERENCE_MICRO_PER_S)
        self._tracker = QuorumTracker(contract.claim.jury, slow_s, paid_s, asks_all, contract.terms.quorum)
        self._changed = trio.Event()
        self.opinions: dict[NodeId, Signed[Opinion]] = {}

    async def collect(
        self, is_time_over: Callable[[], Awaitable[bool]], can_show: Callable[[], bool]
    ) -> tuple[Approval, ...]:
        """A majority's approvals; none if too many refuse, or if a last round after `is_time_over` brings none. An
        audit hears every juror once, and returns none. Jurors try a claim only a few times, so nobody is asked unless
        the worker `can_show` its states."""
        tracker = self._tracker
        signers = tuple[NodeId, ...]()
        is_last_round = False
        async with plain_nursery() as nursery:
            while True:
                self._changed, now_s = trio.Event(), trio.current_time()
                if not tracker.asks_all and ((signers := tracker.signers(now_s)) or tracker.is_refused()):
                    break
                if not tracker.awaited(now_s) or not (can_show() or tracker.is_anybody_verifying()):
                    if tracker.asks_all or is_last_round:
                        break
                    if is_last_round := await is_time_over():
                        tracker.forget_absences()
                for juror in tracker.summon(trio.current_time()) if can_show() else ():
                    nursery.start_soon(self._summon, juror)
                with trio.move_on_after(BUSY_POLL_S if tracker.is_anybody_verifying() else JUROR_AGAIN_S[0]):
                    await self._changed.wait()
            nursery.cancel_scope.cancel()
        return tuple(Approval(juror, self.opinions[juror].message.signature) for juror in signers)

    @property
    def failure(self) -> str:
        """Why there is no majority."""
        approved = sum(one.message.status == "valid" for one in self.opinions.values())
        reason = next((one.message.reason for one in self.opinions.values() if one.message.reason), "")
        return f"{approved} of {len(self._claim.jury)} jurors approved the claim: {reason or 'the others are absent'}"

    async def _summon(self, juror: NodeId) -> None:
        answer: Answer | None = None
        try:
            signed = self.opinions[juror] = await self._ask(juror)
        except CyxError as error:
            said = f"no valid response: {error}"
        else:
            opinion = signed.message
            said = f"{opinion.status}: {opinion.reason}" if opinion.reason else opinion.status
            if opinion.status == "valid":
                answer = "approved" if await self._has_right_probe(juror, opinion) else "wrong probe"
                said += "" if answer == "approved" else ", with a wrong probe"
            elif opinion.status != "unavailable":
                answer = "refused"
        self._chain.reached(self._contract.job, f"juror {base58(juror)[:8]}", said)
        self._tracker.hear(juror, answer, trio.current_time())
        self._changed.set()

    async def _has_right_probe(self, juror: NodeId, opinion: Opinion) -> bool:
        expected = dict(zip(self._claim.jury, await self._probes(), strict=False))
        return probe_matches(expected.get(juror, b""), opinion.probe)

    async def _ask(self, juror: NodeId) -> Signed[Opinion]:
        wire = self._chain.party.wire
        claim = self._claim
        try:
            stream = await wire.transport.open_stream(juror, SUMMONS)
        except CyxError:
            await wire.find(juror)  # it may have another address by now
            stream = await wire.transport.open_stream(juror, SUMMONS)
        try:
            await stream.send(wire.seal(self._summons))
            while True:
                # whoever is silent for three times as long as it takes to be replaced is given up
                signed = await wire.receive(stream, Message, within_s=3 * JUROR_SILENT_S)
                if not isinstance(signed.message, Looking):
                    break
                self._tracker.seen(juror, trio.current_time())
        finally:
            await stream.reset()
        opinion = signed.message
        if not isinstance(opinion, Opinion) or (opinion.job, opinion.number) != (self._contract.job, claim.number):
            raise RemoteError("the response is not a verdict on this claim", peer=juror)
        message = approval_message(*self._chain.network, self._contract, claim.number, claim.units, claim.digest)
        if opinion.status == "valid" and not verify(juror, message, opinion.signature):
            raise RemoteError("the juror's signature does not cover this claim", peer=juror)
        return Signed(juror, opinion, signed.raw)
