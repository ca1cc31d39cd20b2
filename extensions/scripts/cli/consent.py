"""Applies --scripts-from and --no-scripts-from. A running node reads the result without a restart."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ....cli.chain.session import on_terminal
from ....cli.node.extension import RunOptions
from ....client.network.enrolment import home_key
from ....client.network.membership import joined_invite
from ....client.profile import identity_folder
from ....common.text import plain
from ....node.network import local
from ....protocol.errors import LocalError, TransientError
from ....protocol.members.fingerprint import parse_fingerprint
from ....protocol.units import parse_id
from ..provider.consent import NO_MEMBER_LIST
from ..provider.grants import ScriptGrants

if TYPE_CHECKING:
    from ....cli.node.config import NodeConfig
    from ....protocol.members.member_list import Home

RISK = """\
{name} will be able to run any program on this machine, in a sandbox.
  A flaw in the GPU driver or the kernel would give that member your account, with your files and keys.
  Scripts reach Hugging Face, GitHub and the package indexes. They can also upload there, under your IP address."""
ROOT_RISK = """\
  This node runs as root, so a script can change the permissions of this machine's /dev/null, GPU and /proc files.
  Run the node under an ordinary account."""
_FIELD = "scripts-from"
_READ_FINGERPRINT = 'ask that member for the "home fingerprint" that `cyxnode network show` prints on their machine'


def apply_script_consent(ctx: click.Context, options: NodeConfig) -> None:
    """Store the owner's answers. Withdrawals come first, so that a mistake in another option does not prevent them."""
    for name in ("scripts_from", "no_scripts_from"):
        if ctx.get_parameter_source(name) is click.core.ParameterSource.DEFAULT_MAP:
            fix = f"remove it, and give --{name.replace('_', '-')} once on the command line; the node remembers it"
            raise LocalError(f"{name} cannot be set in a settings file", field="config", fix=fix)
    if options.no_scripts_from:
        _withdraw(options)
    if options.scripts_from:
        _allow(options)


def risk_text(name: str) -> str:
    """Return what the owner gives away by allowing a member's scripts."""
    return RISK.format(name=name) + ("" if os.geteuid() else f"\n{ROOT_RISK}")


def _withdraw(options: NodeConfig) -> None:
    grants = _stored_grants(options, f"no-{_FIELD}")
    names = [_split(text)[0] for text in options.no_scripts_from]
    for home in grants.homes:
        if home.name in names:
            grants.withdraw(home)
            _tell(f"scripts from {home.name} are no longer allowed; one that is running will be stopped")
    removed_names = {home.name for home in grants.roster.signed.content.removed} if grants.roster.signed else set()
    for name in names:
        if name not in removed_names:
            _find_home(grants, name, f"no-{_FIELD}")


def _allow(options: NodeConfig) -> None:
    _check_node(options)
    _stored_grants(options, _FIELD)
    trio.run(_update_member_list, options.profile.home)
    grants = _stored_grants(options, _FIELD)
    if grants.network_obstacle:
        raise LocalError(grants.network_obstacle, field=_FIELD, fix=f"start without --{_FIELD}")
    withdrawn_names = {_split(text)[0] for text in options.no_scripts_from}
    requests = [
        (_find_home(grants, name, _FIELD), fingerprint) for name, fingerprint in map(_split, options.scripts_from)
    ]
    for home, given_fingerprint in requests:
        if home.name in withdrawn_names:
            raise LocalError(f"{home.name!r} is also named by --no-{_FIELD}", field=_FIELD, fix="give only one of them")
        if given_fingerprint not in (None, grants.fingerprint(home)):
            text = f"the member {home.name!r} has another fingerprint: it is somebody else, or has enrolled again"
            raise LocalError(text, field=_FIELD, fix=_READ_FINGERPRINT)
    for home, given_fingerprint in requests:
        if not grants.is_allowed(home):
            _tell(risk_text(home.name))
            if given_fingerprint is None and home.key != home_key(options.profile.home).node_id:
                _confirm_key(home.name, grants.fingerprint(home))
        grants.allow(home)
        _tell(f"scripts from {home.name} are allowed, until you give --no-{_FIELD}")


def _check_node(options: NodeConfig) -> None:
    """Raise LocalError if a node with these options could not run a script."""
    from ..provider.checks import script_problems

    conflicts = {"judge-only": options.judge_only, "ray": options.ray, "simulated": options.simulated is not None}
    for flag, is_set in conflicts.items():
        if is_set:
            raise LocalError(f"a node with --{flag} runs no scripts", field=_FIELD, fix="give only one of them")
    if problems := script_problems(options.profile.identity()[1]):
        texts, fixes = zip(*problems, strict=True)
        raise LocalError("; ".join(texts), field=_FIELD, fix="; then ".join(fixes))


def _confirm_key(name: str, fingerprint: str) -> None:
    """Raise unless the owner confirms the home's key. --yes does not do that, since it checks nothing."""
    if not on_terminal():
        text = f"anybody with the invite can call itself {name!r}, and there is no terminal to confirm its key"
        raise LocalError(text, field=_FIELD, fix=f"{_READ_FINGERPRINT}, and give --{_FIELD} HOME:FINGERPRINT")
    _tell(f"Anybody with the invite can call itself {name!r}, so {_READ_FINGERPRINT}.")
    if not click.confirm(f"Is it {fingerprint}, and do you trust that member this far?", err=True):
        _tell(f"scripts from {name} stay refused")
        raise click.Abort


def _split(text: str) -> tuple[str, str | None]:
    """Split HOME[:FINGERPRINT]. A home's name may itself have a colon."""
    name, _, suffix = text.rpartition(":")
    fingerprint = parse_fingerprint(suffix) if name else None
    return (text, None) if fingerprint is None else (name, fingerprint)


def _find_home(grants: ScriptGrants, name: str, field: str) -> Home:
    names = [home.name for home in grants.homes]
    if name in names:
        return grants.homes[names.index(name)]
    if name.rpartition(":")[0] in names:
        raise LocalError(f"{name!r:.120} does not end in a whole fingerprint", field=field, fix=_READ_FINGERPRINT)
    fix = "give one of the homes that `cyxnode network status` lists"
    raise LocalError(f"the member list has no home {name!r:.120}", field=field, fix=fix)


def _stored_grants(options: NodeConfig, field: str) -> ScriptGrants:
    """Return the node's grants. A local network that is stopped has its member list only in its own folder."""
    home = options.profile.home
    folder = identity_folder(home, options.profile.name)
    if grants := ScriptGrants.of(folder) or ScriptGrants.of(folder, home=home / local.FOLDER):
        return grants
    fix = "join one first; a local network allows its own home without this option"
    raise LocalError(NO_MEMBER_LIST, field=field, fix=fix)


async def _update_member_list(home: Path) -> None:
    """Store the founder's newest list, if its node answers. The member may have enrolled only a moment ago."""
    from ....client.network.observer import open_observer

    if (invite := joined_invite(home)) is not None:
        genesis = parse_id(invite.genesis, field="genesis")
        with suppress(TransientError):
            async with open_observer(home, genesis, parse_id(invite.program, field="program")):
                pass


def _tell(text: str) -> None:
    for line in text.splitlines():
        click.echo(plain(line), err=True)


class ConsentOptions(RunOptions):
    def apply(self, ctx: click.Context, options: NodeConfig) -> None:
        apply_script_consent(ctx, options)
