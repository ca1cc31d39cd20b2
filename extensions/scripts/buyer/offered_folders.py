"""Lists the folders that the members' nodes lend to this home."""

from __future__ import annotations

from dataclasses import dataclass

from ....client.requester.client import Client, in_session
from ....client.requester.queue import NetworkQueue
from ....client.requester.session import JobSession
from ....protocol.units import NodeId, parse_id
from ....scheduler.wire.wire import Wire
from .lenders import ask_for_folders


@dataclass(frozen=True, slots=True, order=True)
class OfferedFolder:
    """A folder that a node lends to your scripts."""

    name: str
    """What `--lent` and `lent=` take."""
    member: str
    """The owner's name on the member list."""
    node_name: str
    """The name that the node gives itself."""
    node: str
    """The node's id."""


def lent_folders(client: Client | None = None) -> tuple[OfferedFolder, ...]:
    """Return the folders that the nodes which are online lend to your scripts, as `cyxnode folder ls` lists them.

    `client` is the `Client` whose home asks, by default a new one.
    """

    async def ask(session: JobSession) -> tuple[OfferedFolder, ...]:
        return (await offers_of(session.service.party.wire, await session.queue()))[0]

    return in_session(client or Client(), ask)


async def offers_of(wire: Wire, network: NetworkQueue) -> tuple[tuple[OfferedFolder, ...], tuple[str, ...]]:
    """Ask the providers of a survey, and return their folders and the ids of those that do not answer."""
    providers = {NodeId(parse_id(provider.node, field="node")): provider for provider in network.providers}
    names = await ask_for_folders(wire, (node for node, provider in providers.items() if provider.state != "offline"))
    folders = [
        OfferedFolder(name, provider.member, provider.name, provider.node)
        for node, provider in providers.items()
        for name in names.get(node, ())
    ]
    return tuple(sorted(folders)), tuple(provider.node for node, provider in providers.items() if node not in names)
