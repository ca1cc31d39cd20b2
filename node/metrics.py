"""Gathers the metrics of a running process for Prometheus. Only those in METRICS can be served."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

import trio
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from .. import __version__
from ..p2p.figures import TransportFigures
from ..p2p.reach.figures import ReachFigures
from ..p2p.reach.reachability import ReachVerdict
from ..protocol.contract.accounts import Purse
from ..protocol.errors import CyxError
from ..protocol.units import NodeId
from ..scheduler.node import Node
from ..scheduler.peers.service import PresenceService
from .legacy.metrics import first_release_samples
from .machine import Samples
from .metric_table import METRICS as METRICS
from .metric_table import RENAMED

if TYPE_CHECKING:
    from ..bootstrap.discovery import Discovery
    from ..dashboard.node import NodeObserver
    from ..dashboard.status import Earnings, SlotRow

METRICS_TIMEOUT_S = 5.0
CHAIN_FIGURES_AGE_S = 15.0  # age at which the chain is read again for a scrape


class FiguredTransport(Protocol):
    """What Gauges needs of a transport; a Libp2pTransport has it."""

    @property
    def draining(self) -> bool: ...
    def figures(self) -> TransportFigures: ...
    def connected(self) -> frozenset[NodeId]: ...


@dataclass(slots=True)
class Gauges:
    """Reads one running process. `node` is None for a bootstrap node. `machine` reads what it stands on, and blocks."""

    transport: FiguredTransport
    presence: PresenceService
    node: Node | None = None
    discovery: Discovery | None = None
    machine: Callable[[], Samples] | None = None
    observer: NodeObserver | None = None
    _purse: Purse | None = None
    _chain_ok: bool = False
    _read_at_s: float = field(default=float("-inf"))

    def not_ready(self) -> str:
        """Why this process is not ready for work; empty when it is."""
        if self.transport.draining:
            return "the process is shutting down"
        if self.node is None:
            return ""
        if not self._chain_ok:
            return "the chain does not answer"
        return "" if self.transport.connected() else "no peer is connected"

    def trouble(self) -> str:
        """What the operator should know although this process is well; empty when there is nothing."""
        alarm = self.presence.split.alarm
        return f"the network may be partitioned: {alarm}" if alarm else ""

    async def refresh(self) -> None:
        """Read the chain anew when what is known is old; a chain that is away costs METRICS_TIMEOUT_S at most."""
        if self.node is None or trio.current_time() - self._read_at_s < CHAIN_FIGURES_AGE_S:
            return
        party = self.node.party
        self._read_at_s = trio.current_time()
        ok = False
        with trio.move_on_after(METRICS_TIMEOUT_S / 2):
            try:
                self._purse = await party.ledger.purse(party.me)
                ok = True
            except CyxError:
                ok = False
        self._chain_ok = ok

    async def text(self) -> bytes:
        """All metrics in Prometheus' text format."""
        await self.refresh()
        machine = {} if self.machine is None else await trio.to_thread.run_sync(self.machine)
        found = self.samples() | machine | await self._observed()
        found |= {former: found[current] for former, current in RENAMED.items() if current in found}
        if self.node is not None:
            found |= first_release_samples(self.node, found)
        registry = CollectorRegistry()
        registry.register(_Once(found))
        return generate_latest(registry)

    def samples(self) -> Samples:
        """The figures of now."""
        figures = self.transport.figures()
        found: Samples = {
            "cyxnode_info": {(__version__,): 1},
            "cyxnode_ready": {(): float(not self.not_ready())},
            **of_transport(figures),
            **of_reach(figures.reach),
            "cyxnode_peers_live": {(): len(self.presence.alive())},
        }
        if self.node is not None:
            found |= self._of_node(self.node)
        return found | of_discovery(self.discovery) if self.discovery is not None else found

    async def _observed(self) -> Samples:
        """Earnings are left out while their record cannot be read: a zero would look like a reset."""
        if (observer := self.observer) is None:
            return {}
        await observer.refresh()
        slots = await observer.slots()
        bids = observer.node.bidder.bid_log.counts
        return {
            **(of_earnings(observer.earnings) if observer.earnings is not None else {}),
            **of_slots(slots),
            "cyxnode_bids_total": {(outcome,): bids[outcome] for outcome in ("bid", "declined", "outbid", "won")},
            "cyxnode_no_work_reason": {(finding.code,): 1 for finding in observer.findings(slots)},
        }

    def _of_node(self, node: Node) -> Samples:
        counts = node.party.counts
        purse = self._purse
        return {
            "cyxnode_peers_stored": {(): len(self.presence.kept or ())},
            "cyxnode_partition_alarm": {(): float(bool(self.presence.split.alarm))},
            "cyxnode_partition_alarms_total": {(): self.presence.split.alarms},
            "cyxnode_partition_differing_peers": {(): self.presence.split.differing},
            "cyxnode_jobs_running": {(): len(node.bidder.holders)},
            "cyxnode_contracts_open": {(): len(node.worker.runs)},
            "cyxnode_jobs_started_total": {(): counts["jobs_started"]},
            "cyxnode_jobs_ended_total": _labelled(counts, "jobs_ended/"),
            "cyxnode_claims_open": {(): sum(run.contract.claim is not None for run in node.worker.runs.values())},
            "cyxnode_claims_paid_total": {(): counts["claims_paid"]},
            "cyxnode_claims_failed_total": {(): counts["claims_failed"]},
            "cyxnode_reports_queued_total": {(): counts["reports_queued"]},
            "cyxnode_verifications_running": {(): node.duties().juries},
            "cyxnode_balance_micro_cyx": {(): purse.balance if purse else 0},
            "cyxnode_stake_micro_cyx": {(): purse.stake if purse else 0},
            "cyxnode_stake_at_risk_micro_cyx": {(): purse.at_risk if purse else 0},
            "cyxnode_undelivered_work_micro_cyx": {(): purse.failed if purse else 0},
            "cyxnode_chain_reachable": {(): float(self._chain_ok)},
        }


def of_earnings(earnings: Earnings) -> Samples:
    sums = earnings.lifetime
    return {
        "cyxnode_earned_micro_cyx": {(): sums.earned_micro_cyx},
        "cyxnode_earned_today_micro_cyx": {(): earnings.today.earned_micro_cyx},
        "cyxnode_earnings_micro_cyx_total": {
            ("work",): sums.work_micro_cyx,
            ("inference",): sums.inference_micro_cyx,
            ("judging",): sums.judging_micro_cyx,
        },
        "cyxnode_lost_micro_cyx_total": {(): sums.lost_micro_cyx},
        "cyxnode_transaction_fees_lamports_total": {(): sums.fee_lamports},
    }


def of_slots(slots: Sequence[SlotRow]) -> Samples:
    """What a sensor does not tell is left out."""
    found: Samples = {}
    for slot in slots:
        readings: list[tuple[str, tuple[str, ...], float | None]] = [
            ("info", (slot.kind, slot.name), 1),
            ("jobs", (), len(slot.jobs)),
            ("paused", (), bool(slot.paused)),
            ("memory_bytes", ("used",), slot.memory_used_bytes),
            ("memory_bytes", ("total",), slot.memory_total_bytes),
            ("throughput_flops", (), slot.gflops and 1e9 * slot.gflops),
            ("utilization_ratio", (), slot.utilization),
            ("temperature_celsius", (), slot.temperature_celsius),
            ("power_watts", (), slot.power_watts),
        ]
        for name, labels, value in readings:
            if value is not None:
                found.setdefault(f"cyxnode_slot_{name}", {})[slot.id, *labels] = float(value)
    return found


def of_transport(figures: TransportFigures) -> Samples:
    """The samples of a transport."""
    gossip = figures.gossip.items()
    return {
        "cyxnode_peers_connected": {(): figures.connected},
        "cyxnode_peers_banned": {(): figures.banned},
        "cyxnode_addresses_known": {(): figures.addresses_known},
        "cyxnode_inbound_connections": {(): figures.inbound_open},
        "cyxnode_inbound_refused_total": {(cause,): count for cause, count in figures.inbound_refused.items()},
        "cyxnode_streams_open": {(): figures.streams_open},
        "cyxnode_streams_served_total": {(name,): count for name, count in figures.streams_served.items()},
        "cyxnode_streams_refused_total": {(cause,): count for cause, count in figures.streams_refused.items()},
        "cyxnode_gossip_received_total": {(topic,): count for (topic, verdict), count in gossip if verdict == "accept"},
        "cyxnode_gossip_dropped_total": {key: count for key, count in gossip if key[1] != "accept"},
    }


_REACHABLE = {ReachVerdict.REACHABLE: 1, ReachVerdict.UNREACHABLE: 0, ReachVerdict.UNKNOWN: -1}


def of_reach(figures: ReachFigures) -> Samples:
    """The samples of how a process is reached and what it does for others."""

    def by(counts: Mapping[str, int]) -> dict[tuple[str, ...], float]:
        return {(label,): count for label, count in counts.items()}

    return {
        "cyxnode_reachable": {(): _REACHABLE[figures.report.leaning]},
        "cyxnode_relay_reservations_held": {(): len(figures.report.relays)},
        "cyxnode_dial_backs_total": by(figures.called_back),
        "cyxnode_hole_punches_total": by(figures.upgraded),
        "cyxnode_relay_reservations": {(): figures.reservations},
        "cyxnode_relay_circuits": {(): figures.circuits},
        "cyxnode_relay_bytes_total": {(): figures.relayed_bytes},
        "cyxnode_relay_granted_total": by(figures.relay_granted),
        "cyxnode_relay_refused_total": by(figures.relay_refused),
    }


def of_discovery(discovery: Discovery) -> Samples:
    """The samples of the DHT, of a rendezvous point, and of the LAN."""
    dht = discovery.dht
    point = discovery.point
    lan = discovery.lan
    return {
        "cyxnode_dht_peers": {(): dht.table.size()},
        "cyxnode_dht_providers": {(): len(dht.providers)},
        "cyxnode_dht_records": {(): 0},
        "cyxnode_dht_requests_served_total": _labelled(dht.gate.served, ""),
        "cyxnode_dht_requests_refused_total": _labelled(dht.gate.refused, ""),
        "cyxnode_rendezvous_registrations": {(): len(point) if point is not None else 0},
        "cyxnode_rendezvous_requests_served_total": _labelled(point.gate.served if point is not None else {}, ""),
        "cyxnode_rendezvous_requests_refused_total": _labelled(point.gate.refused if point is not None else {}, ""),
        "cyxnode_lan_announcements_total": _labelled(lan.counts if lan is not None else {}, ""),
        "cyxnode_peers_found_total": _labelled(discovery.suggested, ""),
    }


def _labelled(counts: Mapping[str, int], prefix: str) -> dict[tuple[str, ...], float]:
    return {(name.removeprefix(prefix),): count for name, count in counts.items() if name.startswith(prefix)}


class _Once(Collector):
    """Samples as the library wants them."""

    def __init__(self, samples: Samples) -> None:
        self._samples = samples

    def collect(self) -> Iterator[GaugeMetricFamily | CounterMetricFamily]:
        """Each metric with its samples."""
        for name, values in self._samples.items():
            metric = METRICS[name]
            family = GaugeMetricFamily if metric.kind == "gauge" else CounterMetricFamily
            one = family(name, metric.help, labels=metric.labels)
            for labels, value in sorted(values.items()):
                one.add_metric(labels, value)
            yield one
