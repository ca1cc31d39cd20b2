"""The HTTP proxy that is a script's only way out of its sandbox.

It listens on the sandbox's own loopback, through a socket that the supervisor has handed out, and connects from the
node's network. It resolves a name once and connects to the address that it has checked, so DNS rebinding gains nothing.
"""

from __future__ import annotations

import ipaddress
import re
import shlex
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

import psutil
import trio

from ....common.allowed_hosts import WEB_PORTS, Host, parse_host
from ....common.commands import cyxnode_command
from . import limits

_NAT64 = ipaddress.ip_network("64:ff9b::/96")
_REQUEST_LINE = re.compile(r"CONNECT (\S+) HTTP/1\.[01]|([A-Z]+) http://([^/?\s]+)(\S*) (HTTP/1\.[01])")
_REPLACED_HEADERS = ("host:", "connection:", "proxy-")
_STREAM_ERRORS = (OSError, trio.BrokenResourceError, trio.TooSlowError)


class _Refused(Exception):
    """A request is not forwarded. The argument is the status line of the response."""


def is_public(address_text: str) -> bool:
    """Return whether an IP address lies on the internet, and not on this machine or in a private network."""
    address = ipaddress.ip_address(address_text)
    if isinstance(address, ipaddress.IPv6Address):
        translated = ipaddress.IPv4Address(address.packed[-4:]) if address in _NAT64 else None
        if embedded := address.ipv4_mapped or address.sixtofour or translated:
            return is_public(str(embedded))
        if address.is_site_local or address.is_reserved:
            return False
        prefix_bits = 64  # The devices of a home network have global addresses with the machine's own prefix.
    else:
        prefix_bits = 32
    if not address.is_global or address.is_multicast:
        return False
    network = ipaddress.ip_network((address, prefix_bits), strict=False)
    return not any(
        ipaddress.ip_address(own.address) in network
        for interface in psutil.net_if_addrs().values()
        for own in interface
        if own.family in (socket.AF_INET, socket.AF_INET6)
    )


class Proxy:
    """Serves one start of a script. `hosts` returns the owner's current list, and `note` writes to the job's log."""

    def __init__(self, hosts: Callable[[], Sequence[str]], note: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._note = note
        self._noted_hosts = set[Host]()
        self._capacity = trio.Semaphore(limits.PROXY_CONNECTIONS_MAX)

    async def serve(self, listener: socket.socket) -> None:
        """Serve connections until cancelled."""
        clients = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
        async with clients, trio.open_nursery() as nursery:
            while True:
                await self._capacity.acquire()
                try:
                    nursery.start_soon(self._serve_client, await clients.accept())
                except OSError:  # The node has no file descriptor left for now.
                    self._capacity.release()
                    await trio.sleep(limits.QUICK_POLL_S)

    async def _serve_client(self, client: trio.SocketStream) -> None:
        try:
            async with client:
                try:
                    await self._forward(client)
                except _Refused as refusal:
                    response = f"HTTP/1.1 {refusal}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                    await client.send_all(response.encode())
        except _STREAM_ERRORS:
            pass  # The script sees its connection close.
        finally:
            self._capacity.release()

    async def _forward(self, client: trio.SocketStream) -> None:
        (request_line, *headers), body = await _read_head(client)
        match = _REQUEST_LINE.fullmatch(request_line)
        target = match and parse_host(match[1] or match[3])
        if not match or not target or target.is_pattern:
            raise _Refused("400 Expected CONNECT or an http:// URL")
        is_tunnel = bool(match[1])
        async with await self._connect(target.name, target.port or (443 if is_tunnel else 80)) as server:
            if is_tunnel:
                await client.send_all(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                lines = [f"{match[2]} /{match[4].removeprefix('/')} {match[5]}", f"Host: {target}", "Connection: close"]
                lines += [header for header in headers if not header.lower().startswith(_REPLACED_HEADERS)]
                body = "\r\n".join([*lines, "", ""]).encode("latin-1") + body
            await server.send_all(body)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy, client, server, nursery.cancel_scope)
                await _copy(server, client, nursery.cancel_scope)
                nursery.cancel_scope.cancel()

    async def _connect(self, name: str, port: int) -> trio.SocketStream:
        target = Host(name, None if port in WEB_PORTS else port)
        entries = [host for host in map(parse_host, self._hosts()) if host and host.allows(name, port)]
        if not entries:
            raise self._refusal(target, "is not among the hosts that this node allows")
        try:
            addresses = await trio.socket.getaddrinfo(name, port, type=socket.SOCK_STREAM)
        except OSError:
            raise _Refused(f"502 The node cannot resolve {name}") from None
        if all(host.is_pattern for host in entries):
            addresses = [address for address in addresses if is_public(str(address[4][0]))]
            if not addresses:
                raise self._refusal(target, "has a private address")
        addresses.sort(key=lambda address: address[0] != socket.AF_INET)  # A broken route is more common with IPv6.
        for family, _, _, _, address in addresses[: limits.PROXY_ADDRESSES_MAX]:
            with suppress(OSError, trio.TooSlowError), trio.fail_after(limits.PROXY_CONNECT_TIMEOUT_S):
                server = trio.socket.socket(family)
                try:
                    await server.connect(address)
                except BaseException:
                    server.close()
                    raise
                return trio.SocketStream(server)
        raise _Refused(f"502 The node cannot connect to {target}")

    def _refusal(self, target: Host, problem: str) -> _Refused:
        if target not in self._noted_hosts and len(self._noted_hosts) < limits.PROXY_NOTES_MAX:
            self._noted_hosts.add(target)
            command = f"{cyxnode_command('up')} --add-script-host {shlex.quote(str(target))}"
            fix = f"If the script needs it, the node's owner allows it with `{command}`, which needs no restart."
            self._note(f"A connection was refused: {target} {problem}. {fix}")
        return _Refused(f"403 {target} {problem}")


async def _read_head(client: trio.SocketStream) -> tuple[list[str], bytes]:
    """Return the lines of a request's head, and the bytes that have arrived after it."""
    received = b""
    with trio.fail_after(limits.PROXY_CONNECT_TIMEOUT_S):
        while b"\r\n\r\n" not in received:
            piece = await client.receive_some(limits.PROXY_HEAD_MAX_BYTES)
            if not piece or len(received) > limits.PROXY_HEAD_MAX_BYTES:
                raise _Refused("400 The request's head is incomplete or too long")
            received += piece
    head, _, body = received.partition(b"\r\n\r\n")
    return head.decode("latin-1").split("\r\n"), body


async def _copy(source: trio.SocketStream, sink: trio.SocketStream, connection: trio.CancelScope) -> None:
    try:
        while piece := await source.receive_some(limits.PIECE_BYTES):
            await sink.send_all(piece)
        await sink.send_eof()
    except _STREAM_ERRORS:
        connection.cancel()
