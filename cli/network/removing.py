"""`cyxnode network remove` and `close`: the founder decides who may connect."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...common.text import plain
from ...protocol.errors import LocalError
from ..options.settings import home_option
from .joining import json_option

if TYPE_CHECKING:
    from ...node.network.managing import ChangeResult


@click.command(
    epilog="The member keeps what it has downloaded, and the jobs that it computes end like those of a node that went "
    "offline. If you give it the new invite, it joins again with its keys and money."
)
@click.argument("member", metavar="NAME")
@home_option
@json_option
def remove(member: str, home: Path, as_json: bool) -> None:
    """Remove a member with all its keys, and replace the invite. The other members need to do nothing.

    NAME is the name or id of a home or provider in `cyxnode network status`.
    """
    from ...node.network.managing import remove_member

    removed_home, result = trio.run(remove_member, home, member)
    text = f'Removed "{removed_home.name}". It keeps what it has already downloaded.'
    _report(result, [text], as_json, removed=removed_home.name)


@click.command()
@home_option
@click.option("--new-invite", is_flag=True, help="Revoke the invite, and write a new one.")
@json_option
def close(home: Path, new_invite: bool, as_json: bool) -> None:
    """Close the network to the holders of its invite, for example after that has leaked. All members stay."""
    from ...node.network.managing import revoke_invite

    if not new_invite:
        fix = "add --new-invite to revoke the invite"
        raise LocalError("only members and holders of the invite can connect already", field="new-invite", fix=fix)
    _report(trio.run(revoke_invite, home), [], as_json)


def _report(result: ChangeResult, lines: list[str], as_json: bool, **fields: str) -> None:
    names = [home.name for home in result.members.homes]
    if result.warning:
        click.echo(f"warning: {result.warning.text}", err=True)
    else:
        lines = [*lines, f"The old invite is revoked. Give newcomers the new one: {result.invite}"]
    if as_json:
        invite = None if result.invite is None else str(result.invite)
        click.echo(json.dumps({**fields, "homes": names, "invite": invite, "running": result.is_running}))
    else:
        click.echo("\n".join(map(plain, [*lines, f"Members: {', '.join(names)}"])))
