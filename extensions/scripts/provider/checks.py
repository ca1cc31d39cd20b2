"""Reports whose scripts a node runs, and whether the machine has what they need."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from ....common.systemd import systemctl
from ....node.checks.checkup import Check, CheckResult, in_thread, success, warning
from ....node.checks.extension import DoctorChecks
from ....node.status.extension import script_consent, scripts_text
from ....protocol.errors import LocalError
from ....protocol.limits.scripts import STOP_GRACE_S
from ..sandbox.settings import SCRIPTS_FOLDER
from .host_checks import allowed_hosts, check_script_hosts

_SHUTDOWN_TIMEOUT_S = 120  # systemd's own default for a user's services


class ScriptChecks(DoctorChecks):
    def checks(self, folder: Path) -> Mapping[str, Sequence[Check]]:
        if not any(script_consent(folder)):  # A damaged consent counts too.
            return {}
        return {
            "sandbox": (
                Check("scripts", in_thread(lambda: check_scripts(folder))),
                Check("hosts", in_thread(lambda: check_script_hosts(allowed_hosts(folder)))),
            )
        }


def script_problems(folder: Path) -> list[tuple[str, str]]:
    """Return each thing that scripts need and this machine lacks, with its fix. This starts a sandbox."""
    from ..sandbox.sandbox import BubblewrapScripts
    from ..sandbox.settings import SandboxSettings

    sandbox = BubblewrapScripts(folder / SCRIPTS_FOLDER, SandboxSettings)
    sentences = (text.partition(" (fix: ") for text in (sandbox.obstacle, *sandbox.missing_tools()) if text)
    return [(problem, fix.removesuffix(")") or "run scripts on another machine") for problem, _, fix in sentences]


def check_scripts(folder: Path) -> Sequence[CheckResult]:
    """Check the consent of the node in `folder`. Nothing here is a failure, since other jobs still run."""
    home_names, damage = script_consent(folder)
    results = [success(f"the node {scripts_text(home_names)}")]
    results += (warning(error.message, error.fix) for error in damage)
    if home_names:
        results += (warning(problem, fix) for problem, fix in script_problems(folder))
        results += check_shutdown_timeout()
    return results


def check_shutdown_timeout() -> Sequence[CheckResult]:
    """Warn if a shutdown kills this user's services before a script's grace period is over. Ubuntu allows 5 s."""
    unit = f"user@{os.getuid()}.service"
    try:
        timeout = systemctl("--system", "show", "--value", "--property=TimeoutStopUSec", unit).strip()
    except LocalError:  # There is no systemd.
        return []
    if not (seconds := re.fullmatch(r"(\d+)s", timeout)) or int(seconds[1]) > STOP_GRACE_S:
        return []
    path = f"/etc/systemd/system/{unit}.d/zz-cyxnode.conf"  # Of several drop-ins, the last by name counts.
    setting = f"printf '[Service]\\nTimeoutStopSec={_SHUTDOWN_TIMEOUT_S}\\n'"
    fix = f"run `{setting} | sudo install -D -m 644 /dev/stdin {path} && sudo systemctl daemon-reload`"
    return [warning(f"a shutdown gives a script only {seconds[1]} of its {STOP_GRACE_S:.0f} seconds to save", fix)]
