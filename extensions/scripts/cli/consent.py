"""Applies --scripts-from and --no-scripts-from. A running node reads the result without a restart."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ....cli.node.extension import RunOptions
from ....client.profile import identity_folder
from ....protocol.errors import LocalError
from .members import confirm_key, current_grants, find_home, find_homes, name_of, required_grants, tell

if TYPE_CHECKING:
    from ....cli.node.config import NodeConfig

RISK = """\
{name} will be able to run any program on this machine, in a sandbox.
  A flaw in the GPU driver or the kernel would give that member your account, with your files and keys.
  Scripts reach Hugging Face, GitHub and the package indexes. They can also upload there, under your IP address."""
ROOT_RISK = """\
  This node runs as root, so a script can change the permissions of this machine's /dev/null, GPU and /proc files.
  Run the node under an ordinary account."""
_FIELD = "scripts-from"


def risk_text(name: str) -> str:
    """Return what the owner gives away by allowing a member's scripts."""
    return RISK.format(name=name) + ("" if os.geteuid() else f"\n{ROOT_RISK}")


def _withdraw(options: NodeConfig) -> None:
    grants = required_grants(_node_folder(options), f"no-{_FIELD}")
    names = list(map(name_of, options.no_scripts_from))
    for home in grants.homes:
        if home.name in names:
            grants.withdraw(home)
            tell(f"scripts from {home.name} are no longer allowed; one that is running will be stopped")
    removed_names = {home.name for home in grants.roster.signed.content.removed} if grants.roster.signed else set()
    for name in names:
        if name not in removed_names:
            find_home(grants, name, f"no-{_FIELD}")


def _allow(options: NodeConfig) -> None:
    _check_node(options)
    grants = current_grants(_node_folder(options), _FIELD)
    requests = find_homes(grants, options.scripts_from, _FIELD)
    for home, _ in requests:
        if home.name in map(name_of, options.no_scripts_from):
            raise LocalError(f"{home.name!r} is also named by --no-{_FIELD}", field=_FIELD, fix="give only one of them")
    for home, is_proven in requests:
        if not grants.is_allowed(home):
            tell(risk_text(home.name))
            if not (is_proven or confirm_key(grants, home, _FIELD)):
                tell(f"scripts from {home.name} stay refused")
                raise click.Abort
        grants.allow(home)
        tell(f"scripts from {home.name} are allowed, until you give --no-{_FIELD}")


def _node_folder(options: NodeConfig) -> Path:
    return identity_folder(options.profile.home, options.profile.name)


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


class ConsentOptions(RunOptions):
    def apply(self, ctx: click.Context, options: NodeConfig) -> None:
        """Store the owner's answers. Withdrawals come first, so that a mistake in another option cannot stop them."""
        for name in ("scripts_from", "no_scripts_from"):
            if ctx.get_parameter_source(name) is click.core.ParameterSource.DEFAULT_MAP:
                fix = f"remove it, and give --{name.replace('_', '-')} once on the command line; the node remembers it"
                raise LocalError(f"{name} cannot be set in a settings file", field="config", fix=fix)
        if options.no_scripts_from:
            _withdraw(options)
        if options.scripts_from:
            _allow(options)
