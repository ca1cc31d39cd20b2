"""Finds the nodes to which a buyer has limited a job, and explains it if none of them is online."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import trio

from ...protocol.errors import LocalError
from ...protocol.limits.job import NAMED_NODES_GRACE_S, NAMED_NODES_WAIT_S, PRICE_POLL_S
from ...protocol.messages.presence import Capability
from ...protocol.units import NodeId, base58
from ..peers.service import PresenceService
from ..wire.supervision import plain_nursery

IDS_SHOWN_MAX = 3


async def find_named_nodes(presence: PresenceService, nodes: frozenset[NodeId]) -> None:
    """Look for those of `nodes` that are not known to be alive, since a survey returns only a sample of a network."""
    exchange = presence.exchange
    if nodes <= presence.alive().keys():
        return

    async def find(node: NodeId) -> None:
        while node not in presence.alive():
            await presence.wire.find(node)
            await exchange.ask(node)
            if node not in presence.alive():
                await trio.sleep(PRICE_POLL_S)
        timeout.deadline = min(timeout.deadline, trio.current_time() + NAMED_NODES_GRACE_S)

    with trio.move_on_after(NAMED_NODES_WAIT_S) as timeout:
        async with plain_nursery() as nursery:
            nursery.start_soon(exchange.survey)
            for node in sorted(nodes):
                nursery.start_soon(find, node)


def absence_text(nodes: Collection[NodeId]) -> str:
    """Say that these nodes were not found. A wrong id cannot be told from that of a node that left long ago."""
    ids = ", ".join(sorted(map(base58, nodes))[:IDS_SHOWN_MAX])
    if len(nodes) > IDS_SHOWN_MAX:
        ids += f" and {len(nodes) - IDS_SHOWN_MAX} more"
    return f"{ids} {'is' if len(nodes) == 1 else 'are'} unreachable, or unknown on this network"


def absence_error(nodes: frozenset[NodeId], alive: Mapping[NodeId, Capability]) -> LocalError | None:
    """Return the error for a job that names nodes of which none is a live provider, or else None."""
    online = nodes.intersection(alive)
    if not nodes or any(not alive[node].judge_only for node in online):
        return None
    if online:
        fix = "name another node, or start this one without --judge-only"
        return LocalError(f"{base58(min(online))} only verifies jobs", field="node", fix=fix)
    fix = "start the node, or copy the id of a live one from `cyxnode market nodes`"
    return LocalError(absence_text(nodes), field="node", fix=fix)
