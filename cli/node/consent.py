"""Asks the user to agree to a stake."""

from __future__ import annotations

from collections.abc import Callable

import click

from ...node.network.staking import StakePlan, cyx
from ...protocol.errors import LocalError
from ..chain.session import on_terminal


def confirm(plan: StakePlan, notify: Callable[[str], None], *, yes: bool) -> None:
    """Explain the stake, and raise unless the user agrees. Without a terminal, `yes` must be set."""
    notify("\n".join(plan.explanation()))
    if yes:
        return
    if not on_terminal():
        text = f"staking {cyx(plan.missing)} needs your confirmation, and there is no terminal; nothing was staked"
        raise LocalError(text, field="yes", fix="run it in a terminal, or add --yes")
    if not click.confirm(f"Stake {cyx(plan.missing)}?", err=True):
        click.echo("nothing was staked", err=True)
        raise click.Abort


def confirm_replacement(plan: StakePlan) -> bool:
    """Ask at a terminal whether to replace lost stake. The node starts either way, since it may have open claims."""
    if not on_terminal() or plan.missing > plan.available:
        return False
    click.echo("\n".join(["The node has lost stake, because claims of it have failed.", *plan.explanation()]), err=True)
    return click.confirm(f"Stake {cyx(plan.missing)}? Otherwise it starts with {cyx(plan.staked)}", err=True)
