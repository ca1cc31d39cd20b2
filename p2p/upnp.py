"""Forwards TCP ports on a home router with UPnP (the Internet Gateway Device protocol).

A mapping is a lease, so one that a crash leaves behind ends by itself. A mapping that somebody else made is never
changed. The library blocks, so it runs in a thread that is abandoned on cancellation.
"""

from __future__ import annotations

import ipaddress
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import structlog
import trio

from ..common import links
from ..common.hints import pinned_command
from ..protocol.errors import LocalError, TransientError
from ..protocol.hosts import parse_ip
from .limits import reach as limits

SWITCH = "CYXNODE_UPNP"
DESCRIPTION = "cyxnode"  # identifies our mappings, and appears in the router's own list
NO_ROUTER = "no router has answered"
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class PortForwarding:
    """The router's public address and the external port for each local port, or the reason why there are none.

    All fields are empty if forwarding was not attempted.
    """

    host: str = ""
    ports: Mapping[int, int] = field(default_factory=dict)
    problem: str = ""

    def __str__(self) -> str:
        if self.problem:
            return f"UPnP opened no port: {self.problem}"
        ports = " and ".join(f"{self.host}:{external_port}" for external_port in self.ports.values())
        return f"the router forwards {ports} to this machine (UPnP; --no-upnp turns that off)" if ports else ""


@asynccontextmanager
async def forward_ports(
    listen_host: str,
    ports: Sequence[int],
    on_change: Callable[[PortForwarding], None],
    *,
    enabled: bool | None = None,
    same_ports: bool = False,
) -> AsyncIterator[PortForwarding]:
    """Keep all of `ports` forwarded while the context is open, or none of them.

    Yields the status after at most UPNP_START_S, and calls `on_change` for later changes. If `enabled` is None,
    CYXNODE_UPNP decides. With `same_ports`, the external ports must equal the local ones.
    """
    if not (_enabled_by_environment() if enabled is None else enabled) or not _may_be_behind_router(listen_host):
        yield PortForwarding()
        return
    router = _Router(listen_host, ports, 1 if same_ports else limits.UPNP_PORTS_TRIED)
    forwarding = PortForwarding(problem=NO_ROUTER)
    first_result = trio.Event()
    is_open = False

    async def maintain() -> None:
        nonlocal forwarding
        retry_s = limits.UPNP_RETRY_S
        while True:
            link_state = links.link_state()
            status = await trio.to_thread.run_sync(router.refresh, abandon_on_cancel=True)  # type: ignore[call-arg]
            if status != forwarding:
                forwarding = status
                _log.info("port_forwarding", host=status.host, ports=dict(status.ports), problem=status.problem)
                if is_open:
                    on_change(status)
            first_result.set()
            interval_s = limits.UPNP_CHECK_S if router.has_answered else limits.UPNP_SEARCH_S
            with trio.move_on_after(min(retry_s, interval_s) if status.problem else interval_s) as pause:
                await links.wait_for_link_change(link_state)
            retry_s = min(2 * retry_s, interval_s) if pause.cancelled_caught else limits.UPNP_RETRY_S

    failure: Exception | None = None
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(maintain)
            with trio.move_on_after(limits.UPNP_START_S):
                await first_result.wait()
            is_open = True
            try:
                yield forwarding
            except Exception as error:
                failure = error  # raised below: the nursery would wrap it
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + limits.UPNP_STOP_S):
            await trio.to_thread.run_sync(router.close, abandon_on_cancel=True)  # type: ignore[call-arg]
    if failure is not None:
        raise failure


def _enabled_by_environment() -> bool:
    value = os.environ.get(SWITCH) or "1"
    if value not in ("0", "1"):
        raise LocalError(f"{value[:32]!r} is neither 0 nor 1", field=SWITCH, fix="set it to 0 to turn UPnP off")
    return value == "1"


def _may_be_behind_router(listen_host: str) -> bool:
    if (address := parse_ip(listen_host)) is None:
        return False
    return address.is_unspecified or (address.version == 4 and address.is_private and not address.is_loopback)


def _find_gateway(interface: str | None) -> Any:
    """Return the router, or None if none answers."""
    try:
        import miniupnpc
    except ImportError:
        try:
            from .upnp_fallback import find_gateway
        except ImportError:
            raise TransientError("upnpclient is not installed", fix=pinned_command("upnpclient")) from None
        return find_gateway()
    gateway = miniupnpc.UPnP(interface, None, limits.UPNP_ANSWER_MS)
    try:
        gateway.discover()
        gateway.selectigd()
        gateway.statusinfo()  # where there is no router, the library selects any device, such as a TV
    except Exception:
        return None
    return gateway


class _Router:
    """A blocking client for the router. miniupnpc raises plain Exceptions whose text is the UPnP error's name."""

    def __init__(self, listen_host: str, ports: Sequence[int], tries: int) -> None:
        self._interface = None if ipaddress.ip_address(listen_host).is_unspecified else listen_host
        self._ports = ports
        self._tries = tries
        self._gateway: Any = None
        self._renew_at_s: dict[int, float] = {}  # the renewal times of our mappings, by external port
        self._last_entries: dict[int, tuple[str, int, str]] = {}  # what we last asked for, by external port
        self._lock = threading.Lock()
        self._closed = False
        self.has_answered = False

    def refresh(self) -> PortForwarding:
        """Create or renew the mappings. After an error, search again, since a restarted router may have a new URL."""
        with self._lock:
            if self._closed:
                return PortForwarding()
            if self._gateway is not None and not links.lacks_address(self._gateway.lanaddr):
                with suppress(Exception):
                    return self._forward()
            try:
                self._gateway = self._discover()
                self.has_answered = True
                return self._forward()
            except Exception as error:
                self._remove_all()
                if isinstance(error, TransientError):
                    return PortForwarding(problem=str(error))
                return PortForwarding(problem=f"the router refused ({error})")

    def close(self) -> None:
        self._closed = True
        if self._gateway is not None:  # or else a search may hold the lock for seconds
            with self._lock:
                self._remove_all()

    def _discover(self) -> Any:
        gateway = _find_gateway(self._interface)
        if gateway is None:
            raise TransientError(NO_ROUTER)
        if self._interface not in (None, gateway.lanaddr):
            raise TransientError(f"the router knows this machine as {gateway.lanaddr}, where nothing listens")
        return gateway

    def _forward(self) -> PortForwarding:
        try:
            host = ipaddress.IPv4Address(self._gateway.externalipaddress())
        except ValueError:
            host = None  # some routers hide an address that is not public
        if host is None or not host.is_global:
            detail = "it has no public address" if host is None else f"its own address {host} is not public"
            raise TransientError(f"the router is behind a carrier's NAT or another router, or offline ({detail})")
        return PortForwarding(str(host), {port: self._map(port) for port in self._ports})

    def _map(self, port: int) -> int:
        """Make sure that `port` is forwarded, and return its external port."""
        candidates = range(port, min(port + self._tries, 65_536))
        for external_port in sorted(candidates, key=lambda candidate: candidate not in self._renew_at_s):
            entry = self._current_entry(external_port)
            if entry is not None and entry[:2] != (self._gateway.lanaddr, port):
                self._renew_at_s.pop(external_port, None)
                continue
            is_due = time.monotonic() >= self._renew_at_s.get(external_port, 0.0)
            if (entry is None or (entry[2] == DESCRIPTION and is_due)) and not self._closed:
                self._add(external_port, port)
            return external_port
        raise TransientError(f"the router forwards port {port} to another machine or program")

    def _current_entry(self, external_port: int) -> Any:
        """Return the router's mapping of a port, after removing one that we made for our previous address."""
        entry = self._gateway.getspecificportmapping(external_port, "TCP")
        if entry and entry[:3] == self._last_entries.get(external_port) and entry[0] != self._gateway.lanaddr:
            with suppress(Exception):  # a strict router keeps it until its lease ends
                self._gateway.deleteportmapping(external_port, "TCP")
                return None
        return entry

    def _add(self, external_port: int, port: int) -> None:
        mapping = external_port, "TCP", self._gateway.lanaddr, port, DESCRIPTION, ""
        try:
            self._gateway.addportmapping(*mapping, limits.UPNP_LEASE_S)
        except Exception as error:
            if "OnlyPermanentLeases" not in str(error):
                raise
            self._gateway.addportmapping(*mapping, 0)
        self._last_entries[external_port] = (self._gateway.lanaddr, port, DESCRIPTION)
        self._renew_at_s[external_port] = time.monotonic() + limits.UPNP_LEASE_S / 2

    def _remove_all(self) -> None:
        while self._renew_at_s:
            external_port, _ = self._renew_at_s.popitem()
            try:
                self._gateway.deleteportmapping(external_port, "TCP")
            except Exception as error:
                _log.info("port_mapping_not_removed", port=external_port, cause=str(error))
