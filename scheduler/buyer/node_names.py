"""Turns the names and id prefixes that a buyer gives with `--node` into keys.

A member's name is signed by the founder, and an id cannot be chosen. A node's own name proves nothing, so it counts
only within a member, or where no other provider can have been meant.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, replace

from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import LocalError
from ...protocol.limits.job import ID_PREFIX_MIN_CHARS, NAMED_NODES_SOUGHT_MAX
from ...protocol.ports.machine import Journal
from ...protocol.ports.members import Members
from ...protocol.units import NodeId, base58
from ..peers.service import PresenceService
from ..wire.party import Party
from .auction.sellers import Sellers
from .named_nodes import IDS_SHOWN_MAX, find_named_nodes

PINNED = b"node-name/"  # The journal keeps the key for which a node's own name stood when it was first used.


@dataclass(frozen=True, slots=True)
class NodeDirectory:
    """What a buyer knows about who is who."""

    members: Members
    live_names: Mapping[NodeId, str]  # The name that each live node gives itself.
    registered: Set[NodeId]  # The keys in the juror registry, which keeps those of offline providers for days.
    journal: Journal

    def resolve(self, text: str) -> frozenset[NodeId]:
        """Return the providers that `text` stands for. Raises LocalError if there is none, or if that is in doubt."""
        meanings = self._signed_meanings(text)
        if len(set(meanings)) > 1:
            raise self._doubt(text, "has several meanings", frozenset().union(*meanings))
        if not meanings:
            return frozenset({self._by_own_name(text)})
        if not meanings[0]:
            fix = "start it with `cyxnode up`, or see who is online with `cyxnode network status`"
            raise LocalError(f"{text!r} has no provider online", field="node", fix=fix)
        return meanings[0]

    def _signed_meanings(self, text: str) -> list[frozenset[NodeId]]:
        """Return the keys for each reading of `text` as MEMBER, as MEMBER/NODE, or as the prefix of an id."""
        providers = {*self.registered, *self.live_names}
        known_keys = set(providers)
        meanings = []
        for member in self.members.names():
            keys = self.members.keys_of(member)
            known_keys |= keys
            if member.casefold() == text.casefold():
                meanings.append(keys & providers)
            elif text[: len(member) + 1].casefold() == f"{member}/".casefold():
                meanings.append(keys & self._nodes_called(text[len(member) + 1 :]))
        matches = [frozenset({key}) for key in sorted(known_keys) if base58(key).startswith(text)]
        if len(text) >= ID_PREFIX_MIN_CHARS:
            return meanings + matches
        if matches and not meanings:
            raise self._doubt(text, "is too short for an id", frozenset().union(*matches))
        return meanings

    def _nodes_called(self, text: str) -> frozenset[NodeId]:
        return frozenset(node for node, name in self.live_names.items() if name.casefold() == text.casefold())

    def _by_own_name(self, text: str) -> NodeId:
        nodes = self._nodes_called(text)
        if not nodes:
            fix = "see the names and ids in `cyxnode network status` or `cyxnode market nodes`"
            raise LocalError(f"{text!r} is no member, no live node and no known id", field="node", fix=fix)
        if len(nodes) > 1:
            raise self._doubt(text, f"is the name of {len(nodes)} nodes", nodes)
        (node,) = nodes
        pin_key = PINNED + text.casefold().encode()
        pinned_node = self.journal.get(pin_key)
        if pinned_node and pinned_node != node:
            raise self._doubt(text, f"was the name of another node, {base58(pinned_node)[:8]}", nodes)
        if not pinned_node and self.registered - self.live_names.keys():
            raise self._doubt(text, "is a name that any node can take, and some providers are offline", nodes)
        self.journal.note(pin_key, node)
        return node

    def _doubt(self, text: str, cause: str, candidates: frozenset[NodeId]) -> LocalError:
        labels = []
        for node in sorted(candidates)[:IDS_SHOWN_MAX]:
            member = self.members.home_of(node)
            labels.append(base58(node) + (f" of member {member!r}" if member else ""))
        forms = "MEMBER, MEMBER/NODE or an id" if self.members.names() else "an id"
        return LocalError(f"{text!r} {cause}", field="node", fix=f"give {forms}; it matches {', '.join(labels)}")


async def resolve_names(party: Party, presence: PresenceService, sellers: Sellers) -> Sellers:
    """Return `sellers` with keys in place of its names. Raises LocalError for a name that is unknown or in doubt."""
    if not sellers.names:
        return sellers
    registered = frozenset(entry.key for entry in (await party.ledger.roll(FLOAT32)).places)
    await presence.exchange.survey()
    if len(registered) <= NAMED_NODES_SOUGHT_MAX:
        await find_named_nodes(presence, registered)
    live_names = {node: offer.display_name for node, offer in presence.alive().items()}
    directory = NodeDirectory(party.wire.members, live_names, registered, party.journal)
    only = sellers.only.union(*map(directory.resolve, sellers.names))
    return replace(sellers, only=only, names=(), permitted=frozenset()).restricted_to(sellers.permitted)
