"""The checks of `cyxnode doctor` that `cyxnode up` runs before it stakes."""

from __future__ import annotations

from collections.abc import Callable

import click

from ...executor.worker.sandbox import choose_sandbox
from ...node.uplink import is_on_loopback
from ...protocol.errors import LocalError
from ..doctor.checkup import Level, run_checks
from ..doctor.doctor import DOCTOR_FOUND_FAILURES
from ..doctor.examination import Examination
from ..doctor.fixes import given_options, runnable
from ..node.config import NodeConfig

NETWORK_CHECKS = {"port", "rpc", "genesis", "clock", "peers", "reach"}
# `up` creates the key and checks the funds itself, and prints the settings of WSL2. The DHT check is only informative.
SKIPPED_CHECKS = {"key", "wallet", "wsl", "dht"}
DISK_WRITES_NOTE = (
    "note: a verified 8B fine-tuning writes up to 1.8 TB of checkpoints a day; "
    "--max-disk 100G cuts that to a quarter, for 4 % more computing (see docs/disk.md)"
)


class ChecksFailed(LocalError):
    """A node could not work on this machine."""

    exit_code = DOCTOR_FOUND_FAILURES


async def check_machine(options: NodeConfig, notify: Callable[[str], None], *, network: bool) -> None:
    """Print each warning and failure. Raises ChecksFailed if there is a failure."""
    host, port = options.listen
    skipped = SKIPPED_CHECKS | (set() if network else NETWORK_CHECKS) | ({"gpu"} if options.device == "cpu" else set())
    if options.disable_gpu_sandbox or options.sandbox == "none":  # the check would try the GPU in the whole sandbox
        skipped |= {"gpu"}
    if "gpu" in skipped or options.judge_only:  # the check reads the saved options, and these are not saved yet
        skipped |= {"models"}
    if options.sandbox == "landlock":  # the check would advise bubblewrap
        choose_sandbox(options.sandbox)
        skipped |= {"sandbox"}
    if options.public_address:  # the checks know only the local port; the running node tests the mapped one
        skipped |= {"port", "reach"}
    examination = Examination(
        options.profile, options.bootstrap, f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    )
    if is_on_loopback(examination.addresses()):  # no other machine could connect, whatever the port
        skipped |= {"port", "reach"}  # Skip both, because `reach` waits for `port` to finish.
    checks = [check for check in examination.checks() if check.name not in skipped]
    findings = await run_checks(checks)
    typed_options = given_options(click.get_current_context(silent=True))
    for name, finding in findings:
        if finding.level is not Level.OK:
            notify(f"{finding.level.value}: {name}: {finding.text} (fix: {runnable(finding.fix, typed_options)})")
    if failed := dict.fromkeys(name for name, finding in findings if finding.level is Level.FAILURE):
        fix = "apply the fixes above, then run this command again"
        raise ChecksFailed(f"{', '.join(failed)} failed; nothing was staked", field="checks", fix=fix)
    notify(f"checked this machine: {len(checks)} checks, no failure")
    if options.owner.max_disk is None and not options.judge_only:
        notify(DISK_WRITES_NOTE)
