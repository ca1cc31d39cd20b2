"""What an operator's Prometheus may read of a process: the metrics by name, and how they are gathered.

METRICS is the one list of them; docs/operating.md is generated from it, and a metric that is not in it cannot be told.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, Protocol

import trio
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from ... import __version__
from ...p2p.figures import TransportFigures
from ...p2p.reach.figures import ReachFigures
from ...p2p.reach.reachability import ReachVerdict
from ...protocol.contract.accounts import Purse
from ...protocol.errors import CyxError
from ...protocol.units import NodeId
from ...scheduler.node import Node
from ...scheduler.peers.service import PresenceService
from ..limits import CHAIN_FIGURES_AGE_S, METRICS_TIMEOUT_S
from .machine import Samples

if TYPE_CHECKING:
    from ...bootstrap.discovery import Discovery


@dataclass(frozen=True, slots=True)
class Metric:
    """One metric. `who` tells it: every process, or nodes alone; those of the machine as far as they can be read."""

    kind: Literal["gauge", "counter"]
    help: str
    labels: tuple[str, ...] = ()
    who: Literal["all", "node", "machine"] = "all"


METRICS: dict[str, Metric] = {
    "cyxnode_info": Metric("gauge", "Always 1; tells the version.", ("version",)),
    "cyxnode_ready": Metric("gauge", "1 while /ready says yes."),
    "cyxnode_peers_connected": Metric("gauge", "Peers with a live connection."),
    "cyxnode_peers_live": Metric("gauge", "Live nodes in sight."),
    "cyxnode_peers_kept": Metric("gauge", "Peers of earlier lives on disk.", who="node"),
    "cyxnode_split_alarm": Metric("gauge", "1 while the network looks split.", who="node"),
    "cyxnode_split_alarms_total": Metric("counter", "Times that the network looked split.", who="node"),
    "cyxnode_split_differing": Metric("gauge", "Nodes of our cell that hear others than we do.", who="node"),
    "cyxnode_peers_banned": Metric("gauge", "Peers that are banned here."),
    "cyxnode_addresses_known": Metric("gauge", "Nodes whose address is known."),
    "cyxnode_inbound_connections": Metric("gauge", "Inbound connections that stand or are being made."),
    "cyxnode_inbound_refused_total": Metric(
        "counter", "Inbound connections refused: total, host, rate, draining.", ("cause",)
    ),
    "cyxnode_streams_open": Metric("gauge", "Inbound streams being served."),
    "cyxnode_streams_served_total": Metric("counter", "Inbound streams served.", ("protocol",)),
    "cyxnode_streams_refused_total": Metric(
        "counter", "Inbound streams refused: total, peer, rate, protocol.", ("cause",)
    ),
    "cyxnode_gossip_received_total": Metric("counter", "Gossip messages judged valid.", ("topic",)),
    "cyxnode_gossip_dropped_total": Metric("counter", "Gossip messages ignored or rejected.", ("topic", "verdict")),
    "cyxnode_reachable": Metric("gauge", "1 when others can dial this process, 0 when not, -1 when that is not known."),
    "cyxnode_relays_held": Metric("gauge", "Relays that hold a place for this process."),
    "cyxnode_called_back_total": Metric("counter", "Peers called back: reached, silent, refused.", ("result",)),
    "cyxnode_upgraded_total": Metric("counter", "Relayed connections to us: direct or relayed in the end.", ("end",)),
    "cyxnode_relay_reservations": Metric("gauge", "Places held for unreachable peers."),
    "cyxnode_relay_circuits": Metric("gauge", "Connections carried between peers."),
    "cyxnode_relay_bytes_total": Metric("counter", "Bytes carried between peers."),
    "cyxnode_relay_granted_total": Metric("counter", "Requests granted: reservation, circuit.", ("kind",)),
    "cyxnode_relay_refused_total": Metric("counter", "Requests refused, by what was used up or missing.", ("cause",)),
    "cyxnode_dht_peers": Metric("gauge", "Peers in the routing table of the DHT."),
    "cyxnode_dht_providers": Metric("gauge", "Entries of providers of classes that the DHT keeps here."),
    "cyxnode_dht_records": Metric("gauge", "Capability records that the DHT keeps here."),
    "cyxnode_dht_requests_served_total": Metric("counter", "Requests to the DHT that were answered.", ("kind",)),
    "cyxnode_dht_requests_refused_total": Metric("counter", "Requests to the DHT that were not.", ("cause",)),
    "cyxnode_rendezvous_registrations": Metric("gauge", "Nodes registered here for their class."),
    "cyxnode_rendezvous_requests_served_total": Metric("counter", "Requests for rendezvous answered.", ("kind",)),
    "cyxnode_rendezvous_requests_refused_total": Metric("counter", "Requests for rendezvous not.", ("cause",)),
    "cyxnode_lan_announcements_total": Metric(
        "counter", "Announcements on the LAN: heard, rate, malformed, unanswered, queue.", ("outcome",)
    ),
    "cyxnode_peers_found_total": Metric("counter", "Peers found by dht, rendezvous or lan, and not known.", ("way",)),
    "cyxnode_jobs_running": Metric("gauge", "Jobs that are tried or worked at.", who="node"),
    "cyxnode_contracts_open": Metric(
        "gauge", "Contracts that this node works under and that have not ended.", who="node"
    ),
    "cyxnode_jobs_started_total": Metric("counter", "Contracts begun.", who="node"),
    "cyxnode_reports_queued_total": Metric("counter", "Claims that reached no buyer in five retries.", who="node"),
    "cyxnode_jobs_ended_total": Metric(
        "counter", "Contracts ended: paid, refunded, condemned, inconclusive.", ("ending",), "node"
    ),
    "cyxnode_judgements_open": Metric("gauge", "Claims of others that are being judged.", who="node"),
    "cyxnode_balance_micro_cyx": Metric("gauge", "Balance of the purse, in micro-CYX.", who="node"),
    "cyxnode_stake_micro_cyx": Metric("gauge", "Stake, in micro-CYX.", who="node"),
    "cyxnode_stake_at_risk_micro_cyx": Metric("gauge", "Part of the stake that contracts bind.", who="node"),
    "cyxnode_earned_micro_cyx": Metric("gauge", "What the work of this key has earned for ever.", who="node"),
    "cyxnode_failed_micro_cyx": Metric("gauge", "What it has failed to earn.", who="node"),
    "cyxnode_chain_reachable": Metric("gauge", "1 when the chain answered the last question.", who="node"),
    "cyxnode_cpu_seconds_total": Metric("counter", "Seconds that a core has computed.", ("core",), who="machine"),
    "cyxnode_cpu_hertz": Metric("gauge", "Clock of a core.", ("core",), who="machine"),
    "cyxnode_cpu_celsius": Metric("gauge", "Temperature of the processor.", ("sensor",), who="machine"),
    "cyxnode_memory_bytes": Metric("gauge", "Memory: total, used.", ("kind",), who="machine"),
    "cyxnode_swap_bytes": Metric("gauge", "Swap: total, used.", ("kind",), who="machine"),
    "cyxnode_network_bytes_total": Metric("counter", "Bytes sent and received.", ("direction",), who="machine"),
    "cyxnode_gpu_used_ratio": Metric("gauge", "Share of time in which a card computed.", ("gpu",), who="machine"),
    "cyxnode_gpu_celsius": Metric("gauge", "Temperature of a card.", ("gpu",), who="machine"),
    "cyxnode_gpu_watts": Metric("gauge", "Power that a card takes.", ("gpu",), who="machine"),
    "cyxnode_gpu_memory_bytes": Metric("gauge", "Memory of a card: total, used.", ("gpu", "kind"), who="machine"),
}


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
    _purse: Purse | None = None
    _chain_ok: bool = False
    _read_at_s: float = field(default=float("-inf"))

    def not_ready(self) -> str:
        """Why this process is not ready for work; empty when it is."""
        if self.transport.draining:
            return "it is ending"
        if self.node is None:
            return ""
        if not self._chain_ok:
            return "the chain does not answer"
        return "" if self.transport.connected() else "no peer is connected"

    def trouble(self) -> str:
        """What the operator should know although this process is well; empty when there is nothing."""
        alarm = self.presence.split.alarm
        return f"the network may be split: {alarm}" if alarm else ""

    async def refresh(self) -> None:
        """Read the chain anew when what is known is old; a chain that is away costs METRICS_TIMEOUT_S at most."""
        if self.node is None or trio.current_time() - self._read_at_s < CHAIN_FIGURES_AGE_S:
            return
        party, self._read_at_s, ok = self.node.party, trio.current_time(), False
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
        registry = CollectorRegistry()
        registry.register(_Once(self.samples() | machine))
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

    def _of_node(self, node: Node) -> Samples:
        counts, purse = node.party.counts, self._purse
        judging = sum(not one.done.is_set() for one in node.juror.judgements.values())
        return {
            "cyxnode_peers_kept": {(): len(self.presence.kept or ())},
            "cyxnode_split_alarm": {(): float(bool(self.presence.split.alarm))},
            "cyxnode_split_alarms_total": {(): self.presence.split.alarms},
            "cyxnode_split_differing": {(): self.presence.split.differing},
            "cyxnode_jobs_running": {(): len(node.shop.holders)},
            "cyxnode_contracts_open": {(): len(node.worker.works)},
            "cyxnode_jobs_started_total": {(): counts["jobs_started"]},
            "cyxnode_jobs_ended_total": _labelled(counts, "jobs_ended/"),
            "cyxnode_reports_queued_total": {(): counts["reports_queued"]},
            "cyxnode_judgements_open": {(): judging},
            "cyxnode_balance_micro_cyx": {(): purse.balance if purse else 0},
            "cyxnode_stake_micro_cyx": {(): purse.stake if purse else 0},
            "cyxnode_stake_at_risk_micro_cyx": {(): purse.at_risk if purse else 0},
            "cyxnode_earned_micro_cyx": {(): purse.done if purse else 0},
            "cyxnode_failed_micro_cyx": {(): purse.failed if purse else 0},
            "cyxnode_chain_reachable": {(): float(self._chain_ok)},
        }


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
        "cyxnode_relays_held": {(): len(figures.report.relays)},
        "cyxnode_called_back_total": by(figures.called_back),
        "cyxnode_upgraded_total": by(figures.upgraded),
        "cyxnode_relay_reservations": {(): figures.reservations},
        "cyxnode_relay_circuits": {(): figures.circuits},
        "cyxnode_relay_bytes_total": {(): figures.relayed_bytes},
        "cyxnode_relay_granted_total": by(figures.relay_granted),
        "cyxnode_relay_refused_total": by(figures.relay_refused),
    }


def of_discovery(discovery: Discovery) -> Samples:
    """The samples of the DHT, of a rendezvous point, and of the LAN."""
    dht, point, lan = discovery.dht, discovery.point, discovery.lan
    return {
        "cyxnode_dht_peers": {(): dht.table.size()},
        "cyxnode_dht_providers": {(): len(dht.providers)},
        "cyxnode_dht_records": {(): dht.values.size()},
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
