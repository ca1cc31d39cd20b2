"""Surveys a network: reads its jurors and contracts from the chain, and checks which nodes answer."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.envelope.envelope import open_as
from ...protocol.errors import CyxError
from ...protocol.limits.presence import PEERS_ASKED_MAX
from ...protocol.messages.presence import Capability
from ...protocol.ports.ledger import Ledger
from ...protocol.units import JobId, NodeId
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.supervision import plain_nursery
from ..limits import MEMBERS_DIALLED_MAX, MEMBERS_MAX, SURVEY_TIMEOUT_S
from .roster import KnownMember, known_member


@dataclass(frozen=True, slots=True)
class PeerSurvey:
    """The outcome of asking a network's peers.

    `bootstrap_errors` has the cause for each bootstrap address that did not answer. If no peer has `answered`, a
    member's silence proves nothing.
    """

    answered: bool = False
    bootstrap_errors: Mapping[str, str] = field(default_factory=dict)
    bootstrap_versions: Mapping[str, int] = field(default_factory=dict)  # for those of another protocol version


async def read_jurors(ledger: Ledger, now_ms: int) -> dict[NodeId, int]:
    """Return the registered jurors, each with the time of its last registration, when it was certainly online."""
    config = await ledger.config()
    slot = await ledger.slot()
    jurors = dict[NodeId, int]()
    for pool in PROGRAM_POOLS:
        for registration in (await ledger.roll(pool)).places:
            if registration.until > slot:
                age_ms = max(0, slot - registration.until + config.waits.check_in) * ledger.slot_ms
                jurors[registration.key] = max(jurors.get(registration.key, 0), now_ms - age_ms)
    return jurors


async def read_contracts(ledger: Ledger, jobs: Sequence[JobId]) -> dict[JobId, Contract]:
    return {job: contract for job in jobs if (contract := await ledger.contract(job)) is not None}


async def survey_peers(
    presence: PresenceService,
    bootstrap: Sequence[str],
    known_members: Sequence[KnownMember],
    jurors: Collection[NodeId],
    slowness: float = 1.0,
) -> PeerSurvey:
    """Update `presence` by asking bootstrap nodes and members.

    Members are asked directly, since only they know whether they are busy right now. The stored addresses of
    `known_members` let the survey work while the bootstrap node is down. `slowness` multiplies the timeouts.
    """
    timeout_s = slowness * SURVEY_TIMEOUT_S
    exchange = presence.exchange
    wire = presence.wire
    contacted = {wire.me}
    responders = set[NodeId]()
    errors = dict[str, str]()
    versions = dict[str, int]()

    expected = list(dict.fromkeys([*jurors, *(NodeId(member.node) for member in known_members)]))[:MEMBERS_MAX]

    async def ask(node: NodeId) -> None:
        alive = presence.alive()
        missing = exchange.rotated([peer for peer in expected if peer not in alive])[:PEERS_ASKED_MAX]
        if await exchange.ask(node, within_s=timeout_s, wanted=tuple(missing)):
            responders.add(node)
            ask_the_rest()

    def ask_the_rest() -> None:
        for node in sorted({*exchange.candidates, *presence.alive()} - contacted, key=lambda peer: peer not in jurors):
            if len(contacted) <= MEMBERS_DIALLED_MAX:
                contacted.add(node)
                nursery.start_soon(ask, node)

    async def ask_bootstrap_node(address: str) -> None:
        errors[address] = f"no answer within {timeout_s:.0f} s"
        try:
            with trio.move_on_after(timeout_s):
                node = await wire.transport.connect(address)
                await ask(node)
                if node in responders:
                    del errors[address]
                elif version := exchange.other_versions().get(node):
                    versions[address] = version
        except CyxError as error:
            errors[address] = str(error)

    for member in known_members:
        if member.addresses and member.node not in presence.state.members:
            exchange.suggest(NodeId(member.node), member.addresses)
    with trio.move_on_after(2 * timeout_s):
        async with plain_nursery() as nursery:
            for address in bootstrap:
                nursery.start_soon(ask_bootstrap_node, address)
            ask_the_rest()
    return PeerSurvey(bool(responders), errors, versions)


async def find_providers(presence: PresenceService, jurors: Set[NodeId], wait_s: float) -> None:
    """Fill an observer's `presence` with the live providers, within `wait_s`.

    The list is complete once a survey has ended and has found all `jurors`. The survey also finds the providers that
    are no jurors, since it asks each node that an answer names. While a juror is missing or no node is known, the
    observer keeps looking as a node would. A second survey then asks those that came late.
    """
    slowness = max(1.0, wait_s / 3 / SURVEY_TIMEOUT_S)  # One peer may take a third of a long wait.

    def has_expected_nodes() -> bool:
        alive = presence.alive()
        return bool(alive) and jurors <= alive.keys()

    async with plain_nursery() as nursery:
        nursery.cancel_scope.deadline = trio.current_time() + wait_s
        await survey_peers(presence, presence.bootstrap, (), jurors, slowness)
        if not has_expected_nodes():
            await nursery.start(presence.run)
            while not has_expected_nodes():
                await presence.changed.wait()
            await survey_peers(presence, presence.bootstrap, (), jurors, slowness)
        nursery.cancel_scope.cancel()


def heard_members(presence: PresenceService, jurors: Collection[NodeId]) -> Iterator[KnownMember]:
    """Yield every node whose capability record `presence` holds, including the local node."""
    wire = presence.wire
    now_ms = wire.clock.unix_ms()
    monotonic_ms = wire.clock.monotonic_ms()
    for node, member in presence.state.members.items():
        if member.capability is not None:
            seen_ms = now_ms - (monotonic_ms - member.seen_at_ms)
            yield known_member(node, member.capability, seen_ms, staked=node in jurors)
    if own_record := presence.fresh_record():
        yield known_member(wire.me, open_as(own_record, wire.genesis, Capability).message, now_ms, staked=True)
