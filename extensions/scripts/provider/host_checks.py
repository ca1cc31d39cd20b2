"""Warns of default script hosts that have only private addresses here, which the scripts' proxy therefore refuses."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from ....common.allowed_hosts import parse_host
from ....common.commands import cyxnode_command
from ....node.checks.checkup import CheckResult, warning
from ....node.process import NodeProcess
from ....node.saved_choices import SavedChoices
from ....protocol.errors import LocalError
from .current_limits import read_limits

USUAL_HOSTS = ("pypi.org", "files.pythonhosted.org", "download.pytorch.org", "huggingface.co", "github.com")
LOOKUP_TIMEOUT_S = 1.0  # for all of them together, so that a machine without DNS starts its node without delay
_HTTPS_PORT = 443


def resolve(name: str) -> list[str]:
    """Return a name's addresses. Raises OSError."""
    return [str(entry[4][0]) for entry in socket.getaddrinfo(name, _HTTPS_PORT, type=socket.SOCK_STREAM)]


def allowed_hosts(folder: Path) -> Sequence[str]:
    """Return the hosts besides the default ones that the node in `folder` allows, or will allow at its next start."""
    record = NodeProcess(folder).find()
    if record is not None and (limits := read_limits(folder, record.pid)) is not None:
        return limits.hosts
    with suppress(LocalError):  # `up` reports a damaged file.
        hosts = SavedChoices.load(folder).chosen.get("script_host", [])
        return list(map(str, hosts if isinstance(hosts, list) else [hosts]))
    return ()


def check_script_hosts(hosts: Sequence[str]) -> Sequence[CheckResult]:
    """Look up the usual hosts that the owner's `hosts` do not name exactly. No connection is made."""
    from ..sandbox.proxy import is_public

    exact_hosts = [host for host in map(parse_host, hosts) if host and not host.is_pattern]
    names = [name for name in USUAL_HOSTS if not any(host.allows(name, _HTTPS_PORT) for host in exact_hosts)]
    addresses = dict[str, list[str]]()

    def look_up(name: str) -> None:
        with suppress(OSError):
            addresses[name] = resolve(name)

    threads = [threading.Thread(target=look_up, args=(name,), daemon=True) for name in names]
    for thread in threads:
        thread.start()
    deadline_s = time.monotonic() + LOOKUP_TIMEOUT_S
    for thread in threads:
        thread.join(max(0.0, deadline_s - time.monotonic()))
    private_names = [name for name in names if addresses.get(name) and not any(map(is_public, addresses[name]))]
    if not private_names:
        return []
    problem = f"scripts cannot reach {', '.join(private_names)}, because the name lookup gives a private address"
    flags = " ".join(f"--add-script-host {name}" for name in private_names)
    return [warning(problem, f"if that is your own mirror, run `{cyxnode_command('up')} {flags}`")]
