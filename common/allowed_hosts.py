"""The syntax of the hosts that a machine's owner lets scripts reach."""

from __future__ import annotations

import re
from dataclasses import dataclass

from ..protocol.errors import LocalError
from ..protocol.hosts import parse_ip

WEB_PORTS = (80, 443)
_LABEL = r"[a-z0-9_][a-z0-9_-]{0,62}"
_HOST = re.compile(
    rf"(?:(?P<wildcard>\*\.)?(?P<name>{_LABEL}(?:\.{_LABEL}){{0,20}})\.?|\[(?P<ipv6>[0-9a-f:.]{{2,45}})\])"
    r"(?::(?P<port>[0-9]{1,5}))?"
)


@dataclass(frozen=True, slots=True)
class Host:
    """A name or an address with an optional port. A pattern stands for a domain and all its subdomains."""

    name: str
    port: int | None = None  # None: those of HTTP and HTTPS
    is_pattern: bool = False

    def allows(self, name: str, port: int) -> bool:
        is_name_allowed = name == self.name or (self.is_pattern and name.endswith(f".{self.name}"))
        return is_name_allowed and port in (WEB_PORTS if self.port is None else (self.port,))

    def __str__(self) -> str:
        name = f"[{self.name}]" if ":" in self.name else self.name
        return f"{'*.' * self.is_pattern}{name}{'' if self.port is None else f':{self.port}'}"


def parse_host(text: str) -> Host | None:
    """Return the host that `text` names, or None if its syntax is wrong."""
    match = _HOST.fullmatch(text.lower()) if text.isascii() else None
    if match is None:
        return None
    port = int(match["port"]) if match["port"] else None
    if port is not None and not 0 < port < 65_536:
        return None
    if match["ipv6"]:
        address = parse_ip(match["ipv6"])
        return None if address is None else Host(str(address), port)
    if match["wildcard"] and match["name"].rpartition(".")[2].isdigit():
        return None
    return Host(match["name"], port, is_pattern=bool(match["wildcard"]))


def check_host(text: str) -> str:
    """Return an entry of the owner's list in its normal form. Raises LocalError if its syntax is wrong."""
    host = parse_host(text)
    if host is None:
        fix = "write a name such as example.org, *.example.org or example.org:8080, without https:// or a path"
        raise LocalError(f"{text!r:.80} is not a host", field="--script-host", fix=fix)
    return str(host)
