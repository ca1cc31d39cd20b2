"""One contract that we work under, from its start to its end.

Compute, claim, have jurors drawn, show them what they ask for, collect three signatures; with the buyer's it is paid at
once, else after twelve hours. What is done next follows from how the contract stands on the chain, so a worker that was
away goes on by itself. The buyer is told everything, and needed for nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256

import trio
from msgspec import UNSET
from msgspec.structs import replace

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.draw import JURORS_MIN, overdue_from
from ...protocol.contract.instructions import Accept, Claim, Finish, Judge
from ...protocol.contract.money import PAYING
from ...protocol.contract.statements import NO_DIGEST, Kind, verdict_message
from ...protocol.envelope import codec
from ...protocol.envelope.identity import verify
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from ...protocol.evidence.frozen.receipt3 import report_statement
from ...protocol.evidence.replies import charged
from ...protocol.limits.deal import CLAIM_MARGIN_S, CONTRACT_READ_S, REPORT_S, SIGNATURE_AGAIN_S, SIGNATURE_S
from ...protocol.limits.shared import TEXT_MAX_CHARS
from ...protocol.limits.verification import DRAWN_SAVED_AFTER_S, SHOWS_UNTHROTTLED
from ...protocol.messages.deal import AcceptAnswer, AcceptRequest, Claimed, ClaimFile
from ...protocol.order import AnswerOrder, TrainOrder, decode_order
from ...protocol.ports.compute import WorkDone
from ...protocol.retry import NODE_DELAYS_S, retry
from ...protocol.tree import Part, ShownState
from ...protocol.units import JobId, NodeId, base58
from ..chronicle.facts import Troubled, clipped, ending
from ..data.service import ask_order
from ..deal.bench import Bench, redraw, seat
from ..deal.cases import Cases, is_outdated
from ..deal.office import Office, log, pauses
from ..deal.panel import Panel
from ..deal.voting import evict_absent
from ..wire.protocols import ACCEPT, CLAIMED
from ..wire.supervision import plain_nursery
from .drawn_states import DrawnStates
from .last_state import is_owed, store_last_state
from .metering import WorkMeter
from .overrun import wait_for_overrun
from .withdrawal import withdraw_before_slashing
from .workshop import Reports, Workshop

INTERRUPTED_S = 15.0  # before something is tried again that has failed: a full disk, a computation that died
RESTORED_S = 60.0  # between two looks whether the states can still be shown
ROOM_SHARE = 4  # of the hours for showing a unit that is objected to: then other work has to make room for that
Computed = Callable[[JobId, int], None]  # told how many units of a job are done, once they are only shown


@dataclass(slots=True)
class Work:
    """`contract` is as it stood last."""

    office: Office
    cases: Cases
    contract: Contract
    workshop: Workshop
    computed: Computed
    make_room: Callable[[], None] = lambda: None  # has all other work claimed as far as it is
    accepted: bool = False  # we have sent the buyer's signature
    settled: trio.Event = field(default_factory=trio.Event)
    """Jurors carry the claim, or the contract has ended: nobody waits for us any more, so we may leave."""
    buyer_is_back: trio.Event = field(default_factory=trio.Event)
    _done: WorkDone | None = None
    _reports: Reports | None = None
    _meter: WorkMeter | None = None
    _told: bool = False
    _untold: trio.Event = field(default_factory=trio.Event)  # the first try to tell the buyer of the claim has failed
    _crowded: bool = False  # other work was told to make room
    _bench: Bench | None = None
    _claimed: trio.Event = field(default_factory=trio.Event)  # the chain has shown an open claim
    _shows: Counter[NodeId] = field(default_factory=Counter)
    _next_show_s: dict[NodeId, float] = field(default_factory=dict)

    @property
    def job(self) -> JobId:
        return self.contract.job

    @property
    def _drawn(self) -> DrawnStates:
        return DrawnStates(self.office, self.job)

    @property
    def _has_outdated_claim(self) -> bool:
        case = self.cases.of(self.job)
        return case.claim is not None and is_outdated(decode_order(case.order), case.claim)

    async def run(self) -> None:
        """Until the contract has ended. Raises LocalError when the chain has begun anew."""
        async with plain_nursery() as nursery:
            nursery.start_soon(self._keep_stake)
            nursery.start_soon(self._retry_claim)
            await self.office.follow(self.job, self._act, again_s=INTERRUPTED_S)
            nursery.cancel_scope.cancel()
        self._drawn.discard()
        if self.contract.state is State.CLAIMED and not self.accepted:  # it was judged and finished between two looks
            last = await self.office.ask(self.office.party.ledger.ended, self.contract, job=self.job)
            self.contract = last or self.contract
        paid = ending(self.contract, self.office.config.treasury, accepted=self.accepted)
        self.office.party.counts[f"jobs_ended/{paid.ending}"] += 1
        self.office.tell(self.job, paid)

    async def _keep_stake(self) -> None:
        """Beside all else, so that no failure of device or disk can interrupt it."""
        await self._claimed.wait()
        await withdraw_before_slashing(self.office, self.contract)

    def does_without(self, juror: NodeId) -> bool:
        """Whether a juror that comes unasked should wait for the others."""
        return self._bench is not None and self._bench.panel.does_without(juror, self._bench.now_ms())

    async def show_to(self, asker: NodeId, leaf: int, part: Part, slices: bytes) -> ShownState | None:
        """Each request may cost a replay, for which the other jurors wait. So a peer that has had SHOWS_UNTHROTTLED
        parts gets a quarter of our time from then on. It is never refused: rejecting a step may take many."""
        await trio.sleep_until(self._next_show_s.get(asker, 0.0))
        self._shows[asker] += 1
        if self._bench is not None:
            self._bench.panel.fetches(asker, self._bench.now_ms())
        began_s = trio.current_time()
        try:
            return await self.show(leaf, part, slices)
        finally:
            if self._shows[asker] > SHOWS_UNTHROTTLED:
                self._next_show_s[asker] = trio.current_time() + 3 * (trio.current_time() - began_s)

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState | None:
        case = self.cases.get(self.job)
        claim = case.claim if case is not None else None
        if claim is None:
            return None
        if self._has_outdated_claim:  # no replay gives its root
            return await self._drawn.show(leaf, part, slices)
        if self.contract.state is State.CARRIED:  # the session may have been closed
            await self.workshop.restore(claim)
        if not self.workshop.is_restoring:  # which may take hours
            with suppress(ExecutionFailed):
                if shown := await self.workshop.show(claim, leaf, part, slices):
                    return shown
        if shown := await self._drawn.show(leaf, part, slices):
            return shown
        if self.workshop.is_moving:
            await self.workshop.restore(claim)
        return await self.workshop.show(claim, leaf, part, slices)

    async def _act(self, contract: Contract) -> None:
        if contract != self.contract:
            log.info("contract changed", job=base58(self.job), state=contract.state.name, draw=contract.draw)
        self.contract = contract
        if contract.state is State.CLAIMED:
            self._claimed.set()
        if self.cases.get(self.job) is None:  # we crashed between the start and the first record: the buyer has it
            order = await ask_order(self.office.party.wire, self.job, contract.terms.spec_hash, (contract.requester,))
            self.cases.open(contract, order=order)
        if contract.state in PAYING:
            self.cases.release(self.job)
        if contract.state not in (State.WORKING, State.CLAIMED, State.OBJECTED):
            self.settled.set()
        if contract.state is State.CARRIED:  # before `finish`, which may be due at once
            await self._keep_last_state()
            self._drawn.discard()
        async with plain_nursery() as nursery:
            if contract.state >= State.CLAIMED:  # a claim that lapses pays nothing, and frees our stake
                nursery.start_soon(self.office.finish, contract)
            match contract.state:
                case State.WORKING:
                    await self._work(contract)
                case State.CLAIMED if not contract.jury:
                    nursery.start_soon(self._tell_claim)
                    await seat(self.office, contract)
                case State.CLAIMED:
                    await self._convince(contract, nursery)
                case State.CARRIED:
                    nursery.start_soon(self.workshop.close_when_idle)
                    await self._collect(contract)
                case State.OBJECTED if contract.jury:  # five new jurors have us paid at once, else it takes a day
                    bench = await self._ask_jurors(contract, nursery)
                    await self.office.insist(self.job, await bench.decided(Kind.RIGHT))

    # working --------------------------------------------------------------------------------------------------------

    async def _work(self, contract: Contract) -> None:
        claim = self.cases.of(self.job).claim
        if claim is None or self._has_outdated_claim:
            done = self._done = self._done or await self._compute(contract)
            claim = await self._write(contract, done) if done is not None and done.units else None
        if claim is None or not await self._can_show(claim):
            await self.office.insist(self.job, Claim(self.job, 0, fault=False, digest=NO_DIGEST))
            return
        case = self.cases.of(self.job)
        digest = sha256(case.file).digest()
        await self.office.insist(self.job, Claim(self.job, claim.charged, case.fault, digest))

    async def _can_show(self, claim: ClaimFile) -> bool:
        """After a crash a claim may be on disk whose states this machine cannot compute again. On the chain it would
        cost the stake; giving up does not."""
        try:
            await self.workshop.restore(claim)
        except (ExecutionFailed, LocalError) as error:
            self.office.reached(self.job, "gave up", f"the claim could not be provided to jurors: {error}")
            return False
        return True

    async def _compute(self, contract: Contract) -> WorkDone | None:
        """Until all is done, somebody stops us, or the deadline is near. None when nothing can be computed here."""

        async def stop_in_time() -> None:
            await self.office.until(self.job, contract.since - self.office.slots_in(CLAIM_MARGIN_S))
            self.workshop.stop()

        async def stop_at_overrun() -> None:
            def reached() -> int:
                return 0 if self.workshop.is_moving else reports.reached()  # a move is not the order's slowness

            cause = await wait_for_overrun(contract.terms, self.office.party.ledger.slot_ms, reports.units, reached)
            self.office.tell(self.job, Troubled(f"stopping early: {cause}"))
            self.workshop.stop()

        case = self.cases.of(self.job)
        reports = self._reports = Reports(self.office, contract, decode_order(case.order))
        self._meter = self._meter or WorkMeter(self.workshop.slots)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._meter.run)
            nursery.start_soon(stop_in_time)
            nursery.start_soon(reports.run)
            if not isinstance(reports.order, AnswerOrder):  # answers are paid by the token, and differ in length
                nursery.start_soon(stop_at_overrun)
            try:
                done = await self.workshop.work(reports)
                units, cause = done.units, done.ended
            except ExecutionFailed as error:
                done, units, cause = None, 0, str(error)
            nursery.cancel_scope.cancel()
        self.computed(self.job, units)
        self.office.reached(self.job, "worked", f"{units} units; {cause or 'all is done'}")
        return done

    async def _write(self, contract: Contract, done: WorkDone) -> ClaimFile:
        """The claim is on disk before the chain has its digest."""
        result = await self.office.data.store.put(done.result, until_ms=self.office.kept_until_ms())
        case = self.cases.of(self.job)
        order = decode_order(case.order)
        assert self._meter is not None and self._reports is not None, "the work was computed by this process"
        report = codec.encode(self._meter.report(order, done, self._reports.final_micro(done)))
        statement = report_statement(self.office.config.genesis, self.job, result, report)
        claim = ClaimFile(
            spec_hash=contract.terms.spec_hash, units=done.units, charged=charged(order, done.units, done.result),
            root=done.root, losses=done.losses, result=result, result_bytes=len(done.result),
            ended=done.ended[:TEXT_MAX_CHARS], report=report,
            report_signature=self.office.party.wire.key.sign(statement),
            reference_entries=done.reference_entries if isinstance(order, TrainOrder) else UNSET,
        )  # fmt: skip
        # room that whole answers leave over is the order's doing; else the program would note it as our failure
        whole = isinstance(order, AnswerOrder) and done.units == order.units
        fault = done.fault or (whole and claim.charged < contract.terms.units)
        until_ms = self.office.kept_until_ms()
        first = None
        if isinstance(order, TrainOrder) and order.first_step:  # the buyer's receipt chains its stages by this leaf
            with suppress(CyxError):
                first = await self.workshop.show(claim, 0, Part.BUFFERS)
        case = replace(case, file=codec.encode(claim), fault=fault, first_proof=first.proof if first else ())
        self.cases.put(self.job, replace(case, until_ms=until_ms))
        self.cases.grant(self.job, result)
        self._done = None  # the store has its result now
        return claim

    async def _keep_last_state(self) -> None:
        """A failure costs us nothing, so it must not keep us from being paid."""
        if is_owed(self.cases.of(self.job)):
            try:
                await store_last_state(self.cases, self.job, self.show)
            except CyxError as error:
                log.warning("final checkpoint not stored", job=base58(self.job), cause=str(error))

    # the verdict ----------------------------------------------------------------------------------------------------

    async def _convince(self, contract: Contract, nursery: trio.Nursery) -> None:
        """Show the claim to three jurors, and have them paid with us."""
        nursery.start_soon(self._tell_claim)
        bench = await self._ask_jurors(contract, nursery)
        nursery.start_soon(self._save_drawn, contract)
        nursery.start_soon(redraw, self.office, contract, bench)
        nursery.start_soon(self._approve_by_majority, contract, bench)
        verdict = await bench.decided(Kind.RIGHT)
        self.cases.release(self.job)
        opinions = self._keep_opinions(bench, verdict)
        # three signatures of jurors and the buyer's fit into one transaction; five do not
        answer = await self._ask_signature(contract, opinions) if len(opinions) == JURORS_MIN else None
        if answer is None or not await self._pay(answer, verdict):
            await self.office.insist(self.job, verdict)

    def _keep_opinions(self, bench: Bench, verdict: Judge) -> tuple[bytes, ...]:
        opinions = tuple(bench.said[juror].raw for juror, _ in verdict.signatures)
        self.cases.put(self.job, replace(self.cases.of(self.job), opinions=opinions))
        return opinions

    async def _approve_by_majority(self, contract: Contract, bench: Bench) -> None:
        """Jurors who stay away do not keep us from being paid."""
        await self.office.until(self.job, overdue_from(contract, self.office.config.waits))
        while True:
            if (verdict := await bench.majority()) is not None:
                self._keep_opinions(bench, verdict)
                await evict_absent(self.office, await self.office.read(self.job) or contract)
                await self.office.send(self.job, verdict)
            await trio.sleep(CONTRACT_READ_S[1])

    def _needs_device(self, contract: Contract) -> bool:
        """Jurors of answers read the result alone. An objection may name any unit. An outdated claim has the
        signatures that jurors gave before the upgrade, and gets no more."""
        if self._has_outdated_claim:
            return False
        case = self.cases.of(self.job)
        if contract.state is not State.CLAIMED or case.claim is None:
            return True
        return not isinstance(decode_order(case.order), AnswerOrder) and bool(self._drawn.missing(contract))

    async def _save_drawn(self, contract: Contract) -> None:
        """Until the jurors need no device any more. Without room on the disk they are served as before."""
        await trio.sleep(DRAWN_SAVED_AFTER_S)
        while self._needs_device(contract) and (claim := self.cases.of(self.job).claim) is not None:
            try:
                with suppress(ExecutionFailed):
                    await self._drawn.save(contract, partial(self.workshop.copy, claim))
            except LocalError as error:
                return self.office.tell(
                    self.job, Troubled(clipped(f"the checkpoints selected for verification are not stored: {error}"))
                )
            await trio.sleep(INTERRUPTED_S)

    async def _pay(self, answer: AcceptAnswer, *before: Judge) -> bool:
        self.accepted = True
        paid = Accept(self.job, answer.units, answer.signature), Finish(self.job)
        self.accepted = await self.office.send(self.job, *before, *paid)
        return self.accepted

    async def _collect(self, contract: Contract) -> None:
        """The buyer's signature; without it we are paid after twelve hours."""
        for pause_s in pauses(SIGNATURE_AGAIN_S):
            await self._tell_claim()
            answer = await self._ask_signature(contract, self.cases.of(self.job).opinions)
            if answer is not None:
                await self._pay(answer)
            await trio.sleep(CONTRACT_READ_S[0])
            with trio.move_on_after(pause_s - CONTRACT_READ_S[0]):
                await self.buyer_is_back.wait()
            self.buyer_is_back = trio.Event()

    async def _ask_jurors(self, contract: Contract, nursery: trio.Nursery) -> Bench:
        """As soon as they can be shown the states."""
        if not self._has_outdated_claim:
            nursery.start_soon(self._keep_showing)
        if self._needs_device(contract):
            await self._restored()
        panel = Panel.of(contract, Kind.RIGHT, self.office.party.ledger.slot_ms)
        bench = self._bench = Bench(self.office, contract, panel, self.cases.of(self.job).file)
        nursery.start_soon(bench.run)
        nursery.start_soon(self._end_inconclusive, bench)
        return bench

    async def _end_inconclusive(self, bench: Bench) -> None:
        """It keeps our stake. Only we can send it."""
        await self.office.insist(self.job, await bench.inconclusive())

    async def _restored(self) -> None:
        claim = self.cases.of(self.job).claim
        if claim is None:
            fix = "restore the data directory that was used for the claim"
            raise LocalError("this node has no record of its own claim", field="data dir", fix=fix)
        try:
            await self.workshop.restore(claim)
        except (ExecutionFailed, LocalError):  # the job that came after this one may hold the memory
            late = self.contract.since + self.office.config.waits.verdict // ROOM_SHARE
            if self.contract.state is State.OBJECTED and not self._crowded and await self.office.slot(self.job) >= late:
                self._crowded = True
                self.make_room()
            raise

    async def _keep_showing(self) -> None:
        """A session that dies meanwhile is replaced."""
        while True:
            try:
                with suppress(ExecutionFailed):
                    await self._restored()
            except CyxError:  # it computes other bits now, and would again
                if self._needs_device(self.contract):
                    raise
                return
            await trio.sleep(RESTORED_S)

    # the buyer ------------------------------------------------------------------------------------------------------

    async def _tell_claim(self) -> None:
        """Until the buyer has heard of it, and of the last figures before."""
        if self._told:
            return
        if self._reports is not None and await self._reports.tell_end():
            self._reports = None
        wire = self.office.party.wire
        try:
            await wire.deliver(self.contract.requester, CLAIMED, self._sealed_claim(), within_s=SIGNATURE_S)
            self._told = True
        except CyxError as error:
            log.info("could not notify the buyer of the claim", job=base58(self.job), cause=str(error))
        finally:  # also when the contract has moved on meanwhile
            if not self._told:
                self._untold.set()

    def _sealed_claim(self) -> bytes:
        case = self.cases.of(self.job)
        return self.office.party.wire.seal(Claimed(job=self.job, file=case.file, first_proof=case.first_proof))

    async def _retry_claim(self) -> None:
        """Beside all else, so that neither jurors nor payment wait for an absent buyer. After the last retry the claim
        stays queued in the journal: `_collect` sends it again, and a buyer that returns asks for it."""
        await self._untold.wait()
        await trio.sleep(NODE_DELAYS_S[0])
        try:
            await retry(self._send_claim, NODE_DELAYS_S[1:], trio.sleep)
        except TransientError as error:
            log.warning("completion report queued", job=base58(self.job), cause=str(error))
            self.office.reached(
                self.job, "report queued", "the buyer is offline; it receives the claim when it reconnects"
            )
            self.office.party.counts["reports_queued"] += 1

    async def _send_claim(self) -> None:
        """One try. Raises TransientError."""
        if self._told:
            return
        if self._reports is not None and not await self._reports.tell_end(once=True):
            raise TransientError("the buyer did not acknowledge the last progress report")
        transport, buyer = self.office.party.wire.transport, self.contract.requester
        try:
            await transport.request(buyer, CLAIMED, self._sealed_claim(), timeout_s=REPORT_S)
        except CyxError as error:
            raise TransientError(str(error)) from None
        self._told = True

    async def _ask_signature(self, contract: Contract, opinions: tuple[bytes, ...]) -> AcceptAnswer | None:
        """The buyer's signature for all that we claim, if it gives one."""
        wire, buyer = self.office.party.wire, contract.requester
        asked = AcceptRequest(job=self.job, opinions=opinions)
        try:
            answer = (await wire.ask(buyer, ACCEPT, asked, AcceptAnswer, within_s=SIGNATURE_S)).message
        except CyxError as error:
            log.info("buyer has not signed yet", job=base58(self.job), cause=str(error))
            return None
        message = verdict_message(*self.office.network, contract, Kind.RIGHT, units=answer.units)
        fits = answer.units >= contract.units and verify(buyer, message, answer.signature)
        return answer if fits else None
