"""`cyxnode folder`: an owner lends folders to members' scripts, and a buyer sees which are on offer."""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ....cli.options.settings import home_option, name_option
from ....client.network.membership import joined_invite
from ....client.profile import identity_folder
from ....common.installer import shell_line
from ....common.platforms import is_linux, needs_linux
from ....common.text import aligned, plain
from ....protocol.errors import LocalError
from ....protocol.units import parse_id
from ..buyer.keys import has_home_key, is_identity
from ..provider.lending import LENT_FOLDER, Loan, Loans
from .members import confirm_key, current_grants, find_home, find_homes, name_of, required_grants, stored_grants, tell

if TYPE_CHECKING:
    from ..buyer.offered_folders import OfferedFolder

_DEFAULT_NODE = "node"
_json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.group()
def folder() -> None:
    """Lend folders to members' scripts, and list those that are lent to you."""


@folder.command()
@click.argument("folder_name", metavar="NAME")
@click.argument("path", type=click.Path(resolve_path=True, path_type=Path))
@click.argument("more_members", nargs=-1, metavar="--to MEMBER...")
@click.option(
    "--to",
    "members",
    multiple=True,
    required=True,
    metavar="MEMBER[:FINGERPRINT]",
    help="Member whose scripts may read the folder. Further members may follow.",
)
@home_option
@name_option(_DEFAULT_NODE)
@_json_option
def lend(
    folder_name: str,
    path: Path,
    members: tuple[str, ...],
    more_members: tuple[str, ...],
    home: Path,
    name: str,
    as_json: bool,
) -> None:
    """Let members' scripts read the folder PATH under NAME. The node needs no restart.

    They ask for it with `cyxnode submit script --lent NAME`, and can copy all that is in it. A member whose scripts you
    have not allowed yet needs its fingerprint, or your confirmation at a terminal.

    Each MEMBER is a name from `cyxnode network status`.
    """
    if not is_linux():
        raise needs_linux("`cyxnode folder lend`")
    if not os.path.isdir(path):
        problem = "is a file" if os.path.exists(path) else "does not exist"
        raise LocalError(plain(f"{path} {problem}"), field="path", fix="give a folder of this machine")
    loans = Loans(current_grants(_node_folder(home, name), "to"))
    grants = loans.grants
    loans.check_name(folder_name, path)
    requests = find_homes(grants, (*members, *more_members), "to")
    if problem := _why_unlendable(path, home) or _why_keys_are_inside(path):
        raise LocalError(plain(f"{path} {problem}"), field="path", fix="lend another folder, which has only the data")
    for member, is_proven in requests:
        if not (is_proven or grants.is_allowed(member) or loans.to_home(member) or confirm_key(grants, member, "to")):
            tell(f"{folder_name} is not lent")
            raise click.Abort
    for member, _ in requests:
        loans.lend(folder_name, path, member)
        if not grants.is_allowed(member):
            node_option = () if name == _DEFAULT_NODE else ("--name", name)
            text = f"{member.name}:{grants.fingerprint(member)}"
            command = shell_line("cyxnode", "up", *node_option, "--scripts-from", text)
            tell(f"{member.name} can use it once you have allowed its scripts: {command}")
    (loan,) = (loan for loan in loans.all() if (loan.name, loan.path) == (folder_name, path))
    line = f"{path} is lent read-only as {folder_name} to {', '.join(member.name for member in loan.homes)}"
    click.echo(json.dumps(_loan_fields(loan, name)) if as_json else plain(line))


@folder.command()
@click.argument("folder_name", metavar="NAME")
@click.option(
    "--from", "members", multiple=True, metavar="MEMBER", help="Withdraw it only from this member; repeatable."
)
@home_option
@name_option(_DEFAULT_NODE)
@_json_option
def withdraw(folder_name: str, members: tuple[str, ...], home: Path, name: str, as_json: bool) -> None:
    """Stop lending the folder NAME. Queued jobs that need it end, and a running one keeps it until `cyxnode evict`."""
    loans = Loans(required_grants(_node_folder(home, name), "folder"))
    names = {loan.name: [member.name for member in loan.homes] for loan in loans.all()}
    # Each valid withdrawal is made before an error about another.
    homes = [member for member in loans.grants.homes if member.name in map(name_of, members)]
    withdrawn_names = [member.name for member in homes if loans.withdraw(folder_name, member)]
    for member_name in map(name_of, members):
        if find_home(loans.grants, member_name, "from").name not in withdrawn_names:
            problem = f"{folder_name!r:.80} is not lent to {member_name}"
            raise LocalError(plain(problem), field="from", fix="see the loans with `cyxnode folder ls`")
    if not members:
        if not loans.withdraw(folder_name):
            problem = f"the node {name} lends no folder {folder_name!r:.80}"
            raise LocalError(problem, field="folder", fix="see the names and nodes with `cyxnode folder ls`")
        withdrawn_names = names.get(folder_name, [])
    line = f"{folder_name} is withdrawn from {', '.join(withdrawn_names) or 'all members'}; a running job keeps it"
    click.echo(json.dumps({"name": folder_name, "withdrawn_from": withdrawn_names}) if as_json else plain(line))


@folder.command()
@home_option
@_json_option
def ls(home: Path, as_json: bool) -> None:
    """List the folders that your nodes lend, and those that any node lends to you."""
    lent = [
        _loan_fields(loan, node_folder.name) | {"problem": _why_unlendable(loan.path, home)}
        for node_folder in sorted(path.parent for path in home.glob(f"*/{LENT_FOLDER}"))
        if (grants := stored_grants(node_folder))
        for loan in Loans(grants).all()
    ]
    offered, silent_nodes = trio.run(_ask_network, home)
    if as_json:
        click.echo(json.dumps({"lent": lent, "offered": list(map(asdict, offered)), "silent_nodes": silent_nodes}))
        return
    lines = []
    if lent:
        rows = [(loan["name"], loan["path"], loan["node_name"], ", ".join(loan["members"])) for loan in lent]
        lines += aligned([("YOU LEND", "PATH", "NODE", "TO"), *rows])
        lines += [f"! {loan['path']} {loan['problem']}, so jobs with it fail" for loan in lent if loan["problem"]]
    if offered:
        offers = [(each.name, "/".join(filter(None, (each.member, each.node_name))), each.node[:8]) for each in offered]
        lines += [""] * bool(lines) + aligned([("LENT TO YOU", "NODE", "ID"), *offers])
    lines = lines or ["You lend no folder, and none is lent to you. An owner lends one with `cyxnode folder lend`."]
    if silent_nodes:
        lines.append(f"! no answer from {', '.join(node[:8] for node in silent_nodes)}, whose folders are not listed")
    click.echo("\n".join(map(plain, lines)))


def _node_folder(home: Path, name: str) -> Path:
    """Return the folder of a node. A mistyped name must not get a loan that no node reads."""
    node_folder = identity_folder(home, name)
    if name != _DEFAULT_NODE and not node_folder.is_dir():
        raise LocalError(f"{home} has no node named {name}", field="name", fix="give the --name of its `cyxnode up`")
    return node_folder


def _loan_fields(loan: Loan, node_name: str) -> dict[str, Any]:
    members = [member.name for member in loan.homes]
    return {"name": loan.name, "path": str(loan.path), "node_name": node_name, "members": members}


def _why_unlendable(path: Path, home: Path) -> str:
    from ..sandbox.lent_view import why_unlendable

    return trio.run(why_unlendable, path, home)


def _why_keys_are_inside(path: Path) -> str:
    """Search a folder for the keys of any other cyxnode home. Only the names of its files are read."""
    for parent, _, names in os.walk(path):
        if ("key.json" in names and is_identity(Path(parent))) or ("home.json" in names and has_home_key(Path(parent))):
            return f"holds cyxnode's keys, in {parent}"
    return ""


async def _ask_network(home: Path) -> tuple[tuple[OfferedFolder, ...], tuple[str, ...]]:
    """Return the folders on offer, and the nodes that do not answer. This needs no chain and no identity."""
    from ....client.network.membership import current_view
    from ....client.network.observer import open_observer
    from ....client.requester.queue import read_queue
    from ....client.seeds import SeedSources, seeds
    from ..buyer.offered_folders import offers_of

    if (invite := joined_invite(home)) is None:
        return (), ()
    bootstrap = seeds(home, SeedSources(current_view(home, invite).bootstrap))
    genesis = parse_id(invite.genesis, field="genesis")
    async with open_observer(home, genesis, parse_id(invite.program, field="program")) as presence:
        return await offers_of(presence.wire, await read_queue(presence, home, bootstrap, None))
