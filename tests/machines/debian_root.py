"""A Debian 13 in a folder, so that the tests install neither systemd nor Wine on the host."""

import os
import shutil
import ssl
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[1]
ROOT = Path(os.environ.get("MACHINES_FOLDER") or Path(sys.prefix) / "machines").resolve() / "debian"
HOST_CERTIFICATES = "/etc/host-ca.crt"


def on_host(path: str) -> Path:
    """Return where the host sees an absolute path of the Debian system."""
    return ROOT / path.lstrip("/")


def in_debian(*command: str, mounts: Mapping[str, str] | None = None) -> list[str]:
    """Return a command line that runs in the Debian system. `mounts` maps paths of the host to paths there."""
    paths = [path for pair in (mounts or {}).items() for path in pair]
    return ["unshare", "--mount", "bash", str(HERE / "enter_root.sh"), str(ROOT), *paths, "--", *command]


def install_packages(*packages: str) -> None:
    """Install Debian packages, after creating the system if this is its first use."""
    service_policy = on_host("/usr/sbin/policy-rc.d")
    if not service_policy.exists():
        ROOT.mkdir(parents=True, exist_ok=True)
        subprocess.run(["unshare", "--mount", "debootstrap", "--variant=minbase", "trixie", ROOT], check=True)
        service_policy.write_text("#!/bin/sh\nexit 101\n")  # installing a package must not start its service
        service_policy.chmod(0o755)
    for path in ("/etc/hosts", "/etc/resolv.conf"):
        shutil.copy(path, on_host(path))
    shutil.copy(ssl.get_default_verify_paths().cafile, on_host(HOST_CERTIFICATES))
    if subprocess.run(in_debian("dpkg", "--status", *packages), capture_output=True, check=False).returncode:
        apt = in_debian("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq")
        subprocess.run([*apt, "update"], check=True)
        subprocess.run([*apt, "install", "--no-install-recommends", *packages], check=True)
