"""Validates the address given to `--ray`."""

from __future__ import annotations

import importlib.util

from ..protocol.errors import LocalError


def checked_ray_address(text: str) -> str:
    """Return `text` if it is `auto` or HOST:PORT, and otherwise raise LocalError.

    Other values are refused because Ray would start its own cluster for `local`. A missing Ray installation is also
    reported here, so that `up` fails before it registers the node.
    """
    if text.startswith(("ray://", "http://", "https://")):
        fix = "give the address that `ray start --head` prints, usually HOST:6379, on a machine of the cluster"
        raise LocalError("Ray Client and dashboard addresses are not supported", field="ray", fix=fix)
    host, _, port = text.rpartition(":")
    is_host = host.strip("[]") and not set(host) & set("/ \t\n") and not host.startswith("-")
    if text != "auto" and not (is_host and port.isascii() and port.isdigit() and 0 < int(port) < 2**16):
        fix = "write HOST:PORT of the Ray head, or `auto` for the cluster that this machine has joined"
        raise LocalError(f"{text!r} is not an address", field="ray", fix=fix)
    if importlib.util.find_spec("ray") is None:
        from ..common.hints import extra_command

        raise LocalError("Ray is not installed", field="ray", fix=extra_command("ray"))
    return text
