"""Keeps a node reachable, with periodic dial-back checks and relay reservations.

This module does the I/O, and `reachability.py` makes the decisions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from random import SystemRandom

import structlog
import trio
from libp2p.network.swarm import Swarm

from ...common.ticks import next_tick
from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import CyxError
from ...protocol.limits.shared import ADDRESS_MAX_CHARS, PEERS_KNOWN_MAX
from ...protocol.units import NodeId, base58
from ..addresses import PeerAddress, parse_address
from ..host.host import node_of
from ..host.links import has_direct, links, remote_of
from ..limits.reach import (
    REACH_ANSWERS_WANTED,
    REACH_ASKED_MAX,
    REACH_CHECK_S,
    REACH_REFUSED_S,
    REACH_SOON_S,
    RELAY_RENEW_SHARE,
    RELAY_RESERVATION_S,
    RELAY_RETRY_S,
    RELAYS_TRIED_MAX,
    RELAYS_WANTED,
)
from ..relay.circuits import Circuits
from ..relay.wire import HOP
from .dial_back import DIAL_BACK, SendRequest, request_dial_back
from .dialling import Dialler
from .figures import ReachReport
from .reachability import Reachability, ReachAnswer, ReachVerdict, is_public, is_public_ipv4, with_answers
from .upgrade import OwnAddresses

_log = structlog.get_logger()
_RANDOM = SystemRandom()
_CONNECTED_POLL_S = 0.5
_TICK_S = 1.0
_parse_own_address = lru_cache(parse_address)  # The same few addresses are polled, and parsing a peer id is slow.


class Reach:
    """Checks one transport's reachability, and reserves relays while it is unreachable.

    `direct_addresses` returns the transport's own addresses, and `supports_protocol` whether a connected peer
    advertises a protocol. With `is_relay`, this is a well-known node that always serves dial-backs.
    """

    def __init__(
        self,
        dialler: Dialler,
        circuits: Circuits,
        network: Swarm,
        request: SendRequest,
        direct_addresses: Callable[[], tuple[str, ...]],
        supports_protocol: Callable[[NodeId, str], bool],
        *,
        is_relay: bool,
        jitter: Callable[[], float] = _RANDOM.random,
    ) -> None:
        self._dialler = dialler
        self._circuits = circuits
        self._network = network
        self._request = request
        self._direct_addresses = direct_addresses
        self._supports_protocol = supports_protocol
        self._is_relay = is_relay
        self._jitter = jitter
        self._state = Reachability()
        self._refused_until_s = BoundedDict[NodeId, float](PEERS_KNOWN_MAX)
        self._relays: dict[NodeId, PeerAddress] = {}
        self._tried_at_s = BoundedDict[NodeId, float](PEERS_KNOWN_MAX)
        self._last_report = ReachReport()
        self.changed = trio.Event()
        """Set, and replaced by a new one, when `report` has changed."""

    def serves_dial_backs(self) -> bool:
        """Return whether this node serves dial-back requests."""
        return self._is_relay or self._state.leaning() is ReachVerdict.REACHABLE

    @property
    def report(self) -> ReachReport:
        """The current reachability status."""
        state = self._state
        relays = tuple(sorted(node for node in self._relays if self._has_reservation(node)))
        mapping = state.mapping(frozenset(address.host for address in self._own_addresses()))
        return ReachReport(state.verdict, state.leaning(), mapping, relays, state.seen_as())

    @property
    def lacks_relay(self) -> bool:
        return not self._is_relay and not self.report.relays and self._needs_relays()

    def circuit_addresses(self) -> tuple[str, ...]:
        """Return this node's addresses through its relays."""
        own_id = self._dialler.me
        addresses = [
            str(address.through(own_id)) for node, address in self._relays.items() if self._has_reservation(node)
        ]
        return tuple(text for text in addresses if len(text) <= ADDRESS_MAX_CHARS)

    def is_own_relay(self, node: NodeId) -> bool:
        """Return whether `node` is one of our relays, whose connection must stay open."""
        return node in self._relays and self._has_reservation(node)

    def own_endpoints(self) -> OwnAddresses:
        """Return the endpoints at which a relayed peer can try to connect directly."""
        state = self._state
        addresses = self._own_addresses()
        open_endpoints: list[tuple[str, int]] = []
        if state.leaning() is ReachVerdict.REACHABLE:
            open_endpoints = [(host, entry.port) for host in state.seen_as() for entry in addresses]
        open_endpoints += [(entry.host, entry.port) for entry in addresses if is_public(entry.host)]
        nat_endpoints = [(entry.host, entry.port) for entry in state.counted() if entry.same_source]
        has_observation = state.leaning() is not ReachVerdict.UNKNOWN
        return OwnAddresses(
            tuple(dict.fromkeys(open_endpoints)),
            tuple(dict.fromkeys(nat_endpoints)),
            self._dialler.source_port,
            has_observation,
        )

    async def run(self) -> None:
        """Check, reserve and renew until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_checking)
            nursery.start_soon(self._keep_relays)

    # checking -------------------------------------------------------------------------------------------------------

    async def _keep_checking(self) -> None:
        while True:
            while not self._dial_back_candidates():  # noqa: ASYNC110 -- the library has no event for it
                await trio.sleep(_CONNECTED_POLL_S)
            previous_leaning = self._state.leaning()
            conditions = self._dial_back_conditions()
            await self._check()
            pause_s = REACH_CHECK_S if self._state.settled() else REACH_SOON_S
            await trio.sleep(pause_s * (0.9 + 0.2 * self._jitter()))
            is_only_witness = self._state.verdict is ReachVerdict.UNKNOWN and len(self._state.answers) == 1
            if is_only_witness and self._state.leaning() is previous_leaning:  # Asking it again cannot give a verdict.
                with trio.move_on_after(REACH_CHECK_S - REACH_SOON_S):
                    while self._dial_back_conditions() == conditions:  # noqa: ASYNC110 -- no event for it
                        await trio.sleep(REACH_SOON_S)

    def _dial_back_conditions(self) -> object:
        """Return a value that changes with our addresses, and with the connections to peers that could dial back."""
        connections = {node: list(links(self._network, node)) for node in self._dial_back_candidates()}
        return self._direct_addresses(), connections

    def _dial_back_candidates(self) -> list[NodeId]:
        """Return the peers that may be asked for a dial-back: configured ones first, and otherwise in random order."""
        now_s = trio.current_time()
        peers = [node for peer in list(self._network.connections) if (node := node_of(peer)) is not None]
        candidates = [
            node
            for node in peers
            if now_s >= self._refused_until_s.get(node, 0.0)
            and has_direct(self._network, node)
            and (node in self._dialler.named or self._supports_protocol(node, DIAL_BACK))
        ]
        return sorted(candidates, key=lambda node: (node not in self._dialler.named, self._jitter()))

    async def _check(self) -> None:
        """Run one round of dial-backs. If too few connected peers answer, also dial configured ones."""
        answers: list[ReachAnswer] = []

        async def ask(node: NodeId, address: PeerAddress | None = None) -> None:
            if (answer := await self._request_dial_back(node, address)) is not None:
                answers.append(answer)

        candidates = self._dial_back_candidates()
        now_s = trio.current_time()
        async with trio.open_nursery() as nursery:
            for node in candidates[:REACH_ASKED_MAX]:
                nursery.start_soon(ask, node)
        fallback_peers = [node for node in self._dialler.named if node not in candidates]
        fallback_peers = [node for node in fallback_peers if now_s >= self._refused_until_s.get(node, 0.0)]
        async with trio.open_nursery() as nursery:
            for node in fallback_peers[: max(0, REACH_ANSWERS_WANTED - len(answers))]:
                nursery.start_soon(ask, node, self._dialler.named[node])
        self._state = with_answers(self._state, answers, trio.current_time())
        self._publish_report()

    async def _request_dial_back(self, node: NodeId, address: PeerAddress | None = None) -> ReachAnswer | None:
        """Request a dial-back, after dialling `address` if it is given. Returns None if the request fails."""
        ports = tuple(dict.fromkeys(own_address.port for own_address in self._own_addresses()))
        try:
            if address is not None:
                await self._dialler.connect(address, named=True)
            result = await request_dial_back(self._request, node, ports)
        except CyxError as error:
            _log.debug("not_called_back", peer=base58(node), cause=str(error))
            self._refused_until_s[node] = trio.current_time() + REACH_REFUSED_S
            return None
        same_source = node in self._dialler.from_source
        return ReachAnswer(node, result.host, result.port, bool(result.reached), trio.current_time(), same_source)

    def _publish_report(self) -> None:
        report = self.report
        if report != self._last_report:
            self._last_report = report
            _log.info(
                "reachability",
                verdict=report.verdict.value,
                leaning=report.leaning.value,
                mapping=report.mapping.value,
                relays=len(report.relays),
                seen_as=report.seen_as,
            )
            self.changed.set()
            self.changed = trio.Event()

    def _own_addresses(self) -> list[PeerAddress]:
        return [_parse_own_address(text) for text in self._direct_addresses()]

    # relays ---------------------------------------------------------------------------------------------------------

    def _has_reservation(self, node: NodeId) -> bool:
        return self._circuits.holds(node) and has_direct(self._network, node)

    async def _keep_relays(self) -> None:
        while True:
            if not self._is_relay and self._needs_relays():
                await self._reserve()
            elif self._relays and self._state.verdict is ReachVerdict.REACHABLE:
                for node in list(self._relays):
                    self._release(node)
                self._publish_report()
            await next_tick(_TICK_S)

    def _needs_relays(self) -> bool:
        """Return whether this node is, or probably is, unreachable from the internet.

        A blocked dial-back fails only at its timeout, so a node without a public address does not wait for that.
        Success over IPv6 says nothing about IPv4.
        """
        if any(map(self._dialler.joins_networks, self._dialler.named)):
            return True  # being dialled back in one of its networks says nothing about the others
        # One peer's result is enough, since an unnecessary reservation costs little.
        leaning = self._state.leaning()
        is_proven = leaning is ReachVerdict.REACHABLE and not all(":" in host for host in self._state.seen_as())
        return leaning is ReachVerdict.UNREACHABLE or (not is_proven and self._is_behind_nat())

    def _is_behind_nat(self) -> bool:
        """Return whether this node has no public IPv4 address, but is connected to a public node."""
        nodes = filter(None, map(node_of, list(self._network.connections)))
        connections = (link for node in nodes for link in links(self._network, node))
        remotes = (remote_of(link) for link in connections)
        has_public_peer = any(remote is not None and is_public(remote[0]) for remote in remotes)
        return has_public_peer and not any(is_public_ipv4(address.host) for address in self._own_addresses())

    async def _reserve(self) -> None:
        """Renew the reservations that are due, and add relays while there are too few."""
        now_s = trio.current_time()
        for node in list(self._relays):
            is_due = now_s - self._tried_at_s.get(node, 0.0) > RELAY_RENEW_SHARE * RELAY_RESERVATION_S
            if not self._has_reservation(node) or is_due:
                address = self._relays[node]
                if not await self._try_reserve(node, address):
                    self._release(node)
                    self._publish_report()
        for node, address in self._candidates():
            if len(self._relays) >= RELAYS_WANTED:
                break
            if trio.current_time() - self._tried_at_s.get(node, float("-inf")) >= RELAY_RETRY_S:
                await self._try_reserve(node, address)

    def _candidates(self) -> list[tuple[NodeId, PeerAddress]]:
        """Return the relays to try: configured nodes, and connected nodes that advertise relaying."""
        relays = {
            node: address
            for node, address in self._dialler.named.items()
            # A configured node whose protocols are known may be a provider, which does not relay.
            if address.relay is None
            and (self._supports_protocol(node, HOP) or not self._supports_protocol(node, DIAL_BACK))
        }
        for peer in list(self._network.connections):
            node = node_of(peer)
            if (
                node is not None
                and node not in relays
                and has_direct(self._network, node)
                and self._supports_protocol(node, HOP)
            ):
                direct = [address for address in self._dialler.book.of(node) if address.relay is None]
                if direct:
                    relays[node] = direct[0]
        candidates = [
            (node, address) for node, address in relays.items() if node not in self._relays and node != self._dialler.me
        ]
        # Relays that are gone or full must not keep the others from being tried.
        candidates.sort(
            key=lambda relay: (self._tried_at_s.get(relay[0], 0.0), not has_direct(self._network, relay[0]))
        )
        return candidates[:RELAYS_TRIED_MAX]

    async def _try_reserve(self, node: NodeId, address: PeerAddress) -> bool:
        self._tried_at_s[node] = trio.current_time()
        try:
            if not has_direct(self._network, node):
                self._circuits.drop(node)
                await self._dialler.connect(address, named=node in self._dialler.named)
            await self._circuits.reserve(node)
        except CyxError as error:
            _log.info("relay_not_reserved", peer=base58(node), cause=str(error))
            return False
        if node not in self._relays:
            self._relays[node] = address
            self._publish_report()
        return True

    def _release(self, node: NodeId) -> None:
        del self._relays[node]
        self._circuits.drop(node)
