"""HOST:PORT as users write it."""

from __future__ import annotations

from ..protocol.errors import LocalError


def parse_listen(text: str, field: str = "listen") -> tuple[str, int]:
    """'127.0.0.1:4001' -> (host, port)."""
    host, separator, port = text.rpartition(":")
    if not separator or not (port.isascii() and port.isdigit()) or len(port) > 5 or int(port) > 65535:
        raise LocalError(f"{text!r} is not HOST:PORT", field=field, fix="write it like 127.0.0.1:4001")
    return host.strip("[]"), int(port)
