"""Keeps pip and uv from retrying after the node's proxy has refused a host.

Both take a refusal for a passing failure, and wait about ten seconds in each of an installation's many attempts. The
attempts themselves go on, since one of them may do without that host.
"""

from __future__ import annotations

import re

_REFUSAL = "Tunnel connection failed: 403"  # as Python's HTTP clients report it
_FAILED_TUNNEL = re.compile(r"error sending request for url \((https://[^/\s)]+).*tunnel error")  # uv hides the status
_PROBE_TIMEOUT_S = 5
_variables = dict[str, str]()


def retry_variables() -> dict[str, str]:
    """Return the variables that turn the installers' retries off, or none while no host has been refused."""
    return dict(_variables)


def note_refusal(output: str) -> bool:
    """Look for a refusal in an installer's output. Return whether it has the first one."""
    if _variables:
        return False
    tunnel = _FAILED_TUNNEL.search(" ".join(output.split()))
    if _REFUSAL in output or (tunnel is not None and _is_refused(tunnel[1])):
        _variables.update(PIP_RETRIES="0", UV_HTTP_RETRIES="0")
    return bool(_variables)


def _is_refused(url: str) -> bool:
    from urllib.request import urlopen  # A job that installs nothing should not wait for this import.

    try:
        urlopen(url, timeout=_PROBE_TIMEOUT_S).close()
    except (OSError, ValueError) as error:
        return _REFUSAL in str(error)
    return False
