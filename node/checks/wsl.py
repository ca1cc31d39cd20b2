"""Reports what a node needs from Windows when it runs in WSL2."""

from __future__ import annotations

from ...common import wsl
from .checkup import CheckResult, warning


def check_wsl(port: int) -> list[CheckResult]:
    """Name the settings for a node that listens on `port`. Of these, only the networking mode is read."""
    results = [warning(wsl.SHUTDOWN_PROBLEM, wsl.SHUTDOWN_FIX)]
    if wsl.is_behind_nat():
        results.append(warning(wsl.NAT_PROBLEM, wsl.NAT_FIX))
    elif port:
        text = f"WSL2 has {wsl.networking_mode()} networking, but by default the Hyper-V firewall blocks port {port}"
        results.append(warning(text, f"in PowerShell, as administrator: {wsl.firewall_command([port])}"))
    return results
