"""Checks whether peers can dial this machine, and which kind of NAT is in between.

The check listens where `cyxnode run` would, with a temporary key, and asks the bootstrap nodes to dial back. It stores
nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol

import trio

from ...common.commands import cyxnode_command
from ...p2p.reach.figures import ReachReport
from ...p2p.reach.reachability import NatMapping, ReachVerdict
from ...protocol.errors import CyxError, LocalError
from ..reachability import MAPPINGS, ReachableTransport, port_fix, reach_scope
from .checkup import CheckResult, success, warning

_VERDICT_TIMEOUT_S = 9.0
_RELAY_TIMEOUT_S = 4.0


class DialledTransport(ReachableTransport, Protocol):
    """The part of Libp2pTransport that the reachability check uses."""

    async def connect(self, address: str) -> bytes: ...


OpenListening = Callable[[], AbstractAsyncContextManager[DialledTransport]]
"""Opens a transport with a temporary key on the address where the node will listen."""


@dataclass(slots=True)
class ReachChecks:
    """Runs a dial-back test and reports on reachability, NAT and relays.

    `listen` is HOST:PORT, and `port` is 0 if the system chooses one.
    """

    open_transport: OpenListening
    addresses: Callable[[], tuple[str, ...]]
    listen: str
    port: int

    async def reach(self) -> Sequence[CheckResult]:
        """Ask the bootstrap nodes to dial back. If they cannot, try to get relay reservations from them."""
        addresses = self.addresses()
        if not addresses:
            return [warning("reachability was not tested: no bootstrap address is known", "give --bootstrap ADDRESS")]
        try:
            async with self.open_transport() as transport:
                peer_count = await _connect_all(transport, addresses)
                if not peer_count:
                    fix = "check that this machine can make outbound connections, and that the addresses are current"
                    return [warning("reachability was not tested: no bootstrap node answers", fix)]
                return self.findings(await _wait_for_report(transport, peer_count), peer_count)
        except LocalError as error:
            if error.field != "port":
                raise
            command = cyxnode_command("run")
            fix = f"stop the node for this check, or read its output (`{command}` reports whether it is reachable)"
            return [warning(f"dial-back was not tried: {self.listen} is in use, perhaps by the node itself", fix)]

    def findings(self, report: ReachReport, peer_count: int) -> list[CheckResult]:
        """Convert a reachability report into check results. `peer_count` is the number of connected peers."""
        if report.leaning is ReachVerdict.UNKNOWN:
            fix = "try again, with more bootstrap addresses"
            return [warning(f"none of {peer_count} peers dialled back, or they disagree", fix)]
        fix = port_fix(self.port)
        return [self._dial_back_result(report), _nat_result(report, fix), *_relay_results(report, fix)]

    def _dial_back_result(self, report: ReachReport) -> CheckResult:
        subject = "peers dialled" if report.verdict is not ReachVerdict.UNKNOWN else "the one peer that tried dialled"
        observed_address = report.seen_as[0]
        if report.leaning is ReachVerdict.UNREACHABLE:
            return warning(
                f"{subject} {self.listen} at {observed_address}, and did not get through: not reachable",
                port_fix(self.port),
            )
        text = f"{subject} back and got through at {observed_address}: reachable {reach_scope(report)}"
        if not self.port:
            return warning(f"{text}, but the port changes at each start", "choose one: --listen 0.0.0.0:4002")
        return success(text)


def _nat_result(report: ReachReport, fix: str) -> CheckResult:
    text = MAPPINGS[report.mapping]
    if report.mapping is NatMapping.CHANGING and report.leaning is ReachVerdict.UNREACHABLE:
        return warning(text, fix)
    return success(text)


def _relay_results(report: ReachReport, fix: str) -> list[CheckResult]:
    if report.leaning is not ReachVerdict.UNREACHABLE:
        return []
    if report.relays:
        return [success(f"relays can forward connections instead ({len(report.relays)} with a reservation)")]
    return [warning("no relay accepted a reservation: only peers that this node dials itself could send it jobs", fix)]


async def _connect_all(transport: DialledTransport, addresses: Sequence[str]) -> int:
    """Dial all addresses concurrently, and return how many distinct nodes answered."""
    peer_ids: set[str] = set()

    async def join(address: str) -> None:
        try:
            await transport.connect(address)
        except CyxError:
            return  # The `peers` check reports this to the user.
        peer_ids.add(address.rpartition("/")[2])

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(join, address)
    return len(peer_ids)


async def _wait_for_report(transport: DialledTransport, peers: int) -> ReachReport:
    """Wait a limited time for a verdict and, if we are unreachable, for a relay. Returns the report."""
    with trio.move_on_after(_VERDICT_TIMEOUT_S):
        while True:
            report = transport.reach_report
            changed = transport.reach_changed
            if report.verdict is not ReachVerdict.UNKNOWN or (
                peers == 1 and report.leaning is not ReachVerdict.UNKNOWN
            ):
                break
            await changed.wait()
    with trio.move_on_after(_RELAY_TIMEOUT_S):
        while transport.reach_report.leaning is ReachVerdict.UNREACHABLE and not transport.reach_report.relays:
            await transport.reach_changed.wait()
    return transport.reach_report
