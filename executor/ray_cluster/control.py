"""Messages between the node and its driver process: one MessagePack datagram each, on a Unix socket."""

from __future__ import annotations

import msgspec

from .reservation import ClusterMachine, RayResources


class StartAgent(msgspec.Struct, frozen=True, tag=True):
    """Reserve resources, and run Python with these arguments on a machine. A socket comes with it, which is connected
    to the agent. Closing that socket ends the agent and frees the resources."""

    machine: str
    resources: RayResources
    arguments: tuple[str, ...]


class OpenAgentStream(msgspec.Struct, frozen=True, tag=True):
    """Connect one more socket, which comes with it, to a machine's agent."""

    machine: str


class MachineList(msgspec.Struct, frozen=True, tag=True):
    """The live machines. It is sent whenever the Ray head has answered, so it is the head's heartbeat too."""

    machines: tuple[ClusterMachine, ...]


class AgentFailed(msgspec.Struct, frozen=True, tag=True):
    machine: str
    reason: str


class ConnectFailed(msgspec.Struct, frozen=True, tag=True):
    """The driver's last message."""

    reason: str


DriverCommand = StartAgent | OpenAgentStream
DriverEvent = MachineList | AgentFailed | ConnectFailed
