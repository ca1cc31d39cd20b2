"""Applies --script-host, --add-script-host and --script-time-limit, also to a node that is running."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from ....cli.provider.extension import UpSteps
from ....cli.provider.options import LIMIT_KEYS, UpConfig, limit_choices
from ....common.text import duration_text
from ....node.saved_choices import SavedChoices
from ....node.status.extension import script_consent
from ..provider.current_limits import ScriptLimits, read_limits, write_limits
from ..provider.grants import withdraw_all


class ScriptSteps(UpSteps):
    def reset(self, folder: Path) -> None:
        withdraw_all(folder)

    def report_start(self, folder: Path, options: UpConfig) -> None:
        """Confirm the hosts of --add-script-host for a node that is about to start, and warn of unreachable ones."""
        if options.add_script_host:
            _tell(f"scripts will reach {', '.join(['the default hosts', *options.scripts.script_host])}")
        is_local_host = options.local and not (options.judge_only or options.simulated is not None)
        if is_local_host or script_consent(folder)[0]:
            _warn_of_private_hosts(options.scripts.script_host)

    def change_running_node(
        self, folder: Path, pid: int, options: UpConfig, values: Mapping[str, Any], changed: list[str]
    ) -> list[str]:
        if change_running_limits(folder, pid, options, values):
            changed = [key for key in changed if key not in LIMIT_KEYS]
        elif options.add_script_host:
            changed = [*changed, "add_script_host"]
        if script_consent(folder)[0] and (limits := read_limits(folder, pid)) is not None:
            _warn_of_private_hosts(limits.hosts)
        return changed


def change_running_limits(folder: Path, pid: int, options: UpConfig, values: Mapping[str, Any]) -> bool:
    """Give the node with this process id the limits of this command, and save them. Return whether it takes them."""
    if not (choices := limit_choices(options, values)) or (earlier := read_limits(folder, pid)) is None:
        return False
    hosts = options.scripts.script_host if "script_host" in values else (*earlier.hosts, *options.add_script_host)
    time_limit_s = options.scripts.script_time_limit if "script_time_limit" in values else earlier.time_limit_s
    limits = ScriptLimits(pid, tuple(dict.fromkeys(hosts)), time_limit_s)
    saved = SavedChoices.load(folder)
    if saved.path.exists():
        saved.chosen |= choices
        with saved.save_with_rollback():
            write_limits(folder, limits)
    else:  # The file would make a later first `up` skip its checks.
        write_limits(folder, limits)
        _tell("note: `up` has not started this node, so this lasts until it stops; then give it to `cyxnode run`")
    if "script_host" in choices:
        _tell(f"scripts, also running ones, now reach {', '.join(['the default hosts', *limits.hosts])}")
    if removed_hosts := [host for host in earlier.hosts if host not in limits.hosts]:
        flags = " ".join(f"--add-script-host {shlex.quote(host)}" for host in removed_hosts)
        _tell(f"warning: no longer on the list: {', '.join(removed_hosts)} (fix: if that is not meant, give {flags})")
    if "script_time_limit" in choices:
        _tell(f"scripts that start from now on may run for {duration_text(time_limit_s)}")
    return True


def _warn_of_private_hosts(hosts: Sequence[str]) -> None:
    from ..provider.host_checks import check_script_hosts

    for finding in check_script_hosts(hosts):
        _tell(f"warning: {finding.text} (fix: {finding.fix})")


def _tell(text: str) -> None:
    click.echo(text, err=True)
