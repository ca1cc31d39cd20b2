"""Identifies the members that an owner names as HOME[:FINGERPRINT]. Anybody with the invite can take a name."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ....cli.chain.session import on_terminal
from ....client.network.enrolment import home_key
from ....client.network.membership import joined_invite
from ....common.text import plain
from ....node.network import local
from ....protocol.errors import LocalError, TransientError
from ....protocol.members.fingerprint import parse_fingerprint
from ....protocol.units import parse_id
from ..provider.consent import NO_MEMBER_LIST
from ..provider.grants import ScriptGrants

if TYPE_CHECKING:
    from ....protocol.members.member_list import Home

_READ_FINGERPRINT = 'ask that member for the "home fingerprint" that `cyxnode network show` prints on their machine'


def stored_grants(folder: Path) -> ScriptGrants | None:
    """Return a node's grants. A local network that is stopped has its member list only in its own folder."""
    return ScriptGrants.of(folder) or ScriptGrants.of(folder, home=folder.parent / local.FOLDER)


def required_grants(folder: Path, field: str) -> ScriptGrants:
    """Return a node's grants. Raises LocalError if its network has no member list."""
    if grants := stored_grants(folder):
        return grants
    fix = "join one first; a local network allows its own home's scripts without any option"
    raise LocalError(NO_MEMBER_LIST, field=field, fix=fix)


def current_grants(folder: Path, field: str) -> ScriptGrants:
    """Return the grants with the founder's newest list, since a member may have enrolled only a moment ago."""
    required_grants(folder, field)
    trio.run(_update_member_list, folder.parent)
    grants = required_grants(folder, field)
    if grants.network_obstacle:
        raise LocalError(grants.network_obstacle, field=field, fix=f"ask its founder, or leave out --{field}")
    return grants


def name_of(text: str) -> str:
    return _split(text)[0]


def find_home(grants: ScriptGrants, name: str, field: str) -> Home:
    names = [home.name for home in grants.homes]
    if name in names:
        return grants.homes[names.index(name)]
    if name.rpartition(":")[0] in names:
        raise LocalError(f"{name!r:.120} does not end in a whole fingerprint", field=field, fix=_READ_FINGERPRINT)
    fix = "give one of the homes that `cyxnode network status` lists"
    raise LocalError(f"the member list has no home {name!r:.120}", field=field, fix=fix)


def find_homes(grants: ScriptGrants, texts: Iterable[str], field: str) -> list[tuple[Home, bool]]:
    """Return each home, and whether its key is proven: by the given fingerprint, or as the owner's own."""
    own_key = home_key(grants.folder.parent).node_id
    homes = []
    for name, given_fingerprint in map(_split, texts):
        home = find_home(grants, name, field)
        if given_fingerprint not in (None, grants.fingerprint(home)):
            text = f"the member {home.name!r} has another fingerprint: it is somebody else, or has enrolled again"
            raise LocalError(text, field=field, fix=_READ_FINGERPRINT)
        homes.append((home, given_fingerprint is not None or home.key == own_key))
    return homes


def confirm_key(grants: ScriptGrants, home: Home, field: str) -> bool:
    """Ask the owner about a home's key. Raises LocalError without a terminal. --yes would check nothing."""
    if not on_terminal():
        text = f"anybody with the invite can call itself {home.name!r}, and there is no terminal to confirm its key"
        raise LocalError(text, field=field, fix=f"{_READ_FINGERPRINT}, and give --{field} HOME:FINGERPRINT")
    tell(f"Anybody with the invite can call itself {home.name!r}, so {_READ_FINGERPRINT}.")
    return click.confirm(f"Is it {grants.fingerprint(home)}, and do you trust that member this far?", err=True)


def tell(text: str) -> None:
    for line in text.splitlines():
        click.echo(plain(line), err=True)


def _split(text: str) -> tuple[str, str | None]:
    """Split HOME[:FINGERPRINT]. A home's name may itself have a colon."""
    name, _, suffix = text.rpartition(":")
    fingerprint = parse_fingerprint(suffix) if name else None
    return (text, None) if fingerprint is None else (name, fingerprint)


async def _update_member_list(home: Path) -> None:
    """Store the founder's newest list, if its node answers."""
    from ....client.network.observer import open_observer

    if (invite := joined_invite(home)) is not None:
        genesis = parse_id(invite.genesis, field="genesis")
        with suppress(TransientError):
            async with open_observer(home, genesis, parse_id(invite.program, field="program")):
                pass
