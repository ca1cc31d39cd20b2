"""Every metric that a node or a bootstrap node serves. The table in the manual is generated from this one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Metric:
    """The type, description and label names of a metric.

    `scope` says which processes serve it: all, only nodes, or only nodes whose machine has the sensor.
    """

    kind: Literal["gauge", "counter"]
    help: str
    labels: tuple[str, ...] = ()
    scope: Literal["all", "node", "machine"] = "all"


def _table(scope: Literal["all", "node", "machine"], *rows: tuple[str, ...]) -> dict[str, Metric]:
    """Build metrics from rows of (name, description, *labels). A name that ends in `_total` is a counter."""
    return {
        f"cyxnode_{name}": Metric("counter" if name.endswith("_total") else "gauge", text, tuple(labels), scope)
        for name, text, *labels in rows
    }


_NODE = _table(
    "node",
    ("earned_micro_cyx", "Lifetime earnings, net of the jurors' and the treasury's shares."),
    ("earned_today_micro_cyx", "Earnings since midnight, local time."),
    ("earnings_micro_cyx_total", "Recorded earnings from work, inference and judging.", "source"),
    ("lost_micro_cyx_total", "Stake lost, mostly as deposits of failed claims."),
    ("transaction_fees_lamports_total", "Solana transaction fees paid."),
    ("undelivered_work_micro_cyx", "Lifetime price of failed claims."),
    ("balance_micro_cyx", "Escrow balance."),
    ("stake_micro_cyx", "Stake."),
    ("stake_at_risk_micro_cyx", "Stake locked as deposits of open claims."),
    ("chain_reachable", "1 if the last request to the chain succeeded."),
    ("slot_info", "Always 1; the labels describe a slot.", "slot", "kind", "device"),
    ("slot_jobs", "Jobs running in a slot.", "slot"),
    ("slot_paused", "1 while a slot takes no jobs, by an owner's rule or after a failure.", "slot"),
    ("slot_memory_bytes", "Used and total VRAM of a GPU slot; reserved and available RAM otherwise.", "slot", "kind"),
    ("slot_throughput_flops", "A slot's float32 throughput, as bids assume it.", "slot"),
    ("bids_total", "Announced jobs by outcome: bid, declined, outbid, won.", "outcome"),
    ("no_work_reason", "1 for each reason why the node gets no work now.", "reason"),
    ("jobs_running", "Jobs being tried or computed."),
    ("contracts_open", "Open contracts in which this node is the worker."),
    ("jobs_started_total", "Contracts started."),
    ("jobs_ended_total", "Contracts ended: paid (wholly or in part), refunded.", "ending"),
    ("claims_open", "Claims waiting for approval."),
    ("claims_paid_total", "Claims paid."),
    ("claims_failed_total", "Claims that lost their deposit."),
    ("reports_queued_total", "Closed contracts whose buyer could not be notified."),
    ("verifications_running", "Claims of other nodes being verified."),
    ("peers_stored", "Peer addresses stored on disk."),
    ("partition_alarm", "1 while the network looks partitioned."),
    ("partition_alarms_total", "Times that the network looked partitioned."),
    ("partition_differing_peers", "Nodes in this gossip shard that see other peers than this one."),
)
_MACHINE = _table(
    "machine",
    ("slot_utilization_ratio", "Share of the time in which a slot computed.", "slot"),
    ("slot_temperature_celsius", "Temperature of a slot's GPU or CPU.", "slot"),
    ("slot_power_watts", "Power draw of a slot's GPU.", "slot"),
    ("cpu_seconds_total", "Busy time of a CPU core.", "core"),
    ("cpu_frequency_hertz", "Clock frequency of a CPU core.", "core"),
    ("cpu_temperature_celsius", "CPU temperature.", "sensor"),
    ("memory_bytes", "RAM: total, used.", "kind"),
    ("swap_bytes", "Swap: total, used.", "kind"),
    ("network_bytes_total", "Bytes that the machine sent and received.", "direction"),
    ("gpu_utilization_ratio", "GPU utilisation.", "gpu"),
    ("gpu_temperature_celsius", "GPU temperature.", "gpu"),
    ("gpu_power_watts", "GPU power draw.", "gpu"),
    ("gpu_memory_bytes", "GPU memory: total, used.", "gpu", "kind"),
)
_NETWORK = _table(
    "all",
    ("info", "Always 1; the label is the version.", "version"),
    ("ready", "1 while /ready answers 200."),
    ("peers_connected", "Peers with an open connection."),
    ("peers_live", "Nodes known to be online."),
    ("peers_banned", "Peers banned by this process."),
    ("addresses_known", "Nodes whose address is known."),
    ("inbound_connections", "Inbound connections, including handshakes."),
    ("inbound_refused_total", "Inbound connections refused, by limit: total, host, rate, draining.", "cause"),
    ("streams_open", "Inbound streams being served."),
    ("streams_served_total", "Inbound streams served.", "protocol"),
    ("streams_refused_total", "Inbound streams refused, by limit: total, peer, rate, protocol.", "cause"),
    ("gossip_received_total", "Valid gossip messages received.", "topic"),
    ("gossip_dropped_total", "Gossip messages ignored or rejected.", "topic", "verdict"),
    ("reachable", "1 if peers can dial this process, 0 if not, -1 if unknown."),
    ("relay_reservations_held", "Relays on which this process has a reservation."),
    ("dial_backs_total", "Reachability checks made for peers: reached, silent, refused.", "result"),
    ("hole_punches_total", "Inbound relayed connections, by how they ended up: direct, relayed.", "end"),
    ("relay_reservations", "Relay reservations held for unreachable peers."),
    ("relay_circuits", "Connections being relayed."),
    ("relay_bytes_total", "Bytes relayed."),
    ("relay_granted_total", "Relay requests granted: reservation, circuit.", "kind"),
    ("relay_refused_total", "Relay requests refused.", "cause"),
    ("dht_peers", "Peers in the DHT routing table."),
    ("dht_providers", "DHT provider entries stored here."),
    ("dht_requests_served_total", "DHT requests served.", "kind"),
    ("dht_requests_refused_total", "DHT requests refused.", "cause"),
    ("lan_announcements_total", "mDNS announcements: heard, rate, malformed, unanswered, queue.", "outcome"),
    ("peers_found_total", "New peers discovered: dht, lan.", "way"),
)
METRICS = _NODE | _MACHINE | _NETWORK
