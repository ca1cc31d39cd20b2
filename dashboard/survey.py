"""One look at a network: what its chain says of jurors and contracts, and which of its nodes answer."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import trio

from ..protocol.contract.accounts import Contract
from ..protocol.contract.pools import PROGRAM_POOLS
from ..protocol.envelope.envelope import open_as
from ..protocol.errors import CyxError
from ..protocol.limits.presence import PEERS_ASKED_MAX
from ..protocol.messages.presence import Capability
from ..protocol.ports.ledger import Ledger
from ..protocol.units import JobId, NodeId
from ..scheduler.peers.service import PresenceService
from ..scheduler.wire.supervision import plain_nursery
from .limits import MEMBERS_DIALLED_MAX, MEMBERS_MAX, SURVEY_TIMEOUT_S
from .roster import KnownMember, known_member


@dataclass(frozen=True, slots=True)
class PeerSurvey:
    """`bootstrap_errors` has the cause for each address that did not answer. If nobody has `answered`, the silence of
    a member says nothing about it."""

    answered: bool = False
    bootstrap_errors: Mapping[str, str] = field(default_factory=dict)


async def read_jurors(ledger: Ledger, now_ms: int) -> dict[NodeId, int]:
    """The registered jurors, each with the time of its last registration, when it was certainly online."""
    config = await ledger.config()
    slot = await ledger.slot()
    jurors = dict[NodeId, int]()
    for pool in PROGRAM_POOLS:
        for place in (await ledger.roll(pool)).places:
            if place.until > slot:
                age_ms = max(0, slot - place.until + config.waits.check_in) * ledger.slot_ms
                jurors[place.key] = max(jurors.get(place.key, 0), now_ms - age_ms)
    return jurors


async def read_contracts(ledger: Ledger, jobs: Sequence[JobId]) -> dict[JobId, Contract]:
    return {job: contract for job in jobs if (contract := await ledger.contract(job)) is not None}


async def survey_peers(
    presence: PresenceService, bootstrap: Sequence[str], known: Sequence[KnownMember], jurors: Collection[NodeId]
) -> PeerSurvey:
    """Bring `presence` up to date. Members are asked directly, since only they know whether they are busy right now.
    The addresses of `known` members find them while the bootstrap node is down."""
    exchange = presence.exchange
    wire = presence.wire
    asked = {wire.me}
    answered = set[NodeId]()
    errors = dict[str, str]()

    expected = list(dict.fromkeys([*jurors, *(NodeId(one.node) for one in known)]))[:MEMBERS_MAX]

    async def ask(node: NodeId) -> None:
        alive = presence.alive()
        wanted = exchange.rotated([one for one in expected if one not in alive])[:PEERS_ASKED_MAX]
        if await exchange.ask(node, within_s=SURVEY_TIMEOUT_S, wanted=tuple(wanted)):
            answered.add(node)
            ask_the_rest()

    def ask_the_rest() -> None:
        for node in sorted({*exchange.candidates, *presence.alive()} - asked, key=lambda one: one not in jurors):
            if len(asked) <= MEMBERS_DIALLED_MAX:
                asked.add(node)
                nursery.start_soon(ask, node)

    async def ask_bootstrap_node(address: str) -> None:
        errors[address] = f"no answer within {SURVEY_TIMEOUT_S:.0f} s"
        try:
            with trio.move_on_after(SURVEY_TIMEOUT_S):
                await ask(node := await wire.transport.connect(address))
                if node in answered:
                    del errors[address]
        except CyxError as error:
            errors[address] = str(error)

    for one in known:
        if one.addresses and one.node not in presence.state.members:
            exchange.suggest(NodeId(one.node), one.addresses)
    with trio.move_on_after(2 * SURVEY_TIMEOUT_S):
        async with plain_nursery() as nursery:
            for address in bootstrap:
                nursery.start_soon(ask_bootstrap_node, address)
            ask_the_rest()
    return PeerSurvey(bool(answered), errors)


def heard_members(presence: PresenceService, jurors: Collection[NodeId]) -> Iterator[KnownMember]:
    """Every node whose record `presence` holds, and its own node if it has one."""
    wire = presence.wire
    now_ms = wire.clock.unix_ms()
    monotonic_ms = wire.clock.monotonic_ms()
    for node, member in presence.state.members.items():
        if member.capability is not None:
            seen_ms = now_ms - (monotonic_ms - member.seen_at_ms)
            yield known_member(node, member.capability, seen_ms, staked=node in jurors)
    if own := presence.fresh_record():
        yield known_member(wire.me, open_as(own, wire.genesis, Capability).message, now_ms, staked=True)
