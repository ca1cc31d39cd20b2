"""The jurors of one draw: has them drawn, asks them as `panel` says whom, and gathers what they sign."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.draw import can_redraw, can_seat, candidates, majority, redraw_from
from ...protocol.contract.instructions import Judge, JudgeInconclusive, Redraw, Seat, Signatures
from ...protocol.contract.money import due
from ...protocol.contract.statements import Kind, verdict_message
from ...protocol.envelope.envelope import Signed, open_opinion
from ...protocol.envelope.identity import verify
from ...protocol.errors import CyxError, RemoteError
from ...protocol.limits.deal import CHAIN_AGAIN_S, JUROR_AGAIN_S, JUROR_SILENT_S, LAST_SHARE
from ...protocol.messages.deal import Looking, Opinion, Summons
from ...protocol.messages.fields import Message
from ...protocol.units import NodeId, base58
from ..chronicle.facts import Kept, Troubled, clipped
from ..wire.protocols import SUMMONS
from .office import Office, pauses
from .panel import Panel
from .voting import evict_absent

LOOK_S, IDLE_S = 1.0, 30.0
"""Between two looks whether somebody else has to be asked: while jurors may answer, and while none does."""


@dataclass(slots=True)
class Bench:
    """`file` is the claim's, which jurors are shown; `said` are their opinions, all of them sound."""

    office: Office
    contract: Contract
    panel: Panel
    file: bytes = b""
    said: dict[NodeId, Signed[Opinion]] = field(default_factory=dict)
    changed: trio.Event = field(default_factory=trio.Event)

    async def run(self) -> None:
        """Ask until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    for juror in self.panel.summon(self.now_ms()):
                        nursery.start_soon(self._summon, juror)
                    with trio.move_on_after(LOOK_S if self.panel.awaited(self.now_ms()) else IDLE_S):
                        await self.changed.wait()
        finally:
            self.panel.interrupt()

    def now_ms(self) -> int:
        return self.office.party.wire.clock.monotonic_ms()

    async def decided(self, *kinds: Kind) -> Judge:
        """What the program is to be told, as soon as enough jurors have signed one of these."""
        while True:
            for kind in kinds:
                if signers := self.panel.verdict(kind):
                    return Judge(self.contract.job, kind, self._signatures(signers))
            await self.changed.wait()

    async def majority(self) -> Judge | None:
        """For the worker: the approval of a bare majority, if the other jurors stay away and the program takes it."""
        panel, job = self.panel, self.contract.job
        signers = panel.signers(Kind.RIGHT)
        unopposed = all(one.kind in (None, Kind.RIGHT) for one in panel.asked.values())
        if 2 * len(signers) <= len(panel.jury) or not unopposed or not panel.hopeless(self.now_ms()):
            return None
        contract, slot = await self.office.read(job), await self.office.slot(job)
        count = None if contract is None else majority(contract, self.office.config.waits, slot)
        return None if count is None else Judge(job, Kind.RIGHT, self._signatures(signers[:count]))

    async def inconclusive(self) -> JudgeInconclusive:
        """For the worker: the inconclusive verdict, once it has the signatures and RIGHT is not worth waiting for."""
        while True:
            changed = self.changed
            if any(self.panel.inconclusive()) and await self._is_right_lost():
                doubting, right = self.panel.inconclusive()
                if doubting:  # else the last signature of RIGHT has come meanwhile
                    return JudgeInconclusive(self.contract.job, self._signatures(doubting), self._signatures(right))
            with trio.move_on_after(IDLE_S):
                await changed.wait()

    async def _is_right_lost(self) -> bool:
        """Silent jurors have until a redraw would be allowed, and slow ones until the claim is about to lapse. After an
        objection both verdicts pay, so nobody waits for the silent."""
        contract, waits = self.contract, self.office.config.waits
        if self.panel.out_of_reach(Kind.RIGHT):
            return True
        slot = await self.office.slot(contract.job)
        waited = contract.state is State.OBJECTED or slot >= contract.noted_slot + waits.redraw
        late = slot >= due(contract, waits) - waits.verdict // LAST_SHARE
        return late or (waited and self.panel.hopeless(self.now_ms()))

    def _signatures(self, signers: tuple[NodeId, ...]) -> Signatures:
        return tuple((juror, self.said[juror].message.signature) for juror in signers)

    def hear(self, opinion: Signed[Opinion]) -> None:
        """Also one that came by itself, or inside another message."""
        juror, said, before = opinion.sender, opinion.message, self.said.get(opinion.sender)
        if before is None or (not before.message.kind and before.message != said):
            self.said[juror] = opinion
            self.office.tell(self.contract.job, Kept("opinion", opinion.raw, juror))
            if said.kind:
                found = f"{Kind(said.kind).name}: {said.reason}" if said.reason else Kind(said.kind).name
                self.office.reached(self.contract.job, f"juror {base58(juror)[:8]}", found)
            else:
                self._trouble(juror, f"did not sign a verdict: {said.reason}")
        self._count(juror, Kind(said.kind) if said.kind else None)

    def _trouble(self, juror: NodeId, what: str) -> None:
        self.office.tell(self.contract.job, Troubled(clipped(f"juror {base58(juror)[:8]} {what}")))

    def _count(self, juror: NodeId, kind: Kind | None) -> None:
        self.panel.hear(juror, kind, self.now_ms())
        self.changed.set()
        self.changed = trio.Event()

    async def _summon(self, juror: NodeId) -> None:
        try:
            self.hear(await self._ask(juror))
        except CyxError as error:
            self._trouble(juror, f"gave no valid response: {error}")
            self._count(juror, None)

    async def _ask(self, juror: NodeId) -> Signed[Opinion]:
        wire = self.office.party.wire
        stream = await wire.transport.open_stream(juror, SUMMONS)
        try:
            await stream.send(wire.seal(Summons(job=self.contract.job, file=self.file)))
            while True:
                # whoever is silent for three times as long as it takes to be replaced is given up
                signed = await wire.receive(stream, Message, within_s=3 * JUROR_SILENT_S)
                match signed.message:
                    case Looking():
                        self.panel.seen(juror, self.now_ms())
                    case Opinion():
                        return sound(signed.raw, self.contract, self.office.network)
                    case _:
                        raise RemoteError("a juror's response is not a verdict", peer=juror)
        finally:
            await stream.reset()


def sound(raw: bytes, contract: Contract, network: tuple[bytes, bytes]) -> Signed[Opinion]:
    """An opinion out of its envelope. Raises RemoteError when it is not one of this draw, or not signed as the program
    wants it."""
    signed = open_opinion(raw, network[0])
    said, juror = signed.message, signed.sender
    if juror not in contract.jury or said.job != contract.job or said.draw != contract.draw:
        raise RemoteError("the verdict belongs to a different juror selection", peer=juror)
    if said.kind:
        kind = Kind(said.kind)
        if kind is Kind.OVERLOOKED and contract.state is not State.OBJECTED:
            raise RemoteError("an OVERLOOKED verdict is only valid after an objection", peer=juror)
        if (kind is Kind.RIGHT) != (said.unit == 0) or said.unit > contract.units + contract.fault:
            raise RemoteError(f"{kind.name} is not a valid verdict for unit {said.unit}", peer=juror)
        if not verify(juror, verdict_message(*network, contract, kind), said.signature):
            raise RemoteError("the juror's signature does not cover this claim", peer=juror)
    return signed


async def seat(office: Office, contract: Contract) -> None:
    """Have jurors drawn, by the slot that is noted or, when its hash is forgotten, by a later one. Never returns: the
    chain then shows another contract."""
    job = contract.job
    await office.until(job, contract.noted_slot + 1)
    while can_seat(contract, await office.slot(job)):
        if await office.send(job, Seat(job)):
            await trio.sleep_forever()
        await trio.sleep(CHAIN_AGAIN_S[0])
    await redraw(office, contract)


async def redraw(office: Office, contract: Contract, bench: Bench | None = None) -> None:
    """Have others drawn once these have had their time, and cannot decide any more. Never returns, as `seat`."""
    first = redraw_from(contract, office.config.waits)
    if first is not None:
        await office.until(contract.job, first)
        for pause_s in pauses((CHAIN_AGAIN_S[0], JUROR_AGAIN_S)):
            while bench is not None and not bench.panel.needs_redraw(bench.now_ms()):
                await bench.changed.wait()
            approved = bench is not None and await bench.majority() is not None
            if not approved and await _has_other_jurors(office, contract):
                await office.send(contract.job, Redraw(contract.job))
            await trio.sleep(pause_s)
    await trio.sleep_forever()


async def _has_other_jurors(office: Office, known: Contract) -> bool:
    """Whether another draw is allowed, and would find a jury without those who stayed away. If not, they may still come
    back, and the signatures of this draw are worth keeping."""
    contract = await office.read(known.job)
    if contract is None or not can_redraw(contract, office.config.waits, await office.slot(known.job)):
        return False
    await evict_absent(office, contract)
    roll = await office.ask(office.party.ledger.roll, contract.terms.pool, job=known.job)
    return bool(candidates(contract, roll, await office.slot(known.job)))
