"""Detects WSL2, and names the settings of Windows that a node or a network needs there (docs/guides/installing.md)."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

KERNEL_RELEASE = Path("/proc/sys/kernel/osrelease")
WSLINFO_TIMEOUT_S = 5.0
_CONFIG_FILE = r"%UserProfile%\.wslconfig"
_VM_CREATOR_ID = "{40E0AC32-46A5-438A-A0B2-2B479E8F2E90}"  # identifies WSL to the Hyper-V firewall

NAT_PROBLEM = "no other machine can reach WSL2's address in NAT mode, not even from your LAN"
NAT_FIX = f"set networkingMode=mirrored under [wsl2] in {_CONFIG_FILE}, or run a VPN such as Tailscale inside WSL"
SHUTDOWN_PROBLEM = "by default, Windows stops WSL2 and its services soon after the last terminal closes"
SHUTDOWN_FIX = (
    f"set instanceIdleTimeout=-1 under [general] and vmIdleTimeout=-1 under [wsl2] in {_CONFIG_FILE}; "
    "see docs/guides/installing.md"
)


def is_wsl2() -> bool:
    """Return whether this is WSL2, or a container in it."""
    try:
        release = KERNEL_RELEASE.read_text()
    except OSError:
        return False
    if "-Microsoft" in release:  # WSL 1 shares the network of Windows
        return False
    # A custom kernel may have any name, but WSL's init still creates its folder.
    return "microsoft-standard" in release or "WSL2" in release or Path("/run/WSL").is_dir()


@cache
def networking_mode() -> str:
    """Return WSL2's networking mode, such as "nat" or "mirrored". It changes only when WSL restarts."""
    command = ["wslinfo", "--networking-mode"]
    try:
        return subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL, timeout=WSLINFO_TIMEOUT_S).strip()
    except (OSError, subprocess.SubprocessError):  # containers and old releases of WSL lack the program
        return "mirrored" if Path("/sys/class/net/loopback0").exists() else "nat"


def is_behind_nat() -> bool:
    """Return whether this is WSL2 with an address that only its own Windows can reach."""
    return is_wsl2() and networking_mode() == "nat"


def firewall_command(ports: Sequence[int]) -> str:
    """Return the PowerShell command that lets other machines reach these TCP ports in mirrored mode."""
    return (
        f"New-NetFirewallHyperVRule -Name cyxnode-{ports[0]} -DisplayName cyxnode -Direction Inbound "
        f"-VMCreatorId '{_VM_CREATOR_ID}' -Protocol TCP -LocalPorts {','.join(map(str, ports))}"
    )


def settings_text(ports: Sequence[int]) -> str:
    """Return the instructions for a process that other machines should reach on `ports`."""
    lines = [
        f"note: this is WSL2, with {networking_mode()} networking (see docs/guides/installing.md).",
        f"  To be reachable, and to keep running without a terminal, it needs this in {_CONFIG_FILE}:",
        "    [general]",
        "    instanceIdleTimeout=-1",
        "    [wsl2]",
        "    vmIdleTimeout=-1",
        "    networkingMode=mirrored",
        "  `wsl --shutdown` applies a change. Also turn off sleep in Windows, which WSL2 cannot prevent.",
    ]
    if ports:
        lines += ["  Open the firewall in PowerShell, as administrator:", f"    {firewall_command(ports)}"]
    return "\n".join(lines)
