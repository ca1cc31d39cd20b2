"""What the operator needs to know about a network that has just started."""

from __future__ import annotations

from dataclasses import dataclass
from urllib.parse import urlsplit

from ...client.network.invite import Invite
from ...ledger.client.endpoint import origin, secrets_in
from ...p2p.upnp import PortForwarding
from ...protocol.hosts import is_loopback
from .addresses import Address, reach_warnings
from .state import NetworkFolder, NetworkState


@dataclass(frozen=True, slots=True)
class StartReport:
    """Describes a network that has just started. `warnings` holds those that arose during startup."""

    folder: NetworkFolder
    state: NetworkState
    invite: Invite
    addresses: list[Address]
    warnings: list[str]
    has_joined: bool
    metrics_url: str
    forwarding: PortForwarding

    def all_warnings(self) -> list[str]:
        """Return the warnings about the addresses and the RPC URL, followed by those of the startup."""
        return [*reach_warnings(self.state, self.addresses), *self._rpc_warnings(), *self.warnings]

    def _rpc_warnings(self) -> list[str]:
        state = self.state
        url = self.invite.rpc
        warnings = []
        is_remote = any(not is_loopback(address.host) for address in self.addresses)
        fix = "(fix: give members another endpoint with --invite-rpc URL)"
        if state.cluster_rpc and not state.invite_rpc and secrets_in(url):
            warnings.append(f"the invite holds your RPC URL, including its API key {fix}")
        if state.cluster_rpc and is_loopback(urlsplit(url).hostname or "") and is_remote:
            warnings.append(f"the invite's RPC URL {origin(url)} works only on this machine {fix}")
        if not (state.cluster_rpc or state.invite_rpc or state.certificate) and is_remote:
            fix = "(fix: upgrade all members, then run again with --tls)"
            warnings.append(f"the chain's RPC is plain HTTP, which anyone on the path can read and forge {fix}")
        return warnings
