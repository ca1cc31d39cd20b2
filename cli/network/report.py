"""Prints the startup report of `cyxnode network create` and `cyxnode network run`."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from urllib.parse import urlsplit

import click

from ...client.network.invite import Invite
from ...common import wsl
from ...ledger.client.endpoint import origin, secrets_in
from ...p2p.upnp import PortForwarding
from ...protocol.callers import is_loopback
from ..options.serving import print_ready
from .addresses import Address, reach_warnings
from .deploying import warn
from .joining import invite_json
from .state import NetworkFolder, NetworkState


@dataclass(frozen=True, slots=True)
class StartReport:
    """Describes a network that has just started.

    `warnings` holds those that arose during startup. Warnings about its addresses and RPC URL are added when the report
    is printed.
    """

    folder: NetworkFolder
    state: NetworkState
    invite: Invite
    addresses: list[Address]
    warnings: list[str]
    has_joined: bool
    metrics_url: str
    forwarding: PortForwarding

    def show(self, *, as_json: bool, service: str = "") -> None:
        """Print the warnings and the report. `service` names the systemd unit, if the network runs as one."""
        for warning in (*reach_warnings(self.state, self.addresses), *self._rpc_warnings(), *self.warnings):
            warn(warning)
        if wsl.is_wsl2():
            click.echo(wsl.settings_text(self.state.ports), err=True)
        fields = invite_json(self.invite) | {"upnp": str(self.forwarding)} | ({"service": service} if service else {})
        path = str(self.folder.invite_path(self.state))
        print_ready(
            as_json, self._text(service), invite=path, ports=self.state.ports, metrics=self.metrics_url, **fields
        )

    def _rpc_warnings(self) -> list[str]:
        state = self.state
        url = self.invite.rpc
        warnings = []
        is_remote = any(not is_loopback(address.host) for address in self.addresses)
        fix = "(fix: give members another endpoint with --invite-rpc URL)"
        if state.cluster_rpc and secrets_in(url):
            warnings.append(f"the invite holds your RPC URL, including its API key {fix}")
        if state.cluster_rpc and is_loopback(urlsplit(url).hostname or "") and is_remote:
            warnings.append(f"the invite's RPC URL {origin(url)} works only on this machine {fix}")
        if not (state.cluster_rpc or state.invite_rpc or state.certificate) and is_remote:
            fix = "(fix: upgrade all members, then run again with --tls)"
            warnings.append(f"the chain's RPC is plain HTTP, which anyone on the path can read and forge {fix}")
        return warnings

    def _text(self, service: str) -> str:
        state = self.state
        invite = self.invite
        ports = self.state.ports
        path = self.folder.invite_path(state)
        limits = state.limits
        file = shlex.quote(path.name)
        faucet = str(limits) if invite.faucet else "none; fund each member with `cyxnode network grant ADDRESS`"
        is_reachable = any(address.kind not in ("lost", "this PC only") for address in self.addresses)
        status = "is running" if is_reachable else "has started, but members may be unable to reach it"
        control = (
            f"`journalctl --user -u {service} -f` shows its log, and `cyxnode network stop` stops it"
            if service
            else "Ctrl-C stops it, and `cyxnode network run` starts it again"
        )
        addresses = ", ".join(f"{address.host} ({address.kind})" for address in self.addresses) or "none"
        router = f"\n  router       {self.forwarding}" if str(self.forwarding) else ""
        joined_note = "\n   This home has joined already: here, `cyxnode up` needs no file." if self.has_joined else ""
        return f"""\
The network "{invite.name}" {status}. {control}.
  addresses    {addresses}{router}
  chain        {origin(invite.rpc)} ({"Solana cluster" if state.cluster_rpc else "private"})
  bootstrap    {invite.bootstrap[0]}
  fingerprint  {invite.fingerprint}
  faucet       {faucet}
  keys         {self.folder.path} (back this folder up, and keep it secret)

1. Open TCP port{"s" * (len(ports) > 1)} {" and ".join(map(str, ports))} in your firewall.
2. Send {path} to your friends, and tell them the fingerprint by another channel.
3. To sell compute:  cyxnode up {file}
   To buy compute:   cyxnode network join {file}{joined_note}
{_when_jobs_start(invite.min_jurors)}"""


def _when_jobs_start(min_jurors: int) -> str:
    if not min_jurors:
        return "Jobs start with one provider, unverified. With two or more, the others verify the work."
    return f"Jobs start once {min_jurors + 1} providers are up: one works, and {min_jurors} verify."
