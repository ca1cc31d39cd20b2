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
from .machine import Samples
from .metric_table import METRICS as METRICS

if TYPE_CHECKING:
    from ..bootstrap.discovery import Discovery
    from .status.node import NodeObserver
    from .status.status import Earnings, SlotRow

METRICS_TIMEOUT_S = 5.0
CHAIN_FIGURES_AGE_S = 15.0  # age at which the chain is read again for a scrape


class MeasuredTransport(Protocol):
    """The part of Libp2pTransport that provides metrics."""

    @property
    def draining(self) -> bool: ...
    def figures(self) -> TransportFigures: ...
    def connected(self) -> frozenset[NodeId]: ...


@dataclass(slots=True)
class Gauges:
    """Collects the metrics and the health of a running process.

    `node` is None for a bootstrap node. `machine` reads the hardware metrics, and is called in a thread because it
    blocks.
    """

    transport: MeasuredTransport
    presence: PresenceService
    node: Node | None = None
    discovery: Discovery | None = None
    machine: Callable[[], Samples] | None = None
    observer: NodeObserver | None = None
    _purse: Purse | None = None
    _chain_ok: bool = False
    _read_at_s: float = field(default=float("-inf"))

    def not_ready(self) -> str:
        """Return why the process is not ready for work, or an empty string if it is."""
        if self.transport.draining:
            return "the process is shutting down"
        if self.node is None:
            return ""
        if not self._chain_ok:
            return "the chain does not answer"
        return "" if self.transport.connected() else "no peer is connected"

    def health_warning(self) -> str:
        """Return a warning for `/health`, or an empty string if there is none."""
        alarm = self.presence.split.alarm
        return f"the network may be partitioned: {alarm}" if alarm else ""

    async def refresh(self) -> None:
        """Re-read the escrow account if the cached one is stale, waiting at most half of METRICS_TIMEOUT_S."""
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
        """Return all metrics in Prometheus's text format."""
        await self.refresh()
        machine = {} if self.machine is None else await trio.to_thread.run_sync(self.machine)
        samples = self.samples() | machine | await self._observer_samples()
        registry = CollectorRegistry()
        registry.register(_SnapshotCollector(samples))
        return generate_latest(registry)

    def samples(self) -> Samples:
        """Return the current samples of the metrics that need no I/O."""
        figures = self.transport.figures()
        samples: Samples = {
            "cyxnode_info": {(__version__,): 1},
            "cyxnode_ready": {(): float(not self.not_ready())},
            **transport_samples(figures),
            **reachability_samples(figures.reach),
            "cyxnode_peers_live": {(): len(self.presence.alive())},
        }
        if self.node is not None:
            samples |= self._node_samples(self.node)
        return samples | discovery_samples(self.discovery) if self.discovery is not None else samples

    async def _observer_samples(self) -> Samples:
        """Return the samples for earnings, slots and bids.

        Earnings are omitted while their record is unreadable, because a zero would look like a counter reset.
        """
        if (observer := self.observer) is None:
            return {}
        await observer.refresh()
        slots = await observer.slots()
        bids = observer.node.bidder.bid_log.counts
        return {
            **(earnings_samples(observer.earnings) if observer.earnings is not None else {}),
            **slot_samples(slots),
            "cyxnode_bids_total": {(outcome,): bids[outcome] for outcome in ("bid", "declined", "outbid", "won")},
            "cyxnode_no_work_reason": {(finding.code,): 1 for finding in observer.findings(slots)},
        }

    def _node_samples(self, node: Node) -> Samples:
        counts = node.party.counts
        purse = self._purse
        return {
            "cyxnode_peers_stored": {(): len(self.presence.known_peers or ())},
            "cyxnode_partition_alarm": {(): float(bool(self.presence.split.alarm))},
            "cyxnode_partition_alarms_total": {(): self.presence.split.alarms},
            "cyxnode_partition_differing_peers": {(): self.presence.split.differing},
            "cyxnode_jobs_running": {(): len(node.leaser.active_leases)},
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


def earnings_samples(earnings: Earnings) -> Samples:
    totals = earnings.lifetime
    return {
        "cyxnode_earned_micro_cyx": {(): totals.earned_micro_cyx},
        "cyxnode_earned_today_micro_cyx": {(): earnings.today.earned_micro_cyx},
        "cyxnode_earnings_micro_cyx_total": {
            ("work",): totals.work_micro_cyx,
            ("inference",): totals.inference_micro_cyx,
            ("judging",): totals.judging_micro_cyx,
        },
        "cyxnode_lost_micro_cyx_total": {(): totals.lost_micro_cyx},
        "cyxnode_transaction_fees_lamports_total": {(): totals.fee_lamports},
    }


def slot_samples(slots: Sequence[SlotRow]) -> Samples:
    """Return the samples of each slot, omitting unavailable sensor readings."""
    samples: Samples = {}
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
                samples.setdefault(f"cyxnode_slot_{name}", {})[slot.id, *labels] = float(value)
    return samples


def transport_samples(figures: TransportFigures) -> Samples:
    """Return the samples for connections, streams and gossip."""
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


def reachability_samples(figures: ReachFigures) -> Samples:
    """Return the samples for this process's reachability, and for the dial-backs and relaying that it provides."""

    return {
        "cyxnode_reachable": {(): _REACHABLE[figures.report.leaning]},
        "cyxnode_relay_reservations_held": {(): len(figures.report.relays)},
        "cyxnode_dial_backs_total": _labelled(figures.called_back),
        "cyxnode_hole_punches_total": _labelled(figures.upgraded),
        "cyxnode_relay_reservations": {(): figures.reservations},
        "cyxnode_relay_circuits": {(): figures.circuits},
        "cyxnode_relay_bytes_total": {(): figures.relayed_bytes},
        "cyxnode_relay_granted_total": _labelled(figures.relay_granted),
        "cyxnode_relay_refused_total": _labelled(figures.relay_refused),
    }


def discovery_samples(discovery: Discovery) -> Samples:
    """Return the samples for the DHT and mDNS."""
    dht = discovery.dht
    lan = discovery.lan
    return {
        "cyxnode_dht_peers": {(): dht.table.size()},
        "cyxnode_dht_providers": {(): len(dht.providers)},
        "cyxnode_dht_requests_served_total": _labelled(dht.gate.served),
        "cyxnode_dht_requests_refused_total": _labelled(dht.gate.refused),
        "cyxnode_lan_announcements_total": _labelled(lan.counts if lan is not None else {}),
        "cyxnode_peers_found_total": _labelled(discovery.suggested),
    }


def _labelled(counts: Mapping[str, int], prefix: str = "") -> dict[tuple[str, ...], float]:
    return {(name.removeprefix(prefix),): count for name, count in counts.items() if name.startswith(prefix)}


class _SnapshotCollector(Collector):
    """A Prometheus collector for a fixed set of samples."""

    def __init__(self, samples: Samples) -> None:
        self._samples = samples

    def collect(self) -> Iterator[GaugeMetricFamily | CounterMetricFamily]:
        """Yield one metric family per metric."""
        for name, values in self._samples.items():
            metric = METRICS[name]
            family_type = GaugeMetricFamily if metric.kind == "gauge" else CounterMetricFamily
            family = family_type(name, metric.help, labels=metric.labels)
            for labels, value in sorted(values.items()):
                family.add_metric(labels, value)
            yield family
