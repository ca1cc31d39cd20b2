"""What `cyxnode doctor` finds out by having peers dial this machine: whether they can, and what lies between.

It listens where `cyxnode run` would, under a key of its own, and asks the bootstrap nodes to call. Nothing is kept.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol

import trio

from ...node.reachability import MAPPINGS, ReachableTransport, port_fix, reach_scope
from ...p2p.reach.figures import ReachReport
from ...p2p.reach.reachability import NatMapping, ReachVerdict
from ...protocol.errors import CyxError, LocalError
from .checkup import CheckResult, fine, warning

_PATIENCE_S = 9.0
_RELAYS_S = 4.0


class DialledTransport(ReachableTransport, Protocol):
    """What the checks need of a transport; a Libp2pTransport has it."""

    async def connect(self, address: str) -> bytes: ...


OpenListening = Callable[[], AbstractAsyncContextManager[DialledTransport]]
"""A transport under a stranger's key that listens where the node will."""


@dataclass(slots=True)
class ReachChecks:
    """One look from outside, told as three findings. `listen` is HOST:PORT, `port` 0 for any."""

    open_transport: OpenListening
    addresses: Callable[[], tuple[str, ...]]
    listen: str
    port: int

    async def reach(self) -> Sequence[CheckResult]:
        """Have the bootstrap nodes dial back, and reserve with them when they cannot."""
        addresses = self.addresses()
        if not addresses:
            return [warning("reachability was not tested: no bootstrap address is known", "give --bootstrap ADDRESS")]
        try:
            async with self.open_transport() as transport:
                reached = await _join(transport, addresses)
                if not reached:
                    fix = "check that this machine can make outbound connections, and that the addresses are current"
                    return [warning("reachability was not tested: no bootstrap node answers", fix)]
                return self.findings(await _looked_at(transport, reached), reached)
        except LocalError as error:
            if error.field != "port":
                raise
            fix = "stop the node for this check, or read its output (`cyxnode run` reports whether it is reachable)"
            return [warning(f"dial-back was not tried: {self.listen} is in use, perhaps by the node itself", fix)]

    def findings(self, report: ReachReport, asked: int) -> list[CheckResult]:
        """What was found, in words; `asked` is how many peers there were to ask."""
        if report.leaning is ReachVerdict.UNKNOWN:
            fix = "try again, with more bootstrap addresses; older bootstrap nodes do not dial back"
            return [warning(f"none of {asked} peers dialled back, or they disagree", fix)]
        fix = port_fix(self.port)
        return [self._dialled(report), _between(report, fix), *_relayed(report, fix)]

    def _dialled(self, report: ReachReport) -> CheckResult:
        by = "peers dialled" if report.verdict is not ReachVerdict.UNKNOWN else "the one peer that tried dialled"
        seen = report.seen_as[0]
        if report.leaning is ReachVerdict.UNREACHABLE:
            return warning(f"{by} {self.listen} at {seen}, and did not get through: not reachable", port_fix(self.port))
        text = f"{by} back and got through at {seen}: reachable {reach_scope(report)}"
        if not self.port:
            return warning(f"{text}, but the port changes at each start", "choose one: --listen 0.0.0.0:4002")
        return fine(text)


def _between(report: ReachReport, fix: str) -> CheckResult:
    text = MAPPINGS[report.mapping]
    if report.mapping is NatMapping.CHANGING and report.leaning is ReachVerdict.UNREACHABLE:
        return warning(text, fix)
    return fine(text)


def _relayed(report: ReachReport, fix: str) -> list[CheckResult]:
    if report.leaning is not ReachVerdict.UNREACHABLE:
        return []
    if report.relays:
        return [fine(f"relays can forward connections instead ({len(report.relays)} with a reservation)")]
    return [warning("no relay accepted a reservation: only peers that this node dials itself could send it jobs", fix)]


async def _join(transport: DialledTransport, addresses: Sequence[str]) -> int:
    """Dial all; returns how many nodes answered."""
    answered: set[str] = set()

    async def join(address: str) -> None:
        try:
            await transport.connect(address)
        except CyxError:
            return  # told by the check of the peers
        answered.add(address.rpartition("/")[2])

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(join, address)
    return len(answered)


async def _looked_at(transport: DialledTransport, peers: int) -> ReachReport:
    """The report, once it says what it can."""
    with trio.move_on_after(_PATIENCE_S):
        while True:
            report = transport.reach_report
            changed = transport.reach_changed
            if report.verdict is not ReachVerdict.UNKNOWN or (
                peers == 1 and report.leaning is not ReachVerdict.UNKNOWN
            ):
                break
            await changed.wait()
    with trio.move_on_after(_RELAYS_S):
        while transport.reach_report.leaning is ReachVerdict.UNREACHABLE and not transport.reach_report.relays:
            await transport.reach_changed.wait()
    return transport.reach_report
