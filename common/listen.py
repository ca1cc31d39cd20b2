"""Parses a listen address of the form HOST:PORT."""

from __future__ import annotations

from ..protocol.errors import LocalError


def parse_listen(text: str, field: str = "listen") -> tuple[str, int]:
    """Split an address such as '127.0.0.1:4001' into host and port. Raises a LocalError that names `field`."""
    host, separator, port = text.rpartition(":")
    if not separator or not (port.isascii() and port.isdigit()) or len(port) > 5 or int(port) > 65535:
        raise LocalError(f"{text!r} is not HOST:PORT", field=field, fix="write it like 127.0.0.1:4001")
    return host.strip("[]"), int(port)
