"""Asks nodes which folders they lend to this home, and limits a job to the nodes that lend all of its own.

An announce reaches every member, so it names no folder. The buyer asks each node directly, and ignores the bids of the
others. The journal keeps each answer, so that a job can wait for a lender that is switched off.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

import trio

from ....common.text import plain
from ....protocol.contract.statements import FLOAT32
from ....protocol.errors import LocalError, RemoteError, TransientError
from ....protocol.limits.job import QUEUE_ASKED_S
from ....protocol.messages.lending import LentFolders, LentFoldersRequest
from ....protocol.order import ScriptOrder
from ....protocol.ports.members import Members
from ....protocol.units import NodeId, base58
from ....scheduler.buyer.named_nodes import find_named_nodes
from ....scheduler.buyer.providers import Providers
from ....scheduler.buyer.request import JobRequest
from ....scheduler.wire.protocols import LENT_FOLDERS
from ....scheduler.wire.wire import Wire

PREFIX = b"lent-folders/"
OFFERS_SHOWN_MAX = 8
Offers = Mapping[NodeId, tuple[str, ...]]


async def ask_for_folders(wire: Wire, nodes: Iterable[NodeId]) -> dict[NodeId, tuple[str, ...]]:
    """Return the names that each node lends to this home. A node that does not answer is left out."""
    request = LentFoldersRequest(wire.members.own_voucher)
    offers = dict[NodeId, tuple[str, ...]]()

    async def ask(node: NodeId) -> None:
        with suppress(RemoteError, TransientError):
            answer = await wire.ask(node, LENT_FOLDERS, request, LentFolders, within_s=QUEUE_ASKED_S)
            offers[node] = answer.message.names

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(ask, node)
    return offers


async def limited_to_lenders(request: JobRequest, providers: Providers) -> JobRequest:
    """Exclude each node that lacks one of a job's lent folders. Raises LocalError if none is left.

    `Sellers.only` would mean that the user has named these nodes, and so trusts them with the job's secrets.
    """
    assert isinstance(request.order, ScriptOrder)
    if not (names := request.order.lent_names):
        return request
    party = providers.party
    presence = providers.presence
    members = party.wire.members
    sellers = request.terms.sellers

    def lenders(offers: Offers) -> set[NodeId]:
        return {node for node, offered in offers.items() if sellers.admit(node) and set(offered).issuperset(names)}

    if not presence.exchange.is_fresh(FLOAT32):
        await presence.exchange.survey(FLOAT32)
    answers = await ask_for_folders(party.wire, presence.alive())
    silent_nodes = set[NodeId]()
    if not lenders(answers):
        registered_nodes = {entry.key for entry in (await party.ledger.roll(FLOAT32)).places}
        await find_named_nodes(presence, frozenset(registered_nodes))
        answers |= await ask_for_folders(party.wire, presence.alive().keys() - answers.keys())
        silent_nodes = set(filter(members.admits, registered_nodes)) - answers.keys()
    for node, offered in answers.items():
        party.journal.note(PREFIX + node, " ".join(offered).encode())
    stored = {NodeId(key[len(PREFIX) :]): tuple(value.decode().split()) for key, value in party.journal.items(PREFIX)}
    offers = {node: offered for node, offered in (stored | answers).items() if members.admits(node)}
    if not lenders(offers):
        raise _no_lender(names, offers, silent_nodes, members, is_limited=bool(sellers.only))
    other_nodes = set(presence.alive()).union(*map(members.keys_of, members.names())) - lenders(offers)
    return request.with_terms(sellers=replace(sellers, but=sellers.but | other_nodes))


def _no_lender(
    names: tuple[str, ...], offers: Offers, silent_nodes: set[NodeId], members: Members, *, is_limited: bool
) -> LocalError:
    def label(node: NodeId) -> str:
        return f"{members.home_of(node) or 'node'} ({base58(node)[:8]})"

    offered = sorted(f"{name} at {label(node)}" for node, node_names in offers.items() for name in node_names)
    more = f" and {len(offered) - OFFERS_SHOWN_MAX} more" if len(offered) > OFFERS_SHOWN_MAX else ""
    problem = f"{'no node that the job may run on' if is_limited else 'no node'} lends you {' and '.join(names)}"
    problem += f"; on offer: {', '.join(offered[:OFFERS_SHOWN_MAX])}{more}" if offered else "; nothing is on offer"
    if silent_nodes:
        problem += f"; no answer from {', '.join(sorted(map(label, silent_nodes))[:OFFERS_SHOWN_MAX])}"
    fix = "take a name from `cyxnode folder ls`, or ask an owner to allow your scripts and to lend you the folder"
    return LocalError(plain(problem), field="lent", fix=fix)
