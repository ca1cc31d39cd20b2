"""Asks the jurors of an open claim to verify it, and collects a majority's approvals.

A worker waits beyond the judging time for jurors that are still at work, instead of repeating its claim. With a member
list, it gives each juror up to a day. Without one, it waits as long as the download would take at 2 Mbit/s.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio
from msgspec import UNSET

from ....protocol.contract.accounts import Contract
from ....protocol.contract.statements import approval_message
from ....protocol.envelope.envelope import Signed
from ....protocol.envelope.identity import verify
from ....protocol.errors import CyxError, RemoteError
from ....protocol.limits.deal import JUROR_BACKOFF_S, JUROR_SILENT_S
from ....protocol.limits.trade import REFERENCE_MICRO_PER_S
from ....protocol.messages.deal import Approval, JurorKeepalive, Opinion, Summons
from ....protocol.messages.fields import Message
from ....protocol.probe import probe_matches
from ....protocol.units import NodeId, base58
from ...contract.jury_times import JuryTimes
from ...contract.records import StoredClaim
from ...contract.watcher import ContractWatcher
from ...wire.protocols import SUMMONS
from ...wire.supervision import plain_nursery
from .quorum import Answer, QuorumTracker

BUSY_POLL_S = 2.0  # The interval between checks for silent jurors.
PAID_TIME_FACTOR = 2  # A juror may take this many times the CPU time that its fee pays for.


class SignatureCollector:
    """Collects the approvals for an open claim whose jury has been selected.

    `probes` returns the expected probes in jury order. `opinions` holds each juror's latest response.
    `on_change` is called when a juror responds, fails or comes back. On a network with a member list, jurors that
    postpone their verdict are awaited even after the judging time, because a new jury would cost the deposit.
    """

    def __init__(
        self,
        chain: ContractWatcher,
        contract: Contract,
        stored_claim: StoredClaim,
        probes: Callable[[], Awaitable[Sequence[bytes]]],
        on_change: Callable[[SignatureCollector], None],
        times: JuryTimes,
        *,
        asks_all: bool = False,
    ) -> None:
        assert contract.claim is not None
        self._chain = chain
        self._contract = contract
        self._claim = contract.claim
        self._probes = probes
        self._on_change = on_change
        self._postponed_until_s = trio.current_time() + times.postponed_max_s
        self._summons = Summons(contract.job, contract.claim.number, stored_claim.file, stored_claim.history or UNSET)
        # Before the first approval, summoning more jurors would not help: they would only share our uplink.
        slow_s = contract.terms.judging_slots * chain.slot_s
        paid_s = min(slow_s / 2, PAID_TIME_FACTOR * contract.terms.fee / REFERENCE_MICRO_PER_S)
        self._tracker = QuorumTracker(contract.claim.jury, slow_s, paid_s, asks_all, contract.terms.quorum)
        # Late jurors may still be downloading. A new jury would cost a deposit, and would have to download too.
        self._max_wait_s = times.download_s(contract.terms)
        self._changed = trio.Event()
        self.opinions: dict[NodeId, Signed[Opinion]] = {}
        self.absent = set[NodeId]()  # The jurors that did not respond to their latest summons, or postponed it.
        self.undecided = set[NodeId]()  # Those jurors, and the ones that responded without a verdict.

    async def collect(
        self, is_time_over: Callable[[], Awaitable[bool]], can_show: Callable[[], bool]
    ) -> tuple[Approval, ...]:
        """Summon jurors, and return enough approvals to get the claim paid.

        The result is empty if too many jurors reject the claim, or if a final round after `is_time_over` fails. An
        audit summons every juror once and returns nothing. Jurors attempt a claim only a few times, so none is summoned
        while `can_show` reports that the states are unavailable.
        """
        tracker = self._tracker
        signers = tuple[NodeId, ...]()
        is_last_round = False
        async with plain_nursery() as nursery:
            while True:
                self._changed = trio.Event()
                now_s = trio.current_time()
                if not tracker.asks_all:
                    signers = tracker.signers(now_s)
                    if signers or tracker.is_refused():
                        break
                if not tracker.awaited(now_s) or not (can_show() or tracker.is_anybody_verifying()):
                    keeps_waiting = can_show() and self._awaits_late_jurors(now_s)
                    if tracker.asks_all or (is_last_round and not keeps_waiting):
                        break
                    is_last_round = not keeps_waiting and await is_time_over()
                    if is_last_round:
                        tracker.forget_absences()
                for juror in tracker.summon(trio.current_time()) if can_show() else ():
                    nursery.start_soon(self._summon, juror)
                with trio.move_on_after(BUSY_POLL_S if tracker.is_anybody_verifying() else JUROR_BACKOFF_S[0]):
                    await self._changed.wait()
            nursery.cancel_scope.cancel()
        return tuple(Approval(juror, self.opinions[juror].message.signature) for juror in signers)

    def _awaits_late_jurors(self, now_s: float) -> bool:
        """Return whether jurors that still work, or have postponed their verdict, could complete the majority."""
        jurors = self._tracker.still_working(now_s, self._max_wait_s)
        for juror, signed in self.opinions.items():
            status = signed.message.status
            if status == "valid" or (status == "postponed" and now_s < self._postponed_until_s):
                jurors.add(juror)
        return len(jurors) >= self._tracker.needed

    @property
    def refusers(self) -> tuple[NodeId, ...]:
        return self._tracker.answered("refused")

    @property
    def lacks_jurors(self) -> bool:
        """Whether the claim can be approved, but only with a juror that has failed to give a verdict."""
        remaining = len(self._claim.jury) - len(self.refusers)
        return remaining - len(self.undecided) < self._tracker.needed <= remaining

    @property
    def envelopes(self) -> tuple[bytes, ...]:
        return tuple(signed.raw for signed in self.opinions.values())

    @property
    def failure(self) -> str:
        """A message that explains why the claim was not approved."""
        approved = sum(signed.message.status == "valid" for signed in self.opinions.values())
        reasons = (self.opinions[juror].message.reason for juror in (*self.refusers, *self.opinions))
        reason = next(filter(None, reasons), "")
        return f"{approved} of {len(self._claim.jury)} jurors approved the claim: {reason or 'the others are absent'}"

    async def _summon(self, juror: NodeId) -> None:
        answer: Answer | None = None
        try:
            signed = self.opinions[juror] = await self._request_opinion(juror)
        except CyxError as error:
            summary = f"no valid response: {error}"
            self.absent.add(juror)
        else:
            self.absent.discard(juror)
            opinion = signed.message
            summary = f"{opinion.status}: {opinion.reason}" if opinion.reason else opinion.status
            if opinion.status == "valid":
                answer = "approved" if await self._has_right_probe(juror, opinion) else "wrong probe"
                summary += "" if answer == "approved" else ", with a wrong probe"
            elif opinion.status == "postponed":
                self.absent.add(juror)
            elif opinion.status != "unavailable":
                answer = "refused"
        self._chain.reached(self._contract.job, f"juror {base58(juror)[:8]}", summary)
        self._tracker.record_answer(juror, answer, trio.current_time())
        if answer is None:
            self.undecided.add(juror)
        else:
            self.undecided.discard(juror)
        if answer is not None or not self._chain.is_unreachable:  # Without the chain, no juror can give a verdict.
            self._on_change(self)
        self._changed.set()

    async def _has_right_probe(self, juror: NodeId, opinion: Opinion) -> bool:
        expected = dict(zip(self._claim.jury, await self._probes(), strict=False))
        return probe_matches(expected.get(juror, b""), opinion.probe)

    async def _request_opinion(self, juror: NodeId) -> Signed[Opinion]:
        wire = self._chain.party.wire
        claim = self._claim
        try:
            stream = await wire.transport.open_stream(juror, SUMMONS)
        except CyxError:
            await wire.find(juror)  # The juror's address may have changed.
            stream = await wire.transport.open_stream(juror, SUMMONS)
        try:
            await stream.send(wire.seal(self._summons))
            while True:
                # A silent juror is replaced after JUROR_SILENT_S, but may still respond for a while longer.
                signed = await wire.receive(stream, Message, within_s=3 * JUROR_SILENT_S)
                if not isinstance(signed.message, JurorKeepalive):
                    break
                self._tracker.record_keepalive(juror, trio.current_time())
                if juror in self.undecided:
                    self.absent.discard(juror)
                    self.undecided.discard(juror)
                    self._on_change(self)
        finally:
            await stream.reset()
        opinion = signed.message
        if not isinstance(opinion, Opinion) or (opinion.job, opinion.number) != (self._contract.job, claim.number):
            raise RemoteError("the response is not a verdict on this claim", peer=juror)
        message = approval_message(*self._chain.network, self._contract, claim.number, claim.units, claim.digest)
        if opinion.status == "valid" and not verify(juror, message, opinion.signature):
            raise RemoteError("the juror's signature does not cover this claim", peer=juror)
        return Signed(juror, opinion, signed.raw)
