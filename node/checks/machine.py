"""Checks the local machine: Python, packages, disk, journal, key, sandbox and port.

The checks block, so they run in threads. Their access to the system is passed in as arguments with real defaults, which
tests can replace.
"""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from importlib import metadata
from pathlib import Path

import psutil
from packaging.requirements import Requirement

from ...client.profile import load_key
from ...common import wsl
from ...common.hints import bubblewrap_fix, extra_command, installer_command, pip_command
from ...common.installer import DEVELOPER_EXTRAS, HERE, PYTHON_MIN, package_name, pinned_versions
from ...common.records import read_json
from ...executor.sandbox import landlock
from ...executor.sandbox.sandbox import NO_SANDBOX, choose_sandbox
from ...ledger.identity_journal import open_node_journal
from ...ledger.journal import JournalInUse
from ...protocol.errors import DamagedRecord, LocalError
from ...protocol.hosts import parse_ip
from ...protocol.units import base58
from .checkup import CheckResult, failure, success, warning
from .limits import CHECK_TIMEOUT_S, DISK_FREE_MIN_BYTES, DISK_FREE_WANTED_BYTES

CONSTRAINTS = HERE / "constraints.txt" if (HERE / "pyproject.toml").exists() else None
NEED_THE_INSTALLER = ("libp2p", "torch")  # pip would compile fastecdsa, and choose the wrong build of PyTorch


def check_python(version: tuple[int, ...] = tuple(sys.version_info[:3])) -> Sequence[CheckResult]:
    """Check that Python is recent enough."""
    text = ".".join(map(str, version))
    if version < PYTHON_MIN:
        return [failure(f"Python {text} is too old", "install Python 3.12, then run install.py with it")]
    return [success(f"Python {text}")]


def check_packages(
    required: Iterable[str] | None = None,
    installed: Callable[[str], str] = metadata.version,
    constraints: Path | None = CONSTRAINTS,
) -> Sequence[CheckResult]:
    """Check the installed packages against the supported ranges and, in a checkout, the tested versions."""
    pins = pinned_versions(constraints) if constraints else {}
    results: list[CheckResult] = []
    count = 0
    optional: dict[str, CheckResult] = {}
    for text in required if required is not None else metadata.requires("cyxnode") or ():
        requirement = Requirement(text)
        if requirement.marker is not None and not requirement.marker.evaluate({"extra": ""}):
            if result := _check_optional_package(requirement, installed):
                optional.setdefault(requirement.name, result)
            continue
        count += 1
        try:
            version = installed(requirement.name)
        except metadata.PackageNotFoundError:
            results.append(failure(f"{requirement.name} is not installed", _install_command(str(requirement))))
            continue
        pin = pins.get(package_name(requirement.name), version)
        if not requirement.specifier.contains(version, prereleases=True):
            results.append(
                failure(_outside_bounds(requirement, version, "cyxnode"), _install_command(str(requirement)))
            )
        elif version.partition("+")[0] != pin.partition("+")[0]:
            fix = _install_command(f"{requirement.name}=={pin}")
            results.append(warning(f"{requirement.name} {version} is not the tested {pin}", fix))
    results += optional.values()
    return results or [success(f"{count} packages are compatible{' and are the tested versions' if pins else ''}")]


def _check_optional_package(requirement: Requirement, installed: Callable[[str], str]) -> CheckResult | None:
    """Return a warning if a package of an extra is installed in a version that the extra does not support."""
    extra = re.search(r'extra == "([^"]+)"', str(requirement.marker))
    if extra is None or extra[1] in DEVELOPER_EXTRAS:
        return None
    try:
        version = installed(requirement.name)
    except metadata.PackageNotFoundError:
        return None
    if requirement.specifier.contains(version, prereleases=True):
        return None
    return warning(_outside_bounds(requirement, version, f"the extra {extra[1]}"), extra_command(extra[1]))


def _outside_bounds(requirement: Requirement, version: str, needed_by: str) -> str:
    return f"{requirement.name} {version} is not a supported version: {needed_by} needs {requirement.specifier}"


def _install_command(requirement: str) -> str:
    return installer_command("--exact") if package_name(requirement) in NEED_THE_INSTALLER else pip_command(requirement)


def check_disk(
    home: Path, free_bytes: Callable[[Path], int] = lambda p: shutil.disk_usage(p).free
) -> list[CheckResult]:
    """Check that the file system of `home` has enough free space for job data and checkpoints."""
    existing_folder = next(path for path in (home.absolute(), *home.absolute().parents) if path.exists())
    free = free_bytes(existing_folder)
    text = f"{free / 1024**3:.1f} GiB are free at {existing_folder}"
    fix = "free some space, or choose another --home"
    if free < DISK_FREE_MIN_BYTES:
        return [failure(text, fix)]
    return [warning(text, fix) if free < DISK_FREE_WANTED_BYTES else success(text)]


def check_journal(folder: Path) -> Sequence[CheckResult]:
    """Check that the whole journal is readable. A locked journal passes, since a running node has opened it."""
    path = folder / "journal"
    if not path.exists():
        return [success(f"{path} will be created")]

    try:
        with closing(open_node_journal(path)) as journal:
            deque(journal.items(b""), maxlen=0)
    except JournalInUse:
        return [success(f"{path} is in use by a running process")]
    except LocalError as error:
        return [failure(error.message, error.fix)]
    return [success(f"{path} opens")]


def check_gateway_records(home: Path) -> list[CheckResult]:
    """Name each record of an API key, file, run, chat, batch or export that is not a JSON object."""
    results = []
    patterns = ("*/gateway-keys/*.json", "*/gateway-keys/*/*/*.json", "*/exports/*.json")
    for path in sorted(path for pattern in patterns for path in home.glob(pattern)):
        try:
            read_json(path, dict)
        except DamagedRecord as error:
            results.append(warning(error.message, error.fix))
    return results


def check_key(path: Path) -> Sequence[CheckResult]:
    """Check that the key file exists and that only its owner can read it."""
    if not path.exists():
        return [success(f"{path} will be created when a node first starts")]
    return [success(f"{path} is the key of {base58(load_key(path).node_id)}")]


def seccomp_works() -> bool:
    """Return whether a child process can install the workers' seccomp filter."""
    code = "import sys; from cyxnode.executor.sandbox.seccomp import confine; sys.exit(not confine())"
    command = [sys.executable, "-P", "-c", code]
    process = subprocess.run(command, capture_output=True, timeout=CHECK_TIMEOUT_S, check=False)
    return process.returncode == 0


def check_sandbox(
    choose: Callable[..., object] = choose_sandbox,
    confined: Callable[[], bool] = seccomp_works,
    landlocked: Callable[[], object] = landlock.version,
) -> Sequence[CheckResult]:
    """Check bubblewrap and seccomp by using them, and report which protection remains without bubblewrap."""
    results = []
    try:
        choose("bubblewrap")
        results.append(success("bubblewrap works"))
    except LocalError as error:
        protection = "only Landlock protects your files from jobs" if landlocked() else NO_SANDBOX
        text = f"{error.message}; {protection}"
        results.append(warning(text, bubblewrap_fix()))
    if confined():
        return [*results, success("seccomp filters system calls")]
    return [*results, warning("workers cannot filter their system calls", "use Linux on x86-64 with seccomp enabled")]


def _own_hosts() -> list[str]:
    return [entry.address for interface in psutil.net_if_addrs().values() for entry in interface]


def check_port(
    host: str, port: int, own: Callable[[], list[str]] = _own_hosts, *, is_ours: bool = False
) -> Sequence[CheckResult]:
    """Check, without contacting a peer, whether peers could dial this address.

    `is_ours` means that our own running node is already listening on the port.
    """
    bind_result = success(f"the running node listens on port {port}") if is_ours else _check_bind(host, port)
    return [bind_result, _check_address_scope(host, own())]


def _check_bind(host: str, port: int) -> CheckResult:
    if port == 0:
        fix = "choose a port, e.g. --listen 0.0.0.0:4002"
        return warning("the port changes at each start, so peers cannot reconnect after a restart", fix)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((host, port))
        except OSError as error:
            fix = "choose another --listen, or give the --name of your node that listens there"
            return warning(f"{host}:{port} cannot be bound now: {error.strerror}", fix)
    return success(f"{host}:{port} is free")


def _check_address_scope(host: str, own: list[str]) -> CheckResult:
    hosts = [text.partition("%")[0] for text in (own if host in ("0.0.0.0", "::") else [host])]
    addresses = [address for address in map(parse_ip, hosts) if address is not None]
    public = [address for address in addresses if address.is_global]
    if public:
        return success(f"{public[0]} is a public address; a firewall cannot be detected from here")
    if any(not address.is_loopback and not address.is_link_local for address in addresses):
        if wsl.is_behind_nat():
            return warning("only this PC and peers on a VPN can connect: the address is WSL2's own", wsl.NAT_FIX)
        fix = "forward the port in your router, or run the node where it has a public address"
        return warning("only peers on your local network can connect: the address is private", fix)
    fix = "listen on all interfaces: --listen 0.0.0.0:4002"
    return warning("only processes on this machine can connect: the address is loopback", fix)
