"""The commands for a network's members: `cyxnode network join`, `show` and `leave`."""

from __future__ import annotations

import json
import os
import shlex
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...node.network.state import CURRENT_INVITE, NetworkFolder
from ...protocol.errors import LocalError
from ..options.settings import home_option

if TYPE_CHECKING:
    from ...client.network.invite import Invite
    from ...ledger.deployment.program_code import ProgramCode

INVITE_PATH = click.Path(path_type=Path, dir_okay=False)
json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.command()
@click.argument("invite", type=INVITE_PATH)
@home_option
@click.option(
    "--switch",
    is_flag=True,
    help="Join even if this home belongs to another network. Stakes and unfinished jobs stay on the old one.",
)
@click.option(
    "--display-name",
    default="",
    help="Name of this home in the member list, if it is new there. [default: the machine's name, or that of --home]",
)
@click.option(
    "--accept-unknown-program",
    is_flag=True,
    help="Join even if the escrow program is code that no release has shipped. Such code can take your money.",
)
@json_option
def join(
    invite: Path, home: Path, switch: bool, display_name: str, accept_unknown_program: bool, as_json: bool
) -> None:
    """Verify a network and make it the default for all commands, the gateway and the Python API.

    INVITE is an invite file, or the address of any peer of an open network. With ADDRESS#FINGERPRINT, only the network
    with this fingerprint is joined.
    """
    from ...client.network.enrolment import invite_token
    from ...client.network.joining import join_network
    from ...client.network.membership import current_view
    from ...client.network.observer import meet_providers

    result = join_network(
        home,
        invite,
        switch=switch,
        display_name=display_name,
        confirm=True,
        accept_unknown_program=accept_unknown_program,
    )
    for setting in overriding_settings(home, current_view(home, result.invite)):
        click.echo(f"warning: {setting} overrides the invite (fix: remove it)", err=True)
    if result.home_name is None and invite_token(result.invite):
        click.echo(
            "warning: the bootstrap node does not answer, so this home will enrol when it next connects", err=True
        )
    if result.is_new:
        warn_of_running_nodes(home)
        if result.home_name or result.invite.open:
            trio.run(meet_providers, home, result.invite)
    _warn_of_code(result.code)
    if as_json:
        fields = {
            "new": result.is_new,
            "home_name": result.home_name,
            "program_code": result.code and result.code.to_json(),
        }
        click.echo(json.dumps(invite_json(result.invite) | fields))
        return
    click.echo("\n".join([result.summary, *result.details]))


@click.command()
@click.argument("invite", type=INVITE_PATH, required=False)
@home_option
@click.option("--offline", is_flag=True, help="Check only the signature, without contacting the chain.")
@json_option
def show(invite: Path | None, home: Path, offline: bool, as_json: bool) -> None:
    """Show the network that this home has joined or created, and verify it against its chain.

    With INVITE, a file or a peer's address, that network is shown instead, without joining it.
    """
    from ...client.network.chain_check import verify_on_chain
    from ...client.network.invite import read_invite
    from ...client.network.joining import read_settings, view_to_verify
    from ...client.network.membership import current_view, joined_invite
    from ...node.network.homes import own_home_entry

    network = read_settings(home, invite, must_ask=True).invite if invite else joined_invite(home)
    if network is None and (own_invite_path := NetworkFolder.of(home).path / CURRENT_INVITE).exists():
        network = read_invite(own_invite_path)
    if network is None:
        raise LocalError(f"{home} has joined no network", field="home", fix="run `cyxnode network join INVITE`")
    failure = code = None
    if not offline:
        try:
            code = trio.run(verify_on_chain, view_to_verify(home, network))
        except LocalError as error:
            failure = error
    # Show the current addresses, since the network may have moved after the invite was written.
    fields = invite_json(current_view(home, network)) | {"verified": not offline and failure is None}
    own_entry = None if invite else own_home_entry(home, network)
    if as_json:
        click.echo(json.dumps(fields | {"program_code": code and code.to_json(), "home": own_entry}))
    else:
        if own_entry is not None:
            fields["this home"] = f"{own_entry['name']}, with the home fingerprint {own_entry['fingerprint']}"
        if code is not None:
            fields["verified"] = "the settings, but see the warning" if code.warning else True
            fields["program code"] = code.summary
        click.echo("\n".join(f"{key:13} {_format_value(value)}" for key, value in fields.items()))
    _warn_of_code(code)
    if failure is not None:
        raise failure


@click.command(epilog="The home stays on the member list until the founder removes it.")
@home_option
def leave(home: Path) -> None:
    """Stop using the joined network by default. Keys, journals and funds are kept."""
    from ...client.network.membership import forget_membership

    if forget_membership(home):
        click.echo("left the network; any stake and balance stay on its chain until you join again and withdraw them")
        warn_of_running_nodes(home)
    else:
        click.echo(f"{home} has joined no network")


def _warn_of_code(code: ProgramCode | None) -> None:
    if code is not None and code.warning:
        click.echo(f"warning: {code.warning}", err=True)


def warn_of_running_nodes(home: Path) -> None:
    """Warn that running nodes stay on their network, since they read the settings only at startup."""
    from ...client.programs import RUN_FOLDER
    from ...node.process import NodeProcess

    for identity in sorted(folder.parent for folder in home.glob(f"*/{RUN_FOLDER}")):
        if NodeProcess(identity).find() is not None:
            fix = f"stop it with `cyxnode down --name {shlex.quote(identity.name)}`"
            click.echo(f"warning: a running node stays on the network on which it started (fix: {fix})", err=True)


def invite_json(invite: Invite) -> dict[str, Any]:
    """Return the fields of an invite that are safe to print, which excludes its access token."""
    from ...client.network.joining import funds_advice
    from ...common.text import utc_text
    from ...ledger.client.endpoint import redact_url

    public_fields = ("genesis", "program", "mint", "authority", "bootstrap", "faucet", "min_jurors", "open")
    return {
        "name": invite.name,
        "fingerprint": invite.fingerprint,
        "rpc": redact_url(invite.rpc),
        **{key: getattr(invite, key) for key in public_fields},
        "issued": utc_text(invite.issued_at_s),
        **({"funds": funds_advice(invite)} if invite.open else {}),
    }


def overriding_settings(home: Path, invite: Invite) -> Iterator[str]:
    """Yield the variables and keys of config.toml that override the invite's chain or peers."""
    expected = {"rpc": invite.rpc, "program": invite.program, "bootstrap": list(invite.bootstrap)}

    def differs(key: str, value: object) -> bool:
        return expected[key] != (value.split() if key == "bootstrap" and isinstance(value, str) else value)

    def search(table: Mapping[str, Any], prefix: str) -> Iterator[str]:
        for key, value in table.items():
            if isinstance(value, Mapping):
                yield from search(value, f"{prefix}{key}.")
            elif key in expected and differs(key, value):
                yield f"{prefix}{key} in {home / 'config.toml'}"

    for key in expected:
        variable = f"CYXNODE_{key.upper()}"
        value = os.environ.get(variable)
        if value and differs(key, value):
            yield variable
    try:
        yield from search(tomllib.loads((home / "config.toml").read_text(encoding="utf-8-sig")), "")
    except (OSError, ValueError):
        return  # The file is missing or invalid. Commands that need it report that.


def _format_value(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return " ".join(value) if isinstance(value, tuple) else str(value)
