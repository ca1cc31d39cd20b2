"""The checks of `cyxnode doctor` that `cyxnode up` runs before it stakes."""

from __future__ import annotations

from collections.abc import Callable

import click

from ...node.checks.checkup import Level, run_checks
from ...node.checks.first_start import first_start_checks
from ...protocol.errors import LocalError
from ..doctor.doctor import DOCTOR_FOUND_FAILURES
from ..doctor.fixes import given_options, runnable_fixes
from ..node.config import NodeConfig
from ..options.paying import send_policy

# `up` creates the key and checks the funds itself, prints the settings of WSL2, and looks up the scripts' hosts.
# The DHT check is only informative.
DISK_WRITES_NOTE = (
    "note: a verified 8B fine-tuning writes up to 1.8 TB of checkpoints a day; "
    "--max-disk 100G cuts that to a quarter, for 4 % more computing (see docs/reference/provider.md)"
)


class ChecksFailed(LocalError):
    """A node could not work on this machine."""

    exit_code = DOCTOR_FOUND_FAILURES


async def check_machine(options: NodeConfig, notify: Callable[[str], None], *, network: bool) -> None:
    """Print each warning and failure. Raises ChecksFailed if there is a failure."""
    checks = first_start_checks(options, send_policy(), network=network)
    with runnable_fixes(given_options(click.get_current_context(silent=True))):
        findings = await run_checks(checks)
    for name, finding in findings:
        if finding.level is not Level.OK:
            notify(f"{finding.level.value}: {name}: {finding.text} (fix: {finding.fix})")
    if failed := dict.fromkeys(name for name, finding in findings if finding.level is Level.FAILURE):
        fix = "apply the fixes above, then run this command again"
        raise ChecksFailed(f"{', '.join(failed)} failed; nothing was staked", field="checks", fix=fix)
    notify(f"checked this machine: {len(checks)} checks, no failure")
    if options.owner.max_disk is None and not options.judge_only:
        notify(DISK_WRITES_NOTE)
