"""The checks of `cyxnode doctor` that `cyxnode up` runs before it stakes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import click
import trio

from ...node.checks.checkup import CheckResult, Level, run_checks
from ...node.checks.first_start import NETWORK_CHECKS, first_start_checks
from ...protocol.errors import LocalError
from ...protocol.limits.job import PROVIDER_POLL_S
from ..doctor.doctor import DOCTOR_FOUND_FAILURES
from ..doctor.fixes import given_options, runnable_fixes
from ..node.config import NodeConfig
from ..options.paying import send_policy


class ChecksFailed(LocalError):
    """A node could not work on this machine."""

    exit_code = DOCTOR_FOUND_FAILURES


async def check_machine(
    options: NodeConfig, notify: Callable[[str], None], ask_chain: Callable[[], Awaitable[object]] | None
) -> None:
    """Print each warning and failure. Raises ChecksFailed if there is a failure.

    The network is checked only with `ask_chain`, which raises if the chain is off. Its checks also fail while the
    founder's PC stops or starts, so such a failure counts only if the chain answers and it happens again.
    """

    async def run() -> tuple[int, list[tuple[str, CheckResult]]]:
        checks = first_start_checks(options, send_policy(), network=ask_chain is not None)
        with runnable_fixes(given_options(click.get_current_context(silent=True))):
            return len(checks), await run_checks(checks)

    count, findings = await run()
    if ask_chain is not None and _failed(findings) and set(_failed(findings)) <= NETWORK_CHECKS:
        await trio.sleep(PROVIDER_POLL_S)
        await ask_chain()
        count, findings = await run()
        await ask_chain()
    for name, finding in findings:
        if finding.level is not Level.OK:
            notify(f"{finding.level.value}: {name}: {finding.text} (fix: {finding.fix})")
    if failed := _failed(findings):
        fix = "apply the fixes above, then run this command again"
        raise ChecksFailed(f"{', '.join(failed)} failed; nothing was staked", field="checks", fix=fix)
    notify(f"checked this machine: {count} checks, no failure")


def _failed(findings: Sequence[tuple[str, CheckResult]]) -> list[str]:
    return list(dict.fromkeys(name for name, finding in findings if finding.level is Level.FAILURE))
