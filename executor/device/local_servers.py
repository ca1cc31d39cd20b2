"""Recognises the model servers that run on this machine, and so share its GPU and CPU with the node."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

import psutil


def is_local(url: str) -> bool:
    """Return whether a URL names this machine. Host names are not resolved."""
    host = urlsplit(url).hostname or ""
    try:
        address = ip_address(host)
    except ValueError:
        return host.removesuffix(".local") in ("localhost", "host.docker.internal", socket.gethostname().lower())
    if address.is_loopback or address.is_unspecified:
        return True
    return any(entry.address == host for entries in psutil.net_if_addrs().values() for entry in entries)


def server_processes(urls: Iterable[str]) -> set[psutil.Process]:
    """Return the processes of the local servers among `urls`, with their descendants.

    The system hides which process of another user listens on a port. Ollama usually has its own user, so it is then
    found by its name.
    """
    ports = {urlsplit(url).port or 80 for url in urls if is_local(url)}
    if not ports:
        return set()
    pid_by_port = dict[int, int]()
    with suppress(psutil.Error, OSError):
        for connection in psutil.net_connections("tcp"):
            if connection.status == psutil.CONN_LISTEN and connection.laddr and connection.pid:
                pid_by_port[connection.laddr.port] = connection.pid
    pids = {pid_by_port.get(port) for port in ports}
    processes = set[psutil.Process]()
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if process.pid in pids or (None in pids and process.name() == "ollama"):
                processes |= {process, *process.children(recursive=True)}
    return processes
