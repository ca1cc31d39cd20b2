"""Prints the startup report of `cyxnode network create` and `cyxnode network run`."""

from __future__ import annotations

import shlex

import click

from ...client.network.display import are_prices_requested
from ...client.network.invite import Invite
from ...common import wsl
from ...ledger.client.endpoint import origin
from ...ledger.private.quotas import MemberLimits
from ...node.network.addresses import limited_reach
from ...node.network.start_report import StartReport
from ..notices import warn
from ..options.serving import print_ready
from .joining import invite_json


def show_report(report: StartReport, *, as_json: bool, service: str = "") -> None:
    """Print the warnings and the report. `service` names the systemd unit, if the network runs as one."""
    for warning in report.all_warnings():
        warn(warning)
    if wsl.is_wsl2():
        click.echo(wsl.settings_text(report.state.ports), err=True)
    fields = invite_json(report.invite) | {"upnp": str(report.forwarding)} | ({"service": service} if service else {})
    if report.invite.open:
        fields["join"] = _join_address(report.invite)
    path = str(report.folder.invite_path(report.state))
    print_ready(
        as_json, _text(report, service), invite=path, ports=report.state.ports, metrics=report.metrics_url, **fields
    )


def _text(report: StartReport, service: str) -> str:
    state = report.state
    invite = report.invite
    ports = report.state.ports
    is_reachable = any(address.kind not in ("lost", "this PC only") for address in report.addresses)
    status = "is running" if is_reachable else "has started, but members may be unable to reach it"
    control = (
        f"`journalctl --user -u {service} -f` shows its log, and `cyxnode network stop` stops it"
        if service
        else "Ctrl-C stops it, and `cyxnode network run` starts it again"
    )
    addresses = ", ".join(f"{address.host} ({address.kind})" for address in report.addresses) or "none"
    router = f"\n  router       {report.forwarding}" if str(report.forwarding) else ""
    reach = f"\n   {text}" if (text := limited_reach(state, report.addresses)) else ""
    return f"""\
The network "{invite.name}" {status}. {control}.
  addresses    {addresses}{router}
  fingerprint  {invite.fingerprint}{_chain_lines(report)}
  keys         {report.folder.path} (back this folder up, and keep it secret)

1. Open TCP port{"s" * (len(ports) > 1)} {" and ".join(map(str, ports))} in your firewall.{reach}
{_how_to_join(report)}
{_when_jobs_start(invite.min_jurors)}"""


def _chain_lines(report: StartReport) -> str:
    """Describe the chain and its money. A group's founder needs neither, unless it has set a limit itself."""
    state = report.state
    invite = report.invite
    if invite.is_group and str(state.limits) == str(MemberLimits()) and not are_prices_requested():
        return ""
    faucet = str(state.limits) if invite.faucet else "none; fund each member with `cyxnode network grant ADDRESS`"
    return f"""
  chain        {origin(invite.rpc)} ({"Solana cluster" if state.cluster_rpc else "private"})
  bootstrap    {invite.bootstrap[0]}
  faucet       {faucet}"""


def _join_address(invite: Invite) -> str:
    return f"{invite.bootstrap[0]}#{invite.fingerprint}"


def _how_to_join(report: StartReport) -> str:
    if report.invite.open:
        return f"""\
2. Publish this address, which ends with the fingerprint. Any other peer's address works too.
     {_join_address(report.invite)}
3. To sell compute:  cyxnode run --bootstrap ADDRESS
   To buy compute:   cyxnode network join ADDRESS"""
    path = report.folder.invite_path(report.state)
    file = shlex.quote(path.name)
    joined_note = "\n   This home has joined already: here, `cyxnode up` needs no file." if report.has_joined else ""
    return f"""\
2. Send {path} to your friends, and tell them the fingerprint by another channel.
3. To sell compute:  cyxnode up {file}
   To buy compute:   cyxnode network join {file}{joined_note}"""


def _when_jobs_start(min_jurors: int) -> str:
    if not min_jurors:
        return "Jobs start with one provider, unverified. With two or more, the others verify the work."
    return f"Jobs start once {min_jurors + 1} providers are up: one works, and {min_jurors} verify."
