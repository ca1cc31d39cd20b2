"""Messages between the node and its driver process: one MessagePack datagram each, on a Unix socket."""

from __future__ import annotations

import msgspec

from .reservation import ClusterMachine, RayResources


class StartAgent(msgspec.Struct, frozen=True, tag=True):
    """Asks the driver to reserve resources on a machine and run Python there with these arguments.

    The socket attached to the message is connected to the agent. Closing it ends the agent and frees the resources.
    """

    machine: str
    resources: RayResources
    arguments: tuple[str, ...]


class OpenAgentStream(msgspec.Struct, frozen=True, tag=True):
    """Asks the driver to connect the attached socket to a machine's agent."""

    machine: str


class MachineList(msgspec.Struct, frozen=True, tag=True):
    """The live machines. It is sent whenever the Ray head has answered, so it is the head's heartbeat too."""

    machines: tuple[ClusterMachine, ...]


class AgentFailed(msgspec.Struct, frozen=True, tag=True):
    machine: str
    reason: str


class ConnectFailed(msgspec.Struct, frozen=True, tag=True):
    """The driver's last message, which says why it is exiting."""

    reason: str


DriverCommand = StartAgent | OpenAgentStream
DriverEvent = MachineList | AgentFailed | ConnectFailed
